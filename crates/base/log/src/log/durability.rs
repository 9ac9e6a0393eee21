//! Makes a log durable: syncs, checkpoints, and closing.
//!
//! A sync has two halves, so that many logs can share one sync of the file system.
//! [`Log::prepare_sync`] writes the small files that are due and collects everything that is not
//! durable. [`Log::complete_sync`] records that it is durable now. The caller holds `sync_lock` in
//! between; appends continue.
//!
//! After a crash between the two halves, any part of what was written may be on disk. Only the
//! second half raises `synced_end`, so recovery does not rely on it.

use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use env::File;
use env::disk::OpenMode;
use parking_lot::Mutex;
use records::{BatchHeader, Offset};

use super::unsynced::{PendingFile, SyncBatch, UnjournaledAppends};
use super::{Log, LogWriter};
use crate::catalogue::CleanClose;
use crate::error::LogError;
use crate::files;
use crate::index::{self, SegmentIndex};
use crate::names;
use crate::resume::ResumePoint;
use crate::segment::Segment;
use crate::timeline::{WorkTiming, run_measured};
use crate::transactions::aborted::TxnIndexFile;
use crate::walk::to_usize;

/// How the files that the first half of a sync collects are synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SyncMethod {
    /// Each file is synced on its own, and has to be open for that.
    PerFile,
    /// One sync of the file system serves many logs, so files that are not open stay closed.
    FileSystem,
}

/// The result of the first half of a sync: what was written and still has to be synced.
#[derive(Debug)]
pub(crate) struct PreparedSync {
    /// The files and names to sync. All of it is already written.
    batch: SyncBatch,
    /// The checksum of the active segment's index files, if this sync wrote them.
    index_checksum: Option<u32>,
    /// Everything before this offset is durable after the sync.
    end_offset: Offset,
    /// The state of the log at that offset, if a new resume point is due.
    resume_point: Option<Box<ResumePoint>>,
}

/// The state of the active segment's index files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IndexFiles {
    /// Too little was appended since they were written.
    Recent,
    /// The next checkpoint writes them.
    Due,
    /// They are due, but the index lacks skipped batches. A checkpoint does not read those, because
    /// acknowledgements may wait for it.
    AwaitingGap,
}

impl PreparedSync {
    /// Whether there is nothing to sync.
    pub fn is_empty(&self) -> bool {
        let SyncBatch {
            files,
            has_closed_files,
            has_new_names,
            is_new_dir,
            ..
        } = &self.batch;
        files.is_empty() && !has_closed_files && !has_new_names && !is_new_dir
    }

    /// Closes the files. A sync of the whole file system does not need them, and many logs together
    /// have more files than a process may hold open.
    pub fn close_files(&mut self) {
        let files = std::mem::take(&mut self.batch.files);
        self.batch.has_closed_files |= !files.is_empty();
    }
}

impl LogWriter {
    /// Schedules the index files of the active segment, and a producer snapshot at the log end, for
    /// the next sync to write.
    fn schedule_index_and_snapshot(&mut self, log_end: Offset) {
        let active_segment = self.active_segment.clone();
        let index = Arc::new(self.active_segment.index_snapshot());
        let pending = &mut self.unsynced.pending_files;
        let aborted = active_segment.txn_index.complete_list();
        pending.extend(aborted.map(|list| PendingFile::TxnIndex(active_segment.clone(), list)));
        pending.push(PendingFile::Indexes(active_segment, index));
        pending.push(PendingFile::Snapshot(log_end, self.producers.encode()));
        self.indexed_log_end = Some(log_end);
    }
}

impl Log {
    /// Makes everything appended so far durable and returns the durable end. Appends continue in
    /// the meantime. If several callers sync at once, one does the work for all of them.
    pub fn sync(&self) -> Result<Offset, LogError> {
        let _guard = self.sync_lock.lock();
        self.ensure_writable()?;
        self.sync_if_needed()
    }

    /// Syncs the log if it has unsynced data, and returns the durable end. The caller holds
    /// `sync_lock`.
    fn sync_if_needed(&self) -> Result<Offset, LogError> {
        // An empty log needs no sync. Its file names are synced with its first record.
        if self.is_unsynced() {
            self.sync_locked()
        } else {
            Ok(self.durable_end())
        }
    }

