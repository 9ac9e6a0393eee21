//! Group commit: one sync makes all appends durable that wait for it.
//!
//! After an append, its log is queued, but only once however many appends wait. One thread, the
//! committer, takes all queued logs, commits the journal once for all of them and passes on the
//! [`SyncResults`]. Appends that arrive meanwhile are part of the next commit. A log that receives
//! too much for the journal is queued for the threads that sync segments. Their number grows with
//! the number of such logs that wait at the same time, up to a limit. On a slow disk, several
//! committers take turns ([`commits`]).
//!
//! The threads that serve connections do none of this. They only tell the listeners: a [`Notifier`]
//! can pass them all results of a commit together, which wakes a thread once and not once per log.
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

use self::background::{Background, WriteBackTracker};
use self::commits::Commits;
use self::queue::Queue;
use crate::append::AppendInfo;
use crate::error::LogError;
use crate::journal::COMMITS_AT_ONCE;
use crate::log::Log;
use crate::log_dir::LogDir;

/// How many segments are synced at the same time, each by its own thread. A disk completes more
/// syncs per second if it gets many at a time.
const SYNCS_AT_ONCE: usize = 16;

/// Passes results to the threads that should tell the listeners.
pub trait Notifier: Send + Sync + std::fmt::Debug {
    /// Arranges for [`SyncResults::tell`] to be called soon, in the order of these calls.
    fn notify(&self, results: SyncResults);
}

/// Logs that became durable further, or failed to, and whose listeners were not told yet.
#[derive(Debug)]
pub struct SyncResults(Vec<(Arc<Log>, Result<(), LogError>)>);

impl SyncResults {
    /// Tells the listeners.
    pub fn tell(self) {
        for (log, result) in self.0 {
            let listener = log.listener.lock().as_ref().and_then(Weak::upgrade);
            match (result, listener) {
                // The durable end is read only now, because the log may have been truncated
                // meanwhile.
                (Ok(()), Some(listener)) => listener.durable(log.durable_end()),
                (Err(LogError::Closed), _) | (_, None) => {}
                (Err(error), Some(listener)) => listener.failed(&error),
            }
        }
    }
}

/// The state that the threads of the syncer share.
#[derive(Debug)]
struct Shared {
    dir: Arc<LogDir>,
    notifier: Box<dyn Notifier>,
    /// Logs whose appends become durable with the next commit of the journal.
    commits: Commits,
    piece: Mutex<WriteBackTracker>,
    /// Logs whose segments must be synced.
    syncs: Queue,
    /// Additional threads that sync segments. One is started when more logs wait than threads are
    /// idle.
    extra_threads: Mutex<Vec<Thread>>,
    background: Background,
    /// Logs whose sync has to wait for disk space or a file descriptor. The key is the log's
    /// address, so that each is listed once.
    starved: Mutex<BTreeMap<usize, StarvedSync>>,
}

/// A log whose sync lacks a resource.
#[derive(Debug)]
struct StarvedSync {
    log: Arc<Log>,
    /// True if the sync lacks disk space, false if it lacks a file descriptor.
    lacks_space: bool,
}

/// What a thread of the syncer runs until it is stopped.
type Work = Box<dyn FnOnce(&Arc<Shared>) + Send>;

/// A thread could not be started, and without it nothing would become durable.
#[derive(Debug, Error)]
#[error(
    "cannot start the thread {name}, without which records do not become durable: {source}; raise \
     the limit on threads of this user or container (ulimit -u, TasksMax, pids.max), or give the \
     system more memory"
)]
pub struct ThreadError {
    /// The thread's name.
    pub name: String,
    /// The error of the operating system.
    pub source: io::Error,
}

/// Makes appends durable.
#[derive(Debug)]
pub struct Syncer {
    shared: Arc<Shared>,
    threads: Mutex<Vec<Thread>>,
}

impl Syncer {
    /// Starts the committer, the first thread that syncs segments, and the background thread. If
    /// one of them cannot be started, returns an error, because appends would wait for it forever.
    pub fn start(
        dir: Arc<LogDir>,
        notifier: impl Notifier + 'static,
    ) -> Result<Syncer, ThreadError> {
        let supervisor = dir.env().supervisor.clone();
        Syncer::start_with(dir, notifier, |name, work| supervisor.spawn_thread(name, work))
    }

