//! What the threads that compact logs know: how far each log is compacted, and which ones fail.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use env::Env;
use env::thread::Thread;
use log::{Cleaner, CompactionFailure, LogDir};
use parking_lot::Mutex;
use replication::PartitionId;

use crate::throttle::StopSignal;

/// The cleaner threads and their shared state.
#[derive(Debug)]
pub struct Cleaners {
    pub(crate) state: Arc<CleanerState>,
    pub(crate) threads: Mutex<Vec<Thread>>,
}

#[derive(Debug)]
pub(crate) struct CleanerState {
    /// One for each log directory, in the same order.
    pub cleaners: Vec<Cleaner>,
    /// A counter that selects the next log directory, round-robin.
    pub next_dir: AtomicUsize,
    pub stop: StopSignal,
}

impl Cleaners {
    /// Loads the log cleaner's state for each log directory. No thread runs until
    /// [`crate::cleaner::start`].
    pub fn new<'a>(env: &Env, dirs: impl Iterator<Item = &'a Arc<LogDir>>) -> Cleaners {
        let state = CleanerState {
            cleaners: dirs.map(|dir| Cleaner::open(env, dir)).collect(),
            next_dir: AtomicUsize::new(0),
            stop: StopSignal::default(),
        };
        Cleaners {
            state: Arc::new(state),
            threads: Mutex::default(),
        }
    }

    /// Drops all state about a deleted topic.
    pub fn forget_topic(&self, topic: &str) {
        for cleaner in &self.state.cleaners {
            cleaner.forget_topic(topic);
        }
    }

    /// Drops all state about a replica whose committed records were replaced.
    pub fn forget_partition(&self, id: &PartitionId) {
        self.state
            .cleaners
            .iter()
            .for_each(|cleaner| cleaner.forget_partition(&id.topic, id.index));
    }

    /// The partitions whose last compaction has failed.
    #[must_use]
    pub fn failures(&self) -> Vec<CompactionFailure> {
        self.state
            .cleaners
            .iter()
            .flat_map(Cleaner::failures)
            .collect()
    }

    /// Stops the threads and waits for them.
    pub fn stop(&self) {
        self.state.stop.stop();
        let threads = std::mem::take(&mut *self.threads.lock());
        for thread in threads {
            thread.join();
        }
    }
}
