//! The state of idempotent and transactional producers: the epoch, the last five batches and the
//! open transaction of each.
//!
//! A repeated batch is recognized by its sequence numbers and gets the offsets of the first
//! attempt. The state depends only on the batches in the log, so recovery replays them on top of
//! the last snapshot. Only a snapshot knows the producers of deleted batches; see [`inheritance`].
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

use self::verification::VerificationGuard;
use crate::error::AppendError;
use crate::validate::AppendOrigin;

/// Number of batches remembered per producer. A producer may have this many in flight.
pub const BATCHES_REMEMBERED: usize = 5;

/// Batches with an idempotency key that a partition recognizes. Each takes the memory of one
/// producer.
pub const IDEMPOTENCY_KEYS_MAX: usize = 20_000;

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
    fn from_header(header: &BatchHeader) -> ProducedBatch {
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
struct ProducerState {
    epoch: ProducerEpoch,
    batches: VecDeque<ProducedBatch>,
    last_timestamp: Timestamp,
    /// Wall-clock time of the last batch, which decides about expiry. The timestamps of records are
    /// not used, because they may be years old.
    last_seen_ms: i64,
    coordinator_epoch: Option<i32>,
    txn_start: Option<Offset>,
    /// When its last end marker was written, in the time of [`VerificationGuard`]. 0 if there was
    /// none.
    last_marker_tick: u64,
}

/// The result of checking a batch before it is appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SequenceCheck {
    /// The batch is new.
    New,
    /// The batch was appended before.
    Duplicate(ProducedBatch),
    /// The batch is an end marker, and one like it was appended before.
    DuplicateMarker,
}

/// The state of all producers of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProducerStates {
    /// The producer ids that stand for idempotency keys, the oldest first.
    idempotency_key_ids: VecDeque<ProducerId>,
    by_id: BTreeMap<ProducerId, ProducerState>,
    /// When the table was last rebuilt, in the time of [`VerificationGuard`]. Earlier verifications
    /// are invalid.
    rebuilt_tick: u64,
    /// The highest [`LeaderEpoch::era`] so far.
    era: i16,
}

impl ProducerStates {
    /// Forgets the producers of earlier *eras* if `epoch` begins a new one. The era is the upper
    /// bits of a leader epoch, and rises when a mirror of another cluster is promoted. This cluster
    /// may then give out the same producer ids. Keeps the broker's own reserved ids, which are
    /// random, and producers with an open transaction.
    #[inline]
    pub(crate) fn enter_era(&mut self, epoch: LeaderEpoch) {
        if epoch.era() > self.era {
            self.era = epoch.era();
            self.by_id
                .retain(|id, producer| id.is_reserved() || producer.txn_start.is_some());
        }
    }

    pub(crate) fn begins_transaction(&self, header: &BatchHeader) -> bool {
        header.attributes.is_transactional()
            && header
                .producer_id
                .and_then(|id| self.by_id.get(&id)?.txn_start)
                .is_none()
    }

    /// Checks a data batch against its producer's state, without changing that: its producer epoch,
    /// its transaction and, for a client, its sequence numbers. Recognizes a retry of one of the
    /// last five batches as a duplicate.
    pub(crate) fn check_batch(
        &self,
        header: &BatchHeader,
        origin: AppendOrigin,
    ) -> Result<SequenceCheck, AppendError> {
        let Some(producer_id) = header.producer_id else {
            return Ok(SequenceCheck::New);
        };
        let epoch = header.producer_epoch;
        let first_sequence = header.base_sequence;
        let out_of_order = |expected_sequence| {
            Err(AppendError::OutOfOrderSequence {
                producer_id,
                epoch,
                sequence: first_sequence,
                expected: expected_sequence,
            })
        };

        let Some(producer) = self.by_id.get(&producer_id) else {
            // The producer is unknown, for instance because its records were deleted. Accept any
            // sequence number, unless it must be 0: then an earlier batch is still on its way.
            self.check_transaction(None, header, origin)?;
            let must_start_at_zero = origin.is_client()
                && origin
                    .verification()
                    .is_some_and(VerificationGuard::begins_epoch);
            return if must_start_at_zero && first_sequence != 0 {
                out_of_order(0)
            } else {
                Ok(SequenceCheck::New)
            };
        };

        producer.check_epoch(producer_id, epoch)?;
        if !origin.is_client() {
            self.check_transaction(Some(producer), header, origin)?;
            return Ok(SequenceCheck::New);
        }

        let last_sequence = header.last_sequence();
        if epoch > producer.epoch {
            self.check_transaction(Some(producer), header, origin)?;
            return if first_sequence == 0 {
                Ok(SequenceCheck::New)
            } else {
                out_of_order(0)
            };
        }

        let original = producer.batches.iter().find(|batch| {
            batch.first_sequence == first_sequence && batch.last_sequence == last_sequence
        });
        if let Some(batch) = original {
            return Ok(SequenceCheck::Duplicate(*batch));
        }

        self.check_transaction(Some(producer), header, origin)?;
        let expected_sequence = producer
            .batches
            .back()
            .map_or(0, |batch| sequence::add(batch.last_sequence, 1));
        if first_sequence == expected_sequence {
            Ok(SequenceCheck::New)
        } else {
            out_of_order(expected_sequence)
        }
    }

