//! The syncer's background thread, which keeps the journal short and ready.
//!
//! A disk serves a commit only after what it got before. So this thread writes in small pieces, and
//! spreads them over the commits:
//!
//! - Whenever the journal has grown by a piece, it syncs the fullest of the logs that were written
//!   meanwhile. If the bytes are spread over so many logs that none is worth a sync, it syncs the
//!   whole file system every few megabytes.
//! - It fills the journal's files with zeros, a step at a time.
//! - It makes a checkpoint when the journal has grown, so that its files can be reused. Little is
//!   left to sync by then.
//!
//! The three take turns, so none of them starves. If the thread cannot keep up, the committer makes
//! a checkpoint itself, which limits what a restart has to read.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use env::scheduler::limit_or_tiny;
use env::thread::Condvar;
use parking_lot::Mutex;

use crate::journal::JournalUsage;
use crate::log::Log;
use crate::log_dir::LogDir;
use crate::log_dir::close::{WRITE_BACK_BYTES_MIN, WRITE_BACK_LOGS_MAX};

/// The growth of the journal after which one log is written back. Such a stretch of the journal is
/// called a *piece*.
const WRITE_BACK_INTERVAL_BYTES: u64 = 256 << 10;

/// A checkpoint is due when the journal holds `WRITE_BACK_INTERVAL_BYTES` for each open log, and
/// `CHECKPOINT_CATALOGUE_FACTOR` times the size of the catalogue, within these bounds.
const CHECKPOINT_AT_BYTES_MIN: u64 = 32 << 20;
const CHECKPOINT_AT_BYTES_MAX: u64 = 192 << 20;
const CHECKPOINT_CATALOGUE_FACTOR: u64 = 64;

/// When the journal holds this much, nothing is committed until a checkpoint is done.
const JOURNAL_BYTES_MAX: u64 = 1 << 30;

/// The whole file system is synced after this many bytes that were spread too thinly for a
/// write-back, or after `WRITE_BEHIND_BYTES_PER_LOG` for each open log if that is more. Syncing
/// many logs more often would write a page and an inode again and again for a few bytes.
const WRITE_BEHIND_BYTES: u64 = 4 << 20;
const WRITE_BEHIND_BYTES_PER_LOG: u64 = 16 << 10;

/// Passes tasks from the committers to the background thread.
#[derive(Debug, Default)]
pub(super) struct BackgroundWorker {
    pending: Mutex<PendingTasks>,
    changed: Condvar,
    /// The last checkpoint failed, which was logged.
    is_checkpoint_failing: AtomicBool,
}

#[derive(Debug, Default)]
struct PendingTasks {
    tasks: BackgroundTasks,
    /// A checkpoint is running. The journal stays large until it is done, and that must not request
    /// another one.
    is_checkpointing: bool,
    is_stopping: bool,
}

#[derive(Debug, Default)]
struct BackgroundTasks {
    zero_fill: bool,
    write_back: Option<Weak<Log>>,
    flush_page_cache: bool,
    checkpoint: bool,
}

/// Tracks the current piece of the journal from one commit to the next, to choose the log that is
/// written back after it.
#[derive(Debug, Default)]
pub(super) struct WriteBackTracker {
    /// The value of [`JournalUsage::bytes_written`] when the piece began.
    interval_start: u64,
    /// The log with the most bytes that only the journal has made durable, and how many those are.
    fullest_log: Weak<Log>,
    fullest_bytes: u64,
    /// The bytes of earlier pieces that had no log to write back, since the file system was synced.
    scattered_bytes: u64,
}

impl WriteBackTracker {
    /// Considers a log of the last commit as the next one to write back.
    pub fn add(&mut self, log: &Arc<Log>) {
        let bytes = log.journaled_bytes();
        if bytes > self.fullest_bytes {
            self.fullest_bytes = bytes;
            self.fullest_log = Arc::downgrade(log);
        }
    }

