//! Counts the sends of one connection, and decides whether its next batches wait for more. No I/O and no clock.
//!
//! A write, a sync and an answer cost about as much for three messages as for thirty. So a connection with many sends
//! under way lets most of them gather. One with few never waits.
//!
//! Invariant: `carried <= held <= peak`.

use super::limits::CROWD_MIN;

#[derive(Default)]
pub(crate) struct Crowd {
    /// The sends without an answer.
    held: usize,
    /// Those of them that have left their lanes.
    carried: usize,
    /// The most that were held since batches last started.
    peak: usize,
    has_full_batch: bool,
}

impl Crowd {
    pub(crate) fn arrive(&mut self) {
        self.held += 1;
        self.peak = self.peak.max(self.held);
    }

    /// Waiting cannot make one of the next batches larger.
    pub(crate) fn note_full_batch(&mut self) {
        self.has_full_batch = true;
    }

    /// Whether enough sends wait. A quarter may be missing, so that the client has work while the disk does.
    pub(crate) fn is_gathered(&self) -> bool {
        self.has_full_batch || 4 * (self.held - self.carried) >= 3 * self.peak
    }

    /// Batches with so many sends have started. Returns whether the next ones should gather.
    pub(crate) fn start(&mut self, count: usize) -> bool {
        self.carried += count;
        self.has_full_batch = false;
        std::mem::replace(&mut self.peak, self.held) >= CROWD_MIN
    }

    /// So many of the started sends have their answers.
    pub(crate) fn leave(&mut self, count: usize) {
        self.held -= count;
        self.carried -= count;
    }
}

#[cfg(test)]
mod tests;
