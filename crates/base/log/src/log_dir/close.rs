//! Syncs and closes many logs at once: checkpoints, idle logs, and shutdown.
//!
//! A few logs are synced one by one. For many logs, all files are written first and then the whole
//! file system is synced once, because individual syncs would take much longer in total. The
//! `sync_lock` of each of these logs is held meanwhile; appends continue. Code that takes several
//! of them must do so in the order of the logs' keys to avoid a deadlock.
//!
//! The journal is released only when everything in it is synced elsewhere. So a log that cannot be
//! closed stays open for the next checkpoint, and a log that somebody else is closing does not
//! count as synced.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;

use super::{EVICTION_BATCH_MIN, EVICTION_DIVISOR, JournalEntries, LogDir, LogTable};
use crate::catalogue::TopicIdPartition;
use crate::error::LogError;
use crate::log::Log;
use crate::log::durability::IndexFiles;
use crate::log::durability::{PreparedSync, SyncMethod};
use crate::timeline::run_traced;

/// If more logs than this have to be synced, the whole file system is synced instead.
const INDIVIDUAL_SYNCS_MAX: usize = 32;

/// A log with fewer bytes in the journal is not worth a sync of its own.
pub(crate) const WRITE_BACK_BYTES_MIN: u64 = 32 << 10;

/// With more unsynced logs than this, none is synced on its own ahead of a checkpoint, because the
/// others would have to wait too long.
pub(crate) const WRITE_BACK_LOGS_MAX: usize = 256;

/// How many idle logs are closed at once: `IDLE_CLOSE_BATCH_MIN` or one in `IDLE_CLOSE_DIVISOR` of
/// the open logs, whichever is more. Anyone who needs one of them has to wait until the whole batch
/// is closed, which speaks for small batches. But every batch syncs the whole file system, which
/// speaks for few.
const IDLE_CLOSE_BATCH_MIN: usize = 256;
const IDLE_CLOSE_DIVISOR: usize = 128;

impl LogDir {
    /// Syncs every log and records the recovery points, so that recovery can skip everything before
    /// them. A log that cannot be synced keeps its old recovery point. The first such error is
    /// returned after all other logs were synced.
    pub fn checkpoint(&self) -> Result<(), LogError> {
        run_traced(&self.env, "checkpoint", || {
            self.sync_logs_and_write_catalogue()
        })
        .0
    }

    /// Syncs all logs of the directory, one by one or with one sync of the file system if they are
    /// many. Then stores their recovery points in the catalogue, the file with every partition's
    /// state. Releases the write-ahead journal's entries only if everything in them is synced in
    /// the segments.
    fn sync_logs_and_write_catalogue(&self) -> Result<(), LogError> {
        let next_sequence = self.journal.begin_replay_point();
        let is_journal_replayed = self.retry_replay()?;
        self.sync_replayed_segments()?;
        let mut unsynced_logs = self.open_logs();
        unsynced_logs.retain(|log| {
            let index_files = log.index_files();
            if index_files == IndexFiles::AwaitingGap {
                self.has_index_gaps.store(true, Ordering::Relaxed);
            }
            log.is_unsynced() || index_files == IndexFiles::Due
        });

        if (INDIVIDUAL_SYNCS_MAX + 1..=WRITE_BACK_LOGS_MAX).contains(&unsynced_logs.len()) {
            // Sync the large logs one by one first. If the disk got all of the data at once,
            // commits would wait for all of it.
            for log in &unsynced_logs {
                if log.journaled_bytes() >= WRITE_BACK_BYTES_MIN {
                    self.write_back(log);
                }
            }
        }

        let mut has_unsynced_closing_log = false;
        let failure = if unsynced_logs.len() > INDIVIDUAL_SYNCS_MAX {
            let old_snapshots = RefCell::new(Vec::new());
            let prepare = |log: &Arc<Log>| {
                old_snapshots
                    .borrow_mut()
                    .push((log.clone(), log.schedule_index_if_grown()?));
                Ok(true)
            };
            // Nothing has to be undone for a log that could not be synced.
            let failure = self.sync_together(&unsynced_logs, prepare, |_| {});
            let old_snapshots = old_snapshots.into_inner().into_iter();
            failure.or_else(|| {
                old_snapshots
                    .filter_map(|(log, snapshot)| log.remove_superseded_snapshot(snapshot).err())
                    .next()
            })
        } else {
            let mut failure = None;
            for log in &unsynced_logs {
                match log.checkpoint() {
                    Ok(_) => {}
                    Err(LogError::Closed) => {
                        // Another thread is closing this log, and may not have synced it yet.
                        has_unsynced_closing_log |=
                            !log.is_deleted() && log.synced_end() < log.log_end();
                    }
                    Err(error) => failure = Some(error),
                }
            }
            failure
        };
        if let Err(fence_error) = self.ensure_not_fenced() {
            return Err(failure.unwrap_or(fence_error));
        }

        // The journal is still needed if anything could not be synced, or is not synced yet.
        let is_all_synced = failure.is_none() && !has_unsynced_closing_log && is_journal_replayed;
        let entries = if is_all_synced {
            JournalEntries::Release
        } else {
            JournalEntries::Retain
        };
        self.write_catalogue(next_sequence, entries)?;
        failure.map_or(Ok(()), Err)
    }

