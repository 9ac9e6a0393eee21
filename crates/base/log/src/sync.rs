//! Group commit: one sync makes all appends durable that wait for it.
//!
//! After an append, its log is queued, but only once however many appends wait. One thread, the
//! committer, takes all queued logs, commits the journal once for all of them and passes on the
//! [`SyncResults`]. Appends that arrive meanwhile are part of the next commit. A log that receives
//! too much for the journal is queued for the threads that sync segments. Their number grows with
//! the number of such logs that wait at the same time, up to a limit. On a slow disk, several
//! committers take turns ([`commits`]).
//!
//! The threads that serve connections do none of this. They only tell the listeners: a
//! [`SyncNotifier`] can pass them all results of a commit together, which wakes a thread once and
//! not once per log.
//!
//! One more thread works in the [`background`].

mod background;
mod commits;
mod queue;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use env::thread::Thread;
use parking_lot::Mutex;
use thiserror::Error;

use self::background::{BackgroundWorker, WriteBackTracker};
use self::commits::CommitQueue;
use self::queue::SegmentSyncQueue;
use crate::append::AppendInfo;
use crate::error::LogError;
use crate::journal::COMMITS_IN_FLIGHT_MAX;
use crate::log::Log;
use crate::log_dir::LogDir;

/// How many segments are synced at the same time, each by its own thread. A disk completes more
/// syncs per second if it gets many at a time.
const SYNC_THREADS_MAX: usize = 16;

/// Passes results to the threads that should notify the listeners.
pub trait SyncNotifier: Send + Sync + std::fmt::Debug {
    /// Arranges for [`SyncResults::notify_listeners`] to be called soon, in the order of these
    /// calls.
    fn notify(&self, results: SyncResults);
}

/// Logs that became durable further, or failed to, and whose listeners were not notified yet.
#[derive(Debug)]
pub struct SyncResults(Vec<(Arc<Log>, Result<(), LogError>)>);

impl SyncResults {
    /// Notifies each log's listener of its durable end, or of the error of its sync. A log that was
    /// closed meanwhile needs no notification.
    pub fn notify_listeners(self) {
        for (log, result) in self.0 {
            let listener = log.listener.lock().as_ref().and_then(Weak::upgrade);
            match (result, listener) {
                // The durable end is read only now, because the log may have been truncated
                // meanwhile.
                (Ok(()), Some(listener)) => listener.on_durable(log.durable_end()),
                (Err(LogError::Closed), _) | (_, None) => {}
                (Err(error), Some(listener)) => listener.on_sync_failed(&error),
            }
        }
    }
}

/// The state that the threads of the syncer share.
#[derive(Debug)]
struct SyncerShared {
    dir: Arc<LogDir>,
    notifier: Box<dyn SyncNotifier>,
    /// Logs whose appends become durable with the next commit of the journal.
    commit_queue: CommitQueue,
    write_back_tracker: Mutex<WriteBackTracker>,
    /// Logs whose segments must be synced.
    segment_sync_queue: SegmentSyncQueue,
    /// Additional threads that sync segments. One is started when more logs wait than threads are
    /// idle.
    extra_threads: Mutex<Vec<Thread>>,
    background: BackgroundWorker,
    /// Logs whose sync has to wait for disk space or a file descriptor. The key is the log's
    /// address, so that each is listed once.
    blocked_syncs: Mutex<BTreeMap<usize, BlockedSync>>,
}

/// A log whose sync lacks a resource.
#[derive(Debug)]
struct BlockedSync {
    log: Arc<Log>,
    /// True if the sync lacks disk space, false if it lacks a file descriptor.
    lacks_space: bool,
}

/// What a thread of the syncer runs until it is stopped.
type ThreadBody = Box<dyn FnOnce(&Arc<SyncerShared>) + Send>;

/// A thread could not be started, and without it nothing would become durable.
#[derive(Debug, Error)]
#[error(
    "cannot start the thread {name}, without which records do not become durable: {source}; raise \
     the limit on threads of this user or container (ulimit -u, TasksMax, pids.max), or give the \
     system more memory"
)]
pub struct SpawnThreadError {
    /// The thread's name.
    pub name: String,
    /// The error of the operating system.
    pub source: io::Error,
}

/// Makes appends durable.
#[derive(Debug)]
pub struct Syncer {
    shared: Arc<SyncerShared>,
    threads: Mutex<Vec<Thread>>,
}

impl Syncer {
    /// Starts the threads that make a log directory's appends durable: one commits the write-ahead
    /// journal, one syncs segments, and one makes checkpoints. If one of them cannot be started,
    /// returns an error, because appends would wait for it forever.
    pub fn start(
        dir: Arc<LogDir>,
        notifier: impl SyncNotifier + 'static,
    ) -> Result<Syncer, SpawnThreadError> {
        let supervisor = dir.env().supervisor.clone();
        Syncer::start_with(dir, notifier, |name, body| {
            supervisor.spawn_thread(name, body)
        })
    }