    /// Syncs the segments for appends that bypassed the write-ahead journal, and returns the
    /// durable end. Reports the sync's duration for throttling and latency statistics. Now and
    /// then, records the synced end in the journal, because recovery has to check everything after
    /// it.
    pub(crate) fn sync_unjournaled(&self) -> Result<Offset, LogError> {
        let bytes = self.writer.lock().unsynced.unjournaled.bytes;
        // Nobody waits for the large syncs of a relaxed topic.
        let journal_if_awaited = self
            .journal
            .as_ref()
            .filter(|_| self.requires_sync_before_ack());
        let latency =
            journal_if_awaited.map(|journal_handle| &journal_handle.journal.latency.syncs);
        let (durable_end, WorkTiming { duration, ended_at }) =
            run_measured(&self.env, "segment", latency, || {
                let _guard = self.sync_lock.lock();
                self.ensure_writable()?;
                self.try_resume_journaling();
                let durable_end = self.sync_if_needed()?;
                let unjournaled = &mut self.writer.lock().unsynced.unjournaled;
                unjournaled.is_under_steady_load = unjournaled.end_offset > durable_end;
                Ok::<_, LogError>(durable_end)
            });

        let durable_end = durable_end?;
        if let Some(journal_handle) = &self.journal {
            journal_handle
                .journal
                .budget
                .record_sync(bytes, duration, ended_at);
            let mut writer = self.writer.lock();
            let unjournaled = &mut writer.unsynced.unjournaled;
            if journal_handle.should_record_offsets(unjournaled.unrecorded_bytes) {
                unjournaled.unrecorded_bytes = 0;
                journal_handle.queue_offsets(self.checkpoint_offsets());
            }
            journal_handle.request_proof();
        }
        Ok(durable_end)
    }

    /// Copies the appends that bypassed the write-ahead journal, and wait for a sync of the
    /// segment, into the journal if they are small enough. Later appends may then use the journal
    /// again. Under a steady load some appends always wait, so one burst would otherwise keep the
    /// log out of the journal permanently.
    fn try_resume_journaling(&self) {
        let Some(journal_handle) = &self.journal else {
            return;
        };
        let mut writer = self.writer.lock();
        let UnjournaledAppends {
            bytes,
            end_offset,
            is_under_steady_load: is_steady,
            ..
        } = writer.unsynced.unjournaled;
        let may_resume =
            is_steady && self.requires_sync_before_ack() && self.config.load().uses_journal;
        if !may_resume
            || bytes == 0
            || journal_handle.exceeds_commit_limit(bytes)
            || end_offset != self.log_end()
        {
            return;
        }

        let Ok(len) = u32::try_from(bytes) else {
            return;
        };
        let Some(position) = writer.active_segment.end().size.checked_sub(len) else {
            return;
        };
        let mut batches = vec![0; to_usize(len)];
        let read_result = writer.file.read_in_memory_at(&mut batches, position.into());
        let follows_durable = BatchHeader::parse(&batches)
            .is_ok_and(|first_header| first_header.base_offset == self.durable_end());

        let is_in_memory = read_result.is_ok_and(|count| count == batches.len());
        if !is_in_memory || !follows_durable {
            return;
        }

        let buffers = [IoSlice::new(&batches)];
        let is_journaled = journal_handle.journal.try_append(
            &journal_handle.partition,
            writer.active_segment.base_offset,
            position,
            &buffers,
            end_offset,
        );
        if is_journaled {
            writer.unsynced.unjournaled.end_offset = self.durable_end();
            writer.unsynced.unjournaled.bytes = 0;
        }
    }

    /// Adds the log's durable end and recovery point to the journal's next *proof entry*, which
    /// shows that earlier entries were durable. Does nothing for a closed log, which is either
    /// fully synced or deleted.
    pub(crate) fn queue_offsets_for_proof(&self) {
        let Some(journal_handle) = &self.journal else {
            return;
        };
        // A truncation lowers the log's ends under this lock, and records that in the journal.
        let _writer = self.writer.lock();
        if !self.is_closed() {
            let committed_end = journal_handle.partition.committed_end();
            let previous_durable_end = self
                .durable_end
                .fetch_max(committed_end.0, Ordering::AcqRel);
            let durable_end = committed_end.max(Offset(previous_durable_end));
            journal_handle.queue_offsets_for_proof(self.synced_end().min(durable_end), durable_end);
        }
    }