    /// Decides which background tasks the growth of the write-ahead journal makes due. After each
    /// interval of growth, the log with the most unsynced bytes is written back (synced), or the
    /// whole page cache once enough bytes were scattered over many logs. A checkpoint is due when
    /// the journal is large for the number of open logs and the size of the catalogue file, which
    /// each checkpoint rewrites.
    fn due_tasks(&mut self, dir: &LogDir, usage: JournalUsage) -> BackgroundTasks {
        let mut tasks = BackgroundTasks {
            zero_fill: usage.needs_zero_fill,
            ..BackgroundTasks::default()
        };
        let checkpoint_bytes_min =
            limit_or_tiny(CHECKPOINT_AT_BYTES_MIN, WRITE_BACK_INTERVAL_BYTES);
        if usage.bytes_written - self.interval_start < WRITE_BACK_INTERVAL_BYTES
            && usage.retained_bytes <= checkpoint_bytes_min
        {
            return tasks;
        }

        let open_logs = dir.open_count() as u64;
        let catalogue_bytes = dir.catalogue_len() as u64;
        let checkpoint_threshold = (open_logs * WRITE_BACK_INTERVAL_BYTES)
            .max(catalogue_bytes * CHECKPOINT_CATALOGUE_FACTOR);
        tasks.checkpoint = usage.retained_bytes
            > checkpoint_threshold.clamp(
                checkpoint_bytes_min,
                limit_or_tiny(CHECKPOINT_AT_BYTES_MAX, checkpoint_bytes_min),
            );

        if usage.bytes_written - self.interval_start >= WRITE_BACK_INTERVAL_BYTES {
            let interval_bytes = usage.bytes_written - self.interval_start;
            self.interval_start = usage.bytes_written;
            let fullest_bytes = std::mem::take(&mut self.fullest_bytes);
            let log = std::mem::take(&mut self.fullest_log);

            // Many logs that grow evenly are all worth a sync in the end, but one such sync per
            // interval would write far less than the journal has received.
            let keeps_up =
                2 * fullest_bytes >= interval_bytes || dir.open_count() <= WRITE_BACK_LOGS_MAX;
            if fullest_bytes >= WRITE_BACK_BYTES_MIN && keeps_up {
                tasks.write_back = Some(log);
                // The write-back of a busy log also covers its bytes from earlier intervals, which
                // were counted as scattered.
                self.scattered_bytes = self
                    .scattered_bytes
                    .saturating_sub(fullest_bytes.saturating_sub(interval_bytes));
            } else {
                self.scattered_bytes += interval_bytes;
            }

            tasks.flush_page_cache = self.scattered_bytes
                > WRITE_BEHIND_BYTES.max(open_logs * WRITE_BEHIND_BYTES_PER_LOG);
        }

        if tasks.checkpoint || tasks.flush_page_cache {
            self.scattered_bytes = 0;
        }
        tasks
    }
}

impl BackgroundTasks {
    fn is_empty(&self) -> bool {
        !self.zero_fill && self.write_back.is_none() && !self.flush_page_cache && !self.checkpoint
    }
}

impl BackgroundWorker {
    /// Schedules the background tasks that are due after a commit of the write-ahead journal. If
    /// the journal is at its size limit, makes a checkpoint on the caller's thread instead, which
    /// holds back further commits.
    pub fn schedule_after_commit(&self, dir: &LogDir, tracker: &mut WriteBackTracker) {
        let usage = dir.journal_usage();
        if usage.retained_bytes > JOURNAL_BYTES_MAX {
            return self.make_checkpoint(dir);
        }

        let BackgroundTasks {
            zero_fill,
            write_back,
            flush_page_cache,
            checkpoint,
        } = tracker.due_tasks(dir, usage);
        let mut pending = self.pending.lock();
        let PendingTasks {
            tasks,
            is_checkpointing,
            ..
        } = &mut *pending;
        tasks.zero_fill |= zero_fill;
        tasks.write_back = write_back.or(tasks.write_back.take());
        tasks.flush_page_cache |= flush_page_cache;
        // The journal stays large until a running checkpoint is done, which must not request
        // another one.
        tasks.checkpoint |= checkpoint && !*is_checkpointing;
        if !tasks.is_empty() {
            self.changed.notify_one();
        }
    }

    /// Runs the background thread until [`BackgroundWorker::stop`]. It preallocates the write-ahead
    /// journal with zeros, syncs logs ahead of a checkpoint, and makes checkpoints, as the commits
    /// request.
    pub fn run(&self, dir: &LogDir) {
        loop {
            let mut pending = self.pending.lock();
            pending.is_checkpointing = false;
            while pending.tasks.is_empty() && !pending.is_stopping {
                self.changed.wait(&mut pending);
            }

            if pending.is_stopping {
                return;
            }

            let tasks = std::mem::take(&mut pending.tasks);
            pending.is_checkpointing = tasks.checkpoint;
            drop(pending);

            if tasks.zero_fill {
                // If this fails, the log directory takes no more writes, which was logged.
                let _ = dir.zero_fill_journal();
            }
            if let Some(log) = tasks.write_back.as_ref().and_then(Weak::upgrade) {
                dir.write_back(&log);
            }

            if tasks.checkpoint {
                self.make_checkpoint(dir);
            } else if tasks.flush_page_cache
                && let Err(error) = dir.flush_page_cache()
            {
                tracing::debug!(%error, "the file system was not synced ahead of a checkpoint");
            }
        }
    }

