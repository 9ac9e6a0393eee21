//! Makes a log durable: syncs, checkpoints, and closing.
//!
//! A sync has two halves, so that many logs can share one sync of the file system.
//! [`Log::write_out`] writes the small files that are due and collects everything that is not
//! durable. [`Log::synced`] records that it is durable now. The caller holds `syncing` in between;
//! appends continue.
//!
//! After a crash between the two halves, any part of what was written may be on disk. Only the
//! second half raises `synced_end`, so recovery does not rely on it.

use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use env::File;
use env::disk::OpenMode;
use records::{BatchHeader, Offset};

use super::unsynced::{Pending, SyncBatch, Unjournaled};
use super::{Log, Writer};
use crate::catalogue::CleanClose;
use crate::error::LogError;
use crate::files;
use crate::index;
use crate::names;
use crate::timeline::{Timing, watched};
use crate::transactions::aborted::IndexFile;
use crate::walk::to_usize;

/// The result of the first half of a sync: what was written and still has to be synced.
#[derive(Debug)]
pub(crate) struct PreparedSync {
    /// The files and names to sync. All of it is already written.
    taken: SyncBatch,
    /// The checksum of the active segment's index files, if this sync wrote them.
    index: Option<u32>,
    /// Everything before this offset is durable after the sync.
    target: Offset,
}

impl PreparedSync {
    /// Whether there is nothing to sync.
    pub fn is_empty(&self) -> bool {
        let SyncBatch { files, unheld, names, directory, .. } = &self.taken;
        files.is_empty() && !unheld && !names && !directory
    }

    /// Closes the files. A sync of the whole file system does not need them, and many logs together
    /// have more files than a process may hold open.
    pub fn close_files(&mut self) {
        self.taken.unheld |= !std::mem::take(&mut self.taken.files).is_empty();
    }
}

impl Writer {
    /// Schedules the index files of the active segment, and a producer snapshot at the log end, for the next sync to write.
    fn schedule_files(&mut self, log_end: Offset) {
        let active = self.active.clone();
        let index = Arc::new(self.active.finished_index());
        let pending = &mut self.unsynced.pending;
        let aborted = active.aborted.complete();
        pending.extend(aborted.map(|list| Pending::Aborted(active.clone(), list)));
        pending.push(Pending::Indexes(active, index));
        pending.push(Pending::Snapshot(log_end, self.producers.encode()));
        self.settled = Some(log_end);
    }
}

impl Log {
    /// Makes everything appended so far durable and returns the durable end. Appends continue in
    /// the meantime. If several callers sync at once, one does the work for all of them.
    pub fn sync(&self) -> Result<Offset, LogError> {
        let _one_at_a_time = self.syncing.lock();
        self.check_open()?;
        self.sync_if_needed()
    }

    /// Syncs the log if it has unsynced data, and returns the durable end. The caller holds `syncing`.
    fn sync_if_needed(&self) -> Result<Offset, LogError> {
        // An empty log needs no sync. Its file names are synced with its first record.
        if self.is_unsynced() { self.sync_locked() } else { Ok(self.durable_end()) }
    }

    /// [`Log::sync`] for appends that are not in the journal. Now and then, records the synced end
    /// in the journal, because recovery has to check everything after it.
    pub(crate) fn sync_unjournaled(&self) -> Result<Offset, LogError> {
        let bytes = self.writer.lock().unsynced.unjournaled.bytes;
        // Nobody waits for the large syncs of a relaxed topic.
        let awaited = self.journal.as_ref().filter(|_| self.acknowledges_synced());
        let latency = awaited.map(|joined| &joined.journal.latency.syncs);
        let (end, Timing { took, ended_at }) = watched(&self.env, "segment", latency, || {
            let _one_at_a_time = self.syncing.lock();
            self.check_open()?;
            self.return_to_journal();
            let end = self.sync_if_needed()?;
            let unjournaled = &mut self.writer.lock().unsynced.unjournaled;
            unjournaled.is_steady = unjournaled.end > end;
            Ok::<_, LogError>(end)
        });

        let end = end?;
        if let Some(joined) = &self.journal {
            joined.journal.budget.note_synced(bytes, took, ended_at);
            let mut writer = self.writer.lock();
            let unjournaled = &mut writer.unsynced.unjournaled;
            if joined.is_mark_due(unjournaled.unmarked_bytes) {
                unjournaled.unmarked_bytes = 0;
                joined.mark_later(self.marks());
            }
            joined.note_synced();
        }
        Ok(end)
    }

