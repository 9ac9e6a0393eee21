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

use super::key_map::{HashedKey, KeyMap, LOOKED_UP_TOGETHER};
use super::transactions::Transactions;
use crate::config::Compression;
use crate::log::Log;
use crate::section::Section;
use crate::transactions::aborted::Entry;

/// For each producer, its epoch and the last offset of the data batch whose header has to stay, if the log knows one.
pub(crate) type LastBatchByProducer = BTreeMap<ProducerId, (ProducerEpoch, Option<Offset>)>;

/// What happens to a batch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It is kept unchanged.
    Verbatim,
    /// It is replaced with these bytes.
    Rewritten(Vec<u8>),
    /// It is removed completely.
    Dropped,
}

/// Which records stay.
#[derive(Clone, Copy)]
pub(crate) enum Selection<'a> {
    /// The last one of each key.
    Latest(&'a KeyMap),
    /// Those at these offsets.
    Offsets(&'a OffsetSet),
}

/// Decides about batches in offset order.
pub(crate) struct Filter<'a> {
    pub selection: Selection<'a>,
    pub transactions: Transactions,
    pub last_of: LastBatchByProducer,
    /// The offsets at which one leader epoch follows another, in order.
    pub epoch_changes: Vec<Offset>,
    pub now: Timestamp,
    /// The delete horizon for tombstones and markers that do not have one yet.
    pub horizon: Timestamp,
    /// See [`crate::Log::keep_marks_from`].
    pub marks_kept_from: &'a AtomicI64,
    pub compression: Compression,
    pub decompressed_bytes_max: usize,
    pub kept: RetainedRecords,
    /// Records whose keys are looked up together.
    pub together: Vec<Candidate>,
}

/// A record that may be kept.
#[derive(Debug)]
pub(crate) struct Candidate {
    at: Range<usize>,
    offset: Offset,
    timestamp: Timestamp,
    is_tombstone: bool,
    key: Option<HashedKey>,
}

/// The records of one batch that compaction retains.
#[derive(Debug, Default)]
pub(crate) struct RetainedRecords {
    /// The byte ranges of consecutive records, and the number of records in each.
    parts: Vec<(Range<usize>, i32)>,
    count: i32,
    max_timestamp: Option<Timestamp>,
    has_tombstone: bool,
}

impl RetainedRecords {
    fn clear(&mut self) {
        self.parts.clear();
        *self = RetainedRecords {
            parts: std::mem::take(&mut self.parts),
            ..RetainedRecords::default()
        };
    }

    /// Adds a record, extending the last byte range if the record follows it directly.
    fn push(&mut self, record: &Candidate) {
        let at = record.at.clone();
        self.count += 1;
        self.has_tombstone |= record.is_tombstone;
        self.max_timestamp = self.max_timestamp.max(Some(record.timestamp));
        match self.parts.last_mut() {
            Some((part, count)) if part.end == at.start => {
                part.end = at.end;
                *count += 1;
            }
            _ => self.parts.push((at, 1)),
        }
    }
}