    /// Writes the page cache to the disk without updating any log's state. The next checkpoint then
    /// has less to write.
    pub(crate) fn flush_page_cache(&self) -> Result<(), LogError> {
        run_traced(&self.env, "write-behind", || self.sync_file_system()).0
    }

    /// Syncs one log ahead of a checkpoint, which then has less to write.
    pub(crate) fn write_back(&self, log: &Log) {
        // The checkpoint tries again, and reports a failure.
        if let Err(error) = run_traced(&self.env, "write-back", || log.sync()).0 {
            tracing::debug!(%error, "a log was not synced ahead of a checkpoint");
        }
    }

    /// Closes the logs that nobody has used since the last call. Works in batches, because anyone
    /// who needs a log that is being closed has to wait for its whole batch. A batch is synced
    /// while it is still open, so that this wait does not include a sync, which a hung disk never
    /// ends.
    pub fn close_idle_logs(&self) {
        let open_logs = self.open_logs_with_keys();
        let batch_size = IDLE_CLOSE_BATCH_MIN.max(open_logs.len() / IDLE_CLOSE_DIVISOR);
        // The check may read from the disk, so make it without holding a lock. Make it just before
        // each batch, because a log may be used again while others are being closed.
        let mut idle_logs = open_logs
            .into_iter()
            .filter(|(_, log)| !log.check_and_reset_in_use());
        loop {
            let mut batch: Vec<_> = idle_logs.by_ref().take(batch_size).collect();
            if batch.is_empty() || self.fatal_error.get().is_some() {
                return;
            }

            let logs = Vec::from_iter(batch.iter().map(|(_, log)| log.clone()));
            if let Some(error) = self.sync_for_close(&logs) {
                // The close tries again, and reports a failure.
                tracing::debug!(%error, "idle logs were not synced ahead of their close");
            }

            batch.retain(|(_, log)| !log.check_and_reset_in_use());
            self.close_and_unload(batch);
        }
    }

    /// Syncs everything that closing these logs would, but leaves them open. Returns one error if
    /// any failed. The logs must be in the order of their keys.
    fn sync_for_close(&self, logs: &[Arc<Log>]) -> Option<LogError> {
        if logs.len() > INDIVIDUAL_SYNCS_MAX {
            self.sync_together(logs, |log| log.prepare_close(), |_| {})
        } else {
            logs.iter().find_map(|log| log.sync_for_close().err())
        }
    }

    /// Closes one log until it is needed again, such as one that was opened only to be examined.
    pub fn close_log(&self, log: &Arc<Log>) {
        self.close_and_unload(
            self.open_logs_with_keys()
                .into_iter()
                .filter(|(_, open_log)| Arc::ptr_eq(open_log, log))
                .collect(),
        );
    }

