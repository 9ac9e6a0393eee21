//! Removes the messages that have outlived `max_age` or their own `Nats-TTL`.

use std::sync::Arc;

use subjects::headers::HeaderBlockBuilder;

use super::state::Stream;
use crate::index::Indexed;
use crate::limits::EXPIRIES_PER_STEP;
use crate::publication::{MARKER_REASON, ROLLUP, TTL};
use crate::sequence::Sequence;
use crate::time::{NANOS_PER_SECOND, to_ms};

/// The markers of one append.
const MARKERS_MAX: usize = 256;

impl Stream {
    /// The time of day at which the next message expires.
    pub(super) fn next_expiry_ms(&self) -> Option<i64> {
        let by_lifetime = self.expiry.deadlines.first().map(|(end_ms, _)| end_ms);
        let by_age = self.next_to_age().map(|(end_ms, _)| end_ms);
        by_lifetime.into_iter().chain(by_age).min()
    }

    /// The message that `max_age` reaches next, and when.
    fn next_to_age(&self) -> Option<(i64, Indexed<'_>)> {
        if self.config.max_age == 0 {
            return None;
        }
        let message = self.index.iter_from(self.expiry.aged_end).next()?;
        Some((
            message
                .facts
                .time_ms
                .saturating_add(to_ms(self.config.max_age)),
            message,
        ))
    }

    /// Removes the messages and the ids whose time is over at this time of day.
    pub(super) fn expire(&mut self, wall_ms: i64) {
        self.ids
            .expire(wall_ms.saturating_sub(to_ms(self.config.duplicate_window)));
        for _ in 0..EXPIRIES_PER_STEP {
            if let Some(((_, sequence), ())) = self.expiry.deadlines.pop_due(wall_ms) {
                self.remove_expired(sequence);
                continue;
            }

            let aged = self.next_to_age().filter(|(end_ms, _)| *end_ms <= wall_ms);
            let Some(sequence) = aged.map(|(_, message)| message.sequence) else {
                return;
            };
            self.expiry.aged_end = sequence + 1;
            let never_ends = self.expiry.ends.get(&sequence) == Some(&None);
            if !never_ends {
                self.remove_expired(sequence);
            }
        }
    }

    fn remove_expired(&mut self, sequence: Sequence) {
        let needs_marker = |message: &Indexed<'_>| {
            let sequences = self.index.sequences_of(message.subject);
            !message.facts.is_delete_marker
                && sequences.is_some_and(|sequences| sequences.len() == 1)
        };
        if self.config.subject_delete_marker_ttl > 0
            && let Some(last) = self.index.get(sequence).filter(needs_marker)
        {
            self.expiry.emptied.insert(last.subject.clone());
        }
        self.remove(sequence);
    }

    /// Takes some subjects that need a delete marker, with the headers of such a marker. The driver
    /// has to append them before it unlocks the stream, because a marker replaces its subject's
    /// messages.
    pub fn take_delete_markers(&mut self) -> Option<(Vec<Arc<str>>, Vec<u8>)> {
        let emptied = std::iter::from_fn(|| self.expiry.emptied.pop_first()).take(MARKERS_MAX);
        let subjects =
            Vec::from_iter(emptied.filter(|subject| self.staged.of_subject(subject).count == 0));
        if subjects.is_empty() {
            return None;
        }

        let seconds = self.config.subject_delete_marker_ttl / NANOS_PER_SECOND;
        let headers = HeaderBlockBuilder::default()
            .with(MARKER_REASON, "MaxAge")
            .with(TTL, format!("{seconds}s"))
            .with(ROLLUP, "sub");
        Some((subjects, headers.finish()))
    }
}
