//! The state of idempotent and transactional producers: the epoch, the last five batches and the
//! open transaction of each.
//!
//! A repeated batch is recognized by its sequence numbers and answered with the offsets of the
//! first attempt. The state depends only on the batches in the log, so recovery replays them on top
//! of the last snapshot. Only a snapshot knows the producers of deleted batches; see [`inheritance`].
//!
//! The snapshot file has Kafka's format, version 1, which holds the last batch of each producer.
//! Our file adds the four batches before it at the end, where Kafka does not read. So a clean
//! restart loses no state.
//!
//! [`transactions`] has the rules for transactional batches and end markers.

mod inheritance;
mod transactions;
pub(crate) mod verification;

use std::collections::{BTreeMap, VecDeque};

use records::{
    BatchHeader, EndTxnMarker, LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp, crc,
    sequence,
};

use self::verification::Verification;
use crate::error::AppendError;
use crate::validate::Origin;

/// Number of batches remembered per producer. A producer may have this many in flight.
pub const BATCHES_REMEMBERED: usize = 5;

/// Batches with an idempotency key that a partition recognizes. Each takes the memory of one producer.
pub const KEYS_REMEMBERED: usize = 20_000;

/// A remembered batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducedBatch {
    /// Sequence number of the first record.
    pub first_sequence: i32,
    /// Sequence number of the last record.
    pub last_sequence: i32,
    /// Offset of the last record.
    pub last_offset: Offset,
    /// Max timestamp of the batch.
    pub timestamp: Timestamp,
}

impl ProducedBatch {
    fn of(header: &BatchHeader) -> ProducedBatch {
        ProducedBatch {
            first_sequence: header.base_sequence,
            last_sequence: header.last_sequence(),
            last_offset: header.last_offset(),
            timestamp: header.max_timestamp,
        }
    }

    fn offset_delta(&self) -> i32 {
        sequence::sub(self.last_sequence, self.first_sequence)
    }

    /// Offset of the first record.
    #[must_use]
    pub fn first_offset(&self) -> Offset {
        self.last_offset - i64::from(self.offset_delta())
    }
}

/// The state of a producer, as shown to administrators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerEntry {
    /// The producer id.
    pub producer_id: ProducerId,
    /// The current epoch.
    pub epoch: ProducerEpoch,
    /// The last sequence number, if the producer has written data in this epoch.
    pub last_sequence: Option<i32>,
    /// Timestamp of the last batch.
    pub last_timestamp: Timestamp,
    /// Epoch of the coordinator that last ended one of the producer's transactions.
    pub coordinator_epoch: Option<i32>,
    /// First offset of the open transaction.
    pub txn_start: Option<Offset>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Producer {
    epoch: ProducerEpoch,
    batches: VecDeque<ProducedBatch>,
    last_timestamp: Timestamp,
    /// Wall-clock time of the last batch, which decides about expiry. The timestamps of records are
    /// not used, because they may be years old.
    seen_ms: i64,
    coordinator_epoch: Option<i32>,
    txn_start: Option<Offset>,
    /// When its last end marker was written, in the time of [`Verification`]. 0 if there was none.
    marked_at: u64,
}

/// The result of checking a batch before it is appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The batch is new.
    New,
    /// The batch was appended before.
    Duplicate(ProducedBatch),
    /// The batch is an end marker, and one like it was appended before.
    Repeated,
}

/// The state of all producers of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Producers {
    /// The producer ids that stand for idempotency keys, the oldest first.
    of_keys: VecDeque<ProducerId>,
    table: BTreeMap<ProducerId, Producer>,
    /// When the table was last rebuilt, in the time of [`Verification`]. Earlier verifications are invalid.
    built_at: u64,
    /// The highest [`LeaderEpoch::era`] so far.
    era: i16,
}

impl Producers {
    /// If `epoch` belongs to a new era ([`LeaderEpoch::era`]), forgets the producers of earlier eras, because this cluster may give out
    /// the same ids. Keeps the reserved ids of gateways, which are random, and producers with an open transaction.
    #[inline]
    pub(crate) fn enter_era(&mut self, epoch: LeaderEpoch) {
        if epoch.era() > self.era {
            self.era = epoch.era();
            self.table.retain(|id, producer| id.is_reserved() || producer.txn_start.is_some());
        }
    }