    /// Copies the appends that wait for a sync of the segment into the journal, if they are small enough. Later appends may then use
    /// the journal again. Under a steady load some appends always wait, so one burst would otherwise keep the log out of the journal
    /// permanently.
    fn return_to_journal(&self) {
        let Some(joined) = &self.journal else { return };
        let mut writer = self.writer.lock();
        let Unjournaled { bytes, end, is_steady, .. } = writer.unsynced.unjournaled;
        let may_return = is_steady && self.acknowledges_synced() && self.config.load().uses_journal;
        if !may_return || bytes == 0 || joined.is_much(bytes) || end != self.log_end() {
            return;
        }

        let Ok(len) = u32::try_from(bytes) else { return };
        let Some(position) = writer.active.extent().size.checked_sub(len) else { return };
        let mut batches = vec![0; to_usize(len)];
        let read = writer.file.read_in_memory_at(&mut batches, position.into());
        let follows_durable =
            BatchHeader::parse(&batches).is_ok_and(|first| first.base_offset == self.durable_end());

        if read.is_ok_and(|count| count == batches.len())
            && follows_durable
            && joined.journal.write(
                &joined.member,
                writer.active.base,
                position,
                &[IoSlice::new(&batches)],
                end,
            )
        {
            writer.unsynced.unjournaled.end = self.durable_end();
            writer.unsynced.unjournaled.bytes = 0;
        }
    }

    /// Records the log's durable end and recovery point in the next journal entry. Does nothing for a closed log,
    /// which is either fully synced or deleted.
    pub(crate) fn mark_to_prove(&self) {
        let Some(joined) = &self.journal else { return };
        // A truncation lowers the log's ends under this lock, and records that in the journal.
        let _writer = self.writer.lock();
        if !self.is_closed() {
            let committed = joined.member.committed();
            let before = self.durable_end.fetch_max(committed.0, Ordering::AcqRel);
            let durable_end = committed.max(Offset(before));
            joined.mark_to_prove(self.synced_end().min(durable_end), durable_end);
        }
    }

    /// Makes everything appended so far durable, through the journal if that is enough. Returns the
    /// durable end.
    pub fn commit(&self) -> Result<Offset, LogError> {
        self.check_open()?;
        if let Some(joined) = &self.journal {
            match joined.journal.commit() {
                // The segments already have their disk space, so syncing them works even on a full
                // disk.
                Err(error) if error.is_passing() => return self.sync(),
                committed => committed?,
            }
        }
        if self.take_committed() { self.sync_unjournaled() } else { Ok(self.durable_end()) }
    }

    /// Raises the durable end to what the journal has committed. Returns whether there are records
    /// that are not in the journal and still need a sync.
    pub(crate) fn take_committed(&self) -> bool {
        // A truncation holds this lock while it lowers the durable end and the journal's.
        let writer = self.writer.lock();
        let Some(joined) = &self.journal else { return self.log_end() > self.durable_end() };
        // The journal may be behind if the log was closed during a restart at a lower offset.
        let committed = joined.member.committed().min(self.log_end());
        self.durable_end.fetch_max(committed.0, Ordering::AcqRel);
        writer.unsynced.unjournaled.end > self.durable_end()
    }

    /// Syncs the log. If the active segment has grown a lot, also writes its index files and a
    /// producer snapshot, so that recovery does not have to scan durable records.
    pub fn checkpoint(&self) -> Result<Offset, LogError> {
        let replaced = self.write_large_index()?;
        let durable = self.sync()?;
        self.remove_snapshot(replaced)?;
        Ok(durable)
    }

    /// Schedules index files and a producer snapshot for the next sync if the active segment has
    /// grown a lot since they were last written. Returns the offset of the snapshot that the new
    /// one replaces.
    pub(crate) fn write_large_index(&self) -> Result<Option<Offset>, LogError> {
        let mut writer = self.writer.lock();
        self.check_open()?;
        let size = writer.active.extent().size;
        if size.saturating_sub(writer.indexed) < self.config.load().checkpoint_index_bytes {
            return Ok(None);
        }
        let end = self.log_end();
        writer.schedule_files(end);
        writer.indexed = size;
        Ok(writer.extra_snapshot.replace(end))
    }

    /// Removes the producer snapshot at the offset `replaced`, which a newer one has superseded. Keeps it if a segment begins at that
    /// offset.
    pub(crate) fn remove_snapshot(&self, replaced: Option<Offset>) -> Result<(), LogError> {
        let in_use = |offset| self.segments.load().iter().any(|segment| segment.base == offset);
        if let Some(offset) = replaced.filter(|offset| !in_use(*offset)) {
            let path = self.dir.join(names::segment_file(offset, names::SNAPSHOT));
            files::remove(&*self.env.disk, &path)?;
        }
        Ok(())
    }

