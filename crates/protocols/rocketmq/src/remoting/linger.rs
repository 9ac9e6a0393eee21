//! Counts the sends of one connection, and decides whether its next batches wait for more. No I/O
//! and no clock.
//!
//! A write, a sync and a response cost about as much for three messages as for thirty. So a
//! connection with many sends in flight lets most of them gather. One with few never waits.
//!
//! Invariant: `in_flight <= pending <= peak`.

use super::limits::CROWD_MIN;

#[derive(Default)]
pub(crate) struct Linger {
    /// The sends without a response.
    pending: usize,
    /// The pending sends that have left their queues.
    in_flight: usize,
    /// The most pending sends since batches last started.
    peak: usize,
    has_full_batch: bool,
}

impl Linger {
    /// Counts a new send.
    pub(crate) fn record_send(&mut self) {
        self.pending += 1;
        self.peak = self.peak.max(self.pending);
    }

    /// Records that one of the next batches is full, so waiting cannot make it larger.
    pub(crate) fn record_full_batch(&mut self) {
        self.has_full_batch = true;
    }

    /// Whether enough sends wait. A quarter of the peak may be missing, so that the client has work
    /// while the disk does.
    pub(crate) fn has_enough_sends(&self) -> bool {
        let waiting = self.pending - self.in_flight;
        self.has_full_batch || 4 * waiting >= 3 * self.peak
    }

    /// Records that batches with `count` sends have started. Returns whether the next batches
    /// should wait for more sends.
    pub(crate) fn record_started(&mut self, count: usize) -> bool {
        self.in_flight += count;
        self.has_full_batch = false;
        let last_peak = std::mem::replace(&mut self.peak, self.pending);
        last_peak >= CROWD_MIN
    }

    /// Records that `count` of the started sends have their responses.
    pub(crate) fn record_completed(&mut self, count: usize) {
        self.pending -= count;
        self.in_flight -= count;
    }
}

#[cfg(test)]
mod tests;