    pub(crate) fn begins_transaction(&self, header: &BatchHeader) -> bool {
        header.attributes.is_transactional()
            && header.producer_id.and_then(|id| self.table.get(&id)?.txn_start).is_none()
    }

    /// Checks the epoch and the sequence numbers of a batch without changing the state.
    pub(crate) fn admit(
        &self,
        header: &BatchHeader,
        origin: Origin,
    ) -> Result<Admission, AppendError> {
        let Some(producer_id) = header.producer_id else { return Ok(Admission::New) };
        let epoch = header.producer_epoch;
        let first = header.base_sequence;
        let out_of_order = |expected| {
            Err(AppendError::OutOfOrderSequence { producer_id, epoch, sequence: first, expected })
        };

        let Some(producer) = self.table.get(&producer_id) else {
            // The producer is unknown, for instance because its records were deleted. Accept any
            // sequence number, unless it must be 0: then an earlier batch is still on its way.
            self.check_transaction(None, header, origin)?;
            let begins_epoch =
                origin.is_client() && origin.verification().is_some_and(Verification::begins_epoch);
            return if begins_epoch && first != 0 { out_of_order(0) } else { Ok(Admission::New) };
        };

        producer.check_epoch(producer_id, epoch)?;
        if !origin.is_client() {
            self.check_transaction(Some(producer), header, origin)?;
            return Ok(Admission::New);
        }

        let last = header.last_sequence();
        if epoch > producer.epoch {
            self.check_transaction(Some(producer), header, origin)?;
            return if first == 0 { Ok(Admission::New) } else { out_of_order(0) };
        }

        let original = producer
            .batches
            .iter()
            .find(|batch| batch.first_sequence == first && batch.last_sequence == last);
        if let Some(batch) = original {
            return Ok(Admission::Duplicate(*batch));
        }

        self.check_transaction(Some(producer), header, origin)?;
        let expected =
            producer.batches.back().map_or(0, |last| sequence::add(last.last_sequence, 1));
        if first == expected { Ok(Admission::New) } else { out_of_order(expected) }
    }

    /// Adds a batch that has been given its offset. `marker` is its content if it is an end marker
    /// that compaction has not emptied. Returns what changed about the producer's transaction.
    pub(crate) fn enter(
        &mut self,
        header: &BatchHeader,
        marker: Option<EndTxnMarker>,
        now_ms: i64,
    ) -> Option<Change> {
        let producer_id = header.producer_id?;
        self.enter_era(header.leader_epoch);
        if producer_id.is_of_key() && !self.table.contains_key(&producer_id) {
            self.remember_key(producer_id);
        }

        let producer = self.table.entry(producer_id).or_insert_with(|| Producer {
            epoch: header.producer_epoch,
            batches: VecDeque::new(),
            last_timestamp: Timestamp::NONE,
            seen_ms: now_ms,
            coordinator_epoch: None,
            txn_start: None,
            marked_at: 0,
        });
        if producer.epoch != header.producer_epoch {
            producer.epoch = header.producer_epoch;
            producer.batches.clear();
        }

        producer.seen_ms = now_ms;
        producer.last_timestamp = header.max_timestamp;
        if header.attributes.is_control() {
            return producer.end_transaction(header, producer_id, marker);
        }

        let begins = header.attributes.is_transactional() && producer.txn_start.is_none();
        if begins {
            producer.txn_start = Some(header.base_offset);
        }

        if header.base_sequence >= 0 {
            if producer.batches.len() == BATCHES_REMEMBERED {
                producer.batches.pop_front();
            }
            producer.batches.push_back(ProducedBatch::of(header));
        }
        begins.then_some(Change::Began(header.base_offset, producer_id))
    }

    /// Removes producers that have written nothing for `after_ms` and have no open transaction.
    pub fn expire(&mut self, now_ms: i64, after_ms: u64) {
        let after = i64::try_from(after_ms).unwrap_or(i64::MAX);
        self.table.retain(|_, producer| {
            producer.txn_start.is_some() || now_ms.saturating_sub(producer.seen_ms) < after
        });
        self.of_keys.retain(|id| self.table.contains_key(id));
    }