    /// Starts the threads for commits of the write-ahead journal, checkpoints and segment syncs.
    /// `spawn` starts one thread with a given name.
    fn start_with(
        dir: Arc<LogDir>,
        notifier: impl SyncNotifier + 'static,
        mut spawn: impl FnMut(String, Box<dyn FnOnce() + Send>) -> io::Result<Thread>,
    ) -> Result<Syncer, SpawnThreadError> {
        let shared = Arc::new(SyncerShared {
            dir,
            notifier: Box::new(notifier),
            commit_queue: CommitQueue::default(),
            write_back_tracker: Mutex::default(),
            segment_sync_queue: SegmentSyncQueue::default(),
            extra_threads: Mutex::default(),
            background: BackgroundWorker::default(),
            blocked_syncs: Mutex::default(),
        });

        // If a thread cannot be started, dropping this ends the others.
        let syncer = Syncer {
            shared,
            threads: Mutex::default(),
        };
        let commit_loop: ThreadBody = Box::new(|shared| shared.run_committers());
        let background_loop: ThreadBody = Box::new(|shared| shared.background.run(&shared.dir));
        let sync_loop: ThreadBody = Box::new(|shared| shared.run_segment_syncs());
        for (name, body) in [
            ("commit", commit_loop),
            ("checkpoint", background_loop),
            ("sync-0", sync_loop),
        ] {
            let shared = syncer.shared.clone();
            let thread =
                spawn(name.to_owned(), Box::new(move || body(&shared))).map_err(|source| {
                    SpawnThreadError {
                        name: name.to_owned(),
                        source,
                    }
                })?;
            syncer.threads.lock().push(thread);
        }
        Ok(syncer)
    }

    /// Queues a log after an append, unless it is already queued.
    pub fn on_append(&self, log: &Arc<Log>, info: &AppendInfo) {
        let needs_wake = self.enqueue(log, info);
        if needs_wake {
            self.wake();
        }
    }

    /// Queues a log after an append: for the next commit of the write-ahead journal or, if the
    /// append bypassed that, for a sync of its segment. Does not wake the committing thread, so
    /// that several appends can share a commit. Returns whether [`Syncer::wake`] has to follow.
    pub fn enqueue(&self, log: &Arc<Log>, info: &AppendInfo) -> bool {
        let was_queued = log.is_queued_for_sync.swap(true, Ordering::AcqRel);
        if was_queued {
            return false;
        }
        if info.is_journaled {
            self.shared.commit_queue.push(log.clone());
        } else {
            self.shared.queue_segment_sync(log.clone());
        }
        info.is_journaled
    }

    /// Begins a commit for the queued logs.
    pub fn wake(&self) {
        self.shared.commit_queue.wake();
    }

    /// Queues a log that has something to sync, unless it is already queued.
    pub fn request_sync(&self, log: &Arc<Log>) {
        let was_queued = log.is_queued_for_sync.swap(true, Ordering::AcqRel);
        if !was_queued {
            self.shared.commit_queue.push(log.clone());
        }
        self.wake();
    }

    /// Queues the logs again whose sync lacked a file descriptor, or disk space that is now
    /// available. If the log directory has failed since, queues all of them, which is how those who
    /// wait learn about the failure. To be called about once a second.
    pub fn retry_blocked_syncs(&self) {
        let dir = &self.shared.dir;
        let is_still_full = dir.is_full() && dir.fatal_error().is_none();
        let by_address = std::mem::take(&mut *self.shared.blocked_syncs.lock());
        let mut blocked_syncs = Vec::from_iter(by_address.into_values());
        // The keys are addresses, whose order no simulation could repeat.
        blocked_syncs.sort_by(|one, other| one.log.dir().cmp(other.log.dir()));

        for blocked in blocked_syncs {
            if is_still_full && blocked.lacks_space {
                self.shared.remember_blocked_sync(blocked);
            } else {
                self.request_sync(&blocked.log);
            }
        }
    }

    /// Makes everything durable that is queued, and ends the threads.
    pub fn stop(&self) {
        self.shared.commit_queue.stop();
        self.shared.background.stop();

        // The thread that commits the journal starts the extra threads, so it is joined first. A
        // thread that an append starts after this point ends by itself.
        for threads in [&self.threads, &self.shared.extra_threads] {
            loop {
                let thread = threads.lock().pop();
                let Some(thread) = thread else { break };
                thread.join();
            }
        }
    }
}

impl Drop for Syncer {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Ends the syncing threads when the committer ends, also by a panic.
struct StopSyncsOnDrop<'a>(&'a SyncerShared);

impl Drop for StopSyncsOnDrop<'_> {
    fn drop(&mut self) {
        self.0.segment_sync_queue.stop();
    }
}

impl SyncerShared {
    /// Runs the first thread that commits the write-ahead journal. It starts more such threads once
    /// the disk turns out to be slow, so that commits overlap, and joins them at the end.
    fn run_committers(self: &Arc<SyncerShared>) {
        let _stop_syncs = StopSyncsOnDrop(self);
        let mut extra_committers = None;
        self.run_committer(|| _ = extra_committers.get_or_insert_with(|| self.start_committers()));
        for thread in extra_committers.unwrap_or_default() {
            thread.join();
        }
    }

