//! How far the monotonic clock of another node is ahead of this node's.
//!
//! The other node reads its clock after it has received a request, and before its response arrives
//! here. That gives a lower and an upper bound. The estimate moves only as far as the newest bounds
//! demand, so it follows a drift, and a delayed response does not disturb it.

use std::time::Duration;

use env::clock::Deadline;

/// The milliseconds from `started` to `time`.
pub(crate) fn ms_since(started: Deadline, time: Deadline) -> i64 {
    i64::try_from(time.since(started).as_millis()).unwrap_or(i64::MAX)
}

/// The milliseconds from `started` to now.
pub(crate) fn now_ms(started: Deadline) -> i64 {
    ms_since(started, Deadline::after(Duration::ZERO))
}

/// The other node's clock minus this node's, in milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClockOffset(Option<i64>);

impl ClockOffset {
    /// Learns from a `reading` of the other clock that has arrived at `received_ms`.
    pub(crate) fn apply_lower_bound(&mut self, reading: i64, received_ms: i64) {
        self.0 = self.0.max(Some(reading.saturating_sub(received_ms)));
    }

    /// Learns from a `reading` of the other clock that was taken after `sent_ms`.
    pub(crate) fn apply_upper_bound(&mut self, reading: i64, sent_ms: i64) {
        self.0 = self.0.min(Some(reading.saturating_sub(sent_ms)));
    }

    /// Converts a local time to the other clock. `None` before the first reading.
    pub(crate) fn to_peer_clock(self, local_ms: i64) -> Option<i64> {
        Some(local_ms.saturating_add(self.0?))
    }
}