    /// Remembers the producer id of a new idempotency key. At the limit, first forgets the oldest key, unless it has an open
    /// transaction.
    #[cold]
    fn remember_key(&mut self, id: ProducerId) {
        if self.of_keys.len() >= KEYS_REMEMBERED
            && let Some(oldest) = self.of_keys.pop_front()
            && self.table.get(&oldest).is_some_and(|producer| producer.txn_start.is_none())
        {
            self.table.remove(&oldest);
        }
        self.of_keys.push_back(id);
    }

    /// The state of every producer, sorted by id.
    #[must_use]
    pub fn entries(&self) -> Vec<ProducerEntry> {
        let entry = |(&producer_id, producer): (&ProducerId, &Producer)| ProducerEntry {
            producer_id,
            epoch: producer.epoch,
            last_sequence: producer.batches.back().map(|batch| batch.last_sequence),
            last_timestamp: producer.last_timestamp,
            coordinator_epoch: producer.coordinator_epoch,
            txn_start: producer.txn_start,
        };
        self.table.iter().map(entry).collect()
    }

    /// See [`Log::open_transaction`](crate::Log::open_transaction).
    pub(crate) fn open_transaction(&self, id: ProducerId) -> Option<(ProducerEpoch, Offset)> {
        self.table.get(&id).and_then(|it| Some((it.epoch, it.txn_start?)))
    }

    pub(crate) fn first_batch_of(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
    ) -> Option<ProducedBatch> {
        self.table.get(&id).filter(|producer| producer.epoch == epoch)?.batches.front().copied()
    }