    /// Starts the additional threads that commit the write-ahead journal, so that commits overlap
    /// on a slow disk. If a thread cannot be started, fewer do.
    fn start_committers(self: &Arc<SyncerShared>) -> Vec<Thread> {
        let spawn = |index| {
            let shared = self.clone();
            let body = move || shared.run_committer(|| {});
            self.dir
                .env()
                .supervisor
                .spawn_thread(format!("commit-{index}"), body)
                .ok()
        };
        (1..COMMITS_IN_FLIGHT_MAX).filter_map(spawn).collect()
    }

    /// Commits the write-ahead journal for the queued logs until the syncer stops. Calls
    /// `on_slow_disk` after each commit that was slow enough for commits to overlap.
    fn run_committer(self: &Arc<SyncerShared>, mut on_slow_disk: impl FnMut()) {
        while let Some(logs) = self.commit_queue.wait_for_commit(&*self.dir.env().clock) {
            self.commit_logs(logs);
            let is_slow = self.commit_queue.finish_commit(self.dir.commit_time());
            if is_slow {
                on_slow_disk();
            }
        }
    }

    /// Group commit: commits the write-ahead journal once for all `logs`, raises their durable
    /// ends, and notifies their listeners. Queues the logs that also need a sync of their segments,
    /// and schedules background work.
    fn commit_logs(self: &Arc<SyncerShared>, logs: Vec<Arc<Log>>) {
        // Cleared before the commit begins, so that a later append queues its log again.
        for log in &logs {
            log.is_queued_for_sync.store(false, Ordering::Release);
        }

        let commit_result = self.dir.commit_journal();
        // Nothing is lost if the journal has no disk space, or no descriptor for its next file. The
        // segments are synced instead.
        let is_transient = commit_result.as_ref().is_err_and(LogError::is_transient);
        let failure = if is_transient {
            None
        } else {
            commit_result.as_ref().err()
        };

        let mut tracker = self.write_back_tracker.lock();
        let mut results = Vec::with_capacity(logs.len());
        for log in logs {
            if failure.is_none() {
                let has_unjournaled = log.advance_durable_end();
                let needs_sync =
                    has_unjournaled || (is_transient && log.log_end() > log.durable_end());
                if needs_sync {
                    let was_queued = log.is_queued_for_sync.swap(true, Ordering::AcqRel);
                    if !was_queued {
                        self.queue_segment_sync(log.clone());
                    }
                }
            }

            tracker.add(&log);
            results.push((log, failure.map_or(Ok(()), |error| Err(error.clone()))));
        }

        self.notifier.notify(SyncResults(results));
        self.background
            .schedule_after_commit(&self.dir, &mut tracker);
    }

    /// Syncs the segments of queued logs, whose appends have bypassed the write-ahead journal,
    /// until the syncer stops. A sync that lacks disk space or a file descriptor is kept for a
    /// retry, and its listener learns nothing yet.
    fn run_segment_syncs(&self) {
        while let Some(log) = self.segment_sync_queue.wait_for_log() {
            log.is_queued_for_sync.store(false, Ordering::Release);
            match log.sync_unjournaled() {
                Err(error) if error.is_transient() => {
                    let lacks_space = error.is_full();
                    self.remember_blocked_sync(BlockedSync { log, lacks_space });
                }
                result => self
                    .notifier
                    .notify(SyncResults(vec![(log, result.map(|_| ()))])),
            }
        }
    }

    /// Queues a log for the threads that sync segments.
    fn queue_segment_sync(self: &Arc<SyncerShared>, log: Arc<Log>) {
        let lacks_threads = self.segment_sync_queue.push(log);
        if lacks_threads {
            self.add_sync_thread();
        }
    }

    /// Starts another thread that syncs segments, unless there are enough. If that fails, the
    /// existing threads do the work.
    fn add_sync_thread(self: &Arc<SyncerShared>) {
        let mut extra_threads = self.extra_threads.lock();
        let index = extra_threads.len() + 1;
        if index >= SYNC_THREADS_MAX {
            return;
        }

        let shared = self.clone();
        let thread = self
            .dir
            .env()
            .supervisor
            .spawn_thread(format!("sync-{index}"), move || shared.run_segment_syncs());
        match thread {
            Ok(thread) => extra_threads.push(thread),
            Err(error) => tracing::debug!(%error, "cannot start another sync thread"),
        }
    }

    /// Remembers a log whose sync lacked disk space or a file descriptor, for
    /// [`Syncer::retry_blocked_syncs`]. The log may already be listed, because each append tries
    /// again.
    fn remember_blocked_sync(&self, blocked: BlockedSync) {
        let address = Arc::as_ptr(&blocked.log).addr();
        self.blocked_syncs.lock().insert(address, blocked);
    }
}

#[cfg(test)]
mod tests;
