//! A commit: everything that was added since the last one is written as one entry and synced.
//!
//! A commit has three steps. It gets its position in the ring under the lock `writer`, is written
//! and synced without a lock, and ends under the lock. So several can be in flight, and the disk
//! may finish them in any order.
//!
//! Invariants:
//! - An entry counts only when all entries before it are durable.
//! - An entry that begins or grows a file is in flight alone.
//!
//! Nothing is lost if the disk is full: the groups are kept, and written again before all later
//! ones.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::MutexGuard;
use records::Offset;

use super::buffer::EntryBuffer;
use super::entry::{EntryHeader, HEADER_LEN};
use super::group::{CommitGroup, JournalCommit, PendingGroup, WrittenCommit};
use super::partition::JournalPartition;
use super::ring::EntryLocation;
use super::{COMMITS_IN_FLIGHT_MAX, Journal, JournalWriter};
use crate::error::{self, LogError};
use crate::timeline::{WorkTiming, run_measured};

/// The buffer of a commit is kept for the next one, unless it is larger than this and the entry
/// filled less than 1/`SPARE_USAGE_DIVISOR` of it.
const SPARE_BYTES_MAX: usize = 1 << 20;
const SPARE_USAGE_DIVISOR: usize = 4;

impl Journal {
    /// Makes everything durable that was added by now. If the disk is full, it returns an error and
    /// keeps the data for a later commit. A caller that needs it durable now has to sync the
    /// segments.
    pub(crate) fn commit(&self) -> Result<(), LogError> {
        self.commit_through(self.last_nonempty_group())
    }

    /// Writes the groups that a full disk kept from being written. Callers that retry after an
    /// error must do this before they add anything, or the next entry would grow with each attempt.
    pub(crate) fn commit_failed_groups(&self) -> Result<(), LogError> {
        let last_group_id = self
            .writer
            .lock()
            .failed_groups
            .back()
            .map_or(0, |group| group.pending.id);
        self.commit_through(last_group_id)
    }

    /// The time that the quickest of the last few commits took.
    pub(crate) fn commit_time(&self) -> Duration {
        self.writer
            .lock()
            .recent_commit_times
            .into_iter()
            .min()
            .unwrap_or_default()
    }

    /// The id of the last commit group that has something to write.
    fn last_nonempty_group(&self) -> u64 {
        let pending = self.pending.lock();
        let is_empty = pending.body.is_empty() && !pending.is_proof;
        if is_empty { pending.id - 1 } else { pending.id }
    }

    /// Blocks until the commit group `group_id`, the records that become one journal entry, is
    /// durable together with all earlier groups. Writes and syncs entries itself, without holding
    /// the lock, or waits for the threads that do.
    fn commit_through(&self, group_id: u64) -> Result<(), LogError> {
        let mut writer = self.writer.lock();
        loop {
            error::ensure_not_fenced(&self.fatal_error)?;
            if writer.durable_group_id >= group_id {
                return Ok(());
            }

            match self.start_commit(&mut writer, group_id)? {
                Some(commit) => {
                    let written = MutexGuard::unlocked(&mut writer, || self.write_entry(commit));
                    self.complete_commit(&mut writer, written)?;
                }
                None => self.writer_changed.wait(&mut writer),
            }
        }
    }

    /// Begins a commit of the write-ahead journal: takes the next group of records, and assigns it
    /// a sequence number and a position in the journal's files. Returns `None` if that group comes
    /// after `last_group_id` or has to wait. If no file can be opened or created, the group is kept
    /// for a later attempt.
    fn start_commit(
        &self,
        writer: &mut JournalWriter,
        last_group_id: u64,
    ) -> Result<Option<JournalCommit>, LogError> {
        let Some(group) = self.take_next_group(writer, last_group_id) else {
            return Ok(None);
        };

        // `len_max` counts a definition for each partition. Which of them are needed depends on the
        // file that the entry goes into.
        let len_max = group.pending.len_max();
        let grows_file = writer.ring.needs_file_change(len_max);
        let location = match writer.ring.locate_next_entry(&*self.env.disk, len_max) {
            Ok(location) => location,
            Err(error) => {
                self.handle_write_error(&error);
                writer.failed_groups.push_front(group);
                let will_free_descriptor = writer.is_zero_filling || !writer.in_flight.is_empty();
                if error.is_too_many_open_files() && will_free_descriptor {
                    return Ok(None);
                }
                return Err(error);
            }
        };

        let definitions = writer.encode_definitions(&group.pending, &location);
        let len = HEADER_LEN + definitions.len() + group.pending.body.len();
        let header = EntryHeader {
            sequence: writer.next_sequence,
            process_nonce: self.process_nonce,
            len: u32::try_from(len).unwrap_or(u32::MAX),
            in_flight_before: u32::try_from(writer.in_flight.len()).unwrap_or(u32::MAX),
            directory_id: self.directory_id,
        };

        writer.ring.advance(header);
        writer.next_sequence += 1;
        writer.in_flight.push_back(None);
        writer.is_growing_file = grows_file;
        Ok(Some(JournalCommit {
            header,
            definitions,
            group,
            location,
        }))
    }