    /// The remembered batches of a producer, oldest first.
    pub fn batches_of(&self, producer_id: ProducerId) -> impl Iterator<Item = ProducedBatch> + '_ {
        self.table
            .get(&producer_id)
            .into_iter()
            .flat_map(|producer| producer.batches.iter().copied())
    }

    /// The epoch of every producer, and the last offset of its last data batch if there is one. A batch from `committed_end` on may
    /// still be truncated, so it counts only if no earlier one is remembered.
    pub(crate) fn last_of_each(
        &self,
        committed_end: Offset,
    ) -> BTreeMap<ProducerId, (ProducerEpoch, Option<Offset>)> {
        let last = |producer: &Producer| {
            let committed =
                producer.batches.iter().rfind(|batch| batch.last_offset < committed_end);
            committed.or(producer.batches.back()).map(|batch| batch.last_offset)
        };
        self.table.iter().map(|(id, producer)| (*id, (producer.epoch, last(producer)))).collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.table.len()
    }

    pub(crate) fn knows(&self, id: ProducerId) -> bool {
        self.table.contains_key(&id)
    }

    /// Whether no producer is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// First offset of the earliest open transaction.
    #[must_use]
    pub fn first_open_transaction(&self) -> Option<Offset> {
        self.open_transactions().map(|(first, _)| first).min()
    }

    /// Whether any producer has ended a transaction.
    pub(crate) fn has_ended_transactions(&self) -> bool {
        self.table.values().any(|producer| producer.coordinator_epoch.is_some())
    }

    /// Whether a producer with a reserved id has begun or ended a transaction.
    pub(crate) fn has_brokers_transactions(&self) -> bool {
        let mut reserved = self.table.iter().filter(|(id, _)| id.is_reserved());
        reserved.any(|(_, producer)| {
            producer.txn_start.is_some() || producer.coordinator_epoch.is_some()
        })
    }

    /// The first offset and the producer of each open transaction.
    pub(crate) fn open_transactions(&self) -> impl Iterator<Item = (Offset, ProducerId)> + '_ {
        self.table.iter().filter_map(|(id, producer)| Some((producer.txn_start?, *id)))
    }

    /// The content of the snapshot file.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::with_capacity(4 + self.table.len() * ENTRY_LEN);
        body.extend_from_slice(&count(self.table.len() + usize::from(self.era > 0)).to_be_bytes());
        if self.era > 0 {
            body.extend(ERA_ID.0.to_be_bytes().into_iter().chain(self.era.to_be_bytes()));
            body.extend([0xFF; ENTRY_LEN - 10]);
        }

        for (id, producer) in &self.table {
            let last = producer.batches.back();
            body.extend_from_slice(&id.0.to_be_bytes());
            body.extend_from_slice(&producer.epoch.0.to_be_bytes());
            let none = -1_i64;
            body.extend_from_slice(&last.map_or(-1, |last| last.last_sequence).to_be_bytes());
            body.extend_from_slice(&last.map_or(none, |last| last.last_offset.0).to_be_bytes());
            body.extend_from_slice(&last.map_or(0, ProducedBatch::offset_delta).to_be_bytes());
            body.extend_from_slice(&producer.last_timestamp.0.to_be_bytes());
            let coordinator_epoch = producer.coordinator_epoch.unwrap_or(-1);
            body.extend_from_slice(&coordinator_epoch.to_be_bytes());
            body.extend_from_slice(&producer.txn_start.map_or(none, |start| start.0).to_be_bytes());
        }

        self.encode_earlier(&mut body);
        let mut file = Vec::with_capacity(body.len() + 6);
        file.extend_from_slice(&SNAPSHOT_VERSION.to_be_bytes());
        file.extend_from_slice(&crc::crc32c(&body).to_be_bytes());
        file.extend_from_slice(&body);
        file
    }

    /// Adds the earlier batches of each producer after the part that Kafka reads.
    fn encode_earlier(&self, body: &mut Vec<u8>) {
        let with_more = self.table.iter().filter(|(_, producer)| producer.batches.len() > 1);
        let mut started = false;
        for (id, producer) in with_more {
            if !started {
                body.extend_from_slice(&EARLIER_MAGIC.to_be_bytes());
                started = true;
            }

            body.extend_from_slice(&id.0.to_be_bytes());
            let earlier = producer.batches.len() - 1;
            body.extend_from_slice(&count(earlier).to_be_bytes());
            for batch in producer.batches.iter().take(earlier) {
                body.extend_from_slice(&batch.first_sequence.to_be_bytes());
                body.extend_from_slice(&batch.last_sequence.to_be_bytes());
                body.extend_from_slice(&batch.last_offset.0.to_be_bytes());
                body.extend_from_slice(&batch.timestamp.0.to_be_bytes());
            }
        }
    }

    /// Parses a snapshot file. All producers count as last seen at `now_ms`.
    pub fn decode(file: &[u8], now_ms: i64) -> Result<Producers, SnapshotError> {
        let mut from = file;
        let version = i16::from_be_bytes(take(&mut from)?);
        if version != SNAPSHOT_VERSION {
            return Err(SnapshotError::Version(version));
        }

        let stored = u32::from_be_bytes(take(&mut from)?);
        let computed = crc::crc32c(from);
        if stored != computed {
            return Err(SnapshotError::Checksum { stored, computed });
        }

        let mut table = BTreeMap::new();
        let entries = i32::from_be_bytes(take(&mut from)?);
        for _ in 0..entries {
            let id = ProducerId(i64::from_be_bytes(take(&mut from)?));
            let epoch = ProducerEpoch(i16::from_be_bytes(take(&mut from)?));
            let last_sequence = i32::from_be_bytes(take(&mut from)?);
            let last_offset = Offset(i64::from_be_bytes(take(&mut from)?));
            let offset_delta = i32::from_be_bytes(take(&mut from)?);
            let timestamp = Timestamp(i64::from_be_bytes(take(&mut from)?));
            let coordinator_epoch = i32::from_be_bytes(take(&mut from)?);
            let txn_start = i64::from_be_bytes(take(&mut from)?);

            let mut batches = VecDeque::new();
            if last_sequence >= 0 {
                batches.push_back(ProducedBatch {
                    first_sequence: sequence::sub(last_sequence, offset_delta),
                    last_sequence,
                    last_offset,
                    timestamp,
                });
            }

            let producer = Producer {
                epoch,
                batches,
                last_timestamp: timestamp,
                seen_ms: now_ms,
                coordinator_epoch: (coordinator_epoch >= 0).then_some(coordinator_epoch),
                txn_start: (txn_start >= 0).then_some(Offset(txn_start)),
                marked_at: 0,
            };
            table.insert(id, producer);
        }

        let era = table.remove(&ERA_ID).map_or(0, |it| it.epoch.0.max(0));
        let mut of_keys: Vec<_> = table.keys().copied().filter(|id| id.is_of_key()).collect();
        of_keys.sort_by_cached_key(|id| {
            table.get(id).and_then(|it| Some(it.batches.front()?.last_offset))
        });

        let mut producers = Producers { of_keys: of_keys.into(), table, built_at: 0, era };
        if !from.is_empty() {
            producers.decode_earlier(from)?;
        }
        Ok(producers)
    }

    /// Decodes our part of a snapshot, after Kafka's entries, and adds each producer's earlier batches before its last one.
    fn decode_earlier(&mut self, mut from: &[u8]) -> Result<(), SnapshotError> {
        if u32::from_be_bytes(take(&mut from)?) != EARLIER_MAGIC {
            return Err(SnapshotError::TrailingBytes);
        }
        while !from.is_empty() {
            let id = ProducerId(i64::from_be_bytes(take(&mut from)?));
            let earlier = i32::from_be_bytes(take(&mut from)?);
            let producer = self.table.get_mut(&id).ok_or(SnapshotError::TrailingBytes)?;

            // A producer with earlier batches must also have a last one, and all of them have
            // sequence numbers.
            let last = producer.batches.pop_back().ok_or(SnapshotError::TrailingBytes)?;
            for _ in 0..earlier {
                let batch = ProducedBatch {
                    first_sequence: i32::from_be_bytes(take(&mut from)?),
                    last_sequence: i32::from_be_bytes(take(&mut from)?),
                    last_offset: Offset(i64::from_be_bytes(take(&mut from)?)),
                    timestamp: Timestamp(i64::from_be_bytes(take(&mut from)?)),
                };
                if batch.first_sequence < 0 || batch.last_sequence < 0 {
                    return Err(SnapshotError::TrailingBytes);
                }
                if producer.batches.len() + 1 < BATCHES_REMEMBERED {
                    producer.batches.push_back(batch);
                }
            }
            producer.batches.push_back(last);
        }
        Ok(())
    }
}

