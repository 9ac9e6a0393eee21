//! Decides what happens to each batch: it is kept as it is, kept with fewer records, or dropped.
//!
//! The rules are Kafka's (KIP-58, KIP-98, KIP-534). A record is kept if no later record has the
//! same key. Tombstones, and markers whose transaction has no records left, are kept until their
//! delete horizon, which the first pass that meets them writes into the batch header. A batch
//! always keeps its offsets, sequence and epoch. A batch without records is kept as a bare header
//! in three cases:
//! - It is the last one of its producer, and preserves the sequence number.
//! - It is the last one of its segment, and preserves the segment's end.
//! - It is next to the start of a leader epoch that a replica may not have reached. A new replica
//!   learns the epochs from the batches, and needs them to compare logs once it leads. Kafka does
//!   not have this rule.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicI64, Ordering};

use records::{
    Batch, BatchBuilder, BatchHeader, Codec, Offset, ProducerEpoch, ProducerId, Records, Timestamp,
    TimestampType, recompress_section,
};

use super::key_map::{HashedKey, KeyMap, LOOKUP_GROUP_SIZE};
use super::transactions::TransactionTracker;
use crate::config::Compression;
use crate::log::Log;
use crate::section::UncompressedRecords;
use crate::transactions::aborted::TxnIndexEntry;

/// For each producer, its epoch and the last offset of the data batch whose header has to stay, if
/// the log knows one.
pub(crate) type LastBatchByProducer = BTreeMap<ProducerId, (ProducerEpoch, Option<Offset>)>;

/// What happens to a batch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BatchAction {
    /// It is kept unchanged.
    Retain,
    /// It is replaced with these bytes.
    Rewrite(Vec<u8>),
    /// It is removed completely.
    Discard,
}

/// Which records stay.
#[derive(Clone, Copy)]
pub(crate) enum RecordSelection<'a> {
    /// The last one of each key.
    LatestPerKey(&'a KeyMap),
    /// Those at these offsets.
    Offsets(&'a OffsetSet),
}

/// What happens to the tombstones of a batch that are the last records of their keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Tombstones {
    Retain,
    Discard,
}

/// Decides about batches in offset order.
pub(crate) struct BatchFilter<'a> {
    pub selection: RecordSelection<'a>,
    pub transactions: TransactionTracker,
    pub last_batch_by_producer: LastBatchByProducer,
    /// The offsets at which one leader epoch follows another, in order.
    pub epoch_changes: Vec<Offset>,
    pub now: Timestamp,
    /// The delete horizon for tombstones and markers that do not have one yet.
    pub delete_horizon: Timestamp,
    /// See [`crate::Log::retain_tombstones_from`].
    pub tombstones_retained_from: &'a AtomicI64,
    pub compression: Compression,
    pub decompressed_bytes_max: usize,
    pub retained: RetainedRecords,
    /// Records whose keys are looked up together.
    pub lookup_group: Vec<CandidateRecord>,
}

/// A record that may be kept.
#[derive(Debug)]
pub(crate) struct CandidateRecord {
    byte_range: Range<usize>,
    offset: Offset,
    timestamp: Timestamp,
    is_tombstone: bool,
    key: Option<HashedKey>,
}

/// The records of one batch that compaction retains.
#[derive(Debug, Default)]
pub(crate) struct RetainedRecords {
    /// The byte ranges of consecutive records, and the number of records in each.
    byte_ranges: Vec<(Range<usize>, i32)>,
    count: i32,
    max_timestamp: Option<Timestamp>,
    has_tombstone: bool,
}

impl RetainedRecords {
    /// Resets everything, but keeps the allocation of the list.
    fn clear(&mut self) {
        self.byte_ranges.clear();
        *self = RetainedRecords {
            byte_ranges: std::mem::take(&mut self.byte_ranges),
            ..RetainedRecords::default()
        };
    }