impl<'a> Filter<'a> {
    /// A filter for the batches of `log` below `limit`.
    pub fn new(
        log: &Log,
        selection: Selection<'a>,
        aborted: &[Entry],
        limit: Offset,
        marks_kept_from: &'a AtomicI64,
    ) -> Filter<'a> {
        let settings = log.config();
        let now = Timestamp(log.env.clock.wall_ms());
        let retention = i64::try_from(settings.delete_retention_ms).unwrap_or(i64::MAX);
        let epoch_changes = log.epochs.read().changes().collect();
        Filter {
            selection,
            transactions: Transactions::from(aborted, Offset::ZERO),
            last_of: log.writer.lock().producers.last_of_each(limit),
            epoch_changes,
            now,
            horizon: now.plus_ms(retention),
            marks_kept_from,
            compression: settings.compression,
            decompressed_bytes_max: settings.decompressed_bytes_max,
            kept: RetainedRecords::default(),
            together: Vec::with_capacity(LOOKED_UP_TOGETHER),
        }
    }
    /// Decides what happens to the next batch. `is_last` means that it is the last batch of the new segment. An error says why the
    /// batch cannot be read.
    pub fn next(&mut self, batch: &Batch<'_>, is_last: bool) -> Result<Outcome, String> {
        let header = &batch.header;
        let is_control = header.attributes.is_control();
        let nothing_left = if is_control {
            self.transactions.control(batch)
        } else {
            self.transactions.data(header)
        };
        let nothing_left = match self.selection {
            // The key map does not cover this batch, so nothing is known about its keys.
            Selection::Latest(map) if header.last_offset() >= map.end() => {
                return Ok(Outcome::Verbatim);
            }
            Selection::Offsets(_) if is_control => return Ok(Outcome::Verbatim),
            Selection::Offsets(needed) => nothing_left || needed_count(header, needed) == 0,
            Selection::Latest(_) => nothing_left,
        };
        let delete_horizon =
            header.attributes.has_delete_horizon().then_some(header.base_timestamp);
        let kept_from = Offset(self.marks_kept_from.load(Ordering::Acquire));
        let borders_epoch = self.borders_epoch(header, kept_from);
        let is_needed_by_replica = borders_epoch || header.last_offset() >= kept_from;
        let is_past_horizon =
            !is_needed_by_replica && delete_horizon.is_some_and(|horizon| horizon <= self.now);
        let discard = nothing_left && (!is_control || is_past_horizon);
        let keeps_header = is_last || borders_epoch || self.is_last_of_producer(header);
        if discard || header.record_count == 0 {
            return Ok(match (keeps_header, header.record_count) {
                (false, _) => Outcome::Dropped,
                (true, 0) => Outcome::Verbatim,
                (true, _) => Outcome::Rewritten(without_records(header)?),
            });
        }
        if is_control && !(nothing_left && delete_horizon.is_none()) {
            return Ok(Outcome::Verbatim);
        }

        let section =
            Section::of(batch, self.decompressed_bytes_max).map_err(|error| error.to_string())?;
        self.select_records(batch, &section, !is_past_horizon)?;
        if self.kept.count == 0 {
            return Ok(if keeps_header {
                Outcome::Rewritten(without_records(header)?)
            } else {
                Outcome::Dropped
            });
        }
        if delete_horizon.is_none() && (self.kept.has_tombstone || is_control) {
            return Ok(Outcome::Rewritten(self.with_horizon(header, &section)?));
        }
        if self.kept.count == header.record_count {
            return Ok(Outcome::Verbatim);
        }
        Ok(Outcome::Rewritten(self.with_kept_records(header, &section)?))
    }

    /// Whether this batch begins or ends where the leader epoch changes, at `from` or later.
    fn borders_epoch(&self, header: &BatchHeader, from: Offset) -> bool {
        let is_change = |at: &Offset| *at >= from && self.epoch_changes.binary_search(at).is_ok();
        [header.base_offset, header.next_offset()].iter().any(is_change)
    }

    /// Whether this batch carries its producer's latest state, so that its header must stay even without records.
    fn is_last_of_producer(&self, header: &BatchHeader) -> bool {
        let last = header.producer_id.and_then(|producer| self.last_of.get(&producer));
        match last {
            Some((_, Some(offset))) => *offset == header.last_offset(),
            // Only this marker preserves the producer's epoch.
            Some((epoch, None)) => {
                header.attributes.is_control() && *epoch == header.producer_epoch
            }
            None => false,
        }
    }

    /// Collects in `self.kept` the records of the batch that stay. Tombstones stay only with `keep_tombstones`.
    fn select_records(
        &mut self,
        batch: &Batch<'_>,
        section: &[u8],
        keep_tombstones: bool,
    ) -> Result<(), String> {
        let header = &batch.header;
        let is_control = header.attributes.is_control();
        let map = match self.selection {
            Selection::Latest(map) => Some(map),
            Selection::Offsets(_) => None,
        };
        self.kept.clear();
        let mut records = batch.records(section);
        let mut at = 0;
        loop {
            self.together.clear();
            while self.together.len() < LOOKED_UP_TOGETHER
                && let Some(record) = records.next()
            {
                let record = record.map_err(|error| error.to_string())?;
                let end = section.len() - records.rest().len();
                let key = record.key.zip(map).filter(|_| !is_control);
                self.together.push(Candidate {
                    at: at..end,
                    offset: header.base_offset.plus(i64::from(record.offset_delta)),
                    timestamp: record.timestamp(header),
                    is_tombstone: record.value.is_none() && map.is_some(),
                    key: key.map(|(key, map)| map.hashed(key)),
                });
                at = end;
            }

            if self.together.is_empty() {
                return Ok(());
            }

            if let Some(map) = map {
                map.fetch(self.together.iter().filter_map(|record| record.key));
            }
            for record in &self.together {
                let stays = match self.selection {
                    Selection::Offsets(needed) => needed.contains(&record.offset),
                    Selection::Latest(map) => {
                        let is_latest = |key| map.get(key).is_none_or(|last| record.offset >= last);
                        is_control
                            || (record.key.is_some_and(is_latest)
                                && (!record.is_tombstone || keep_tombstones))
                    }
                };
                if stays {
                    self.kept.push(record);
                }
            }
        }
    }

    fn level(&self, codec: Codec) -> Option<i32> {
        match self.compression {
            Compression::Codec(of_topic, level) if of_topic == codec => level,
            Compression::Codec(..) | Compression::Producer => None,
        }
    }

    fn max_timestamp(&self, header: &BatchHeader) -> Timestamp {
        match header.attributes.timestamp_type() {
            TimestampType::LogAppendTime => header.max_timestamp,
            TimestampType::CreateTime => self.kept.max_timestamp.unwrap_or(Timestamp::NONE),
        }
    }

    /// Rebuilds the batch with only the records in `self.kept`, compressed with the same codec.
    fn with_kept_records(&self, header: &BatchHeader, section: &[u8]) -> Result<Vec<u8>, String> {
        let mut records = Vec::with_capacity(section.len());
        for (part, _) in &self.kept.parts {
            records.extend_from_slice(section.get(part.clone()).unwrap_or_default());
        }
        let max_timestamp = self.max_timestamp(header);
        let header = BatchHeader { record_count: self.kept.count, max_timestamp, ..*header };
        let codec = header.codec();
        recompress_section(&Batch { header, bytes: &[] }, codec, self.level(codec), &records)
            .map_err(|error| error.to_string())
    }

    /// Rewrites the batch with the delete horizon as its base timestamp. The records' timestamp
    /// deltas then count from there.
    fn with_horizon(&self, header: &BatchHeader, section: &[u8]) -> Result<Vec<u8>, String> {
        let codec = header.codec();
        let mut builder = BatchBuilder::new(codec)
            .level(self.level(codec))
            .base_offset(header.base_offset)
            .leader_epoch(header.leader_epoch)
            .base_timestamp(self.horizon)
            .last_offset_delta(header.last_offset_delta);
        if let Some(id) = header.producer_id {
            builder = builder.producer(id, header.producer_epoch, header.base_sequence);
        }
        if header.attributes.timestamp_type() == TimestampType::LogAppendTime {
            builder = builder.append_time(header.max_timestamp);
        }

        builder = builder.attributes(header.attributes.with_delete_horizon(true));
        for (part, count) in &self.kept.parts {
            let part = section.get(part.clone()).unwrap_or_default();
            for record in Records::new(part, *count) {
                let record = record.map_err(|error| error.to_string())?;
                builder.push_record(record.timestamp(header), &record);
            }
        }
        builder.build().map(|bytes| bytes.to_vec()).map_err(|error| error.to_string())
    }
}

/// The batch as a bare header, without records.
fn without_records(header: &BatchHeader) -> Result<Vec<u8>, String> {
    let attributes = header.attributes.with_delete_horizon(false);
    let base_timestamp = Timestamp::NONE;
    let header = BatchHeader { record_count: 0, attributes, base_timestamp, ..*header };
    recompress_section(&Batch { header, bytes: &[] }, Codec::None, None, &[])
        .map_err(|error| error.to_string())
}

/// A set of offsets.
pub type OffsetSet = rangemap::RangeSet<Offset>;

/// How many offsets of a batch are needed.
pub(super) fn needed_count(header: &BatchHeader, needed: &OffsetSet) -> u64 {
    let offsets = header.base_offset..header.next_offset();
    let len = |part: &Range<Offset>| part.end.min(offsets.end) - part.start.max(offsets.start);
    needed.overlapping(&offsets).map(len).sum::<i64>().unsigned_abs()
}