    /// Updates the producer's state with a batch that has been given its offset. `marker` is its
    /// content if it is a transaction marker that compaction has not emptied. Returns the
    /// transaction that the batch began or ended, if any.
    pub(crate) fn apply_batch(
        &mut self,
        header: &BatchHeader,
        marker: Option<EndTxnMarker>,
        now_ms: i64,
    ) -> Option<TransactionChange> {
        let producer_id = header.producer_id?;
        self.enter_era(header.leader_epoch);
        if producer_id.is_idempotency_key() && !self.by_id.contains_key(&producer_id) {
            self.track_idempotency_key(producer_id);
        }

        let producer = self
            .by_id
            .entry(producer_id)
            .or_insert_with(|| ProducerState {
                epoch: header.producer_epoch,
                batches: VecDeque::new(),
                last_timestamp: Timestamp::NONE,
                last_seen_ms: now_ms,
                coordinator_epoch: None,
                txn_start: None,
                last_marker_tick: 0,
            });
        if producer.epoch != header.producer_epoch {
            producer.epoch = header.producer_epoch;
            producer.batches.clear();
        }

        producer.last_seen_ms = now_ms;
        producer.last_timestamp = header.max_timestamp;
        if header.attributes.is_control() {
            return producer.end_transaction(header, producer_id, marker);
        }

        let begins_transaction =
            header.attributes.is_transactional() && producer.txn_start.is_none();
        if begins_transaction {
            producer.txn_start = Some(header.base_offset);
        }

        if header.base_sequence >= 0 {
            if producer.batches.len() == BATCHES_REMEMBERED {
                producer.batches.pop_front();
            }
            producer
                .batches
                .push_back(ProducedBatch::from_header(header));
        }
        begins_transaction.then_some(TransactionChange::Began(header.base_offset, producer_id))
    }

    /// Removes producers that have written nothing for `expiration_ms` and have no open
    /// transaction.
    pub fn expire(&mut self, now_ms: i64, expiration_ms: u64) {
        let idle_ms_max = i64::try_from(expiration_ms).unwrap_or(i64::MAX);
        self.by_id.retain(|_, producer| {
            producer.txn_start.is_some()
                || now_ms.saturating_sub(producer.last_seen_ms) < idle_ms_max
        });
        self.idempotency_key_ids
            .retain(|id| self.by_id.contains_key(id));
    }

    /// Remembers the producer id that stands for a new idempotency key, with which the broker
    /// deduplicates one batch. At the limit, first forgets the oldest key's producer, unless it has
    /// an open transaction.
    #[cold]
    fn track_idempotency_key(&mut self, id: ProducerId) {
        if self.idempotency_key_ids.len() >= IDEMPOTENCY_KEYS_MAX {
            let oldest = self.idempotency_key_ids.pop_front();
            if let Some(oldest) = oldest
                && self
                    .by_id
                    .get(&oldest)
                    .is_some_and(|producer| producer.txn_start.is_none())
            {
                self.by_id.remove(&oldest);
            }
        }
        self.idempotency_key_ids.push_back(id);
    }

    /// The state of every producer, sorted by id.
    #[must_use]
    pub fn entries(&self) -> Vec<ProducerEntry> {
        let to_entry = |(&producer_id, producer): (&ProducerId, &ProducerState)| ProducerEntry {
            producer_id,
            epoch: producer.epoch,
            last_sequence: producer.batches.back().map(|batch| batch.last_sequence),
            last_timestamp: producer.last_timestamp,
            coordinator_epoch: producer.coordinator_epoch,
            txn_start: producer.txn_start,
        };
        self.by_id.iter().map(to_entry).collect()
    }