    /// Closes the least recently used logs if too many are open. Closes several at once, but never
    /// the one that was just opened.
    pub(super) fn close_least_recently_used(&self, just_opened: TopicIdPartition) {
        let mut victims = self.open_logs_with_keys();
        victims.retain(|(key, _)| *key != just_opened);
        victims.sort_by_cached_key(|(_, log)| log.last_used.load(Ordering::Relaxed));
        let count_max = EVICTION_BATCH_MIN
            .max(self.handle_budget.open_logs_max(&*self.env.disk) / EVICTION_DIVISOR);
        victims.truncate(count_max.min(victims.len().div_ceil(2)));
        self.close_and_unload(victims);
    }

    /// Closes these logs to free their file descriptors, and keeps only their entries in the
    /// in-memory catalogue, from which they are opened again on demand. Skips those that somebody
    /// else is opening or closing. A log that cannot be synced stays open.
    fn close_and_unload(&self, mut batch: Vec<(TopicIdPartition, Arc<Log>)>) {
        // Their sync locks have to be taken in the order of the keys.
        batch.sort_by_key(|(key, _)| *key);
        {
            let mut logs = self.logs.lock();
            let LogTable {
                open,
                in_transition,
                ..
            } = &mut *logs;
            batch.retain(|(key, log)| {
                let is_current = open
                    .get(key)
                    .is_some_and(|(_, open_log)| Arc::ptr_eq(open_log, log));
                // Claims the partition, unless another thread has.
                is_current && in_transition.insert(*key)
            });
            if batch.is_empty() {
                return;
            }
            logs.closing_batches += 1;
        }

        let closing_logs: Vec<Arc<Log>> = batch.iter().map(|(_, log)| log.clone()).collect();
        if let Some(error) = self.close_together(&closing_logs) {
            tracing::error!(%error, "could not close all idle partitions");
        }

        let keys: Vec<TopicIdPartition> = batch.iter().map(|(key, _)| *key).collect();
        batch.retain(|(_, log)| log.is_closed());
        self.move_to_catalogue(&batch);
        {
            let mut logs = self.logs.lock();
            keys.iter().for_each(|key| {
                logs.in_transition.remove(key);
            });
            logs.closing_batches -= 1;
        }

        self.transition_ended.notify_all();
        for log in closing_logs.iter().filter(|log| log.is_closed()) {
            log.notify_idle_close();
        }
    }

    /// Closes every log and records that in the catalogue, the file with every partition's state,
    /// so that the next start does not have to recover them. Waits for logs that are being opened
    /// or closed, and rejects attempts to open others. Afterwards another process may use the log
    /// directory.
    pub fn close(&self) -> Result<(), LogError> {
        self.journal.stop_proofs();
        {
            let mut logs = self.logs.lock();
            logs.is_dir_closed = true;
            while !logs.in_transition.is_empty() {
                self.transition_ended.wait(&mut logs);
            }
        }

        self.wait_for_removal();
        let result = self
            .close_all_logs()
            .and_then(|()| super::in_use::remove_marker(self.disk(), &self.path));
        *self.dir_lock.lock() = None;
        result
    }

    /// Syncs the segments that were restored from the write-ahead journal at startup, including
    /// those of partitions that were not opened since.
    fn sync_replayed_segments(&self) -> Result<(), LogError> {
        if self.has_unsynced_replay.load(Ordering::Acquire) {
            self.ensure_not_fenced()?;
            self.sync_file_system()?;
            self.has_unsynced_replay.store(false, Ordering::Release);
        }
        Ok(())
    }

