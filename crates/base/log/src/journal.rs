//! The journal that all partitions of a log directory share. An acknowledged batch is in the
//! journal, or its segment was synced.
//!
//! An append writes its batches into the segment through the page cache, and adds them to the next
//! journal entry. [`Journal::commit`] writes everything that was added, for whatever partitions, as
//! one entry at the end of the journal and syncs that one file. So one sync makes the appends of
//! all partitions durable. Checkpoints sync the segments later, after which the journal's files are
//! reused. After a crash, whatever the segments may have lost is written again from the journal.
//!
//! Invariant: a batch is in the journal only if everything before it in its partition is in the
//! journal too, or synced. Large batches are not worth writing twice. They bypass the journal, and
//! so does everything after them until they are synced (see `Log::write_block`).
//!
//! Several commits can be in flight ([`commit`]). Meanwhile, a file may be filled with zeros in
//! advance ([`filling`]).
//!
//! Locks: `writer` (held while a commit begins or ends), then `pending` (held for a copy into
//! memory, never for I/O).
//!
//! What a crash leaves: the files of the ring, in which the last entries may be torn. The catalogue
//! has the number of the first entry that is needed ([`crate::catalogue`]). [`durable_ends`] and
//! [`proof`] tell a torn entry from a damaged one.

mod buffer;
pub(crate) mod chain;
mod commit;
mod durable_ends;
mod entry;
mod filling;
pub(crate) mod group;
pub(crate) mod handle;
mod partition;
mod proof;
mod replay;
mod rewrite;
pub(crate) mod ring;

use std::collections::{BTreeSet, VecDeque};
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use env::thread::Condvar;
use env::{Disk, Env};
use parking_lot::Mutex;
use records::Offset;
use uuid::Uuid;

use self::buffer::EntryBuffer;
use self::chain::EntryChain;
use self::durable_ends::DurableEndsFile;
use self::entry::{ENTRY_BYTES_MAX, HEADER_LEN, JournalRecord};
use self::group::{CommitGroup, PendingGroup, WrittenCommit};
use self::partition::JournalPartition;
use self::proof::ProofTracker;
use self::replay::{ReplayReport, ReplayTimes};
use self::ring::FileRing;
use crate::catalogue::{Catalogue, CheckpointOffsets, TopicIdPartition};
use crate::disk_budget::DiskBudget;
use crate::error::LogError;
use crate::files;
use crate::free_space::FreeSpace;

/// The journal's directory within the log directory.
pub(crate) const DIR_NAME: &str = "journal";

/// The most commits that are in flight at once. With this many, an append waits for at most about
/// an eighth of a sync before its own commit begins.
pub(crate) const COMMITS_IN_FLIGHT_MAX: usize = 8;
/// Space in an entry for records that are added without a check of its size: checkpoint offsets and
/// forget records, a few bytes per partition at a time.
const CONTROL_RECORD_BYTES_MAX: usize = 1 << 20;

/// Most partitions that one entry forgets.
const FORGETS_PER_ENTRY_MAX: usize = 4096;

/// The most partitions whose checkpoint offsets one proof entry holds. Their size is part of
/// `CONTROL_RECORD_BYTES_MAX`.
const PARTITIONS_PER_PROOF_MAX: usize = 1024;

/// Default of [`JournalConfig::partition_bytes_max`].
pub(crate) const PARTITION_BYTES_MAX: usize = 32 << 10;

/// Sizes and limits of the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalConfig {
    /// Size of a journal file.
    pub file_bytes: u64,
    /// The most that one commit carries of a partition. Anything beyond that is made durable by a
    /// sync of the segment: that much data is worth a sync of its own, and is then written once and
    /// not twice.
    pub partition_bytes_max: usize,
    /// After this many bytes of a partition were synced without the journal, the journal records
    /// how far the partition is durable.
    pub unrecorded_bytes_max: u64,
}