    /// Takes the oldest group of journal records that is not written yet: one whose write failed
    /// earlier, or else the pending one, which a new empty group replaces. Returns `None` if it
    /// comes after `last_group_id` or has to wait.
    fn take_next_group(
        &self,
        writer: &mut JournalWriter,
        last_group_id: u64,
    ) -> Option<CommitGroup> {
        let may_begin =
            |group: &PendingGroup| group.id <= last_group_id && writer.may_start_commit(group);
        if let Some(failed_group) = writer.failed_groups.front() {
            return if may_begin(&failed_group.pending) {
                writer.failed_groups.pop_front()
            } else {
                None
            };
        }

        let mut pending = self.pending.lock();
        if !may_begin(&pending) {
            return None;
        }

        let empty_group = PendingGroup::empty(
            pending.id + 1,
            writer.spare_buffers.pop().unwrap_or_default(),
        );
        let closed_group = std::mem::replace(&mut *pending, empty_group);
        let end_offset_of =
            |partition: &Arc<JournalPartition>| partition.appended_end.load(Ordering::Acquire);
        let end_offsets = closed_group.partitions.iter().map(end_offset_of).collect();
        Some(CommitGroup {
            pending: closed_group,
            end_offsets,
        })
    }

    /// Writes and syncs a commit's journal entry, and measures how long that takes. The caller
    /// holds no lock.
    fn write_entry(&self, mut commit: JournalCommit) -> WrittenCommit {
        let (result, timing) = run_measured(&self.env, "commit", Some(&self.latency.syncs), || {
            let body = &mut commit.group.pending.body;
            let header_bytes = commit.header.encode(&[&commit.definitions, body.body()]);
            commit
                .location
                .write_and_sync(body.align_to_pages(&[&header_bytes, &commit.definitions]))
        });
        WrittenCommit {
            commit,
            grown_bytes: result,
            timing,
        }
    }

    /// Ends a commit of the journal, which the disk may finish in any order. Marks as durable every
    /// written entry whose predecessors all are, and requeues failed ones once no write is in
    /// flight. Returns the result of this commit's write.
    fn complete_commit(
        &self,
        writer: &mut JournalWriter,
        written: WrittenCommit,
    ) -> Result<(), LogError> {
        let result = written
            .grown_bytes
            .clone()
            .map(drop)
            .inspect_err(|error| self.handle_write_error(error));

        let later_commits =
            usize::try_from(writer.next_sequence - 1 - written.commit.header.sequence).unwrap_or(0);
        if let Some(slot) = writer.in_flight.iter_mut().nth_back(later_commits) {
            *slot = Some(written);
        }
        writer.is_growing_file = false;
        self.writer_changed.notify_all();

        while let Some(&Some(WrittenCommit {
            grown_bytes: Ok(grown_bytes),
            ..
        })) = writer.in_flight.front()
            && let Some(Some(oldest)) = writer.in_flight.pop_front()
        {
            self.mark_durable(writer, oldest, grown_bytes);
        }
        if writer.in_flight.iter().all(Option::is_some) && self.fatal_error.get().is_none() {
            writer.requeue_failed_commits();
        }
        result
    }

    /// Publishes that a journal entry is durable, once all entries before it are: raises the
    /// committed offset of each partition in it, and updates the statistics that throttle
    /// background work. The entry's file has grown by `grown_bytes`.
    fn mark_durable(&self, writer: &mut JournalWriter, written: WrittenCommit, grown_bytes: u64) {
        let JournalCommit {
            header,
            group,
            location,
            ..
        } = written.commit;
        writer.ring.record_written(&location, header, grown_bytes);
        writer.durable_group_id = group.pending.id;
        self.free_space.count_written(grown_bytes);

        // This comes first, because an acknowledgement may follow as soon as a partition's
        // committed offset rises.
        let end_offsets = group.pending.partitions.iter().zip(&group.end_offsets);
        let end_offsets =
            end_offsets.map(|(partition, end_offset)| (&**partition, Offset(*end_offset)));
        self.durable_ends.record_entry(header.sequence, end_offsets);

        for (partition, end_offset) in group.pending.partitions.iter().zip(group.end_offsets) {
            let previous_end = partition.committed_end.swap(end_offset, Ordering::AcqRel);
            if previous_end < end_offset {
                self.proofs.add_partition(partition);
            }
        }
        if group.pending.needs_proof {
            self.proofs.record_sync();
        }

        let WorkTiming { duration, ended_at } = written.timing;
        let bytes = u64::try_from(group.pending.body.len()).unwrap_or(0);
        writer.bytes_written += bytes;
        writer.recent_commit_times.copy_within(1.., 0);
        let [.., newest] = &mut writer.recent_commit_times;
        *newest = duration;
        self.budget.record_sync(bytes, duration, ended_at);
        self.budget.record_commit(duration);
        writer.recycle_buffer(group.pending.body);
    }

