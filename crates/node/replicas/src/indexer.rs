//! The thread that keeps the indexes of keys up to date, on leaders and followers alike.
//!
//! It looks only at open logs, so a partition at rest costs nothing. The start and [`crate::upkeep`] open a closed
//! log whose index is due. The thread yields to all other work ([`crate::pace`]); a search scans what it has not
//! reached yet.

use std::sync::{Arc, Weak};
use std::time::Duration;

use env::thread::Thread;
use parking_lot::Mutex;
use replication::Partition;

use crate::pace::{Stop, Throttle};
use crate::replicas::Replicas;

/// The pause between two rounds, unless a log is far behind.
const LOOKS_EVERY: Duration = Duration::from_secs(1);

/// The thread, once it is started.
#[derive(Debug, Default)]
pub struct Indexer {
    stop: Arc<Stop>,
    thread: Mutex<Option<Thread>>,
}

impl Indexer {
    /// Starts the thread.
    pub fn start(&self, replicas: &Arc<Replicas>) {
        let supervisor = &replicas.node.env.supervisor;
        let stop = self.stop.clone();
        let replicas = Arc::downgrade(replicas);
        match supervisor.spawn_thread("key-index".to_owned(), move || run(&stop, &replicas)) {
            Ok(thread) => *self.thread.lock() = Some(thread),
            Err(error) => tracing::error!(%error, "keys are not indexed; restart the broker"),
        }
    }

    /// Stops the thread and waits for it.
    pub fn stop(&self) {
        self.stop.stop();
        let thread = self.thread.lock().take();
        if let Some(thread) = thread {
            thread.join();
        }
    }
}

/// Whether a closed log lacks a part of its index, or has one that it should not have.
pub(crate) fn is_due(partition: &Partition) -> bool {
    let id = partition.id();
    let is_indexed = partition.config().key_index.is_some();
    partition.storage().dir.are_keys_due(&id.topic, id.topic_id.0, id.index, is_indexed)
}

/// The thread's loop: indexes the open logs until it is stopped. Pauses between two passes unless a log has more to do.
fn run(stop: &Stop, replicas: &Weak<Replicas>) {
    env::thread::yield_to_others();
    let mut wait = LOOKS_EVERY;
    let mut is_first = true;
    while stop.wait(wait) {
        let Some(replicas) = replicas.upgrade() else { return };
        if std::mem::take(&mut is_first) {
            open_unfinished(stop, &replicas);
        }
        wait = if round(stop, &replicas) { Duration::ZERO } else { LOOKS_EVERY };
    }
}

/// Opens the logs whose key index the last process has left unfinished.
fn open_unfinished(stop: &Stop, replicas: &Replicas) {
    let topics = replicas.topics.topics();
    let indexed = topics.iter().filter(|topic| topic.config().log.key_index.is_some());
    let partitions = indexed.flat_map(|topic| topic.partitions());
    for partition in partitions.take_while(|_| stop.wait(Duration::ZERO)).filter(|it| is_due(it)) {
        // The partition has already logged a failure.
        let _ = partition.log();
    }
}

/// Runs one step of indexing on each open log. Returns whether any may have more to do.
fn round(stop: &Stop, replicas: &Replicas) -> bool {
    let mut has_more = false;
    for dir in replicas.log_dirs.dirs() {
        let pace = Throttle::new(stop, &replicas.node.env, dir, f64::MAX);
        for log in dir.open_logs().into_iter().take_while(|_| stop.wait(Duration::ZERO)) {
            match log.index_keys(&pace) {
                Ok(more) => has_more |= more,
                Err(error) => tracing::warn!(
                    log = %log.dir().display(), %error,
                    "cannot index keys for now; searches read the records instead"
                ),
            }
        }
    }
    has_more
}
