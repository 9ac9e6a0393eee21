//! The syncer's background thread, which keeps the journal short and ready.
//!
//! A disk serves a commit only after what it got before. So this thread writes in small pieces, and spreads them over the
//! commits:
//!
//! - Whenever the journal has grown by a piece, it syncs the fullest of the logs that were written meanwhile. If the bytes
//!   are spread over so many logs that none is worth a sync, it syncs the whole file system every few megabytes.
//! - It fills the journal's files with zeros, a step at a time.
//! - It makes a checkpoint when the journal has grown, so that its files can be reused. Little is left to sync by then.
//!
//! The three take turns, so none of them starves. If the thread cannot keep up, the committer makes a checkpoint itself, which
//! limits what a restart has to read.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use env::scheduler::limit;
use env::thread::Condvar;
use parking_lot::Mutex;

use crate::journal::JournalLevel;
use crate::log::Log;
use crate::log_dir::LogDir;
use crate::log_dir::close::{WRITTEN_BACK_BYTES_MIN, WRITTEN_BACK_LOGS_MAX};

/// About the size of one write-back.
const PIECE_BYTES: u64 = 256 << 10;

/// A checkpoint is due when the journal holds a piece for each open log, and many times the catalogue, within these bounds.
const CHECKPOINT_AT_BYTES_MIN: u64 = 32 << 20;
const CHECKPOINT_AT_BYTES_MAX: u64 = 192 << 20;
const CHECKPOINT_AT_CATALOGUES: u64 = 64;

/// When the journal holds this much, nothing is committed until a checkpoint is done.
const JOURNAL_BYTES_MAX: u64 = 1 << 30;

/// The file system is synced after so many spread bytes, or after the second value for each open log if that is more.
/// Syncing many logs more often would write a page and an inode again and again for a few bytes.
const WRITE_BEHIND_BYTES: u64 = 4 << 20;
const WRITE_BEHIND_BYTES_PER_LOG: u64 = 16 << 10;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Background {
    due: Mutex<Due>,
    changed: Condvar,
    /// The last checkpoint failed, which was logged.
    failing: AtomicBool,
}

#[derive(Debug, Default)]
struct Due {
    tasks: Tasks,
    /// The journal stays long until the checkpoint is done, which must not ask for another.
    is_checkpointing: bool,
    stopping: bool,
}

#[derive(Debug, Default)]
struct Tasks {
    fill: bool,
    write_back: Option<Weak<Log>>,
    write_behind: bool,
    checkpoint: bool,
}

/// What the committers remember from one commit to the next.
#[derive(Debug, Default)]
pub(super) struct Piece {
    /// The value of [`JournalLevel::written`] when the piece began.
    from: u64,
    /// The log with the most bytes that only the journal has made durable.
    fullest: (u64, Weak<Log>),
    /// The bytes of earlier pieces that had no log to write back, since the file system was synced.
    spread: u64,
}

impl Piece {
    /// Notes a log of the last commit.
    pub fn add(&mut self, log: &Arc<Log>) {
        let bytes = log.journaled_bytes();
        if bytes > self.fullest.0 {
            self.fullest = (bytes, Arc::downgrade(log));
        }
    }

    /// Begins the next piece if this one is complete. Returns the tasks that this makes due.
    fn complete(&mut self, dir: &LogDir, level: JournalLevel) -> Tasks {
        let mut tasks = Tasks { fill: level.is_short, ..Tasks::default() };
        let least = limit(CHECKPOINT_AT_BYTES_MIN, PIECE_BYTES);
        if level.written - self.from < PIECE_BYTES && level.held <= least {
            return tasks;
        }

        let logs = dir.open_count() as u64;
        let catalogue = dir.catalogue_len() as u64;
        let worthwhile = (logs * PIECE_BYTES).max(catalogue * CHECKPOINT_AT_CATALOGUES);
        tasks.checkpoint =
            level.held > worthwhile.clamp(least, limit(CHECKPOINT_AT_BYTES_MAX, least));

        if level.written - self.from >= PIECE_BYTES {
            let bytes = level.written - std::mem::replace(&mut self.from, level.written);
            let (fullest, log) = std::mem::take(&mut self.fullest);
            // Many logs that grow evenly are all worth a sync in the end, but it would write far less than the journal has got.
            let keeps_up = 2 * fullest >= bytes || dir.open_count() <= WRITTEN_BACK_LOGS_MAX;
            if fullest >= WRITTEN_BACK_BYTES_MIN && keeps_up {
                tasks.write_back = Some(log);
                // One busy log among many idle ones also writes what its earlier pieces have left.
                self.spread = self.spread.saturating_sub(fullest.saturating_sub(bytes));
            } else {
                self.spread += bytes;
            }

            tasks.write_behind =
                self.spread > WRITE_BEHIND_BYTES.max(logs * WRITE_BEHIND_BYTES_PER_LOG);
        }

        if tasks.checkpoint || tasks.write_behind {
            self.spread = 0;
        }
        tasks
    }
}

impl Tasks {
    fn is_empty(&self) -> bool {
        !self.fill && self.write_back.is_none() && !self.write_behind && !self.checkpoint
    }
}