    /// See [`Log::open_transaction`](crate::Log::open_transaction).
    pub(crate) fn open_transaction(&self, id: ProducerId) -> Option<(ProducerEpoch, Offset)> {
        self.by_id
            .get(&id)
            .and_then(|producer| Some((producer.epoch, producer.txn_start?)))
    }

    /// The oldest of the few batches that are remembered of a producer. `None` if it is unknown, or
    /// has another epoch.
    pub(crate) fn first_batch_of(
        &self,
        id: ProducerId,
        epoch: ProducerEpoch,
    ) -> Option<ProducedBatch> {
        self.by_id
            .get(&id)
            .filter(|producer| producer.epoch == epoch)?
            .batches
            .front()
            .copied()
    }

    /// The remembered batches of a producer, oldest first.
    pub fn batches_of(&self, producer_id: ProducerId) -> impl Iterator<Item = ProducedBatch> + '_ {
        self.by_id
            .get(&producer_id)
            .into_iter()
            .flat_map(|producer| producer.batches.iter().copied())
    }

    /// The epoch of every producer, and the last offset of its last data batch if there is one,
    /// whose header compaction has to retain. A batch from `committed_end` on may still be
    /// truncated, so it counts only if no earlier one is remembered.
    pub(crate) fn last_batch_by_producer(
        &self,
        committed_end: Offset,
    ) -> BTreeMap<ProducerId, (ProducerEpoch, Option<Offset>)> {
        let last_offset_of = |producer: &ProducerState| {
            let last_committed = producer
                .batches
                .iter()
                .rfind(|batch| batch.last_offset < committed_end);
            last_committed
                .or(producer.batches.back())
                .map(|batch| batch.last_offset)
        };
        self.by_id
            .iter()
            .map(|(id, producer)| (*id, (producer.epoch, last_offset_of(producer))))
            .collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn contains(&self, id: ProducerId) -> bool {
        self.by_id.contains_key(&id)
    }

    /// Whether no producer is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// First offset of the earliest open transaction.
    #[must_use]
    pub fn first_open_transaction(&self) -> Option<Offset> {
        self.open_transactions().map(|(first, _)| first).min()
    }

    /// Whether any producer has ended a transaction.
    pub(crate) fn has_ended_transactions(&self) -> bool {
        self.by_id
            .values()
            .any(|producer| producer.coordinator_epoch.is_some())
    }

    /// Whether the broker has begun or ended a transaction of its own, which it does under a
    /// reserved producer id for clients of other protocols.
    pub(crate) fn has_internal_transactions(&self) -> bool {
        let mut reserved = self.by_id.iter().filter(|(id, _)| id.is_reserved());
        reserved.any(|(_, producer)| {
            producer.txn_start.is_some() || producer.coordinator_epoch.is_some()
        })
    }

    /// The first offset and the producer of each open transaction.
    pub(crate) fn open_transactions(&self) -> impl Iterator<Item = (Offset, ProducerId)> + '_ {
        self.by_id
            .iter()
            .filter_map(|(id, producer)| Some((producer.txn_start?, *id)))
    }

    /// Encodes Kafka's producer snapshot file, version 1, with two additions. An entry with a
    /// special id has the *era*, which rises when a mirror of another cluster is promoted. The
    /// earlier batches of each producer follow where Kafka does not read.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::with_capacity(4 + self.by_id.len() * ENTRY_LEN);
        let has_era = self.era > 0;
        let entry_count = self.by_id.len() + usize::from(has_era);
        body.extend_from_slice(&to_i32_count(entry_count).to_be_bytes());
        if has_era {
            body.extend(
                ERA_ENTRY_ID
                    .0
                    .to_be_bytes()
                    .into_iter()
                    .chain(self.era.to_be_bytes()),
            );
            // All fields after the id and the epoch are -1.
            body.extend([0xFF; ENTRY_LEN - 10]);
        }

        for (id, producer) in &self.by_id {
            let last_batch = producer.batches.back();
            body.extend_from_slice(&id.0.to_be_bytes());
            body.extend_from_slice(&producer.epoch.0.to_be_bytes());
            let no_offset = -1_i64;
            body.extend_from_slice(
                &last_batch
                    .map_or(-1, |last_batch| last_batch.last_sequence)
                    .to_be_bytes(),
            );
            body.extend_from_slice(
                &last_batch
                    .map_or(no_offset, |last_batch| last_batch.last_offset.0)
                    .to_be_bytes(),
            );
            body.extend_from_slice(
                &last_batch
                    .map_or(0, ProducedBatch::offset_delta)
                    .to_be_bytes(),
            );
            body.extend_from_slice(&producer.last_timestamp.0.to_be_bytes());
            let coordinator_epoch = producer.coordinator_epoch.unwrap_or(-1);
            body.extend_from_slice(&coordinator_epoch.to_be_bytes());
            body.extend_from_slice(
                &producer
                    .txn_start
                    .map_or(no_offset, |start| start.0)
                    .to_be_bytes(),
            );
        }

        self.encode_earlier_batches(&mut body);
        let mut file = Vec::with_capacity(body.len() + 6);
        file.extend_from_slice(&SNAPSHOT_VERSION.to_be_bytes());
        file.extend_from_slice(&crc::crc32c(&body).to_be_bytes());
        file.extend_from_slice(&body);
        file
    }

    /// Appends to a producer snapshot the batches before each producer's last one. Kafka's format
    /// has only the last, but five can be in flight and must be recognized as duplicates after a
    /// restart. Appends nothing if there are none.
    fn encode_earlier_batches(&self, body: &mut Vec<u8>) {
        let producers = self
            .by_id
            .iter()
            .filter(|(_, producer)| producer.batches.len() > 1);
        let mut has_written_magic = false;
        for (id, producer) in producers {
            if !has_written_magic {
                body.extend_from_slice(&EARLIER_BATCHES_MAGIC.to_be_bytes());
                has_written_magic = true;
            }

            body.extend_from_slice(&id.0.to_be_bytes());
            let earlier_count = producer.batches.len() - 1;
            body.extend_from_slice(&to_i32_count(earlier_count).to_be_bytes());
            for batch in producer.batches.iter().take(earlier_count) {
                body.extend_from_slice(&batch.first_sequence.to_be_bytes());
                body.extend_from_slice(&batch.last_sequence.to_be_bytes());
                body.extend_from_slice(&batch.last_offset.0.to_be_bytes());
                body.extend_from_slice(&batch.timestamp.0.to_be_bytes());
            }
        }
    }

    /// Parses a producer snapshot file in Kafka's format, with Walser's additions. For their
    /// expiry, all producers count as last seen at `now_ms`.
    pub fn decode(file: &[u8], now_ms: i64) -> Result<ProducerStates, SnapshotError> {
        let mut input = file;
        let version = i16::from_be_bytes(take_bytes(&mut input)?);
        if version != SNAPSHOT_VERSION {
            return Err(SnapshotError::Version(version));
        }

        let stored = u32::from_be_bytes(take_bytes(&mut input)?);
        let computed = crc::crc32c(input);
        if stored != computed {
            return Err(SnapshotError::Checksum { stored, computed });
        }

        let mut by_id = BTreeMap::new();
        let entry_count = i32::from_be_bytes(take_bytes(&mut input)?);
        for _ in 0..entry_count {
            let id = ProducerId(i64::from_be_bytes(take_bytes(&mut input)?));
            let epoch = ProducerEpoch(i16::from_be_bytes(take_bytes(&mut input)?));
            let last_sequence = i32::from_be_bytes(take_bytes(&mut input)?);
            let last_offset = Offset(i64::from_be_bytes(take_bytes(&mut input)?));
            let offset_delta = i32::from_be_bytes(take_bytes(&mut input)?);
            let timestamp = Timestamp(i64::from_be_bytes(take_bytes(&mut input)?));
            let coordinator_epoch = i32::from_be_bytes(take_bytes(&mut input)?);
            let txn_start = i64::from_be_bytes(take_bytes(&mut input)?);

            let mut batches = VecDeque::new();
            if last_sequence >= 0 {
                batches.push_back(ProducedBatch {
                    first_sequence: sequence::sub(last_sequence, offset_delta),
                    last_sequence,
                    last_offset,
                    timestamp,
                });
            }

            let producer = ProducerState {
                epoch,
                batches,
                last_timestamp: timestamp,
                last_seen_ms: now_ms,
                coordinator_epoch: (coordinator_epoch >= 0).then_some(coordinator_epoch),
                txn_start: (txn_start >= 0).then_some(Offset(txn_start)),
                last_marker_tick: 0,
            };
            by_id.insert(id, producer);
        }

        // A special entry has the era, which rises when a mirror of another cluster is promoted, in
        // place of its epoch.
        let era = by_id
            .remove(&ERA_ENTRY_ID)
            .map_or(0, |era_entry| era_entry.epoch.0.max(0));
        // The ids that stand for idempotency keys are evicted oldest first, so their order is
        // restored from their offsets.
        let mut idempotency_key_ids: Vec<_> = by_id
            .keys()
            .copied()
            .filter(|id| id.is_idempotency_key())
            .collect();
        idempotency_key_ids.sort_by_cached_key(|id| {
            by_id
                .get(id)
                .and_then(|producer| Some(producer.batches.front()?.last_offset))
        });

        let mut producers = ProducerStates {
            idempotency_key_ids: idempotency_key_ids.into(),
            by_id,
            rebuilt_tick: 0,
            era,
        };
        if !input.is_empty() {
            producers.decode_earlier_batches(input)?;
        }
        Ok(producers)
    }

    /// Decodes Walser's addition to a producer snapshot, which follows Kafka's entries, and adds
    /// each producer's earlier batches before its last one.
    fn decode_earlier_batches(&mut self, mut input: &[u8]) -> Result<(), SnapshotError> {
        if u32::from_be_bytes(take_bytes(&mut input)?) != EARLIER_BATCHES_MAGIC {
            return Err(SnapshotError::TrailingBytes);
        }
        while !input.is_empty() {
            let id = ProducerId(i64::from_be_bytes(take_bytes(&mut input)?));
            let earlier_count = i32::from_be_bytes(take_bytes(&mut input)?);
            let producer = self
                .by_id
                .get_mut(&id)
                .ok_or(SnapshotError::TrailingBytes)?;

            // A producer with earlier batches must also have a last one, and all of them have
            // sequence numbers.
            let last_batch = producer
                .batches
                .pop_back()
                .ok_or(SnapshotError::TrailingBytes)?;
            for _ in 0..earlier_count {
                let batch = ProducedBatch {
                    first_sequence: i32::from_be_bytes(take_bytes(&mut input)?),
                    last_sequence: i32::from_be_bytes(take_bytes(&mut input)?),
                    last_offset: Offset(i64::from_be_bytes(take_bytes(&mut input)?)),
                    timestamp: Timestamp(i64::from_be_bytes(take_bytes(&mut input)?)),
                };
                if batch.first_sequence < 0 || batch.last_sequence < 0 {
                    return Err(SnapshotError::TrailingBytes);
                }
                if producer.batches.len() + 1 < BATCHES_REMEMBERED {
                    producer.batches.push_back(batch);
                }
            }
            producer.batches.push_back(last_batch);
        }
        Ok(())
    }
}