/// The only version of the file.
const SNAPSHOT_VERSION: i16 = 1;
/// Size of a producer's entry in Kafka's part of the file, in bytes.
const ENTRY_LEN: usize = 8 + 2 + 4 + 8 + 4 + 8 + 4 + 8;
/// The entry with this id has the era in place of an epoch.
const ERA_ID: ProducerId = ProducerId(-2);
/// "WEB5", which begins our part of the file.
const EARLIER_MAGIC: u32 = u32::from_be_bytes(*b"WEB5");

/// Why a snapshot file is not valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The file ends too early.
    #[error("the snapshot ends inside an entry")]
    Truncated,
    /// The version is not supported.
    #[error("the snapshot has version {0}, but only version 1 is supported")]
    Version(i16),
    /// The checksum does not match.
    #[error("the snapshot has checksum {stored:08x}, but its bytes give {computed:08x}")]
    Checksum {
        /// The value of the field.
        stored: u32,
        /// The checksum of the bytes.
        computed: u32,
    },
    /// Unknown or malformed data follows the entries.
    #[error("the snapshot has unknown bytes after its entries")]
    TrailingBytes,
}

fn take<const N: usize>(from: &mut &[u8]) -> Result<[u8; N], SnapshotError> {
    let (bytes, rest) = from.split_first_chunk::<N>().ok_or(SnapshotError::Truncated)?;
    *from = rest;
    Ok(*bytes)
}

fn count(len: usize) -> i32 {
    i32::try_from(len).unwrap_or(i32::MAX)
}

/// Returns the leader epoch unless it is -1, which means unknown.
pub(crate) fn known_epoch(epoch: LeaderEpoch) -> Option<LeaderEpoch> {
    (epoch >= LeaderEpoch::ZERO).then_some(epoch)
}

/// What a batch changed about the transaction of its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// A transaction began at this offset.
    Began(Offset, ProducerId),
    /// A transaction ended.
    Ended(Ended),
}

/// A transaction that ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ended {
    pub producer_id: ProducerId,
    /// Its first record.
    pub first: Offset,
    /// Its marker.
    pub last: Offset,
    pub is_aborted: bool,
}

#[cfg(test)]
mod tests;
