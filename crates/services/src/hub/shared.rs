//! What the hub's tasks share: the switch behind its lock, and its timer.

use std::sync::Arc;

use env::Env;
use env::clock::timeout;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::switch::HubState;

pub(super) struct HubShared {
    pub(super) env: Env,
    pub(super) state: Mutex<HubState>,
    /// Wakes the timer's task when something is due earlier than it expects.
    pub(super) timer_wakeup: Notify,
}

impl HubShared {
    /// Runs `change` on the hub's state under its lock, and wakes the timer task if something is
    /// now due earlier.
    pub(super) fn with_state<T>(&self, change: impl FnOnce(&mut HubState) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        if state.bring_tick_forward() {
            self.timer_wakeup.notify_one();
        }
        result
    }

    pub(super) async fn run_timers(self: Arc<HubShared>) {
        loop {
            let pause = self.state.lock().tick();
            timeout(pause, self.timer_wakeup.notified()).await;
        }
    }
}
