//! Replays the journal: writes the records that a crash may have taken from the segments into them
//! again.
//!
//! Every write is repeated at its position, in the order of the journal. Data that is still there
//! is overwritten with the same bytes. The next checkpoint syncs the segments, and a crash before
//! that only means another replay. Directories and files that the crash took are created again.
//! Partitions that were forgotten are not.
//!
//! A start succeeds even if the disk has no space for this. Whatever is missing from a partition is
//! written later ([`replay_unwritten`]). Until then, the partition is not opened and the journal is
//! kept.
//!
//! The journal is read one window at a time. First, the records of the window are processed in
//! order. Then its writes are done, partition by partition ([`super::rewrite_in_place`]), and only
//! then does the catalogue learn what they made durable. The delay does no harm: whatever
//! invalidates an earlier write also has it forgotten, so that it is not replayed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use env::Disk;
use records::Offset;

use super::chain::{EntryChain, IntactEntry, JournalDamage, RecordLocation};
use super::entry::{HEADER_LEN, JournalRecord, decode_records_with_ends};
use super::rewrite::{self, PartitionReplay, SegmentWrite};
use crate::catalogue::{Catalogue, CatalogueEntry, TopicIdPartition};
use crate::error::LogError;

/// How much of the journal is read before its writes are done. It may be exceeded by one entry. The
/// larger the window, the fewer times each partition is visited.
const WINDOW_BYTES: usize = if cfg!(test) { 10_000 } else { 32 << 20 };

/// The result of a replay.
#[derive(Debug, Default)]
pub(crate) struct ReplayReport {
    /// Partitions that the journal had records of.
    pub partitions: BTreeSet<TopicIdPartition>,
    /// Partitions with records that are still only in the journal, because the disk has no space
    /// for them.
    pub unwritten: BTreeSet<TopicIdPartition>,
    /// Number of entries.
    pub entry_count: usize,
    /// The segments are not synced yet, and the journal is needed until they are.
    pub needs_sync: bool,
    /// Bytes written into segments.
    pub bytes_written: u64,
    /// Writes were skipped because the partition directory belongs to another topic.
    pub has_skipped_writes: bool,
    /// Entries that are damaged or missing.
    pub damage: Vec<JournalDamage>,
    /// How far partitions were durable according to [`super::durable_ends`]. The catalogue does not
    /// have these ends yet.
    pub durable_ends: BTreeMap<TopicIdPartition, Offset>,
    pub times: ReplayTimes,
}

/// How long the steps of opening the journal took.
#[derive(Debug, Default)]
pub(crate) struct ReplayTimes {
    /// Finding the entries.
    pub read: Duration,
    /// Syncing the last journal file.
    pub sync: Duration,
    /// Writing into the segments.
    pub write: Duration,
}

impl ReplayReport {
    /// Logs the result of replaying the write-ahead journal of the log directory `dir`: what was
    /// replayed, what was damaged, and what the disk had no space for.
    pub(crate) fn log_summary(&self, dir: &Path) {
        for damage in &self.damage {
            let (first, last) = (damage.first_sequence, damage.last_sequence);
            tracing::error!(
                file = %damage.path.display(), position = damage.position, first, last,
                "durable journal entries are damaged or missing; records that were only there are \
                 lost, and quarantined in each partition that is known to have had them"
            );
        }
        if self.entry_count > 0 {
            let [read_ms, sync_ms, write_ms] =
                [self.times.read, self.times.sync, self.times.write].map(|time| time.as_millis());
            tracing::info!(
                dir = %dir.display(), entries = self.entry_count, bytes = self.bytes_written,
                partitions = self.partitions.len(), look_ms = read_ms, sync_ms, write_ms,
                "journal replayed into the segments"
            );
        }
        if !self.unwritten.is_empty() {
            tracing::error!(
                dir = %dir.display(), partitions = self.unwritten.len(),
                "the disk is full: records of these partitions are only in the journal and cannot \
                 be read until there is room; delete topics or records, or make the disk larger"
            );
        }
    }
}