    /// Handles a failed write to the journal. A full disk makes the log directory reject producers.
    /// Any error that is not transient fences the directory, which then takes no more writes.
    fn handle_write_error(&self, error: &LogError) {
        if error.is_full() {
            self.free_space.record_disk_full(error);
        } else if !error.is_transient() {
            self.fence_dir(error);
        }
    }
}

/// The single steps, so that tests can choose their order.
#[cfg(any(test, feature = "test-support"))]
impl Journal {
    pub(crate) fn begin_commit(&self) -> Result<Option<JournalCommit>, LogError> {
        error::ensure_not_fenced(&self.fatal_error)?;
        self.start_commit(&mut self.writer.lock(), self.last_nonempty_group())
    }

    pub(crate) fn finish_commit(&self, commit: JournalCommit) -> Result<(), LogError> {
        let written = self.write_entry(commit);
        self.complete_commit(&mut self.writer.lock(), written)
    }

    /// Whether the next commit has to wait until the zeros that are being written ahead of the
    /// entries are done.
    pub(crate) fn waits_for_zero_fill(&self) -> bool {
        let writer = self.writer.lock();
        let is_blocked =
            !writer.failed_groups.is_empty() || !writer.may_start_commit(&self.pending.lock());
        writer.is_zero_filling && is_blocked
    }
}

impl JournalWriter {
    /// Whether a commit of this group of journal records may begin now. Several commits may be in
    /// flight, but one that begins or grows a file runs alone, and none begins after a failed one.
    fn may_start_commit(&self, pending: &PendingGroup) -> bool {
        if self.drain_waiters > 0 || self.is_growing_file {
            return false;
        }
        if self.ring.needs_file_change(pending.len_max()) {
            // A background write of zeros to the end of the file might overwrite the entry.
            return self.in_flight.is_empty() && !self.is_zero_filling;
        }
        self.in_flight.len() < COMMITS_IN_FLIGHT_MAX
            && self
                .in_flight
                .iter()
                .flatten()
                .all(|written| written.grown_bytes.is_ok())
    }

    /// Encodes the definition records that the journal entry of `pending` needs. A definition maps
    /// a partition's short log id to its topic and index, and is written once in each journal file.
    fn encode_definitions(&mut self, pending: &PendingGroup, location: &EntryLocation) -> Vec<u8> {
        if self.definitions_file_generation != location.file_generation {
            self.definitions_file_generation = location.file_generation;
            self.defined_log_ids = BTreeSet::new();
        }

        let mut definitions = Vec::new();
        for partition in &pending.partitions {
            // A proof entry, which only shows that earlier ones were durable, defines all of its
            // partitions so that it can be read alone. Later entries do not rely on these
            // definitions, so that damage to it costs nothing.
            let needs_definition =
                pending.is_proof || self.defined_log_ids.insert(partition.log_id);
            if needs_definition {
                partition.definition().encode_into(&mut definitions);
            }
        }
        definitions
    }

    /// If the write of the oldest journal entry in flight has failed, requeues it and all later
    /// ones, so that they are written again at the same position and with the same sequence
    /// numbers.
    fn requeue_failed_commits(&mut self) {
        let Some(Some(failed_commit)) = self.in_flight.front() else {
            return;
        };
        self.next_sequence = failed_commit.commit.header.sequence;
        // The definitions in these entries may not have been written. Defining a partition twice
        // does no harm.
        self.defined_log_ids.clear();
        let later_commits = self.in_flight.len() - 1;
        self.ring
            .rewind(&failed_commit.commit.location, later_commits);

        for written in self.in_flight.drain(..).flatten().rev() {
            self.failed_groups.push_front(written.commit.group);
        }
    }

    /// Keeps the buffer for a later commit, unless it is too large.
    fn recycle_buffer(&mut self, mut body: EntryBuffer) {
        if body.capacity() <= SPARE_BYTES_MAX.max(body.len().saturating_mul(SPARE_USAGE_DIVISOR)) {
            body.clear();
            self.spare_buffers.push(body);
        }
    }
}