    /// [`Log::sync`] for a caller that holds `syncing`.
    pub(crate) fn sync_locked(&self) -> Result<Offset, LogError> {
        let written = self.write_out(false)?;
        let synced = self.sync_written(&written);
        match self.fenced_unless_passing(synced) {
            Err(error) if error.is_too_many_open() => {
                self.leave_unsynced(written);
                Err(error)
            }
            synced => synced.map(|()| self.synced(&written)),
        }
    }

    /// Syncs the files and directories in `written`. Syncs the whole file system instead if some of the files are not open.
    fn sync_written(&self, written: &PreparedSync) -> Result<(), LogError> {
        let disk = &*self.env.disk;
        let failed = |error| LogError::io(&self.dir, "sync", error);
        let taken = &written.taken;
        if taken.unheld {
            // Pass the log directory: `Disk::watch` was called for it, so this reports every
            // failed write.
            return disk.sync_all(self.dir.parent().unwrap_or(&self.dir)).map_err(failed);
        }

        for file in &taken.files {
            file.sync_data().map_err(failed)?;
        }

        if taken.names {
            files::sync_dir(disk, &self.dir)?;
        }

        match self.dir.parent() {
            Some(parent) if taken.directory => files::sync_dir(disk, parent),
            _ => Ok(()),
        }
    }

    /// Leaves to the next sync what this one could not do because there was no file descriptor to
    /// open a directory. Files that were held open are either synced or covered by `unheld`. The
    /// caller holds `syncing`.
    pub(crate) fn leave_unsynced(&self, written: PreparedSync) {
        let taken = SyncBatch { files: Vec::new(), ..written.taken };
        self.writer.lock().unsynced.put_back(taken);
    }

    /// The first half of a sync. Writes the small files that are due and returns what has to be
    /// synced. If many logs are synced `together`, files that are not open stay closed. The caller
    /// holds `syncing` until [`Log::synced`].
    pub(crate) fn write_out(&self, together: bool) -> Result<PreparedSync, LogError> {
        let (mut taken, active, target) = {
            let mut writer = self.writer.lock();
            self.check_fence()?;
            let Writer { active, file, unsynced, .. } = &mut *writer;
            if together {
                unsynced.unheld |= std::mem::take(&mut unsynced.metadata);
            } else if unsynced.metadata {
                let path = self.dir.join(names::PARTITION_METADATA);
                let file = self.env.disk.open(&path, OpenMode::Write);
                let file = file.map_err(|error| LogError::io(&path, "open", error));
                unsynced.small.push(self.fenced_unless_passing(file)?);
                unsynced.metadata = false;
            }

            let bytes = std::mem::take(&mut unsynced.unjournaled.bytes);
            unsynced.unjournaled.is_busy =
                self.journal.as_ref().is_some_and(|joined| joined.is_much(bytes));
            (unsynced.take(file), active.base, self.log_end())
        };

        let mut index = None;
        while let Some(pending) = taken.pending.first() {
            match self.fenced_unless_passing(self.write_pending(pending, &mut taken.files)) {
                Ok(Some((base, checksum))) if base == active => index = Some(checksum),
                Ok(_) => {}
                Err(error) => {
                    // On a full disk nothing is lost yet. Leave everything to the next sync.
                    self.writer.lock().unsynced.put_back(taken);
                    return Err(error);
                }
            }
            taken.pending.remove(0);
        }
        Ok(PreparedSync { taken, index, target })
    }

