//! When the messages of a stream end, and which subjects have lost their last one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use deadlines::Deadlines;

use crate::publication::Lifetime;
use crate::sequence::Sequence;

/// About the memory of a message's own lifetime.
const BYTES_PER_LIFETIME: usize = 80;

#[derive(Debug, Default)]
pub(super) struct Expiry {
    /// The end of each message with a lifetime of its own. `None` if it never ends.
    pub ends: BTreeMap<Sequence, Option<i64>>,
    pub deadlines: Deadlines<i64, Sequence>,
    /// `max_age` has passed over all messages before this one.
    pub aged_end: Sequence,
    /// The subjects whose last message has expired, and that need a delete marker.
    pub emptied: BTreeSet<Arc<str>>,
}

impl Expiry {
    /// Notes a new message.
    pub fn add(
        &mut self,
        sequence: Sequence,
        subject: &str,
        time_ms: i64,
        lifetime: Option<Lifetime>,
    ) {
        self.emptied.remove(subject);
        let end_ms = match lifetime {
            None => return,
            Some(Lifetime::Unlimited) => None,
            Some(Lifetime::Ms(ms)) => Some(time_ms.saturating_add(ms)),
        };
        self.ends.insert(sequence, end_ms);
        self.deadlines.reschedule(&sequence, None, end_ms);
    }

    pub fn remove(&mut self, sequence: Sequence) {
        if let Some(end_ms) = self.ends.remove(&sequence) {
            self.deadlines.reschedule(&sequence, end_ms, None);
        }
    }

    pub fn clear_lifetimes(&mut self) {
        self.ends.clear();
        self.deadlines = Deadlines::default();
    }

    pub fn has_emptied_subjects(&self) -> bool {
        !self.emptied.is_empty()
    }

    pub fn memory_bytes(&self) -> usize {
        self.ends.len() * BYTES_PER_LIFETIME
    }
}
