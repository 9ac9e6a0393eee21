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
    on: bool,
    /// The number of calls until one is delayed, and the callback for it.
    due: Option<(u64, StallCallback)>,
}

impl std::fmt::Debug for Stall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stall").field("on", &self.state.lock().on).finish_non_exhaustive()
    }
}

impl Stall {
    /// Called inside a disk operation on `path`. Blocks while the stall is on, and runs the planned callback if this is the call that
    /// it was planned for.
    pub fn wait(&self, path: &Path) {
        let mut state = self.state.lock();
        while state.on {
            self.changed.wait(&mut state);
        }

        if let Some((left, _)) = &mut state.due {
            *left = left.saturating_sub(1);
        }

        let due = state.due.take_if(|(left, _)| *left == 0);
        drop(state);
        if let Some((_, meanwhile)) = due {
            meanwhile(path);
        }
    }

    pub fn set(&self, on: bool) {
        self.state.lock().on = on;
        self.changed.notify_all();
    }

    pub fn plan(&self, nth: u64, meanwhile: StallCallback) {
        self.state.lock().due = Some((nth, meanwhile));
    }
}