/// The only version of the file.
const SNAPSHOT_VERSION: i16 = 1;
/// Size of a producer's entry in Kafka's part of the file, in bytes.
const ENTRY_LEN: usize = 8 + 2 + 4 + 8 + 4 + 8 + 4 + 8;
/// The entry with this id has the era in place of an epoch.
const ERA_ENTRY_ID: ProducerId = ProducerId(-2);
/// "WEB5", which begins our part of the file.
const EARLIER_BATCHES_MAGIC: u32 = u32::from_be_bytes(*b"WEB5");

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

fn take_bytes<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], SnapshotError> {
    let (bytes, rest) = input
        .split_first_chunk::<N>()
        .ok_or(SnapshotError::Truncated)?;
    *input = rest;
    Ok(*bytes)
}

fn to_i32_count(len: usize) -> i32 {
    i32::try_from(len).unwrap_or(i32::MAX)
}

/// Returns the leader epoch unless it is -1, which means unknown.
pub(crate) fn known_epoch(epoch: LeaderEpoch) -> Option<LeaderEpoch> {
    (epoch >= LeaderEpoch::ZERO).then_some(epoch)
}

/// What a batch changed about the transaction of its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransactionChange {
    /// A transaction began at this offset.
    Began(Offset, ProducerId),
    /// A transaction ended.
    Ended(CompletedTransaction),
}

/// A transaction that ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CompletedTransaction {
    pub producer_id: ProducerId,
    /// Its first record.
    pub first_offset: Offset,
    /// Its marker.
    pub marker_offset: Offset,
    pub is_aborted: bool,
}

#[cfg(test)]
mod tests;
