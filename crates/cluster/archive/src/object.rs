//! One object: whole batches as the log has them, and the aborted transactions that overlap them.
//!
//! So a reader of committed records needs no other object.

use std::collections::BTreeMap;
use std::ops::Range;

use bucket::BucketError;
use bytes::{Buf, Bytes};
use log::{AbortedTransaction, Region, Slice, TimedOffset};
use records::{
    Batch, BatchError, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp, batches,
};

use crate::manifest::Entry;
use crate::seal::{self, BATCHES, SEAL_BYTES};

/// An object takes no further batch at this size. Each is one request, and a reader downloads all of it.
pub const OBJECT_BYTES: usize = 4 << 20;
/// The distance between two batches in the index of a downloaded object.
const INDEX_STEP_BYTES: usize = 16 << 10;
const ABORTED_BYTES: usize = 24;
/// The size of the trailer that follows the batches, with a usual number of aborted transactions.
const END_BYTES: usize = 4 << 10;
/// The limit of the log for one unpacked batch.
const UNPACKED_BYTES_MAX: usize = 64 << 20;

/// An object that is being filled.
#[derive(Debug)]
pub struct Draft {
    bytes: Vec<u8>,
    offsets: Range<Offset>,
    max_timestamp: Timestamp,
    /// Each leader epoch among the batches, with its first offset there.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// Each transactional producer among them, with its epoch if no marker has followed its last batch.
    pub transactions: BTreeMap<ProducerId, Option<ProducerEpoch>>,
}

impl Draft {
    /// Creates an empty draft for the records from `first` on.
    #[must_use]
    pub fn at(first: Offset) -> Draft {
        Draft {
            bytes: Vec::new(),
            offsets: first..first,
            max_timestamp: Timestamp::NONE,
            epochs: Vec::new(),
            transactions: BTreeMap::new(),
        }
    }

    /// The offsets that it covers so far.
    #[must_use]
    pub fn offsets(&self) -> Range<Offset> {
        self.offsets.clone()
    }

    /// How many more bytes it takes. The first batch may be larger.
    #[must_use]
    pub fn room(&self) -> usize {
        OBJECT_BYTES.saturating_sub(self.bytes.len())
    }

    /// Makes room for so many bytes of batches and for the object's end, so that it is not copied as it grows.
    pub fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve(bytes + END_BYTES);
    }

    /// Adds a batch if it is intact. One that ends before the draft's end is left out.
    pub fn add(&mut self, batch: &Batch<'_>) -> Result<(), BatchError> {
        batch.check_crc()?;
        let header = &batch.header;
        if header.next_offset() > self.offsets.end {
            if self.epochs.last().is_none_or(|(last, _)| *last != header.leader_epoch) {
                self.epochs.push((header.leader_epoch, header.base_offset));
            }
            if header.attributes.is_transactional()
                && let Some(id) = header.producer_id
            {
                let is_open = !header.attributes.is_control();
                self.transactions.insert(id, is_open.then_some(header.producer_epoch));
            }
            self.bytes.extend_from_slice(batch.bytes);
            self.offsets.end = header.next_offset();
            self.max_timestamp = self.max_timestamp.max(header.max_timestamp);
        }
        Ok(())
    }

    /// The object, and its entry for a manifest. `epoch` is that of the leader that uploads it.
    #[must_use]
    pub fn finish(
        mut self,
        aborted: &[AbortedTransaction],
        epoch: LeaderEpoch,
        now_ms: i64,
    ) -> (Entry, Bytes) {
        self.bytes.reserve_exact(aborted.len() * ABORTED_BYTES + 8 + SEAL_BYTES);
        let numbers = aborted.iter().flat_map(|it| [it.producer_id.0, it.first.0, it.last.0]);
        self.bytes
            .extend(numbers.flat_map(i64::to_be_bytes).chain((aborted.len() as u64).to_be_bytes()));

        let (content, crc) = seal::seal(self.bytes, BATCHES);
        let entry = Entry {
            name: String::new(),
            first: self.offsets.start.0,
            end: self.offsets.end.0,
            bytes: content.len() as u64,
            max_timestamp: self.max_timestamp.0,
            uploaded_ms: now_ms,
        };
        (entry.named(epoch, &crc, Entry::OF_BATCHES), content)
    }
}

/// A downloaded object, which has passed its checksum.
#[derive(Debug)]
pub struct Object {
    /// The offsets that are read from it. Its first and its last batch may reach beyond them.
    pub offsets: Range<Offset>,
    batches: Bytes,
    aborted: Vec<AbortedTransaction>,
    /// The base offsets and positions of some batches.
    index: Vec<(Offset, usize)>,
}

