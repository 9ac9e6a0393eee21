//! Syncs and closes many logs at once: checkpoints, idle logs, and shutdown.
//!
//! A few logs are synced one by one. For many logs, all files are written first and then the whole
//! file system is synced once, because individual syncs would take much longer in total. The
//! `syncing` locks of all these logs are held meanwhile; appends continue. Code that takes several
//! of them must do so in the order of the logs' keys to avoid a deadlock.
//!
//! The journal is released only when everything in it is synced elsewhere. So a log that cannot be
//! closed stays open for the next checkpoint, and a log that somebody else is closing does not
//! count as synced.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;

use super::{CLOSED_MIN, CLOSED_PART, LogDir, Logs};
use crate::catalogue::Key;
use crate::error::LogError;
use crate::log::Log;
use crate::log::durability::PreparedSync;
use crate::timeline::timed;

/// If more logs than this have to be synced, the whole file system is synced instead.
const SYNCED_ONE_BY_ONE: usize = 32;

/// A log with fewer bytes in the journal is not worth a sync of its own.
pub(crate) const WRITTEN_BACK_BYTES_MIN: u64 = 32 << 10;

/// With more unsynced logs than this, none is synced on its own ahead of a checkpoint, because the others would have to wait too long.
pub(crate) const WRITTEN_BACK_LOGS_MAX: usize = 256;

/// How many idle logs are closed at once: `RESTED_AT_ONCE` or one in `RESTED_PART` of the open
/// logs, whichever is more. Anyone who needs one of them has to wait until the whole batch is
/// closed, which speaks for small batches. But every batch syncs the whole file system, which speaks
/// for few.
const RESTED_AT_ONCE: usize = 256;
const RESTED_PART: usize = 128;

impl LogDir {
    /// Syncs every log and records the recovery points, so that recovery can skip everything before
    /// them. A log that cannot be synced keeps its old recovery point. The first such error is
    /// returned after all other logs were synced.
    pub fn checkpoint(&self) -> Result<(), LogError> {
        timed(&self.env, "checkpoint", || self.make_checkpoint()).0
    }

    /// Implements [`LogDir::checkpoint`]: syncs the logs, one by one or together, then writes the catalogue. Releases the journal's
    /// entries only if everything in them is synced.
    fn make_checkpoint(&self) -> Result<(), LogError> {
        let start = self.journal.next_entry();
        let is_all_written = self.write_left()?;
        self.sync_replayed()?;
        let mut unsynced = self.open_logs();
        unsynced.retain(|log| log.is_unsynced());

        if (SYNCED_ONE_BY_ONE + 1..=WRITTEN_BACK_LOGS_MAX).contains(&unsynced.len()) {
            // Sync the large logs one by one first. If the disk got all of the data at once, commits would wait for all of it.
            let large =
                unsynced.iter().filter(|log| log.journaled_bytes() >= WRITTEN_BACK_BYTES_MIN);
            large.for_each(|log| self.write_back(log));
        }

        let mut is_closing = false;
        let failed = if unsynced.len() > SYNCED_ONE_BY_ONE {
            let replaced = RefCell::new(Vec::new());
            let prepare = |log: &Arc<Log>| {
                replaced.borrow_mut().push((log.clone(), log.write_large_index()?));
                Ok(true)
            };
            let failed = self.sync_together(&unsynced, prepare, |_| {});
            let replaced = replaced.into_inner().into_iter();
            failed.or_else(|| {
                replaced.filter_map(|(log, snapshot)| log.remove_snapshot(snapshot).err()).next()
            })
        } else {
            let mut failed = None;
            for log in &unsynced {
                match log.checkpoint() {
                    Ok(_) => {}
                    Err(LogError::Closed) => {
                        is_closing |= !log.is_deleted() && log.synced_end() < log.log_end();
                    }
                    Err(error) => failed = Some(error),
                }
            }
            failed
        };
        if let Err(fenced) = self.check_fence() {
            return Err(failed.unwrap_or(fenced));
        }

        // The journal is still needed if anything could not be synced, or is not synced yet.
        self.write_catalogue(start, failed.is_none() && !is_closing && is_all_written)?;
        failed.map_or(Ok(()), Err)
    }

    /// Writes the page cache to the disk without updating any log's state. The next checkpoint then
    /// has less to write.
    pub(crate) fn write_behind(&self) -> Result<(), LogError> {
        timed(&self.env, "write-behind", || self.sync_all()).0
    }

