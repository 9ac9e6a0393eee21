//! A clock that only moves when a test advances it.

use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::Clock;

/// A clock that stands still until it is moved. Wall time starts at a fixed date in 2026.
#[derive(Debug, Default)]
pub struct SimClock(Mutex<Duration>);

/// 2026-01-01T00:00:00Z.
const WALL_START_MS: i64 = 1_767_225_600_000;

impl SimClock {
    /// Advances wall time and monotonic time.
    pub fn advance(&self, by: Duration) {
        *self.0.lock() += by;
    }
}

impl Clock for SimClock {
    fn wall_ms(&self) -> i64 {
        WALL_START_MS + i64::try_from(self.0.lock().as_millis()).unwrap_or(i64::MAX / 2)
    }

    fn monotonic(&self) -> Duration {
        *self.0.lock()
    }
}