impl Default for JournalConfig {
    fn default() -> JournalConfig {
        JournalConfig {
            file_bytes: env::scheduler::limit_or_tiny(16 << 20, 256 << 10),
            partition_bytes_max: PARTITION_BYTES_MAX,
            unrecorded_bytes_max: 16 << 20,
        }
    }
}

/// Why a partition's checkpoint offsets are written to the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OffsetsReason {
    /// The caller wants these offsets recorded.
    Requested,
    /// The log is being truncated, so earlier offsets no longer hold.
    Truncated,
    /// A proof entry repeats the offsets, because an entry that has them may turn out to be
    /// damaged.
    Proof,
}

#[derive(Debug)]
struct JournalWriter {
    ring: FileRing,
    /// Sequence number of the next entry.
    next_sequence: u64,
    /// See [`JournalUsage::bytes_written`].
    bytes_written: u64,
    /// The journal file that `defined_log_ids` is about, identified by the ring's count of begun
    /// files.
    definitions_file_generation: u64,
    /// The log ids of the partitions that are defined in that file.
    defined_log_ids: BTreeSet<u32>,
    /// Zeros are being written ahead of the entries.
    is_zero_filling: bool,
    /// The entries before `next_sequence` that are not known to be durable yet, oldest first. Each
    /// is `None` until the disk has finished it.
    in_flight: VecDeque<Option<WrittenCommit>>,
    /// The entry in flight begins or grows a file.
    is_growing_file: bool,
    /// How many threads wait until no commit is in flight.
    drain_waiters: usize,
    /// The number of the last commit group that is durable, together with all groups before it.
    durable_group_id: u64,
    /// How long the last commits took.
    recent_commit_times: [Duration; 8],
    /// Empty buffers for the next commits.
    spare_buffers: Vec<EntryBuffer>,
    /// The groups that were not written because the disk was full, or because there was no file
    /// descriptor. They are written before all later ones.
    failed_groups: VecDeque<CommitGroup>,
}

/// How full the journal is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JournalUsage {
    /// Bytes that a restart would have to read.
    pub retained_bytes: u64,
    /// Bytes of the records in all entries since the start.
    pub bytes_written: u64,
    /// Too little of the journal's files is filled with zeros ahead of the entries, so another step
    /// of filling is due.
    pub needs_zero_fill: bool,
}

/// The journal of a log directory.
#[derive(Debug)]
pub(crate) struct Journal {
    env: Env,
    journal_dir: PathBuf,
    directory_id: Uuid,
    process_nonce: u64,
    config: JournalConfig,
    writer: Mutex<JournalWriter>,
    /// Notified when a commit, a filling or a drain has ended.
    writer_changed: Condvar,
    pending: Mutex<PendingGroup>,
    proofs: ProofTracker,
    durable_ends: DurableEndsFile,
    next_log_id: AtomicU32,
    fatal_error: Arc<OnceLock<LogError>>,
    free_space: Arc<FreeSpace>,
    pub budget: Arc<DiskBudget>,
    pub latency: Arc<env::latency::DiskLatency>,
}