impl Background {
    /// The committer calls this after each commit.
    pub fn note_commit(&self, dir: &LogDir, piece: &mut Piece) {
        let level = dir.journal_level();
        if level.held > JOURNAL_BYTES_MAX {
            return self.make_checkpoint(dir);
        }

        let Tasks { fill, write_back, write_behind, checkpoint } = piece.complete(dir, level);
        let mut due = self.due.lock();
        let Due { tasks, is_checkpointing, .. } = &mut *due;
        tasks.fill |= fill;
        tasks.write_back = write_back.or(tasks.write_back.take());
        tasks.write_behind |= write_behind;
        tasks.checkpoint |= checkpoint && !*is_checkpointing;
        if !tasks.is_empty() {
            self.changed.notify_one();
        }
    }

    /// Does what is due, until [`Background::stop`].
    pub fn run(&self, dir: &LogDir) {
        loop {
            let mut due = self.due.lock();
            due.is_checkpointing = false;
            while due.tasks.is_empty() && !due.stopping {
                self.changed.wait(&mut due);
            }

            if due.stopping {
                return;
            }

            let tasks = std::mem::take(&mut due.tasks);
            due.is_checkpointing = tasks.checkpoint;
            drop(due);
            if tasks.fill {
                // If this fails, the log directory is fenced, which was logged.
                let _ = dir.fill_journal_ahead();
            }
            if let Some(log) = tasks.write_back.as_ref().and_then(Weak::upgrade) {
                dir.write_back(&log);
            }

            if tasks.checkpoint {
                self.make_checkpoint(dir);
            } else if tasks.write_behind
                && let Err(error) = dir.write_behind()
            {
                tracing::debug!(%error, "the file system was not synced ahead of a checkpoint");
            }
        }
    }

    pub fn stop(&self) {
        self.due.lock().stopping = true;
        self.changed.notify_all();
    }

    pub fn make_checkpoint(&self, dir: &LogDir) {
        match dir.checkpoint() {
            Ok(()) => {
                if self.failing.swap(false, Ordering::AcqRel) {
                    tracing::info!(
                        dir = %dir.path().display(),
                        "checkpoints succeed again, and the journal's files can be reused"
                    );
                }
            }
            // While the journal is large, every commit tries again. One ERROR line is enough.
            Err(error) if self.failing.swap(true, Ordering::AcqRel) => {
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

    /// Writes batches of `size` bytes to the first `busy` of `logs` logs in turn, `total` bytes in all. Returns the size of each
    /// write-back, and the number of syncs of the file system.
    fn write(busy: usize, logs: i32, size: usize, total: usize) -> (Vec<u64>, usize) {
        let bench = Bench::new(LogConfig::default());
        let open =
            |partition| bench.dir.open_log("t", partition, TOPIC, LogConfig::default()).unwrap();
        let logs = Vec::from_iter((0..logs).map(open));
        let batch = bench.builder(&["a".repeat(size).as_str()]).build().unwrap();

        let mut piece = Piece::default();
        let mut pieces = Vec::new();
        let mut whole = 0;
        for log in logs[..busy].iter().cycle().take(total / size) {
            produce(log, &batch, records::LeaderEpoch(0)).unwrap();
            log.commit().unwrap();
            piece.add(log);
            let tasks = piece.complete(&bench.dir, bench.dir.journal_level());
            whole += usize::from(tasks.write_behind);
            if let Some(log) = tasks.write_back.and_then(|it| it.upgrade()) {
                pieces.push(log.journaled_bytes());
                bench.dir.write_back(&log);
                assert_eq!((log.synced_end(), log.journaled_bytes()), (log.log_end(), 0));
            }
        }
        (pieces, whole)
    }

    #[test]
    fn few_logs_are_written_back_in_even_pieces() {
        let (pieces, whole) = write(12, 12, 16_000, 8 << 20);
        assert_eq!(whole, 0, "the file system is not synced");
        assert!((25..=32).contains(&pieces.len()), "{pieces:?}");
        assert!(pieces.iter().all(|it| *it < 2 * PIECE_BYTES), "{pieces:?}");
    }

    #[test]
    fn many_logs_with_little_in_each_are_synced_together() {
        assert_eq!(write(300, 300, 8_000, 6 << 20), (Vec::new(), 1));
        assert_eq!(write(300, 300, 8_000, 25 << 20), (Vec::new(), 5), "also when each has grown");
    }

    #[test]
    fn idle_logs_cause_no_sync_of_the_file_system() {
        assert_eq!([1, 4].map(|busy| write(busy, 300, 16_000, 16 << 20).1), [0, 0]);
    }

    #[test]
    fn checkpoints_are_rarer_with_many_open_logs() {
        let bench = Bench::new(LogConfig::default());
        let is_due = |held| {
            Piece::default()
                .complete(&bench.dir, JournalLevel { held, written: 0, is_short: false })
                .checkpoint
        };
        assert_eq!(
            [CHECKPOINT_AT_BYTES_MIN, CHECKPOINT_AT_BYTES_MIN + 1].map(is_due),
            [false, true]
        );

        (1..256).for_each(|partition| {
            drop(bench.dir.open_log("t", partition, TOPIC, LogConfig::default()).unwrap());
        });
        assert_eq!([64 << 20, 65 << 20].map(is_due), [false, true]);
    }
}