impl Object {
    /// Checks what the bucket has returned for an entry. `name` is the whole name.
    pub fn open(name: &str, entry: &Entry, stored: &Bytes) -> Result<Object, BucketError> {
        let content = seal::open(name, stored, BATCHES)?;
        Object::parse(entry, &content).ok_or_else(|| BucketError::Damaged(name.to_owned()))
    }

    /// Splits the content into batches and aborted transactions, and indexes the batches. `None` if it is malformed or ends too early.
    fn parse(entry: &Entry, content: &Bytes) -> Option<Object> {
        let (rest, count) = content.split_last_chunk()?;
        let list_bytes =
            usize::try_from(u64::from_be_bytes(*count)).ok()?.checked_mul(ABORTED_BYTES)?;
        let (all, list) = rest.split_at_checked(rest.len().checked_sub(list_bytes)?)?;
        let aborted = list.chunks_exact(ABORTED_BYTES).map(|mut it| AbortedTransaction {
            producer_id: ProducerId(it.get_i64()),
            first: Offset(it.get_i64()),
            last: Offset(it.get_i64()),
        });

        let mut index = Vec::new();
        let mut position = 0;
        let mut end = Offset::ZERO;
        for batch in batches(all) {
            let batch = batch.ok().filter(|it| it.header.base_offset >= end)?;
            if index.last().is_none_or(|(_, last)| position >= last + INDEX_STEP_BYTES) {
                index.push((batch.header.base_offset, position));
            }
            position += batch.bytes.len();
            end = batch.header.next_offset();
        }

        let offsets = Offset(entry.first)..Offset(entry.end);
        (end >= offsets.end).then(|| Object {
            offsets,
            batches: content.slice_ref(all),
            aborted: aborted.collect(),
            index,
        })
    }

    /// Iterates over the batches, beginning with the one that contains `from`.
    pub fn batches(&self, from: Offset) -> impl Iterator<Item = Batch<'_>> {
        let before = self.index.partition_point(|(base, _)| *base <= from).saturating_sub(1);
        let rest = self.index.get(before).and_then(|(_, position)| self.batches.get(*position..));
        let all = batches(rest.unwrap_or_default()).map_while(Result::ok);
        all.skip_while(move |it| it.header.next_offset() <= from)
            .take_while(|it| it.header.base_offset < self.offsets.end)
    }

    /// Like [`log::Log::read`].
    #[must_use]
    pub fn read(&self, offsets: Range<Offset>, bytes_max: usize, at_least_one: bool) -> Slice {
        let mut slice = Slice::empty(offsets.start);
        let mut taken = 0..0;
        for batch in
            self.batches(offsets.start).take_while(|it| it.header.next_offset() <= offsets.end)
        {
            if taken.len() + batch.bytes.len() > bytes_max && !(at_least_one && taken.is_empty()) {
                break;
            }
            if taken.is_empty() {
                let position = batch.bytes.as_ptr().addr() - self.batches.as_ptr().addr();
                slice.start = batch.header.base_offset;
                taken = position..position;
            }
            slice.next = batch.header.next_offset();
            taken.end += batch.bytes.len();
        }

        if !taken.is_empty() {
            // A copy, because a slow reader would keep the whole object in memory.
            let copy = Bytes::copy_from_slice(&self.batches.slice(taken));
            slice.regions.push(Region::of(copy));
        }
        slice
    }

    /// Like [`log::Log::aborted`].
    #[must_use]
    pub fn aborted(&self, from: Offset, to: Offset) -> Vec<AbortedTransaction> {
        self.aborted.iter().filter(|it| it.last >= from && it.first < to).copied().collect()
    }

    /// The first record at or after `from` with at least this timestamp.
    #[must_use]
    pub fn first_since(&self, from: Offset, time: Timestamp) -> Option<TimedOffset> {
        self.batches(from).filter(|it| it.header.max_timestamp >= time).find_map(|batch| {
            let header = &batch.header;
            let leader_epoch = Some(batch.header.leader_epoch).filter(|it| it.0 >= 0);
            let Ok(section) = batch.uncompressed_records(UNPACKED_BYTES_MAX) else {
                // The batch cannot be decompressed. Answer with its start, because a reader that begins too early skips nothing.
                return Some(TimedOffset {
                    timestamp: header.max_timestamp,
                    offset: header.base_offset.max(from),
                    leader_epoch,
                });
            };

            let mut all = batch.records(&section).map_while(Result::ok).map(|it| TimedOffset {
                timestamp: it.timestamp(header),
                offset: header.base_offset.plus(it.offset_delta.into()),
                leader_epoch,
            });
            all.find(|it| it.offset >= from && it.timestamp >= time)
        })
    }
}