    /// Adds a record that compaction retains. Extends the last byte range if the record follows it
    /// directly, so that adjacent records are copied at once.
    fn push(&mut self, record: &CandidateRecord) {
        let byte_range = record.byte_range.clone();
        self.count += 1;
        self.has_tombstone |= record.is_tombstone;
        self.max_timestamp = self.max_timestamp.max(Some(record.timestamp));
        match self.byte_ranges.last_mut() {
            Some((last_range, count)) if last_range.end == byte_range.start => {
                last_range.end = byte_range.end;
                *count += 1;
            }
            _ => self.byte_ranges.push((byte_range, 1)),
        }
    }
}

impl<'a> BatchFilter<'a> {
    /// Creates the filter for one compaction of `log` below the offset `limit`. It takes a snapshot
    /// of the log's settings, leader epochs and producers. Tombstones and transaction markers from
    /// `tombstones_retained_from` on never expire, because a replica may still need them.
    pub fn new(
        log: &Log,
        selection: RecordSelection<'a>,
        aborted: &[TxnIndexEntry],
        limit: Offset,
        tombstones_retained_from: &'a AtomicI64,
    ) -> BatchFilter<'a> {
        let config = log.config();
        let now = Timestamp(log.env.clock.wall_ms());
        let delete_retention_ms = i64::try_from(config.delete_retention_ms).unwrap_or(i64::MAX);
        let epoch_changes = log.epochs.read().change_offsets().collect();
        BatchFilter {
            selection,
            transactions: TransactionTracker::starting_at(aborted, Offset::ZERO),
            last_batch_by_producer: log.writer.lock().producers.last_batch_by_producer(limit),
            epoch_changes,
            now,
            delete_horizon: now.plus_ms(delete_retention_ms),
            tombstones_retained_from,
            compression: config.compression,
            decompressed_bytes_max: config.decompressed_bytes_max,
            retained: RetainedRecords::default(),
            lookup_group: Vec::with_capacity(LOOKUP_GROUP_SIZE),
        }
    }
    /// Decides whether compaction retains, rewrites or discards the next batch. `is_last` means
    /// that it is the last batch of the new segment, whose header preserves the segment's end
    /// offset. An error says why the batch cannot be read.
    pub fn filter_batch(
        &mut self,
        batch: &Batch<'_>,
        is_last: bool,
    ) -> Result<BatchAction, String> {
        let header = &batch.header;
        let is_control = header.attributes.is_control();
        // True for a batch of an aborted transaction, and for a marker whose transaction has no
        // batches left.
        let has_no_live_records = if is_control {
            self.transactions.on_control_batch(batch)
        } else {
            self.transactions.on_data_batch(header)
        };
        let has_no_live_records = match self.selection {
            // The key map does not cover this batch, so nothing is known about its keys.
            RecordSelection::LatestPerKey(key_map)
                if header.last_offset() >= key_map.end_offset() =>
            {
                return Ok(BatchAction::Retain);
            }
            RecordSelection::Offsets(_) if is_control => return Ok(BatchAction::Retain),
            RecordSelection::Offsets(needed_offsets) => {
                has_no_live_records || count_needed_offsets(header, needed_offsets) == 0
            }
            RecordSelection::LatestPerKey(_) => has_no_live_records,
        };
        let delete_horizon = header
            .attributes
            .has_delete_horizon()
            .then_some(header.base_timestamp);
        let retained_from = Offset(self.tombstones_retained_from.load(Ordering::Acquire));
        let borders_epoch = self.borders_epoch_change(header, retained_from);
        let is_needed_by_replica = borders_epoch || header.last_offset() >= retained_from;
        let is_past_horizon =
            !is_needed_by_replica && delete_horizon.is_some_and(|horizon| horizon <= self.now);
        let discards_records = has_no_live_records && (!is_control || is_past_horizon);
        let keeps_header = is_last || borders_epoch || self.is_last_of_producer(header);
        if discards_records || header.record_count == 0 {
            return Ok(match (keeps_header, header.record_count) {
                (false, _) => BatchAction::Discard,
                (true, 0) => BatchAction::Retain,
                (true, _) => BatchAction::Rewrite(encode_empty_batch(header)?),
            });
        }
        // A marker is rewritten only to give it a delete horizon, once its transaction has no
        // records left.
        if is_control && !(has_no_live_records && delete_horizon.is_none()) {
            return Ok(BatchAction::Retain);
        }

        let section = UncompressedRecords::from_batch(batch, self.decompressed_bytes_max)
            .map_err(|error| error.to_string())?;
        let tombstones = if is_past_horizon {
            Tombstones::Discard
        } else {
            Tombstones::Retain
        };
        self.select_records(batch, &section, tombstones)?;
        if self.retained.count == 0 {
            return Ok(if keeps_header {
                BatchAction::Rewrite(encode_empty_batch(header)?)
            } else {
                BatchAction::Discard
            });
        }
        if delete_horizon.is_none() && (self.retained.has_tombstone || is_control) {
            return Ok(BatchAction::Rewrite(
                self.rewrite_with_delete_horizon(header, &section)?,
            ));
        }
        if self.retained.count == header.record_count {
            return Ok(BatchAction::Retain);
        }
        Ok(BatchAction::Rewrite(
            self.rewrite_with_retained_records(header, &section)?,
        ))
    }

    /// Whether this batch begins or ends where the leader epoch changes, at `from` or later.
    fn borders_epoch_change(&self, header: &BatchHeader, from: Offset) -> bool {
        let is_change =
            |offset: &Offset| *offset >= from && self.epoch_changes.binary_search(offset).is_ok();
        [header.base_offset, header.next_offset()]
            .iter()
            .any(is_change)
    }

    /// Whether this batch carries its producer's last sequence number or epoch, so that compaction
    /// must retain its header even without records.
    fn is_last_of_producer(&self, header: &BatchHeader) -> bool {
        let last_batch = header
            .producer_id
            .and_then(|producer| self.last_batch_by_producer.get(&producer));
        match last_batch {
            Some((_, Some(offset))) => *offset == header.last_offset(),
            // The producer has no data batch, so only a marker preserves its epoch.
            Some((epoch, None)) => {
                header.attributes.is_control() && *epoch == header.producer_epoch
            }
            None => false,
        }
    }

    /// Collects in `self.retained` the records of the batch that survive compaction: those at the
    /// selected offsets, or the last record of each key. `section` has the batch's uncompressed
    /// records. Keys are looked up in groups, so that their slots in the key map can be prefetched
    /// together.
    fn select_records(
        &mut self,
        batch: &Batch<'_>,
        section: &[u8],
        tombstones: Tombstones,
    ) -> Result<(), String> {
        let header = &batch.header;
        let is_control = header.attributes.is_control();
        let key_map = match self.selection {
            RecordSelection::LatestPerKey(key_map) => Some(key_map),
            RecordSelection::Offsets(_) => None,
        };
        self.retained.clear();
        let mut records = batch.records(section);
        let mut record_start = 0;
        loop {
            self.lookup_group.clear();
            while self.lookup_group.len() < LOOKUP_GROUP_SIZE
                && let Some(record) = records.next()
            {
                let record = record.map_err(|error| error.to_string())?;
                let record_end = section.len() - records.rest().len();
                let key = record.key.zip(key_map).filter(|_| !is_control);
                self.lookup_group.push(CandidateRecord {
                    byte_range: record_start..record_end,
                    offset: header.base_offset.plus(i64::from(record.offset_delta)),
                    timestamp: record.timestamp(header),
                    is_tombstone: record.value.is_none() && key_map.is_some(),
                    key: key.map(|(key, key_map)| key_map.hash_key(key)),
                });
                record_start = record_end;
            }

            if self.lookup_group.is_empty() {
                return Ok(());
            }

            if let Some(key_map) = key_map {
                key_map.prefetch_slots(self.lookup_group.iter().filter_map(|record| record.key));
            }
            for record in &self.lookup_group {
                let is_retained = match self.selection {
                    RecordSelection::Offsets(needed_offsets) => {
                        needed_offsets.contains(&record.offset)
                    }
                    RecordSelection::LatestPerKey(key_map) => {
                        let is_latest = |key| {
                            key_map
                                .get(key)
                                .is_none_or(|last_offset| record.offset >= last_offset)
                        };
                        is_control
                            || (record.key.is_some_and(is_latest)
                                && (!record.is_tombstone || tombstones == Tombstones::Retain))
                    }
                };
                if is_retained {
                    self.retained.push(record);
                }
            }
        }
    }

    /// The topic's compression level, if the topic uses `codec`. `None` means the codec's default.
    fn compression_level(&self, codec: Codec) -> Option<i32> {
        match self.compression {
            Compression::Codec(topic_codec, level) if topic_codec == codec => level,
            Compression::Codec(..) | Compression::Producer => None,
        }
    }

    fn retained_max_timestamp(&self, header: &BatchHeader) -> Timestamp {
        match header.attributes.timestamp_type() {
            TimestampType::LogAppendTime => header.max_timestamp,
            TimestampType::CreateTime => self.retained.max_timestamp.unwrap_or(Timestamp::NONE),
        }
    }

    /// Rebuilds the batch with only the records that compaction retains, compressed with the same
    /// codec. `section` has the batch's uncompressed records.
    fn rewrite_with_retained_records(
        &self,
        header: &BatchHeader,
        section: &[u8],
    ) -> Result<Vec<u8>, String> {
        let mut records = Vec::with_capacity(section.len());
        for (byte_range, _) in &self.retained.byte_ranges {
            records.extend_from_slice(section.get(byte_range.clone()).unwrap_or_default());
        }
        let max_timestamp = self.retained_max_timestamp(header);
        let header = BatchHeader {
            record_count: self.retained.count,
            max_timestamp,
            ..*header
        };
        let codec = header.codec();
        recompress_section(
            &Batch { header, bytes: &[] },
            codec,
            self.compression_level(codec),
            &records,
        )
        .map_err(|error| error.to_string())
    }

    /// Rebuilds the batch with the records that compaction retains, and with the delete horizon as
    /// its base timestamp (KIP-534). The records are encoded again, because their timestamp deltas
    /// count from there.
    fn rewrite_with_delete_horizon(
        &self,
        header: &BatchHeader,
        section: &[u8],
    ) -> Result<Vec<u8>, String> {
        let codec = header.codec();
        let mut builder = BatchBuilder::new(codec)
            .level(self.compression_level(codec))
            .base_offset(header.base_offset)
            .leader_epoch(header.leader_epoch)
            .base_timestamp(self.delete_horizon)
            .last_offset_delta(header.last_offset_delta);
        if let Some(id) = header.producer_id {
            builder = builder.producer(id, header.producer_epoch, header.base_sequence);
        }
        if header.attributes.timestamp_type() == TimestampType::LogAppendTime {
            builder = builder.append_time(header.max_timestamp);
        }

        builder = builder.attributes(header.attributes.with_delete_horizon(true));
        for (byte_range, count) in &self.retained.byte_ranges {
            let record_bytes = section.get(byte_range.clone()).unwrap_or_default();
            for record in Records::new(record_bytes, *count) {
                let record = record.map_err(|error| error.to_string())?;
                builder.push_record(record.timestamp(header), &record);
            }
        }
        builder
            .build()
            .map(|bytes| bytes.to_vec())
            .map_err(|error| error.to_string())
    }
}

/// Encodes the batch as a bare header without records, which preserves its offsets, sequence
/// numbers and epochs.
fn encode_empty_batch(header: &BatchHeader) -> Result<Vec<u8>, String> {
    let attributes = header.attributes.with_delete_horizon(false);
    let base_timestamp = Timestamp::NONE;
    let header = BatchHeader {
        record_count: 0,
        attributes,
        base_timestamp,
        ..*header
    };
    recompress_section(&Batch { header, bytes: &[] }, Codec::None, None, &[])
        .map_err(|error| error.to_string())
}

/// A set of offsets.
pub type OffsetSet = rangemap::RangeSet<Offset>;

/// How many offsets of the batch are in `needed`.
pub(super) fn count_needed_offsets(header: &BatchHeader, needed: &OffsetSet) -> u64 {
    let offsets = header.base_offset..header.next_offset();
    let overlap_len =
        |range: &Range<Offset>| range.end.min(offsets.end) - range.start.max(offsets.start);
    needed
        .overlapping(&offsets)
        .map(overlap_len)
        .sum::<i64>()
        .unsigned_abs()
}
