//! One object: whole batches as the log has them, and the aborted transactions that overlap them.
//!
//! So a reader of committed records needs no other object.

use std::collections::BTreeMap;
use std::ops::Range;

use bucket::BucketError;
use bytes::{Buf, Bytes};
use log::{AbortedTransaction, LogSlice, Region, TimestampAndOffset};
use records::{
    Batch, BatchError, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp, batches,
};

use crate::manifest::ManifestEntry;
use crate::seal::{self, BATCHES_KIND, TRAILER_BYTES};

/// An object takes no further batch at this size. Each is one request, and a reader downloads all
/// of it.
pub const OBJECT_BYTES: usize = 4 << 20;
/// The distance between two batches in the index of a downloaded object.
const INDEX_STEP_BYTES: usize = 16 << 10;
const ABORTED_TRANSACTION_BYTES: usize = 24;
/// The size of the trailer that follows the batches, with a usual number of aborted transactions.
const TYPICAL_TRAILER_BYTES: usize = 4 << 10;
/// The limit of the log for one unpacked batch.
const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;

/// An object that is being filled.
#[derive(Debug)]
pub struct ObjectBuilder {
    bytes: Vec<u8>,
    offsets: Range<Offset>,
    max_timestamp: Timestamp,
    /// Each leader epoch among the batches, with its first offset there.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// Each transactional producer among them, with its epoch if no marker has followed its last
    /// batch.
    pub transactions: BTreeMap<ProducerId, Option<ProducerEpoch>>,
}

impl ObjectBuilder {
    /// Starts an empty tiered-storage object for the records from the offset `first` on.
    #[must_use]
    pub fn starting_at(first: Offset) -> ObjectBuilder {
        ObjectBuilder {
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
    pub fn free_bytes(&self) -> usize {
        OBJECT_BYTES.saturating_sub(self.bytes.len())
    }

    /// Reserves memory for so many bytes of batches and for the object's trailer, so that it is not
    /// copied as it grows.
    pub fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve(bytes + TYPICAL_TRAILER_BYTES);
    }

    /// Appends a record batch to the tiered-storage object, after verifying its checksum. A batch
    /// whose offsets the object already covers is skipped. Also tracks the leader epochs and the
    /// transactions that are still open.
    pub fn add(&mut self, batch: &Batch<'_>) -> Result<(), BatchError> {
        batch.check_crc()?;
        let header = &batch.header;
        if header.next_offset() > self.offsets.end {
            if self
                .epochs
                .last()
                .is_none_or(|(last, _)| *last != header.leader_epoch)
            {
                self.epochs.push((header.leader_epoch, header.base_offset));
            }
            if header.attributes.is_transactional()
                && let Some(id) = header.producer_id
            {
                let is_open = !header.attributes.is_control();
                self.transactions
                    .insert(id, is_open.then_some(header.producer_epoch));
            }
            self.bytes.extend_from_slice(batch.bytes);
            self.offsets.end = header.next_offset();
            self.max_timestamp = self.max_timestamp.max(header.max_timestamp);
        }
        Ok(())
    }

    /// Finishes a tiered-storage object: appends the aborted transactions that overlap it, their
    /// count, and a checksum. Returns its entry for the partition's manifest, and its bytes.
    /// `epoch` is that of the leader that uploads it.
    #[must_use]
    pub fn finish(
        mut self,
        aborted: &[AbortedTransaction],
        epoch: LeaderEpoch,
        now_ms: i64,
    ) -> (ManifestEntry, Bytes) {
        self.bytes.reserve_exact(
            aborted.len() * ABORTED_TRANSACTION_BYTES + size_of::<u64>() + TRAILER_BYTES,
        );
        let aborted_fields = aborted.iter().flat_map(|transaction| {
            [
                transaction.producer_id.0,
                transaction.first_offset.0,
                transaction.marker_offset.0,
            ]
        });
        self.bytes.extend(
            aborted_fields
                .flat_map(i64::to_be_bytes)
                .chain((aborted.len() as u64).to_be_bytes()),
        );

        let (content, crc) = seal::append_trailer(self.bytes, BATCHES_KIND);
        let entry = ManifestEntry {
            name: String::new(),
            first: self.offsets.start.0,
            end: self.offsets.end.0,
            bytes: content.len() as u64,
            max_timestamp: self.max_timestamp.0,
            uploaded_ms: now_ms,
        };
        (
            entry.with_name(epoch, &crc, ManifestEntry::BATCHES_EXTENSION),
            content,
        )
    }
}

/// A downloaded object, which has passed its checksum.
#[derive(Debug)]
pub struct RemoteObject {
    /// The offsets that are read from it. Its first and its last batch may reach beyond them.
    pub offsets: Range<Offset>,
    batches: Bytes,
    aborted: Vec<AbortedTransaction>,
    /// The base offsets and positions of some batches.
    index: Vec<(Offset, usize)>,
}

impl RemoteObject {
    /// Verifies and parses what the bucket has returned for a manifest entry. `key` is the object's
    /// full key.
    pub fn open(
        key: &str,
        entry: &ManifestEntry,
        stored: &Bytes,
    ) -> Result<RemoteObject, BucketError> {
        let content = seal::verify_and_strip(key, stored, BATCHES_KIND)?;
        RemoteObject::parse(entry, &content).ok_or_else(|| BucketError::Damaged(key.to_owned()))
    }