impl Journal {
    /// Opens the write-ahead journal that all partitions of the log directory `dir` share, and
    /// replays it: writes into the segments what only the journal has, and updates `catalogue`, the
    /// stored state of all partitions. The entries are needed until the next checkpoint has synced
    /// the segments.
    pub(crate) fn open(
        env: &Env,
        dir: &Path,
        directory_id: Uuid,
        config: JournalConfig,
        fatal_error: Arc<OnceLock<LogError>>,
        free_space: Arc<FreeSpace>,
        catalogue: &mut Catalogue,
    ) -> Result<(Journal, ReplayReport), LogError> {
        let disk = &*env.disk;
        let journal_dir = dir.join(DIR_NAME);
        if !disk.exists(&journal_dir) {
            disk.create_private_dir(&journal_dir)
                .map_err(|error| LogError::io(&journal_dir, "create", error))?;
            files::sync_dir(disk, dir)?;
        }

        // A process that was killed may have created a file without syncing the directory.
        files::sync_dir(disk, &journal_dir)?;

        let started_at = env.clock.monotonic();
        let durable_ends = DurableEndsFile::read(&env.disk, dir, directory_id);
        let durable_entries = catalogue.journal_start..durable_ends.next_sequence();
        let entries = EntryChain::read(disk, &journal_dir, directory_id, durable_entries)?;
        let read_at = env.clock.monotonic();
        entries.save_torn_tail(disk, &journal_dir, directory_id)?;
        entries.sync_last_file(disk)?;
        durable_ends.resume_at(entries.next_sequence);
        let synced_at = env.clock.monotonic();

        if free_space.is_exhausted() {
            // On a full disk, the replay needs the space of entries that are no longer needed.
            entries.shrink_files(disk, &journal_dir)?;
        }
        let mut report = replay::replay(disk, dir, &entries, catalogue)?;
        let replayed_at = env.clock.monotonic();
        report.times = ReplayTimes {
            read: read_at - started_at,
            sync: synced_at - read_at,
            write: replayed_at - synced_at,
        };

        let recorded_ends = durable_ends.partitions().into_iter();
        let valid_ends = recorded_ends.filter(|durable_end| {
            entries.is_unchanged_since(durable_end.key, durable_end.sequence)
        });
        report.durable_ends = valid_ends
            .map(|durable_end| (durable_end.key, durable_end.end_offset))
            .collect();

        if !report.needs_sync {
            catalogue.journal_start = entries.next_sequence;
        }

        let first_needed = catalogue.journal_start;
        let writer = JournalWriter {
            ring: FileRing::open(
                disk,
                &journal_dir,
                config.file_bytes,
                first_needed,
                &entries.last_sequence_by_file(),
            )?,
            next_sequence: entries.next_sequence,
            bytes_written: 0,
            definitions_file_generation: 0,
            defined_log_ids: BTreeSet::new(),
            is_zero_filling: false,
            in_flight: VecDeque::new(),
            is_growing_file: false,
            drain_waiters: 0,
            durable_group_id: 0,
            recent_commit_times: [Duration::ZERO; 8],
            spare_buffers: Vec::new(),
            failed_groups: VecDeque::new(),
        };

        let journal = Journal {
            env: env.clone(),
            journal_dir,
            directory_id,
            process_nonce: env.random.next_u64(),
            config,
            writer: Mutex::new(writer),
            writer_changed: Condvar::default(),
            pending: Mutex::new(PendingGroup::empty(1, EntryBuffer::default())),
            proofs: ProofTracker::default(),
            durable_ends,
            next_log_id: AtomicU32::new(0),
            fatal_error,
            free_space,
            budget: Arc::default(),
            latency: Arc::default(),
        };
        Ok((journal, report))
    }

    /// Returns the sequence number from which the write-ahead journal can be replayed safely if the
    /// catalogue, which normally stores that number, is missing. It is the first entry after the
    /// last missing file. Files are reused in any order, so the missing file may have held a record
    /// that voids an earlier write.
    pub(crate) fn first_safe_entry(
        disk: &dyn Disk,
        dir: &Path,
        directory_id: Uuid,
    ) -> Result<u64, LogError> {
        let journal_dir = dir.join(DIR_NAME);
        if !disk.exists(&journal_dir) {
            return Ok(0);
        }

        let entries = EntryChain::read(disk, &journal_dir, directory_id, 0..0)?;
        // Damage at position 0 stands for entries that are missing before a file.
        let last_missing_file = entries.damage.iter().rfind(|damage| damage.position == 0);
        Ok(last_missing_file.map_or(0, |damage| damage.last_sequence + 1))
    }

