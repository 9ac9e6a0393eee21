//! The logs that wait for a sync of their segments.

use std::collections::VecDeque;
use std::sync::Arc;

use env::thread::Condvar;
use parking_lot::Mutex;

use crate::log::Log;

/// A queue of logs that wait to be synced.
#[derive(Debug, Default)]
pub(super) struct SegmentSyncQueue {
    state: Mutex<SyncQueueState>,
    arrived: Condvar,
}

#[derive(Debug, Default)]
struct SyncQueueState {
    logs: VecDeque<Arc<Log>>,
    /// Number of threads that wait for a log.
    idle_threads: usize,
    is_stopping: bool,
}

impl SegmentSyncQueue {
    /// Adds a log. Returns whether more logs are waiting now than threads are idle.
    pub fn push(&self, log: Arc<Log>) -> bool {
        let mut state = self.state.lock();
        state.logs.push_back(log);
        let lacks_threads = state.logs.len() > state.idle_threads;
        drop(state);
        self.arrived.notify_one();
        lacks_threads
    }

    /// Waits for the next log. Returns `None` once the queue is stopped and empty.
    pub fn wait_for_log(&self) -> Option<Arc<Log>> {
        let mut state = self.state.lock();
        loop {
            let log = state.logs.pop_front();
            if log.is_some() || state.is_stopping {
                return log;
            }
            state.idle_threads += 1;
            self.arrived.wait(&mut state);
            state.idle_threads -= 1;
        }
    }

    pub fn stop(&self) {
        self.state.lock().is_stopping = true;
        self.arrived.notify_all();
    }
}
