//! Counts the sends of one connection, and decides whether its next batches wait for more. No I/O and no clock.
//!
//! A write, a sync and an answer cost about as much for three messages as for thirty. So a connection with many sends
//! under way lets most of them gather. One with few never waits.
//!
//! Invariant: `in_flight <= unanswered <= peak`.

use super::limits::CROWD_MIN;

#[derive(Default)]
pub(crate) struct Linger {
    /// The sends without an answer.
    unanswered: usize,
    /// The unanswered sends that have left their lanes.
    in_flight: usize,
    /// The most unanswered sends since batches last started.
    peak: usize,
    has_full_batch: bool,
}

impl Linger {
    /// Counts a new send.
    pub(crate) fn arrive(&mut self) {
        self.unanswered += 1;
        self.peak = self.peak.max(self.unanswered);
    }

    /// Notes that one of the next batches is full, so waiting cannot make it larger.
    pub(crate) fn note_full_batch(&mut self) {
        self.has_full_batch = true;
    }

    /// Whether enough sends wait. A quarter of the peak may be missing, so that the client has work while the disk does.
    pub(crate) fn is_gathered(&self) -> bool {
        let waiting = self.unanswered - self.in_flight;
        self.has_full_batch || 4 * waiting >= 3 * self.peak
    }

    /// Notes that batches with `count` sends have started. Returns whether the next batches should wait for more sends.
    pub(crate) fn start(&mut self, count: usize) -> bool {
        self.in_flight += count;
        self.has_full_batch = false;
        let last_peak = std::mem::replace(&mut self.peak, self.unanswered);
        last_peak >= CROWD_MIN
    }

    /// Notes that `count` of the started sends have their answers.
    pub(crate) fn leave(&mut self, count: usize) {
        self.unanswered -= count;
        self.in_flight -= count;
    }
}

#[cfg(test)]
mod tests;