    /// Makes everything appended so far durable, and returns the durable end. Commits the
    /// write-ahead journal, and syncs the segments only for appends that bypassed it.
    pub fn commit(&self) -> Result<Offset, LogError> {
        self.ensure_writable()?;
        if let Some(journal_handle) = &self.journal {
            match journal_handle.journal.commit() {
                // The segments already have their disk space, so syncing them works even on a full
                // disk.
                Err(error) if error.is_transient() => return self.sync(),
                result => result?,
            }
        }
        let needs_segment_sync = self.advance_durable_end();
        if needs_segment_sync {
            self.sync_unjournaled()
        } else {
            Ok(self.durable_end())
        }
    }

    /// Raises the durable end to what the write-ahead journal has committed. Returns whether there
    /// are records that are not in the journal and still need a sync of their segment.
    pub(crate) fn advance_durable_end(&self) -> bool {
        // A truncation holds this lock while it lowers the durable end and the journal's.
        let writer = self.writer.lock();
        let Some(journal_handle) = &self.journal else {
            return self.log_end() > self.durable_end();
        };
        // The journal's end is stale if the log was closed during a restart at a lower offset.
        let committed_end = journal_handle.partition.committed_end().min(self.log_end());
        self.durable_end
            .fetch_max(committed_end.0, Ordering::AcqRel);
        writer.unsynced.unjournaled.end_offset > self.durable_end()
    }

    /// Syncs the log. If the active segment has grown a lot, also writes its index files and a
    /// producer snapshot, so that recovery does not have to scan durable records.
    pub fn checkpoint(&self) -> Result<Offset, LogError> {
        let old_snapshot = self.schedule_index_if_grown()?;
        let durable_end = self.sync()?;
        self.remove_superseded_snapshot(old_snapshot)?;
        Ok(durable_end)
    }

    /// Schedules index files and a producer snapshot for the next sync if the active segment has
    /// grown a lot since they were last written. Returns the offset of the snapshot that the new
    /// one replaces.
    pub(crate) fn schedule_index_if_grown(&self) -> Result<Option<Offset>, LogError> {
        let mut writer = self.writer.lock();
        self.ensure_writable()?;
        if self.index_files_state(&writer) != IndexFiles::Due {
            return Ok(None);
        }
        let log_end = self.log_end();
        writer.schedule_index_and_snapshot(log_end);
        writer.indexed_position = writer.active_segment.end().size;
        Ok(writer.extra_snapshot_offset.replace(log_end))
    }

    fn index_files_state(&self, writer: &LogWriter) -> IndexFiles {
        let size = writer.active_segment.end().size;
        let growth = size.saturating_sub(writer.indexed_position);
        if growth == 0 || growth < self.config.load().checkpoint_index_bytes {
            IndexFiles::Recent
        } else if writer.active_segment.has_index_gap() {
            IndexFiles::AwaitingGap
        } else {
            IndexFiles::Due
        }
    }

    /// Whether a checkpoint has to write index files, even if all records are synced.
    pub(crate) fn index_files(&self) -> IndexFiles {
        self.index_files_state(&self.writer.lock())
    }

    /// Indexes the batches of the active segment that the opening has skipped, without holding a
    /// lock of the log.
    pub(crate) fn fill_index_gap(&self) {
        let segment = self.writer.lock().active_segment.clone();
        let disk = &*self.env.disk;
        // After a failure, the next reader of the index tries again and gets the error.
        let _ = segment.with_index(disk, &self.segment_cache, segment.base_offset, |_| ());
    }

    /// Removes the producer snapshot at the offset `old_snapshot`, which a newer one has
    /// superseded. Keeps it if a segment begins at that offset.
    pub(crate) fn remove_superseded_snapshot(
        &self,
        old_snapshot: Option<Offset>,
    ) -> Result<(), LogError> {
        let is_segment_base = |offset| {
            self.segments
                .load()
                .iter()
                .any(|segment| segment.base_offset == offset)
        };
        if let Some(offset) = old_snapshot.filter(|offset| !is_segment_base(*offset)) {
            let path = self.dir.join(names::segment_file(offset, names::SNAPSHOT));
            files::remove(&*self.env.disk, &path)?;
        }
        Ok(())
    }