    /// Starts the threads for commits, checkpoints and segment syncs. `spawn` starts one thread with a given name.
    fn start_with(
        dir: Arc<LogDir>,
        notifier: impl Notifier + 'static,
        mut spawn: impl FnMut(String, Box<dyn FnOnce() + Send>) -> io::Result<Thread>,
    ) -> Result<Syncer, ThreadError> {
        let shared = Arc::new(Shared {
            dir,
            notifier: Box::new(notifier),
            commits: Commits::default(),
            piece: Mutex::default(),
            syncs: Queue::default(),
            extra_threads: Mutex::default(),
            background: Background::default(),
            starved: Mutex::default(),
        });

        // If a thread cannot be started, dropping this ends the others.
        let syncer = Syncer { shared, threads: Mutex::default() };
        let committing: Work = Box::new(|shared| shared.run_committers());
        let background: Work = Box::new(|shared| shared.background.run(&shared.dir));
        let syncing: Work = Box::new(|shared| shared.run_segment_syncs());
        for (name, work) in
            [("commit", committing), ("checkpoint", background), ("sync-0", syncing)]
        {
            let shared = syncer.shared.clone();
            let thread = spawn(name.to_owned(), Box::new(move || work(&shared)))
                .map_err(|source| ThreadError { name: name.to_owned(), source })?;
            syncer.threads.lock().push(thread);
        }
        Ok(syncer)
    }

    /// Queues a log after an append, unless it is already queued.
    pub fn appended(&self, log: &Arc<Log>, info: &AppendInfo) {
        if self.enqueue(log, info) {
            self.wake();
        }
    }

    /// Like [`Syncer::appended`], for several appends that should share a commit. Returns whether [`Syncer::wake`] has to follow.
    pub fn enqueue(&self, log: &Arc<Log>, info: &AppendInfo) -> bool {
        if log.queued.swap(true, Ordering::AcqRel) {
            return false;
        }
        if info.is_journaled {
            self.shared.commits.push(log.clone());
        } else {
            self.shared.sync_segments_of(log.clone());
        }
        info.is_journaled
    }

    /// Begins a commit for the queued logs.
    pub fn wake(&self) {
        self.shared.commits.wake();
    }

    /// Queues a log that has something to sync, unless it is already queued.
    pub fn request(&self, log: &Arc<Log>) {
        if !log.queued.swap(true, Ordering::AcqRel) {
            self.shared.commits.push(log.clone());
        }
        self.wake();
    }

    /// Queues the logs again whose sync lacked a file descriptor, or disk space that is now
    /// available. If the log directory has failed since, queues all of them, which is how those who
    /// wait learn about the failure. To be called about once a second.
    pub fn retry_starved(&self) {
        let dir = &self.shared.dir;
        let full = dir.is_full() && dir.fenced().is_none();
        let starved = std::mem::take(&mut *self.shared.starved.lock());
        let mut starved = Vec::from_iter(starved.into_values());
        // The keys are addresses, whose order no simulation could repeat.
        starved.sort_by(|one, other| one.log.dir().cmp(other.log.dir()));

        for starved in starved {
            if full && starved.lacks_space {
                self.shared.keep_starved(starved);
            } else {
                self.request(&starved.log);
            }
        }
    }

    /// Makes everything durable that is queued, and ends the threads.
    pub fn stop(&self) {
        self.shared.commits.stop();
        self.shared.background.stop();

        // The committer starts the extra threads, so it is joined first. A thread that an append starts after
        // this point ends by itself.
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
struct StopSyncs<'a>(&'a Shared);

impl Drop for StopSyncs<'_> {
    fn drop(&mut self) {
        self.0.syncs.stop();
    }
}

impl Shared {
    /// Runs the first committer. It starts the others when the disk turns out to be slow, and joins them at the end.
    fn run_committers(self: &Arc<Shared>) {
        let _stop_syncs = StopSyncs(self);
        let mut others = None;
        self.run_committer(|| _ = others.get_or_insert_with(|| self.start_committers()));
        for thread in others.unwrap_or_default() {
            thread.join();
        }
    }

