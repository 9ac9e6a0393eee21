//! The logs that wait for a sync of their segments.

use std::collections::VecDeque;
use std::sync::Arc;

use env::thread::Condvar;
use parking_lot::Mutex;

use crate::log::Log;

/// A queue of logs that wait to be synced.
#[derive(Debug, Default)]
pub(super) struct Queue {
    waiting: Mutex<Waiting>,
    arrived: Condvar,
}

#[derive(Debug, Default)]
struct Waiting {
    logs: VecDeque<Arc<Log>>,
    /// Number of threads that wait for a log.
    idle: usize,
    stopping: bool,
}

impl Queue {
    /// Adds a log. Returns whether more logs are waiting now than threads are idle.
    pub fn push(&self, log: Arc<Log>) -> bool {
        let mut waiting = self.waiting.lock();
        waiting.logs.push_back(log);
        let is_short = waiting.logs.len() > waiting.idle;
        drop(waiting);
        self.arrived.notify_one();
        is_short
    }

    /// Waits for the next log. Returns `None` once the queue is stopped and empty.
    pub fn next(&self) -> Option<Arc<Log>> {
        let mut waiting = self.waiting.lock();
        loop {
            let taken = waiting.logs.pop_front();
            if taken.is_some() || waiting.stopping {
                return taken;
            }
            waiting.idle += 1;
            self.arrived.wait(&mut waiting);
            waiting.idle -= 1;
        }
    }

    pub fn stop(&self) {
        self.waiting.lock().stopping = true;
        self.arrived.notify_all();
    }
}