    /// Syncs one log ahead of a checkpoint, which then has less to write.
    pub(crate) fn write_back(&self, log: &Log) {
        // The checkpoint tries again, and reports a failure.
        if let Err(error) = timed(&self.env, "write-back", || log.sync()).0 {
            tracing::debug!(%error, "a log was not synced ahead of a checkpoint");
        }
    }

    /// Closes the logs that nobody has used since the last call. Works in batches, because anyone
    /// who needs a log that is being closed has to wait for its whole batch. A batch is synced while
    /// it is still open, so that this wait does not include a sync, which a hung disk never ends.
    pub fn rest_unused(&self) {
        let open = self.open_by_key();
        let at_once = RESTED_AT_ONCE.max(open.len() / RESTED_PART);
        // `is_in_use` may read from the disk, so call it without holding a lock. Call it just
        // before each batch, because a log may be used again while others are being closed.
        let mut unused = open.into_iter().filter(|(_, log)| !log.is_in_use());
        loop {
            let mut chosen: Vec<_> = unused.by_ref().take(at_once).collect();
            if chosen.is_empty() || self.fence.get().is_some() {
                return;
            }

            let logs = Vec::from_iter(chosen.iter().map(|(_, log)| log.clone()));
            if let Some(error) = self.sync_for_close(&logs) {
                // The close tries again, and reports a failure.
                tracing::debug!(%error, "idle logs were not synced ahead of their close");
            }

            chosen.retain(|(_, log)| !log.is_in_use());
            self.rest(chosen);
        }
    }

    /// Syncs what [`LogDir::close_together`] would, but leaves the logs open. They must be in the order of their keys.
    fn sync_for_close(&self, logs: &[Arc<Log>]) -> Option<LogError> {
        if logs.len() > SYNCED_ONE_BY_ONE {
            self.sync_together(logs, |log| log.prepare_close(), |_| {})
        } else {
            logs.iter().find_map(|log| log.sync_for_close().err())
        }
    }

    /// Closes a log again that was opened only to be examined.
    pub fn rest_again(&self, log: &Arc<Log>) {
        self.rest(
            self.open_by_key().into_iter().filter(|(_, open)| Arc::ptr_eq(open, log)).collect(),
        );
    }

    /// Closes the least recently used logs if too many are open. Closes several at once, but never
    /// the one that was just opened.
    pub(super) fn rest_least_recently_used(&self, opened: Key) {
        let mut chosen = self.open_by_key();
        chosen.retain(|(key, _)| *key != opened);
        chosen.sort_by_cached_key(|(_, log)| log.used.load(Ordering::Relaxed));
        let count_max = CLOSED_MIN.max(self.handles.open_max(&*self.env.disk) / CLOSED_PART);
        chosen.truncate(count_max.min(chosen.len().div_ceil(2)));
        self.rest(chosen);
    }

    /// Closes the chosen logs and moves them to the catalogue, which puts their partitions *at rest*. Skips those that somebody else is
    /// opening or closing.
    fn rest(&self, mut chosen: Vec<(Key, Arc<Log>)>) {
        chosen.sort_by_key(|(key, _)| *key);
        {
            let mut logs = self.logs.lock();
            let Logs { open, busy, .. } = &mut *logs;
            chosen.retain(|(key, log)| {
                let same = open.get(key).is_some_and(|(_, open)| Arc::ptr_eq(open, log));
                same && busy.insert(*key)
            });
            if chosen.is_empty() {
                return;
            }
            logs.closing += 1;
        }

        let closing: Vec<Arc<Log>> = chosen.iter().map(|(_, log)| log.clone()).collect();
        if let Some(error) = self.close_together(&closing) {
            tracing::error!(%error, "could not close all idle partitions");
        }

        let keys: Vec<Key> = chosen.iter().map(|(key, _)| *key).collect();
        chosen.retain(|(_, log)| log.is_closed());
        self.retire(&chosen);
        {
            let mut logs = self.logs.lock();
            keys.iter().for_each(|key| {
                logs.busy.remove(key);
            });
            logs.closing -= 1;
        }

        self.busy_changed.notify_all();
        for log in closing.iter().filter(|log| log.is_closed()) {
            log.notify_rested();
        }
    }