    /// Starts the other committers. If a thread cannot be started, fewer commits overlap.
    fn start_committers(self: &Arc<Shared>) -> Vec<Thread> {
        let start = |number| {
            let shared = self.clone();
            let work = move || shared.run_committer(|| {});
            self.dir.env().supervisor.spawn_thread(format!("commit-{number}"), work).ok()
        };
        (1..COMMITS_AT_ONCE).filter_map(start).collect()
    }

    /// Commits until the syncer stops. Calls `on_slow_disk` after each commit that was slow enough for commits to overlap.
    fn run_committer(self: &Arc<Shared>, mut on_slow_disk: impl FnMut()) {
        while let Some(logs) = self.commits.begin(&*self.dir.env().clock) {
            self.commit(logs);
            if self.commits.end(self.dir.commit_time()) {
                on_slow_disk();
            }
        }
    }

    /// Commits the journal once for `logs`, and passes on the results. Queues the logs that also need a sync of their segments.
    fn commit(self: &Arc<Shared>, logs: Vec<Arc<Log>>) {
        // Cleared before the commit begins, so that a later append queues its log again.
        for log in &logs {
            log.queued.store(false, Ordering::Release);
        }

        let committed = self.dir.commit();
        // Nothing is lost if the journal has no room, or no descriptor for its next file. The
        // segments are synced instead.
        let is_passing = committed.as_ref().is_err_and(LogError::is_passing);
        let failure = if is_passing { None } else { committed.as_ref().err() };

        let mut piece = self.piece.lock();
        let mut results = Vec::with_capacity(logs.len());
        for log in logs {
            if failure.is_none() {
                let is_unjournaled = log.take_committed();
                let needs_sync =
                    is_unjournaled || (is_passing && log.log_end() > log.durable_end());
                if needs_sync && !log.queued.swap(true, Ordering::AcqRel) {
                    self.sync_segments_of(log.clone());
                }
            }

            piece.add(&log);
            results.push((log, failure.map_or(Ok(()), |error| Err(error.clone()))));
        }

        self.notifier.notify(SyncResults(results));
        self.background.note_commit(&self.dir, &mut piece);
    }

    /// Syncs the segments of queued logs until the syncer stops.
    fn run_segment_syncs(&self) {
        while let Some(log) = self.syncs.next() {
            log.queued.store(false, Ordering::Release);
            match log.sync_unjournaled() {
                Err(error) if error.is_passing() => {
                    let lacks_space = error.is_full();
                    self.keep_starved(StarvedSync { log, lacks_space });
                }
                synced => self.notifier.notify(SyncResults(vec![(log, synced.map(|_| ()))])),
            }
        }
    }

    /// Queues a log for the threads that sync segments.
    fn sync_segments_of(self: &Arc<Shared>, log: Arc<Log>) {
        if self.syncs.push(log) {
            self.add_sync_thread();
        }
    }

    /// Starts another thread that syncs segments, unless there are enough. If that fails, the
    /// existing threads do the work.
    fn add_sync_thread(self: &Arc<Shared>) {
        let mut extra_threads = self.extra_threads.lock();
        let number = extra_threads.len() + 1;
        if number >= SYNCS_AT_ONCE {
            return;
        }

        let shared = self.clone();
        let thread = self
            .dir
            .env()
            .supervisor
            .spawn_thread(format!("sync-{number}"), move || shared.run_segment_syncs());
        match thread {
            Ok(thread) => extra_threads.push(thread),
            Err(error) => tracing::debug!(%error, "cannot start another sync thread"),
        }
    }

    /// Remembers a log whose sync lacked disk space or a file descriptor, for [`Syncer::retry_starved`]. The log may already be listed,
    /// because each append tries again.
    fn keep_starved(&self, starved: StarvedSync) {
        let address = Arc::as_ptr(&starved.log).addr();
        self.starved.lock().insert(address, starved);
    }
}

#[cfg(test)]
mod tests;
