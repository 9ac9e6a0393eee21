//! Simulates a slow disk: blocks or delays calls while others continue.
//!
//! No lock on the disk is held during a delay, so the callback may use the disk.

use std::path::Path;

use parking_lot::{Condvar, Mutex};

/// A callback that runs in the calling thread during a delayed disk call. It gets the path of the
/// file or directory.
pub type StallCallback = Box<dyn FnOnce(&Path) + Send>;

/// Blocks or delays the callers of a disk.
#[derive(Default)]
pub(super) struct Stall {
    state: Mutex<StallState>,
    changed: Condvar,
}

#[derive(Default)]
struct StallState {
    is_blocked: bool,
    /// The number of calls until one is delayed, and the callback for it.
    planned_delay: Option<(u64, StallCallback)>,
}

impl std::fmt::Debug for Stall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stall")
            .field("on", &self.state.lock().is_blocked)
            .finish_non_exhaustive()
    }
}

impl Stall {
    /// Called inside an operation of the simulated disk on `path`. Blocks for as long as a test
    /// holds such operations back. Then runs the test's callback, if this is the call that it was
    /// planned for.
    pub fn wait(&self, path: &Path) {
        let mut state = self.state.lock();
        while state.is_blocked {
            self.changed.wait(&mut state);
        }

        if let Some((calls_left, _)) = &mut state.planned_delay {
            *calls_left = calls_left.saturating_sub(1);
        }

        let due_delay = state
            .planned_delay
            .take_if(|(calls_left, _)| *calls_left == 0);
        // The callback may use the disk, and so come here again.
        drop(state);
        if let Some((_, callback)) = due_delay {
            callback(path);
        }
    }

    pub fn set_blocked(&self, on: bool) {
        self.state.lock().is_blocked = on;
        self.changed.notify_all();
    }

    pub fn plan_delay(&self, nth: u64, meanwhile: StallCallback) {
        self.state.lock().planned_delay = Some((nth, meanwhile));
    }
}