    /// Closes every log and records that in the catalogue, so that the next start does not have to
    /// recover them. Waits for logs that are being opened or closed, and refuses to open others.
    /// Afterwards another process may use the log directory.
    pub fn close(&self) -> Result<(), LogError> {
        self.journal.end_proofs();
        {
            let mut logs = self.logs.lock();
            logs.closed = true;
            while !logs.busy.is_empty() {
                self.busy_changed.wait(&mut logs);
            }
        }

        self.wait_for_removal();
        let closed =
            self.close_logs().and_then(|()| super::in_use::unmark(self.disk(), &self.path));
        *self.lock.lock() = None;
        closed
    }

    /// Syncs the segments that the start wrote from the journal, including those of partitions that
    /// were not opened since.
    fn sync_replayed(&self) -> Result<(), LogError> {
        if self.unsynced.load(Ordering::Acquire) {
            self.check_fence()?;
            self.sync_all()?;
            self.unsynced.store(false, Ordering::Release);
        }
        Ok(())
    }

    /// Syncs the whole file system. Running out of file descriptors does not fence the log
    /// directory, because nothing was attempted.
    fn sync_all(&self) -> Result<(), LogError> {
        let synced = self.env.disk.sync_all(&self.path);
        match synced.map_err(|error| LogError::io(&self.path, "sync", error)) {
            Err(error) if error.is_too_many_open() => Err(error),
            synced => self.journal.fencing(synced),
        }
    }

    /// Closes all open logs and writes the final catalogue. Releases the journal only if every log was synced and no records are left
    /// only in the journal.
    fn close_logs(&self) -> Result<(), LogError> {
        let left = self.write_left();
        self.sync_replayed()?;
        let failed = self.close_together(&self.open_logs());

        // A journal entry that failed on a full disk may be complete on disk without counting.
        // Commit it now. Otherwise the next start reads it again.
        let settled = self.journal.commit_stuck();
        let failed = failed.or(settled.err().filter(|error| !error.is_full()));
        let start = self.journal.next_entry();
        self.retire(&self.open_by_key());
        let written = self.write_catalogue(start, failed.is_none() && matches!(left, Ok(true)));
        failed.map_or(written, Err)
    }

    /// Closes and syncs `logs`, with one sync of the file system if they are many. Tries all of them, and returns one error if any
    /// failed.
    fn close_together(&self, logs: &[Arc<Log>]) -> Option<LogError> {
        let failed = if logs.len() > SYNCED_ONE_BY_ONE {
            self.sync_together(logs, |log| log.begin_close(), |log| log.undo_close())
        } else {
            // Close all of them, even if one fails.
            logs.iter().filter_map(|log| log.close().err()).collect::<Vec<_>>().pop()
        };
        for log in logs.iter().filter(|log| log.is_closed()) {
            // The next open of the log removes what is left.
            if let Err(error) = log.remove_doomed() {
                tracing::warn!(
                    %error,
                    "could not remove a deleted segment; the next open of the partition will"
                );
            }
        }
        failed
    }

    /// Prepares every log, writes out those that need a sync, and then syncs all of them at once.
    /// Calls `undo` for logs that were prepared but not synced. The logs must be in the order
    /// of their keys. If there was an error, returns it after all other logs were handled.
    fn sync_together(
        &self,
        logs: &[Arc<Log>],
        prepare: impl Fn(&Arc<Log>) -> Result<bool, LogError>,
        undo: impl Fn(&Log),
    ) -> Option<LogError> {
        let mut failed = None;
        let mut written: Vec<(&Arc<Log>, MutexGuard<'_, ()>, PreparedSync)> = Vec::new();
        for log in logs {
            let one_at_a_time = log.syncing.lock();
            match prepare(log).and_then(|due| due.then(|| log.write_out(true)).transpose()) {
                Ok(Some(mut out)) => {
                    out.close_files();
                    written.push((log, one_at_a_time, out));
                }
                Ok(None) | Err(LogError::Closed) => {}
                Err(error) => {
                    undo(log);
                    failed = Some(error);
                }
            }
        }

        if written.iter().any(|(_, _, out)| !out.is_empty())
            && let Err(error) = self.sync_all()
        {
            for (log, _one_at_a_time, out) in written {
                log.leave_unsynced(out);
                undo(log);
            }
            return Some(error);
        }

        for (log, _one_at_a_time, out) in &written {
            log.synced(out);
        }
        failed
    }
}

#[cfg(test)]
mod tests;