    /// Syncs the whole file system. A failure fences the log directory, which then takes no more
    /// writes. Running out of file descriptors does not, because nothing was attempted.
    fn sync_file_system(&self) -> Result<(), LogError> {
        let result = self.env.disk.sync_all(&self.path);
        match result.map_err(|error| LogError::io(&self.path, "sync", error)) {
            Err(error) if error.is_too_many_open_files() => Err(error),
            result => self.journal.fence_dir_on_error(result),
        }
    }

    /// Closes all open logs at shutdown, and writes their final state to the catalogue file.
    /// Releases the write-ahead journal's entries only if every log was synced and no records are
    /// left only in the journal.
    fn close_all_logs(&self) -> Result<(), LogError> {
        let is_journal_replayed = self.retry_replay();
        self.sync_replayed_segments()?;
        let failure = self.close_together(&self.open_logs());

        // A journal entry that failed on a full disk may be complete on disk without counting.
        // Commit it now. Otherwise the next start reads it again.
        let commit_result = self.journal.commit_failed_groups();
        let failure = failure.or(commit_result.err().filter(|error| !error.is_full()));
        let next_sequence = self.journal.begin_replay_point();
        self.move_to_catalogue(&self.open_logs_with_keys());
        let is_all_synced = failure.is_none() && matches!(is_journal_replayed, Ok(true));
        let entries = if is_all_synced {
            JournalEntries::Release
        } else {
            JournalEntries::Retain
        };
        let catalogue_result = self.write_catalogue(next_sequence, entries);
        failure.map_or(catalogue_result, Err)
    }

    /// Closes and syncs `logs`, with one sync of the file system if they are many, and removes the
    /// files of their deleted segments. Tries all of them, and returns one error if any failed.
    fn close_together(&self, logs: &[Arc<Log>]) -> Option<LogError> {
        let failure = if logs.len() > INDIVIDUAL_SYNCS_MAX {
            self.sync_together(logs, |log| log.begin_close(), |log| log.undo_close())
        } else {
            // Close all of them, even if one fails.
            logs.iter()
                .filter_map(|log| log.close().err())
                .collect::<Vec<_>>()
                .pop()
        };
        for log in logs.iter().filter(|log| log.is_closed()) {
            // The next open of the log removes what is left.
            if let Err(error) = log.remove_all_deleted_files() {
                tracing::warn!(
                    %error,
                    "could not remove a deleted segment; the next open of the partition will"
                );
            }
        }
        failure
    }

    /// Syncs many logs with one sync of the file system. Calls `prepare` for each, and skips the
    /// log if that returns false. Calls `undo` for logs that were prepared but not synced. The logs
    /// must be in the order of their keys, because their sync locks are held together. If there was
    /// an error, returns it after all other logs were handled.
    fn sync_together(
        &self,
        logs: &[Arc<Log>],
        prepare: impl Fn(&Arc<Log>) -> Result<bool, LogError>,
        undo: impl Fn(&Log),
    ) -> Option<LogError> {
        let mut failure = None;
        let mut prepared_logs: Vec<(&Arc<Log>, MutexGuard<'_, ()>, PreparedSync)> = Vec::new();
        for log in logs {
            let sync_guard = log.sync_lock.lock();
            match prepare(log).and_then(|needs_sync| {
                needs_sync
                    .then(|| log.prepare_sync(SyncMethod::FileSystem))
                    .transpose()
            }) {
                Ok(Some(mut prepared)) => {
                    prepared.close_files();
                    prepared_logs.push((log, sync_guard, prepared));
                }
                Ok(None) | Err(LogError::Closed) => {}
                Err(error) => {
                    undo(log);
                    failure = Some(error);
                }
            }
        }

        if prepared_logs
            .iter()
            .any(|(_, _, prepared)| !prepared.is_empty())
            && let Err(error) = self.sync_file_system()
        {
            for (log, _sync_guard, prepared) in prepared_logs {
                log.defer_sync(prepared);
                undo(log);
            }
            return Some(error);
        }

        for (log, _sync_guard, prepared) in &prepared_logs {
            log.complete_sync(prepared);
        }
        failure
    }
}

#[cfg(test)]
mod tests;