/// Replays the entries of the write-ahead journal: writes their batches into the segments again,
/// and updates each partition's offsets in `catalogue`. Normally leaves the sync of the segments to
/// the next checkpoint.
pub(super) fn replay(
    disk: &dyn Disk,
    dir: &Path,
    chain: &EntryChain,
    catalogue: &mut Catalogue,
) -> Result<ReplayReport, LogError> {
    let mut replay = JournalReplay::new(disk, dir, chain, catalogue);
    replay.report.damage.clone_from(&chain.damage);
    replay.run()?;
    let is_journal_intact = replay.report.damage.is_empty() && !replay.report.has_skipped_writes;
    if is_journal_intact || !replay.report.unwritten.is_empty() {
        // A start does not wait for a sync. The next checkpoint does it.
        replay.report.needs_sync = replay.report.entry_count > 0;
    } else {
        // The rest of a damaged journal is not relied on for another replay.
        rewrite::sync_replayed_files(disk, dir, &replay.partitions)?;
    }
    Ok(replay.report)
}

/// Replays the entries of the write-ahead journal again, only for the `unwritten` partitions, which
/// the disk had no space for at startup, and syncs them. Returns those that still do not fit.
pub(super) fn replay_unwritten(
    disk: &dyn Disk,
    dir: &Path,
    chain: &EntryChain,
    mut catalogue: Catalogue,
    unwritten: &BTreeSet<TopicIdPartition>,
) -> Result<BTreeSet<TopicIdPartition>, LogError> {
    let mut replay = JournalReplay::new(disk, dir, chain, &mut catalogue);
    replay.partition_filter = Some(unwritten);
    replay.run()?;
    // The other partitions are in use, or may be deleted meanwhile.
    replay
        .partitions
        .retain(|partition| unwritten.contains(&partition.key));
    rewrite::sync_replayed_files(disk, dir, &replay.partitions)?;
    Ok(replay.report.unwritten)
}

struct JournalReplay<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    chain: &'a EntryChain,
    catalogue: &'a mut Catalogue,
    /// Index in `partitions` for each log id.
    index_by_log_id: BTreeMap<u32, usize>,
    index_by_key: BTreeMap<TopicIdPartition, usize>,
    partitions: Vec<PartitionReplay>,
    /// The catalogue entry that the last forget record removed, with the sequence number of that
    /// journal entry and the partition. Checkpoint offsets in the same journal entry mean a
    /// truncation, and restore the epochs from it.
    last_forgotten: Option<(u64, TopicIdPartition, CatalogueEntry)>,
    window: ReplayWindow,
    /// If set, only these partitions are written.
    partition_filter: Option<&'a BTreeSet<TopicIdPartition>>,
    report: ReplayReport,
}

/// The part of the journal whose writes are not done yet.
#[derive(Debug, Default)]
struct ReplayWindow {
    bytes: Vec<u8>,
    used_len: usize,
}

impl ReplayWindow {
    /// Extends the used part of the buffer by `len` bytes, for the next journal entry, and returns
    /// their range. They still hold old data.
    fn grow(&mut self, len: usize) -> Range<usize> {
        let range = self.used_len..self.used_len + len;
        self.used_len = range.end;
        if self.bytes.len() < range.end {
            self.bytes
                .reserve_exact(range.end.max(WINDOW_BYTES) - self.bytes.len());
            self.bytes.resize(range.end, 0);
        }
        range
    }
}

