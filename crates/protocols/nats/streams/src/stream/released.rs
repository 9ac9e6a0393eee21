//! The messages that acknowledgements have removed, and that a replay would still have.

use std::collections::HashMap;
use std::sync::Arc;

use super::staging::Growth;

/// Those since one checkpoint was taken, and until the next.
#[derive(Debug, Default)]
struct Interval {
    total: Growth,
    by_subject: HashMap<Arc<str>, u64>,
}

#[derive(Debug, Default)]
pub(super) struct Released {
    /// Those that the checkpoint under way has.
    taken: Interval,
    later: Interval,
}

impl Released {
    /// `subject` is needed only under a limit for each subject.
    pub fn add(&mut self, subject: Option<&Arc<str>>, bytes: u64) {
        self.later.total.messages += 1;
        self.later.total.bytes += bytes;
        if let Some(subject) = subject {
            *self.later.by_subject.entry(subject.clone()).or_default() += 1;
        }
    }

    pub fn total(&self) -> Growth {
        Growth {
            messages: self.taken.total.messages + self.later.total.messages,
            bytes: self.taken.total.bytes + self.later.total.bytes,
        }
    }

    pub fn count_of(&self, subject: &str) -> u64 {
        let intervals = [&self.taken, &self.later].into_iter();
        intervals
            .filter_map(|interval| interval.by_subject.get(subject))
            .sum()
    }

    pub fn on_checkpoint_taken(&mut self) {
        self.taken = std::mem::take(&mut self.later);
    }

    pub fn on_checkpoint_stored(&mut self) {
        self.taken = Interval::default();
    }
}