    /// Parses a tiered-storage object: record batches, then aborted transactions, then their count.
    /// Builds a sparse offset index of the batches. Returns `None` if it is malformed, or ends
    /// before its manifest `entry` does.
    fn parse(entry: &ManifestEntry, content: &Bytes) -> Option<RemoteObject> {
        let (rest, count) = content.split_last_chunk()?;
        let aborted_len = usize::try_from(u64::from_be_bytes(*count))
            .ok()?
            .checked_mul(ABORTED_TRANSACTION_BYTES)?;
        let (batch_bytes, aborted_bytes) =
            rest.split_at_checked(rest.len().checked_sub(aborted_len)?)?;
        let aborted = aborted_bytes
            .as_chunks::<ABORTED_TRANSACTION_BYTES>()
            .0
            .iter()
            .map(|entry| entry.as_slice())
            .map(|mut fields| AbortedTransaction {
                producer_id: ProducerId(fields.get_i64()),
                first_offset: Offset(fields.get_i64()),
                marker_offset: Offset(fields.get_i64()),
            });

        let mut index = Vec::new();
        let mut position = 0;
        let mut end = Offset::ZERO;
        for batch in batches(batch_bytes) {
            let batch = batch.ok().filter(|batch| batch.header.base_offset >= end)?;
            if index
                .last()
                .is_none_or(|(_, last)| position >= last + INDEX_STEP_BYTES)
            {
                index.push((batch.header.base_offset, position));
            }
            position += batch.bytes.len();
            end = batch.header.next_offset();
        }

        let offsets = Offset(entry.first)..Offset(entry.end);
        (end >= offsets.end).then(|| RemoteObject {
            offsets,
            batches: content.slice_ref(batch_bytes),
            aborted: aborted.collect(),
            index,
        })
    }

    /// Iterates over the batches of this tiered-storage object, beginning with the one that
    /// contains the offset `from`.
    pub fn batches(&self, from: Offset) -> impl Iterator<Item = Batch<'_>> {
        let index_slot = self
            .index
            .partition_point(|(base, _)| *base <= from)
            .saturating_sub(1);
        let rest = self
            .index
            .get(index_slot)
            .and_then(|(_, position)| self.batches.get(*position..));
        let remaining = batches(rest.unwrap_or_default()).map_while(Result::ok);
        remaining
            .skip_while(move |batch| batch.header.next_offset() <= from)
            .take_while(|batch| batch.header.base_offset < self.offsets.end)
    }

    /// Reads the complete batches within `offsets` from this tiered-storage object, up to
    /// `bytes_max`. With `at_least_one`, the first batch is returned even if it is larger, as in a
    /// Kafka fetch.
    #[must_use]
    pub fn read(&self, offsets: Range<Offset>, bytes_max: usize, at_least_one: bool) -> LogSlice {
        let mut slice = LogSlice::empty(offsets.start);
        let mut byte_range = 0..0;
        for batch in self
            .batches(offsets.start)
            .take_while(|batch| batch.header.next_offset() <= offsets.end)
        {
            if byte_range.len() + batch.bytes.len() > bytes_max
                && !(at_least_one && byte_range.is_empty())
            {
                break;
            }
            if byte_range.is_empty() {
                let position = batch.bytes.as_ptr().addr() - self.batches.as_ptr().addr();
                slice.start_offset = batch.header.base_offset;
                byte_range = position..position;
            }
            slice.next_offset = batch.header.next_offset();
            byte_range.end += batch.bytes.len();
        }

        if !byte_range.is_empty() {
            // A copy, because a slow reader would keep the whole object in memory.
            let copy = Bytes::copy_from_slice(&self.batches.slice(byte_range));
            slice.regions.push(Region::from_bytes(copy));
        }
        slice
    }

    /// The aborted transactions that overlap the offsets `from..to`.
    #[must_use]
    pub fn aborted(&self, from: Offset, to: Offset) -> Vec<AbortedTransaction> {
        self.aborted
            .iter()
            .filter(|transaction| {
                transaction.marker_offset >= from && transaction.first_offset < to
            })
            .copied()
            .collect()
    }

    /// Finds the first record in this tiered-storage object at or after the offset `from` whose
    /// timestamp is at least `timestamp`.
    #[must_use]
    pub fn offset_for_timestamp(
        &self,
        from: Offset,
        timestamp: Timestamp,
    ) -> Option<TimestampAndOffset> {
        self.batches(from)
            .filter(|batch| batch.header.max_timestamp >= timestamp)
            .find_map(|batch| {
                let header = &batch.header;
                let leader_epoch = Some(batch.header.leader_epoch).filter(|epoch| epoch.0 >= 0);
                let Ok(section) = batch.uncompressed_records(DECOMPRESSED_BYTES_MAX) else {
                    // The batch cannot be decompressed. Return its start, because a consumer that
                    // begins too early skips nothing.
                    return Some(TimestampAndOffset {
                        timestamp: header.max_timestamp,
                        offset: header.base_offset.max(from),
                        leader_epoch,
                    });
                };

                let mut records = batch.records(&section).map_while(Result::ok).map(|record| {
                    TimestampAndOffset {
                        timestamp: record.timestamp(header),
                        offset: header.base_offset.plus(record.offset_delta.into()),
                        leader_epoch,
                    }
                });
                records.find(|record| record.offset >= from && record.timestamp >= timestamp)
            })
    }
}