    /// The second half of a sync. Records that everything in `written` is durable.
    pub(crate) fn synced(&self, written: &PreparedSync) -> Offset {
        let target = written.target;
        assert!(target <= self.log_end(), "the log end went backwards during a sync");
        if written.index.is_some() {
            self.set_indexed(written.index);
        }
        if let Some(joined) = &self.journal
            && target > self.durable_end()
        {
            joined.record_sync(target);
        }
        self.synced_end.fetch_max(target.0, Ordering::AcqRel);
        self.durable_end.fetch_max(target.0, Ordering::AcqRel);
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

    /// Writes one pending file. For index files, returns the base offset of their segment and their
    /// checksum.
    fn write_pending(
        &self,
        file: &Pending,
        written: &mut Vec<Arc<dyn File>>,
    ) -> Result<Option<(Offset, u32)>, LogError> {
        let disk = &*self.env.disk;
        match file {
            Pending::Indexes(segment, index) => {
                let (offsets, times) = index.encode();
                written.push(files::write(disk, &segment.sibling(names::INDEX), &offsets)?);
                written.push(files::write(disk, &segment.sibling(names::TIME_INDEX), &times)?);
                return Ok(Some((segment.base, index::checksum(segment.base, &offsets, &times))));
            }
            // A reader has rebuilt the list of a segment that was deleted or replaced meanwhile.
            Pending::Aborted(segment, _) if !self.has_segment(segment) => {}
            Pending::Aborted(segment, list) => {
                let path = segment.sibling(names::TXN_INDEX);
                let content = IndexFile::encode(list, segment.extent().size);
                // Recovery takes the list as complete up to the next snapshot, which may survive a crash
                // before this sync ends. So an older list must be gone before that is written. An empty
                // list replaces only an empty one, or a file that does not count.
                if list.is_empty() {
                    written.push(files::write(disk, &path, &content)?);
                } else {
                    files::replace(disk, &path, &content)?;
                }
            }
            Pending::Snapshot(offset, bytes) => {
                let path = self.dir.join(names::segment_file(*offset, names::SNAPSHOT));
                written.push(files::write_once(disk, &path, bytes)?);
            }
        }
        Ok(None)
    }

    /// Syncs the log, writes its indexes and producer snapshot, and closes it. A log that never
    /// held a record gets neither file.
    pub fn close(&self) -> Result<(), LogError> {
        let _one_at_a_time = self.syncing.lock();
        if !self.begin_close()? {
            return Ok(());
        }
        let synced = self.sync_locked().map(|_| ());
        if synced.is_err() {
            self.undo_close();
        }
        synced
    }

    /// Reopens the log after the sync that must follow [`Log::begin_close`] failed. If it stayed
    /// closed, nobody would remember that it has unsynced data. The caller has held `syncing` since
    /// [`Log::begin_close`].
    pub(crate) fn undo_close(&self) {
        self.closed.store(false, Ordering::Release);
    }

    /// The first half of closing. Stops appends and schedules the files that the next open relies
    /// on. The caller holds `syncing` and must sync afterwards. Returns false if the log was
    /// already closed.
    pub(crate) fn begin_close(&self) -> Result<bool, LogError> {
        let mut writer = self.writer.lock();
        if self.closed.load(Ordering::Acquire) {
            return Ok(false);
        }

        self.schedule_closing_files(&mut writer)?;
        if std::mem::take(&mut writer.reserved) > 0 {
            // Frees reserved blocks that were not used.
            let size = u64::from(writer.active.extent().size);
            let trimmed = writer.file.set_len(size);
            self.fencing(
                trimmed.map_err(|error| LogError::io(&writer.active.path(), "trim", error)),
            )?;
        }

        self.closed.store(true, Ordering::Release);
        Ok(true)
    }

    /// Syncs all that a close would, while the log stays open. The close then has nothing to wait for.
    pub(crate) fn sync_for_close(&self) -> Result<(), LogError> {
        let _one_at_a_time = self.syncing.lock();
        if self.prepare_close()? {
            self.sync_locked()?;
        }
        Ok(())
    }

    /// Like [`Log::begin_close`], but appends continue.
    pub(crate) fn prepare_close(&self) -> Result<bool, LogError> {
        let mut writer = self.writer.lock();
        if self.closed.load(Ordering::Acquire) {
            return Ok(false);
        }
        self.schedule_closing_files(&mut writer).map(|()| true)
    }

    /// Schedules the files that the next open relies on, unless they are up to date or not worth writing.
    fn schedule_closing_files(&self, writer: &mut Writer) -> Result<(), LogError> {
        self.check_fence()?;
        if self.log_end() > Offset::ZERO
            && writer.settled != Some(self.log_end())
            && !self.is_cheap_to_scan(writer)
        {
            writer.schedule_files(self.log_end());
        }
        Ok(())
    }

    /// Whether the part of the active segment without index files is so short that the next open
    /// can scan it quickly. Writing and reading the files would then take longer.
    fn is_cheap_to_scan(&self, writer: &Writer) -> bool {
        let unindexed = writer.active.extent().size.saturating_sub(writer.indexed);
        // A scan cannot recover everything from a damaged segment.
        unindexed < self.config.load().close_index_bytes && self.quarantine.load().is_none()
    }

    /// The state to record in the catalogue for a log that was closed cleanly. `None` if it is still open, was deleted or is not fully
    /// synced.
    pub(crate) fn rest(&self) -> Option<CleanClose> {
        // No need to check the fence. A log that was closed before the failure is unchanged, and
        // closing one afterwards fails or is undone.
        let is_cleanly_closed =
            self.is_closed() && !self.is_deleted() && self.synced_end() == self.log_end();
        let segments = self.segments.load();
        let first = segments.first()?;
        let last = segments.last()?;
        let oldest = self.retained_since(first, &self.config.load(), &self.warm).ok();
        is_cleanly_closed.then(|| CleanClose {
            last_base: last.base,
            last_size: last.extent().size,
            bytes: self.size_bytes(),
            oldest: if first.extent().size > 0 { oldest } else { None },
            has_open_transaction: self.first_open_transaction().is_some(),
        })
    }
}
