//! Removes the messages that have outlived `max_age` or their own `Nats-TTL`.

use std::sync::Arc;

use subjects::headers::HeaderBlockBuilder;

use super::state::Stream;
use crate::index::Indexed;
use crate::limits::EXPIRIES_PER_STEP;
use crate::publication::{MARKER_REASON, ROLLUP, TTL};
use crate::sequence::Sequence;
use crate::time::{NANOS_PER_SECOND, Now, to_ms};

/// The markers of one append.
const MARKERS_MAX: usize = 256;
const MARKER_RETRY_MS: i64 = 100;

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

    pub(super) fn has_delete_markers(&self) -> bool {
        self.config.subject_delete_marker_ttl > 0 && !self.config.sealed
    }

    /// Removes an expired message, or makes it wait for a delete marker.
    pub(super) fn remove_expired(&mut self, sequence: Sequence) {
        let needs_marker = |message: &Indexed<'_>| {
            self.has_delete_markers()
                && !message.facts.is_delete_marker
                && self
                    .index
                    .sequences_of(message.subject)
                    .is_some_and(|sequences| sequences.len() == 1)
        };

        match self.index.get(sequence).filter(needs_marker) {
            Some(last) => {
                let subject = last.subject.clone();
                self.expiry.unmarked.insert(subject.clone());
                self.expiry.awaiting_marker.insert(subject, sequence);
            }
            None => self.evict(sequence),
        }
    }

    /// Appends delete markers for some of the subjects that need one. `append` gets the subjects and
    /// the headers of a marker. It has to stage the markers, and returns whether it has.
    pub fn append_delete_markers(
        &mut self,
        now: Now,
        append: impl FnOnce(&mut Stream, &[Arc<str>], &[u8]) -> bool,
    ) {
        if self
            .expiry
            .next_marker_ms()
            .is_none_or(|due_ms| due_ms > now.ms)
        {
            return;
        }

        // A staged message of the subject does the same as a marker.
        let unmarked = std::iter::from_fn(|| self.expiry.unmarked.pop_first()).take(MARKERS_MAX);
        let subjects =
            Vec::from_iter(unmarked.filter(|subject| self.staged.of_subject(subject).count == 0));
        let seconds = self.config.subject_delete_marker_ttl / NANOS_PER_SECOND;
        let headers = HeaderBlockBuilder::default()
            .with(MARKER_REASON, "MaxAge")
            .with(TTL, format!("{seconds}s"))
            .with(ROLLUP, "sub")
            .finish();

        let may_append = self.is_config_stored();
        if subjects.is_empty() || (may_append && append(self, &subjects, &headers)) {
            return;
        }

        self.expiry.unmarked.extend(subjects);
        self.expiry.marker_retry_ms = now.ms + MARKER_RETRY_MS;
        if may_append {
            self.evict_before_markers();
        }
    }

    /// The disk may be full, and only the removal of the expired messages makes room for their
    /// markers. Until then, only this leader knows that those are missing.
    fn evict_before_markers(&mut self) {
        for _ in 0..EXPIRIES_PER_STEP {
            let Some((_, sequence)) = self.expiry.awaiting_marker.pop_first() else {
                return;
            };
            self.evict(sequence);
        }
    }
}
