//! When the messages of a stream end, and which of them wait for a delete marker.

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
    /// The expired messages that are the last of their subjects. Each stays until a delete marker
    /// or another message replaces it, so that a new leader knows that the marker is missing.
    pub awaiting_marker: BTreeMap<Arc<str>, Sequence>,
    /// The subjects that need a marker, and have none in the log yet.
    pub unmarked: BTreeSet<Arc<str>>,
    /// No marker is appended before this monotonic time.
    pub marker_retry_ms: i64,
}

impl Expiry {
    /// Notes a new message.
    pub fn add(&mut self, sequence: Sequence, time_ms: i64, lifetime: Option<Lifetime>) {
        let end_ms = match lifetime {
            None => return,
            Some(Lifetime::Unlimited) => None,
            Some(Lifetime::Ms(ms)) => Some(time_ms.saturating_add(ms)),
        };
        self.ends.insert(sequence, end_ms);
        self.deadlines.reschedule(&sequence, None, end_ms);
    }

    /// The lifetime of a message, counted from `time_ms`.
    pub fn lifetime_of(&self, sequence: Sequence, time_ms: i64) -> Option<Lifetime> {
        let end_ms = self.ends.get(&sequence)?;
        Some(end_ms.map_or(Lifetime::Unlimited, |end_ms| {
            Lifetime::Ms(end_ms.saturating_sub(time_ms))
        }))
    }

    pub fn remove(&mut self, sequence: Sequence, subject: &str) {
        if let Some(end_ms) = self.ends.remove(&sequence) {
            self.deadlines.reschedule(&sequence, end_ms, None);
        }
        // Such a subject has only this message.
        if self.awaiting_marker.remove(subject).is_some() {
            self.unmarked.remove(subject);
        }
    }

    pub fn next_marker_ms(&self) -> Option<i64> {
        (!self.unmarked.is_empty()).then_some(self.marker_retry_ms)
    }

    pub fn memory_bytes(&self) -> usize {
        self.ends.len() * BYTES_PER_LIFETIME
    }
}
