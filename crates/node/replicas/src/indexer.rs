//! The thread that keeps the indexes of keys up to date, on leaders and followers alike.
//!
//! It looks only at open logs, so an idle partition costs nothing. The start and [`crate::upkeep`]
//! open a closed log whose index is due. The thread follows the disk's budget ([`crate::throttle`]),
//! but keeps its priority: each search scans what it has not reached yet, which costs far more.

use std::sync::{Arc, Weak};
use std::time::Duration;

use env::thread::Thread;
use parking_lot::Mutex;
use replication::Partition;

use crate::replicas::Replicas;
use crate::throttle::{StopSignal, Throttle, UNLIMITED_RATE};

/// The pause between two passes, unless a log is far behind.
const INDEXING_INTERVAL: Duration = Duration::from_secs(1);

/// The thread that maintains the key indexes, once it is started.
#[derive(Debug, Default)]
pub struct KeyIndexer {
    stop: Arc<StopSignal>,
    thread: Mutex<Option<Thread>>,
}

impl KeyIndexer {
    /// Starts the thread that keeps the logs' indexes of record keys up to date.
    pub fn start(&self, replicas: &Arc<Replicas>) {
        let supervisor = &replicas.node.env.supervisor;
        let stop = self.stop.clone();
        let replicas = Arc::downgrade(replicas);
        match supervisor.spawn_thread("key-index".to_owned(), move || {
            run_indexer_thread(&stop, &replicas);
        }) {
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

/// Whether a closed log lacks a part of its key index, or has one that it should not have.
pub(crate) fn needs_key_indexing(partition: &Partition) -> bool {
    let id = partition.id();
    let is_indexed = partition.config().key_index.is_some();
    partition
        .storage()
        .dir
        .needs_key_indexing(&id.topic, id.topic_id.0, id.index, is_indexed)
}

/// The key indexer's loop: updates the key indexes of the open logs until it is stopped. Pauses
/// between two passes unless a log has more to do.
fn run_indexer_thread(stop: &StopSignal, replicas: &Weak<Replicas>) {
    let mut pause = INDEXING_INTERVAL;
    let mut is_first_pass = true;
    while stop.sleep_unless_stopped(pause) {
        let Some(replicas) = replicas.upgrade() else {
            return;
        };
        if is_first_pass {
            is_first_pass = false;
            open_unindexed_logs(stop, &replicas);
        }
        pause = if index_open_logs(stop, &replicas) {
            Duration::ZERO
        } else {
            INDEXING_INTERVAL
        };
    }
}

/// Opens the logs whose key index the last process has left unfinished.
fn open_unindexed_logs(stop: &StopSignal, replicas: &Replicas) {
    let topics = replicas.topics.topics();
    let indexed_topics = topics
        .iter()
        .filter(|topic| topic.config().log.key_index.is_some());
    let partitions = indexed_topics.flat_map(|topic| topic.local_partitions());
    for partition in partitions
        .take_while(|_| stop.sleep_unless_stopped(Duration::ZERO))
        .filter(|partition| needs_key_indexing(partition))
    {
        // The partition has already logged a failure.
        let _ = partition.log();
    }
}

/// Runs one step of key indexing on each open log. Returns whether any may have more to do.
fn index_open_logs(stop: &StopSignal, replicas: &Replicas) -> bool {
    let mut has_more = false;
    for dir in replicas.log_dirs.dirs() {
        let throttle = Throttle::new(stop, &replicas.node.env, dir, UNLIMITED_RATE);
        for log in dir
            .open_logs()
            .into_iter()
            .take_while(|_| stop.sleep_unless_stopped(Duration::ZERO))
        {
            match log.index_keys(&throttle) {
                Ok(log_has_more) => has_more |= log_has_more,
                Err(error) => tracing::warn!(
                    log = %log.dir().display(), %error,
                    "cannot index keys for now; searches read the records instead"
                ),
            }
        }
    }
    has_more
}