    pub fn stop(&self) {
        self.pending.lock().is_stopping = true;
        self.changed.notify_all();
    }

    /// Makes a checkpoint: syncs all logs and stores their recovery points, so that the journal's
    /// files can be reused. Logs the first of a series of failures as an error, and the success
    /// that ends it.
    pub fn make_checkpoint(&self, dir: &LogDir) {
        let result = dir.checkpoint();
        let was_failing = self
            .is_checkpoint_failing
            .swap(result.is_err(), Ordering::AcqRel);
        match result {
            Ok(()) => {
                if was_failing {
                    tracing::info!(
                        dir = %dir.path().display(),
                        "checkpoints succeed again, and the journal's files can be reused"
                    );
                }
            }
            // While the journal is large, every commit tries again. One ERROR line is enough.
            Err(error) if was_failing => {
                tracing::debug!(%error, "another checkpoint failed");
            }
            Err(error) => tracing::error!(
                dir = %dir.path().display(), %error,
                "a checkpoint failed: the journal grows until one succeeds; it is tried again"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogConfig;
    use crate::testing::{Bench, TOPIC, produce};

    /// Writes batches of `size` bytes to the first `busy` of `logs` logs in turn, `total` bytes in
    /// all. Returns the size of each write-back, and the number of syncs of the file system.
    fn write(busy: usize, logs: i32, size: usize, total: usize) -> (Vec<u64>, usize) {
        let bench = Bench::new(LogConfig::default());
        let open = |partition| {
            bench
                .dir
                .open_log("t", partition, TOPIC, LogConfig::default())
                .unwrap()
        };
        let logs = Vec::from_iter((0..logs).map(open));
        let batch = bench.builder(&["a".repeat(size).as_str()]).build().unwrap();

        let mut piece = WriteBackTracker::default();
        let mut pieces = Vec::new();
        let mut whole = 0;
        for log in logs[..busy].iter().cycle().take(total / size) {
            produce(log, &batch, records::LeaderEpoch(0)).unwrap();
            log.commit().unwrap();
            piece.add(log);
            let tasks = piece.due_tasks(&bench.dir, bench.dir.journal_usage());
            whole += usize::from(tasks.flush_page_cache);
            if let Some(log) = tasks.write_back.and_then(|log| log.upgrade()) {
                pieces.push(log.journaled_bytes());
                bench.dir.write_back(&log);
                assert_eq!(
                    (log.synced_end(), log.journaled_bytes()),
                    (log.log_end(), 0)
                );
            }
        }
        (pieces, whole)
    }

    #[test]
    fn few_logs_are_written_back_in_even_pieces() {
        let (pieces, whole) = write(12, 12, 16_000, 8 << 20);
        assert_eq!(whole, 0, "the file system is not synced");
        assert!((25..=32).contains(&pieces.len()), "{pieces:?}");
        assert!(
            pieces
                .iter()
                .all(|bytes| *bytes < 2 * WRITE_BACK_INTERVAL_BYTES),
            "{pieces:?}"
        );
    }

    #[test]
    fn many_logs_with_little_in_each_are_synced_together() {
        assert_eq!(write(300, 300, 8_000, 6 << 20), (Vec::new(), 1));
        assert_eq!(
            write(300, 300, 8_000, 25 << 20),
            (Vec::new(), 5),
            "also when each has grown"
        );
    }

    #[test]
    fn idle_logs_cause_no_sync_of_the_file_system() {
        assert_eq!(
            [1, 4].map(|busy| write(busy, 300, 16_000, 16 << 20).1),
            [0, 0]
        );
    }

    #[test]
    fn checkpoints_are_rarer_with_many_open_logs() {
        let bench = Bench::new(LogConfig::default());
        let is_due = |held| {
            WriteBackTracker::default()
                .due_tasks(
                    &bench.dir,
                    JournalUsage {
                        retained_bytes: held,
                        bytes_written: 0,
                        needs_zero_fill: false,
                    },
                )
                .checkpoint
        };
        assert_eq!(
            [CHECKPOINT_AT_BYTES_MIN, CHECKPOINT_AT_BYTES_MIN + 1].map(is_due),
            [false, true]
        );

        (1..256).for_each(|partition| {
            drop(
                bench
                    .dir
                    .open_log("t", partition, TOPIC, LogConfig::default())
                    .unwrap(),
            );
        });
        assert_eq!([64 << 20, 65 << 20].map(is_due), [false, true]);
    }
}