    /// Replays the write-ahead journal again for the `unwritten` partitions, whose segments the
    /// disk had no space for at startup. Returns the partitions that still lack space. Nobody may
    /// use them meanwhile.
    pub(crate) fn replay_unwritten(
        &self,
        dir: &Path,
        catalogue: Catalogue,
        unwritten: &BTreeSet<TopicIdPartition>,
    ) -> Result<BTreeSet<TopicIdPartition>, LogError> {
        let disk = &*self.env.disk;
        // Commits go on, so the newest entries may be read half written. They are about other
        // partitions.
        let durable_entries = catalogue.journal_start..self.durable_ends.next_sequence();
        let entries =
            EntryChain::read(disk, &self.journal_dir, self.directory_id, durable_entries)?;
        replay::replay_unwritten(disk, dir, &entries, catalogue, unwritten)
    }

    /// Gives a partition the short id under which it appears in journal entries, and returns its
    /// state.
    pub(crate) fn register_partition(
        &self,
        topic: &str,
        partition: i32,
        topic_id: Uuid,
    ) -> Arc<JournalPartition> {
        let log_id = self.next_log_id.fetch_add(1, Ordering::Relaxed);
        Arc::new(JournalPartition::new(log_id, topic, partition, topic_id))
    }

    /// Adds a partition's appended batches to the next entry of the write-ahead journal, whose
    /// commit makes them durable. They are at `position` in the segment `base_offset`, and
    /// `end_offset` is the offset after them. Returns false, and adds nothing, if the entry is full
    /// or would carry too much of this partition. The caller then has to sync the segment.
    pub(crate) fn try_append(
        &self,
        partition: &Arc<JournalPartition>,
        base_offset: Offset,
        position: u32,
        buffers: &[IoSlice<'_>],
        end_offset: Offset,
    ) -> bool {
        let len: usize = buffers.iter().map(|buffer| buffer.len()).sum();
        let mut pending = self.pending.lock();
        if pending.bytes_of(partition) + len > self.config.partition_bytes_max {
            return false;
        }
        if !pending.fits(
            self.entry_bytes_max(),
            entry::WRITE_RECORD_HEADER_LEN + len,
            partition,
        ) {
            return false;
        }

        pending.add_partition(partition);
        partition.bytes_in_group.fetch_add(len, Ordering::Relaxed);
        pending.needs_proof = true;

        let body = pending.body.body_mut();
        entry::encode_write_header(body, partition.log_id, base_offset, position, len);
        for buffer in buffers {
            body.extend_from_slice(buffer);
        }

        partition
            .appended_end
            .store(end_offset.0, Ordering::Release);
        true
    }

    /// Durably writes a *forget record* for each of these partitions: replay then skips all earlier
    /// writes to their segments with base offsets below `below`. This has to precede the deletion
    /// or rewrite of those segments.
    pub(crate) fn forget_segments(
        &self,
        partitions: &[TopicIdPartition],
        below: Offset,
    ) -> Result<(), LogError> {
        for chunk in partitions.chunks(FORGETS_PER_ENTRY_MAX) {
            // Earlier failed entries go first. Otherwise each retry on a full disk would make the
            // next entry larger.
            self.commit_failed_groups()?;
            let mut pending = self.pending.lock();
            for &(topic_id, partition) in chunk {
                JournalRecord::Forget {
                    topic_id,
                    partition,
                    below,
                }
                .encode_into(pending.body.body_mut());
            }
            pending.needs_proof = true;
            drop(pending);
            self.commit()?;
        }
        Ok(())
    }

    /// Voids all earlier journal writes to these partitions, so that replay skips them. This
    /// becomes durable with the next commit, whenever that is.
    pub(crate) fn queue_forget_partitions(&self, partitions: &[TopicIdPartition]) {
        let mut pending = self.pending.lock();
        for &(topic_id, partition) in partitions {
            let below = Offset::MAX;
            JournalRecord::Forget {
                topic_id,
                partition,
                below,
            }
            .encode_into(pending.body.body_mut());
        }
        pending.needs_proof = true;
    }

    /// Adds a partition's checkpoint offsets (log start, recovery point and durable end) to the
    /// next journal entry. For a truncation, first adds a forget record, which voids the
    /// partition's earlier entries. A proof entry, which only shows that earlier entries were
    /// durable, needs no proof itself.
    fn queue_offsets(
        &self,
        partition: &Arc<JournalPartition>,
        offsets: CheckpointOffsets,
        reason: OffsetsReason,
    ) {
        let mut pending = self.pending.lock();
        pending.add_partition(partition);
        pending.is_proof |= reason == OffsetsReason::Proof;
        pending.needs_proof |= reason != OffsetsReason::Proof;

        if reason == OffsetsReason::Truncated {
            let topic_id = partition.topic_id;
            let partition_index = partition.index;
            let below = Offset::MAX;
            JournalRecord::Forget {
                topic_id,
                partition: partition_index,
                below,
            }
            .encode_into(pending.body.body_mut());
            // Replay must not apply the forget record without the offsets. With the partition's
            // definition in the same entry, they can be read even if earlier entries are damaged.
            partition.definition().encode_into(pending.body.body_mut());
        }
        JournalRecord::Marks {
            log_id: partition.log_id,
            offsets,
        }
        .encode_into(pending.body.body_mut());
    }

    /// The most bytes of batches and definitions in one entry.
    fn entry_bytes_max(&self) -> usize {
        let batches = ENTRY_BYTES_MAX - CONTROL_RECORD_BYTES_MAX;
        batches.min(usize::try_from(self.config.file_bytes).unwrap_or(batches)) - HEADER_LEN
    }

    /// Whether something was committed that no later entry proves yet.
    pub(crate) fn is_proof_missing(&self) -> bool {
        self.proofs.is_missing()
    }

    /// Writes a *proof entry* if one is due: a journal entry which shows that the ones before it
    /// were durable, so that recovery can tell damage from a torn write. It is due if something is
    /// unproven, and either nothing was committed since the last call, a segment was synced without
    /// the journal, or the last proof entry is long ago. Called periodically. `queue_offsets` must
    /// add the checkpoint offsets of each partition that it is given.
    pub(crate) fn write_proof_if_due(
        &self,
        queue_offsets: impl Fn(&[TopicIdPartition]),
    ) -> Result<(), LogError> {
        // If another thread is already doing this, there is nothing to add.
        let Some(mut state) = self.proofs.state.try_lock() else {
            return Ok(());
        };
        if state.is_stopped || self.fatal_error.get().is_some() {
            return Ok(());
        }

        let Some(covered_syncs) = self.proofs.check_due(&mut state) else {
            return Ok(());
        };
        let partitions = self.proofs.take_unproven_partitions();
        if let Err(error) = self.commit_proof_entries(&partitions, queue_offsets) {
            // The next call tries these partitions again.
            for partition in &partitions {
                self.proofs.add_partition(partition);
            }
            return Err(error);
        }

        self.proofs.record_proof(&mut state, covered_syncs);
        drop(state);
        self.free_buffers();
        Ok(())
    }

    /// Frees the buffers that are kept for the next commit. They are seldom needed soon, because
    /// this is mostly called when the journal is idle.
    fn free_buffers(&self) {
        self.writer.lock().spare_buffers.clear();
        let mut pending = self.pending.lock();
        if pending.body.is_empty() {
            pending.body = EntryBuffer::default();
        }
    }

    /// Commits proof entries, which show that all earlier journal entries were durable.
    /// `queue_offsets` adds the checkpoint offsets of `partitions` to them, a limited number to
    /// each. Commits one entry even if there are no partitions.
    fn commit_proof_entries(
        &self,
        partitions: &[Arc<JournalPartition>],
        queue_offsets: impl Fn(&[TopicIdPartition]),
    ) -> Result<(), LogError> {
        let to_key = |partition: &Arc<JournalPartition>| (partition.topic_id, partition.index);
        let (first_chunk, remaining) =
            partitions.split_at(partitions.len().min(PARTITIONS_PER_PROOF_MAX));
        for chunk in std::iter::once(first_chunk).chain(remaining.chunks(PARTITIONS_PER_PROOF_MAX))
        {
            queue_offsets(&chunk.iter().map(to_key).collect::<Vec<_>>());
            self.pending.lock().is_proof = true;
            self.commit()?;
        }
        Ok(())
    }

    /// Stops writing proof entries, because the log directory is about to be synced and closed.
    pub(crate) fn stop_proofs(&self) {
        self.proofs.state.lock().is_stopped = true;
    }

    /// Passes `result` through. If it is an error, fences the log directory, which then takes no
    /// more writes.
    pub(crate) fn fence_dir_on_error<T>(&self, result: Result<T, LogError>) -> Result<T, LogError> {
        if let Err(error) = &result {
            self.fence_dir(error);
        }
        result
    }

    /// Stops all further writes to the log directory, because the state of its disk is unknown
    /// after `error`. Logs only the first such error.
    fn fence_dir(&self, error: &LogError) {
        if self.fatal_error.set(error.clone()).is_ok() {
            tracing::error!(
                journal = %self.journal_dir.display(), %error,
                "the log directory is fenced: nothing more is written to it; check the disk, then \
                 restart the broker"
            );
        }
    }

    /// Waits until no commit is in flight, and returns the sequence number of the next journal
    /// entry. Committed entries have smaller numbers. The next entry and those after it can be read
    /// without the earlier ones, so a checkpoint can let replay start there.
    pub(crate) fn begin_replay_point(&self) -> u64 {
        let mut writer = self.writer.lock();
        writer.drain_waiters += 1;
        while writer.in_flight.iter().any(Option::is_none) {
            self.writer_changed.wait(&mut writer);
        }
        writer.drain_waiters -= 1;
        self.writer_changed.notify_all();

        // Later entries then define the ids of their partitions again.
        writer.defined_log_ids.clear();
        // Entries that failed permanently are still listed as in flight, and are not committed.
        writer.next_sequence - writer.in_flight.len() as u64
    }

    /// Records that the catalogue needs no entry before the sequence number `start`, so that their
    /// files can be reused.
    pub(crate) fn release_before(&self, start: u64) {
        self.writer.lock().ring.release_before(start);
        self.durable_ends.release_before(start);
    }

    /// Reports how full the write-ahead journal is, and whether its files should be filled with
    /// zeros ahead of the next entries. The syncer calls this after each commit to schedule
    /// background work.
    pub(crate) fn usage(&self) -> JournalUsage {
        let writer = self.writer.lock();
        JournalUsage {
            retained_bytes: writer.ring.retained_bytes(),
            bytes_written: writer.bytes_written,
            needs_zero_fill: !writer.is_zero_filling
                && writer.ring.needs_zero_fill()
                && !self.free_space.is_full(),
        }
    }
}

/// Builds a journal entry with any `body` and a valid header, padded to whole pages. For fuzz
/// targets.
#[cfg(feature = "test-support")]
pub(crate) fn build_entry(directory_id: Uuid, sequence: u64, body: &[u8]) -> Vec<u8> {
    let len = u32::try_from(HEADER_LEN + body.len()).unwrap_or(u32::MAX);
    let header = entry::EntryHeader {
        sequence,
        process_nonce: 1,
        len,
        in_flight_before: 0,
        directory_id,
    };
    let mut entry = header.encode(&[body]).to_vec();
    entry.extend(body);
    entry.resize(usize::try_from(header.padded_len()).unwrap_or(0), 0);
    entry
}

#[cfg(test)]
mod tests;