    /// Syncs the log's segments and pending small files, and returns the durable end. If file
    /// descriptors run out, leaves the work to the next sync. Any other failed sync fences the log
    /// directory. The caller holds `sync_lock`.
    pub(crate) fn sync_locked(&self) -> Result<Offset, LogError> {
        let prepared = self.prepare_sync(SyncMethod::PerFile)?;
        let result = self.sync_prepared_files(&prepared);
        match self.fence_dir_unless_transient(result) {
            Err(error) if error.is_too_many_open_files() => {
                self.defer_sync(prepared);
                Err(error)
            }
            result => result.map(|()| self.complete_sync(&prepared)),
        }
    }

    /// Syncs the files and directories in `prepared`. Syncs the whole file system instead if some
    /// of the files were closed to save descriptors.
    fn sync_prepared_files(&self, prepared: &PreparedSync) -> Result<(), LogError> {
        let disk = &*self.env.disk;
        let to_error = |error| LogError::io(&self.dir, "sync", error);
        let batch = &prepared.batch;
        if batch.has_closed_files {
            // Pass the log directory: `Disk::watch_write_errors` was called for it, so this reports
            // every failed write.
            return disk
                .sync_all(self.dir.parent().unwrap_or(&self.dir))
                .map_err(to_error);
        }

        for file in &batch.files {
            file.sync_data().map_err(to_error)?;
        }

        if batch.has_new_names {
            files::sync_dir(disk, &self.dir)?;
        }

        match self.dir.parent() {
            Some(parent) if batch.is_new_dir => files::sync_dir(disk, parent),
            _ => Ok(()),
        }
    }

    /// Leaves to the next sync what this one could not do because there was no file descriptor to
    /// open a directory. Files that were open are either synced or covered by `has_closed_files`.
    /// The caller holds `sync_lock`.
    pub(crate) fn defer_sync(&self, prepared: PreparedSync) {
        let batch = SyncBatch {
            files: Vec::new(),
            ..prepared.batch
        };
        self.writer.lock().unsynced.put_back(batch);
    }

    /// The first half of a sync. Takes over everything that is unsynced, writes the small files
    /// that are due (indexes and producer snapshots), and returns what has to be synced. The caller
    /// holds `sync_lock` until [`Log::complete_sync`].
    pub(crate) fn prepare_sync(&self, method: SyncMethod) -> Result<PreparedSync, LogError> {
        let resume_point;
        let (mut batch, active_base_offset, end_offset) = {
            let mut writer = self.writer.lock();
            self.ensure_not_fenced()?;
            resume_point = self.next_resume_point(&mut writer);
            let LogWriter {
                active_segment,
                file,
                unsynced,
                ..
            } = &mut *writer;
            if method == SyncMethod::FileSystem {
                unsynced.has_closed_files |= std::mem::take(&mut unsynced.is_metadata_dirty);
            } else if unsynced.is_metadata_dirty {
                let path = self.dir.join(names::PARTITION_METADATA);
                let file = self.env.disk.open(&path, OpenMode::Write);
                let file = file.map_err(|error| LogError::io(&path, "open", error));
                unsynced
                    .small_files
                    .push(self.fence_dir_unless_transient(file)?);
                unsynced.is_metadata_dirty = false;
            }

            let unjournaled_bytes = std::mem::take(&mut unsynced.unjournaled.bytes);
            // After this much, the next appends bypass the write-ahead journal, because writing
            // them twice costs more than a sync.
            unsynced.unjournaled.is_high_volume =
                self.journal.as_ref().is_some_and(|journal_handle| {
                    journal_handle.exceeds_commit_limit(unjournaled_bytes)
                });
            (
                unsynced.take_for_sync(file),
                active_segment.base_offset,
                self.log_end(),
            )
        };

        let mut index_checksum = None;
        while let Some(pending) = batch.pending_files.first() {
            match self
                .fence_dir_unless_transient(self.write_pending_file(pending, &mut batch.files))
            {
                Ok(Some((base_offset, checksum))) if base_offset == active_base_offset => {
                    index_checksum = Some(checksum);
                }
                Ok(_) => {}
                Err(error) => {
                    // On a full disk nothing is lost yet. Leave everything to the next sync.
                    self.writer.lock().unsynced.put_back(batch);
                    return Err(error);
                }
            }
            batch.pending_files.remove(0);
        }
        Ok(PreparedSync {
            batch,
            index_checksum,
            end_offset,
            resume_point,
        })
    }