impl<'a> JournalReplay<'a> {
    /// Prepares to replay the journal entries in `chain` into the log directory `dir`. The replay
    /// updates `catalogue`, the stored state of all partitions.
    fn new(
        disk: &'a dyn Disk,
        dir: &'a Path,
        chain: &'a EntryChain,
        catalogue: &'a mut Catalogue,
    ) -> JournalReplay<'a> {
        JournalReplay {
            disk,
            dir,
            chain,
            catalogue,
            index_by_log_id: BTreeMap::new(),
            index_by_key: BTreeMap::new(),
            partitions: Vec::new(),
            last_forgotten: None,
            window: ReplayWindow::default(),
            partition_filter: None,
            report: ReplayReport::default(),
        }
    }

    /// Reads and applies all journal entries in order. Their writes to segments are collected and
    /// done in bulk, and the last of them at the end.
    fn run(&mut self) -> Result<(), LogError> {
        let chain = self.chain;
        let mut previous_scope = None;
        for entry in &chain.entries {
            let scope = (entry.file_index, entry.header.process_nonce);
            // The short ids that stand for partitions are valid only within one file of one
            // process.
            if previous_scope != Some(scope) {
                self.index_by_log_id.clear();
            }
            previous_scope = Some(scope);
            self.replay_entry(entry)?;
            self.report.entry_count += 1;
        }
        self.flush_writes()
    }

    /// Reads a journal entry into the replay's buffer, and applies its records. Writes to segments
    /// are only queued, and refer to that buffer. If it is full, does the queued writes first.
    fn replay_entry(&mut self, entry: &IntactEntry) -> Result<(), LogError> {
        let len = usize::try_from(entry.header.len).unwrap_or(0);
        if self.window.used_len + len > WINDOW_BYTES {
            self.flush_writes()?;
        }

        let range = self.window.grow(len);
        // Taken out of `self`, which applying a record changes.
        let mut bytes = std::mem::take(&mut self.window.bytes);
        let entry_bytes = bytes.get_mut(range.clone()).unwrap_or_default();
        self.chain.read_entry(entry, entry_bytes)?;

        let body = entry_bytes.get(HEADER_LEN..).unwrap_or_default();
        for (record_index, (record, end)) in decode_records_with_ends(body).enumerate() {
            let Some(record) = record else { break };
            let end = range.start + HEADER_LEN + end;
            self.apply_record(
                &record,
                end,
                entry.header.process_nonce,
                (entry.header.sequence, record_index),
            );
        }

        self.window.bytes = bytes;
        Ok(())
    }

    /// Applies one record of the write-ahead journal, which ends at `record_end` in the replay's
    /// buffer. A definition binds a short log id to a partition. A write is queued unless a later
    /// forget record voids it. `CheckpointOffsets` raise the partition's checkpoint offsets in the
    /// catalogue, and a forget record for a whole partition removes it there.
    fn apply_record(
        &mut self,
        record: &JournalRecord<'_>,
        record_end: usize,
        process_nonce: u64,
        location: RecordLocation,
    ) {
        let (sequence, _) = location;
        match *record {
            // The catalogue was written after this record, and already reflects it.
            JournalRecord::Marks { .. } | JournalRecord::Forget { .. }
                if sequence < self.catalogue.offsets_replay_start => {}
            JournalRecord::Define {
                log_id,
                topic_id,
                partition,
                topic,
            } => {
                self.bind_log_id(log_id, (topic_id, partition), topic);
            }
            JournalRecord::Write {
                log_id,
                base_offset,
                position,
                batches,
            } => {
                let batches = record_end.saturating_sub(batches.len())..record_end;
                self.recover_definition(process_nonce, log_id);
                // The definition was in a damaged entry, and there is no other. So nobody knows
                // whose batches these are.
                let Some(index) = self.index_by_log_id.get(&log_id) else {
                    return;
                };
                let Some(partition) = self.partitions.get_mut(*index) else {
                    return;
                };
                let is_selected = self
                    .partition_filter
                    .is_none_or(|keys| keys.contains(&partition.key));
                if is_selected && !is_forgotten(self.chain, partition.key, base_offset, location) {
                    partition.add(SegmentWrite {
                        base_offset,
                        position,
                        batch_range: batches,
                    });
                }
            }
            JournalRecord::Marks { log_id, offsets } => {
                self.recover_definition(process_nonce, log_id);
                let index = self.index_by_log_id.get(&log_id);
                if let Some(partition_replay) = index.and_then(|index| self.partitions.get(*index))
                {
                    // Offsets only rise, unless the log is truncated. Then the partition was
                    // forgotten first.
                    let entry = self
                        .catalogue
                        .entry(partition_replay.key, &partition_replay.topic);
                    entry.offsets = entry.offsets.max_per_field(offsets);
                    entry.clean_close = None;
                    if let Some((_, _, old_entry)) =
                        self.last_forgotten.take_if(|(forgotten_in, key, _)| {
                            (*forgotten_in, *key) == (sequence, partition_replay.key)
                        })
                    {
                        entry.inherit_epochs(&old_entry);
                        entry.is_damaged = old_entry.is_damaged;
                    }
                }
            }
            // This only voids writes, which is checked for each write above.
            JournalRecord::Forget { below, .. } if below < Offset::MAX => {}
            JournalRecord::Forget {
                topic_id,
                partition,
                ..
            } => {
                // If the partition was only truncated, its new offsets follow in the same entry.
                let key = (topic_id, partition);
                self.last_forgotten = self
                    .catalogue
                    .remove(key)
                    .map(|entry| (sequence, key, entry));
            }
        }
    }

    /// Binds the short id `log_id`, which journal records use, to a partition. Creates that
    /// partition's replay state if it is new, or has another topic name than before.
    fn bind_log_id(&mut self, log_id: u32, key: TopicIdPartition, topic: &str) {
        let existing_index = self.index_by_key.get(&key).copied();
        let has_same_topic = |index: &usize| {
            self.partitions
                .get(*index)
                .is_some_and(|partition| partition.topic == topic)
        };
        let index = existing_index.filter(has_same_topic).unwrap_or_else(|| {
            self.partitions.push(PartitionReplay::new(
                self.dir,
                key,
                topic,
                &self.chain.dir_topic_ids,
            ));
            self.partitions.len() - 1
        });
        self.index_by_key.insert(key, index);
        self.index_by_log_id.insert(log_id, index);
    }

    /// Binds `log_id` to its partition if the current journal file has not defined it, because that
    /// definition is in a damaged entry. Takes the definition from another entry of the same
    /// process.
    fn recover_definition(&mut self, process_nonce: u64, log_id: u32) {
        let chain = self.chain;
        if !self.index_by_log_id.contains_key(&log_id)
            && let Some((key, topic)) = chain.definitions.get(&(process_nonce, log_id))
        {
            self.bind_log_id(log_id, *key, topic);
        }
    }

    /// Does the queued writes from the journal to the segments, and raises each partition's durable
    /// end in the catalogue. A partition that gets records beyond its recovery point, or lacks disk
    /// space, no longer counts as closed cleanly.
    fn flush_writes(&mut self) -> Result<(), LogError> {
        let bytes = self
            .window
            .bytes
            .get(..self.window.used_len)
            .unwrap_or_default();
        let threads = self.disk.threads_max();
        let stats = rewrite::write_pending(self.disk, threads, &mut self.partitions, bytes)?;
        self.window.used_len = 0;
        self.report.bytes_written += stats.bytes;
        self.report.has_skipped_writes |= stats.has_skipped_writes;

        for partition in &mut self.partitions {
            if let Some(end_offset) = partition.take_end_offset() {
                let entry = self.catalogue.entry(partition.key, &partition.topic);
                entry.offsets.durable_end = entry.offsets.durable_end.max(end_offset);
                if partition.lacks_space || end_offset > entry.offsets.recovery_point {
                    entry.clean_close = None;
                }
                if partition.lacks_space {
                    self.report.unwritten.insert(partition.key);
                }
                self.report.partitions.insert(partition.key);
            }
        }
        Ok(())
    }
}

/// Whether a forget record after `location` says that a write to this segment must not be replayed.
fn is_forgotten(
    chain: &EntryChain,
    key: TopicIdPartition,
    base_offset: Offset,
    location: RecordLocation,
) -> bool {
    let mut forget_records = chain.forget_records.get(&key).into_iter().flatten();
    forget_records
        .any(|(forget_location, below)| location < *forget_location && base_offset < *below)
}
