//! What the hub's tasks share: the switch behind its lock, and its timer.

use std::sync::Arc;

use env::Env;
use env::clock::timeout;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::switch::Switch;

pub(super) struct Shared {
    pub(super) env: Env,
    pub(super) switch: Mutex<Switch>,
    /// Wakes the timer's task when something is due earlier than it expects.
    pub(super) hurried: Notify,
}

impl Shared {
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Switch) -> T) -> T {
        let mut switch = self.switch.lock();
        let result = change(&mut switch);
        if switch.is_due_earlier() {
            self.hurried.notify_one();
        }
        result
    }

    pub(super) async fn keep_time(self: Arc<Shared>) {
        loop {
            let pause = self.switch.lock().tick();
            timeout(pause, self.hurried.notified()).await;
        }
    }
}