    /// The second half of a sync. Records that everything in `prepared` is durable, and returns the
    /// new durable end.
    pub(crate) fn complete_sync(&self, prepared: &PreparedSync) -> Offset {
        let end_offset = prepared.end_offset;
        assert!(
            end_offset <= self.log_end(),
            "the log end went backwards during a sync"
        );
        if prepared.index_checksum.is_some() {
            self.set_index_checksum(prepared.index_checksum);
        }
        if let Some(journal_handle) = &self.journal
            && end_offset > self.durable_end()
        {
            // Recorded on disk first, because an acknowledgement may follow as soon as the durable
            // end rises.
            journal_handle.record_durable_end(end_offset);
        }
        self.synced_end.fetch_max(end_offset.0, Ordering::AcqRel);
        self.durable_end.fetch_max(end_offset.0, Ordering::AcqRel);
        if prepared.resume_point.is_some() {
            let mut unsaved_point = self.unsaved_resume_point.lock();
            unsaved_point.clone_from(&prepared.resume_point);
        }
        self.durable_end()
    }

    /// The bytes that are durable in the journal, and not yet in their segment.
    pub(crate) fn journaled_bytes(&self) -> u64 {
        self.writer.lock().unsynced.journaled_bytes
    }

    /// Whether a sync has anything to do.
    pub(crate) fn is_unsynced(&self) -> bool {
        let writer = self.writer.lock();
        writer.unsynced.has_records() || self.log_end() > self.synced_end()
    }

    /// Writes the offset and time indexes, the transaction index or the producer snapshot that
    /// `file` describes, and adds what still has to be synced to `files_to_sync`. For offset and
    /// time indexes, returns the base offset of their segment and their checksum.
    fn write_pending_file(
        &self,
        file: &PendingFile,
        files_to_sync: &mut Vec<Arc<dyn File>>,
    ) -> Result<Option<(Offset, u32)>, LogError> {
        let disk = &*self.env.disk;
        match file {
            PendingFile::Indexes(segment, index) => {
                let filled_index = self.index_without_gap(segment, index);
                let (offsets, times) = filled_index.as_ref().unwrap_or(index).encode();
                files_to_sync.push(files::write(
                    disk,
                    &segment.path_with_extension(names::INDEX),
                    &offsets,
                )?);
                files_to_sync.push(files::write(
                    disk,
                    &segment.path_with_extension(names::TIME_INDEX),
                    &times,
                )?);
                return Ok(Some((
                    segment.base_offset,
                    index::checksum(segment.base_offset, &offsets, &times),
                )));
            }
            // A reader has rebuilt the list of a segment that was deleted or replaced meanwhile.
            PendingFile::TxnIndex(segment, _) if !self.has_segment(segment) => {}
            PendingFile::TxnIndex(segment, aborted) => {
                let path = segment.path_with_extension(names::TXN_INDEX);
                let content = TxnIndexFile::encode(aborted, segment.end().size);
                // Recovery takes the list as complete up to the next snapshot, which may survive a
                // crash before this sync ends. So an older list must be gone before that is
                // written. An empty list replaces only an empty one, or a file that does not count.
                if aborted.is_empty() {
                    files_to_sync.push(files::write(disk, &path, &content)?);
                } else {
                    files::replace(disk, &path, &content)?;
                }
            }
            PendingFile::Snapshot(offset, bytes) => {
                let path = self.dir.join(names::segment_file(*offset, names::SNAPSHOT));
                files_to_sync.push(files::write_if_changed(disk, &path, bytes)?);
            }
        }
        Ok(None)
    }

    /// A copy of a segment's `index` with its gap filled. `None` if it has no gap, or if the
    /// batches cannot be read. An index with a gap is still right, so that must not fail a sync.
    fn index_without_gap(&self, segment: &Segment, index: &SegmentIndex) -> Option<SegmentIndex> {
        index.gap.as_ref()?;
        let file = segment.file(&*self.env.disk, &Mutex::default()).ok()?;
        segment.index_without_gap(&*file, index).ok()?
    }

    /// Syncs the log, writes its indexes and producer snapshot, and closes it. A log that never
    /// held a record gets neither file.
    pub fn close(&self) -> Result<(), LogError> {
        let _guard = self.sync_lock.lock();
        let was_open = self.begin_close()?;
        if !was_open {
            return Ok(());
        }
        let result = self.sync_locked().map(|_| ());
        if result.is_err() {
            self.undo_close();
        }
        result
    }

    /// Reopens the log after the sync that must follow [`Log::begin_close`] failed. If it stayed
    /// closed, nobody would remember that it has unsynced data. The caller has held `sync_lock`
    /// since [`Log::begin_close`].
    pub(crate) fn undo_close(&self) {
        self.is_closed.store(false, Ordering::Release);
    }

    /// The first half of closing. Stops appends and schedules the index files and producer snapshot
    /// that the next open relies on. The caller holds `sync_lock` and must sync afterwards. Returns
    /// false if the log was already closed.
    pub(crate) fn begin_close(&self) -> Result<bool, LogError> {
        let mut writer = self.writer.lock();
        if self.is_closed.load(Ordering::Acquire) {
            return Ok(false);
        }

        self.schedule_closing_files(&mut writer)?;
        let preallocated_end = std::mem::take(&mut writer.preallocated_end);
        if preallocated_end > 0 {
            // Frees preallocated blocks that were not used.
            let size = u64::from(writer.active_segment.end().size);
            let trimmed = writer.file.set_len(size);
            self.fence_dir_on_error(
                trimmed.map_err(|error| LogError::io(&writer.active_segment.path(), "trim", error)),
            )?;
        }

        self.is_closed.store(true, Ordering::Release);
        Ok(true)
    }

    /// Writes and syncs everything that closing the log would, while it stays open. The close then
    /// has nothing to wait for.
    pub(crate) fn sync_for_close(&self) -> Result<(), LogError> {
        let _guard = self.sync_lock.lock();
        let is_open = self.prepare_close()?;
        if is_open {
            self.sync_locked()?;
        }
        Ok(())
    }

    /// Schedules the files that a close would write, while appends continue. Returns false if the
    /// log is already closed.
    pub(crate) fn prepare_close(&self) -> Result<bool, LogError> {
        let mut writer = self.writer.lock();
        if self.is_closed.load(Ordering::Acquire) {
            return Ok(false);
        }
        self.schedule_closing_files(&mut writer).map(|()| true)
    }

    /// Schedules the index files and the producer snapshot that speed up the next open, for the
    /// next sync to write. Skips them if they are up to date, or if scanning the active segment
    /// would be faster.
    fn schedule_closing_files(&self, writer: &mut LogWriter) -> Result<(), LogError> {
        self.ensure_not_fenced()?;
        if self.log_end() > Offset::ZERO
            && writer.indexed_log_end != Some(self.log_end())
            && !self.is_cheap_to_scan(writer)
        {
            writer.schedule_index_and_snapshot(self.log_end());
        }
        Ok(())
    }

    /// Whether the part of the active segment without index files is so short that the next open
    /// can scan it quickly. Writing and reading the files would then take longer.
    fn is_cheap_to_scan(&self, writer: &LogWriter) -> bool {
        let unindexed = writer
            .active_segment
            .end()
            .size
            .saturating_sub(writer.indexed_position);
        // The next open skips the same batches again.
        let is_short = unindexed < self.config.load().close_index_bytes
            || writer.active_segment.has_index_gap();
        // A scan cannot recover everything from a damaged segment.
        is_short && self.quarantine.load().is_none()
    }

    /// The state that lets a cleanly closed log be opened without recovery, and be checked for
    /// retention without opening it. `None` if the log is still open, was deleted or is not fully
    /// synced.
    pub(crate) fn clean_close_state(&self) -> Option<CleanClose> {
        // No need to check whether an I/O error has fenced the log directory. A log that was closed
        // before the failure is unchanged, and closing one afterwards fails or is undone.
        let is_cleanly_closed =
            self.is_closed() && !self.is_deleted() && self.synced_end() == self.log_end();
        let segments = self.segments.load();
        let first_segment = segments.first()?;
        let last_segment = segments.last()?;
        let retention_timestamp = self
            .retention_timestamp(first_segment, &self.config.load(), &self.segment_cache)
            .ok();
        is_cleanly_closed.then(|| CleanClose {
            last_base_offset: last_segment.base_offset,
            last_segment_size: last_segment.end().size,
            total_bytes: self.size_bytes(),
            retention_timestamp: if first_segment.end().size > 0 {
                retention_timestamp
            } else {
                None
            },
            has_open_transaction: self.first_open_transaction().is_some(),
        })
    }
}
