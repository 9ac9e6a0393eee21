//! Decides whether a stream takes a message: its conditions, its id, and the stream's limits.
//!
//! A decision sees the staged messages too. So its answer has to wait until those are committed.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use subjects::headers::MESSAGE_ID;

use super::staging::{Growth, StagedMessage};
use super::state::Stream;
use crate::config::limit;
use crate::config::stream::{Discard, Retention};
use crate::errors::{self, ApiError, NOT_STORED};
use crate::filters::Filters;
use crate::index::Facts;
use crate::limits::HEADER_BYTES_MAX;
use crate::publication::{Lifetime, Publication, Rollup};
use crate::sequence::Sequence;
use crate::time::to_ms;

/// Why a message is not stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The message with this sequence had its id.
    Duplicate(Sequence),
    /// It breaks a rule.
    Rejected(ApiError),
}

impl From<ApiError> for Refusal {
    fn from(error: ApiError) -> Refusal {
        Refusal::Rejected(error)
    }
}

impl Stream {
    /// Decides about a message of a NATS client.
    pub fn check(&self, publication: &Publication<'_>) -> Result<(), Refusal> {
        self.check_seal_and_size(publication)?;
        if !publication.headers.is_empty() {
            publication.check_supported()?;
            let expected_stream = publication.header("Nats-Expected-Stream");
            errors::WRONG_STREAM
                .ensure(expected_stream.is_none_or(|name| name == self.config.name))?;
            // A repetition of a conditional message is a duplicate, and no conflict with itself.
            if let Some(original) = publication
                .header(MESSAGE_ID)
                .and_then(|id| self.ids.find(id))
            {
                return Err(Refusal::Duplicate(original));
            }
            self.check_conditions(publication)?;
        }
        Ok(self.check_limits(publication)?)
    }

    fn check_seal_and_size(&self, publication: &Publication<'_>) -> Result<(), ApiError> {
        errors::SEALED.ensure(!self.config.sealed)?;
        let size = publication.headers.len() + publication.payload_len;
        let size_max = limit(self.config.max_msg_size).unwrap_or(u64::MAX);
        errors::MESSAGE_TOO_LARGE.ensure(size as u64 <= size_max)?;
        errors::HEADERS_TOO_LARGE.ensure(publication.headers.len() <= HEADER_BYTES_MAX)
    }

    fn check_conditions(&self, publication: &Publication<'_>) -> Result<(), ApiError> {
        let require_sequence = |expected: &str, actual: Sequence| {
            if expected.parse() == Ok(actual) {
                Ok(())
            } else {
                Err(errors::WRONG_LAST_SEQUENCE.with_detail(actual))
            }
        };

        let other_subject = publication.condition_filter();
        match publication.header("Nats-Expected-Last-Subject-Sequence") {
            Some(expected) => {
                let filter = other_subject.unwrap_or(publication.subject);
                let committed = || {
                    let last = self.index.last_matching(&Filters::new([filter]));
                    last.filter(|_| !self.expiry.awaiting_marker.contains_key(filter))
                };
                let last = self.staged.last_matching(filter).or_else(committed);
                require_sequence(expected, last.unwrap_or(0))?;
            }
            None => errors::SUBJECT_WITHOUT_SEQUENCE.ensure(other_subject.is_none())?,
        }

        let last = self.staged.last();
        if let Some(expected) = publication.header("Nats-Expected-Last-Sequence") {
            require_sequence(
                expected,
                last.map_or(self.index.last_sequence(), |last| last.sequence),
            )?;
        }
        let last_id = last
            .map_or(&self.last_id, |last| &last.id)
            .as_deref()
            .unwrap_or_default();
        // The error does not name the id, because the publisher may have no right to that message.
        let expected_id = publication.header("Nats-Expected-Last-Msg-Id");
        errors::WRONG_LAST_ID.ensure(expected_id.is_none_or(|expected| expected == last_id))
    }

    /// Decides about a message of another protocol, which has no conditions.
    pub fn check_rules(&self, publication: &Publication<'_>) -> Result<(), ApiError> {
        self.check_seal_and_size(publication)?;
        self.check_limits(publication)
    }

    fn check_limits(&self, publication: &Publication<'_>) -> Result<(), ApiError> {
        let config = &self.config;
        let exceeds = |value: u64, max: i64| limit(max).is_some_and(|max| value > max);

        errors::TTL_DISABLED.ensure(publication.lifetime()?.is_none() || config.allow_msg_ttl)?;
        let rollup = publication.rollup()?;
        errors::ROLLUP_FAILED.ensure(rollup.is_none() || config.allow_rollup_hdrs)?;

        // Such a message would displace all others, and then itself.
        let facts = facts_of(publication, 0);
        let bytes = self.index.counted_bytes(facts);
        NOT_STORED.ensure_because(!exceeds(bytes, config.max_bytes), "maximum bytes exceeded")?;
        let is_unwanted = || {
            config.retention == Retention::Interest
                && !self.consumers.has_match(publication.subject)
        };
        if config.discard == Discard::Old || is_unwanted() {
            return Ok(());
        }

        if config.discard_new_per_subject && rollup.is_none() {
            let has_room = !self.is_subject_full(publication.subject);
            NOT_STORED.ensure_because(has_room, "maximum messages per subject exceeded")?;
        }
        let growth = self.growth_by(publication.subject, facts, rollup);
        let staged = self.staged.growth();
        let messages = self.index.len() + staged.messages + growth.messages;
        NOT_STORED.ensure_because(
            growth.messages == 0 || !exceeds(messages, config.max_msgs),
            "maximum messages exceeded",
        )?;
        let bytes = self.index.bytes() + staged.bytes + growth.bytes;
        NOT_STORED.ensure_because(
            growth.bytes == 0 || !exceeds(bytes, config.max_bytes),
            "maximum bytes exceeded",
        )
    }

    /// Whether a message has to wait for [`Stream::required_revision`] before it is appended.
    ///
    /// It does if a replay without the latest acknowledgements would find no room for it. That replay
    /// would evict the oldest messages, which need not be the acknowledged ones.
    pub fn must_await_checkpoint(&mut self, publication: &Publication<'_>) -> bool {
        let released = self.released.total();
        if released.messages == 0 {
            return false;
        }

        let config = &self.config;
        let exceeds = |value: u64, max: i64| limit(max).is_some_and(|max| value > max);
        let staged = self.staged.growth();
        let messages = self.index.len() + staged.messages + released.messages + 1;
        let own_bytes = self.index.counted_bytes(facts_of(publication, 0));
        let bytes = self.index.bytes() + staged.bytes + released.bytes + own_bytes;
        let exceeds_total = config.discard == Discard::Old
            && (exceeds(messages, config.max_msgs) || exceeds(bytes, config.max_bytes));

        let subject = publication.subject;
        let released_count = self.released.count_of(subject);
        let exceeds_subject = released_count > 0
            && exceeds(
                self.count_of(subject) + released_count + 1,
                config.max_msgs_per_subject,
            );

        let must_wait = exceeds_total || exceeds_subject;
        if must_wait {
            self.require_checkpoint();
        }
        must_wait
    }

    /// Whether a message takes the place of another one, and so needs no more memory.
    #[must_use]
    pub fn replaces_message(&self, publication: &Publication<'_>) -> bool {
        let is_rollup =
            matches!(publication.rollup(), Ok(Some(_))) && self.count_of(publication.subject) > 0;
        publication.header(MESSAGE_ID).is_none()
            && (is_rollup || self.is_subject_full(publication.subject))
    }

    /// The committed and the staged messages of a subject.
    fn count_of(&self, subject: &str) -> u64 {
        let committed = self.index.sequences_of(subject).map_or(0, VecDeque::len);
        committed as u64 + self.staged.of_subject(subject).count
    }

    fn is_subject_full(&self, subject: &str) -> bool {
        limit(self.config.max_msgs_per_subject)
            .is_some_and(|len_max| self.count_of(subject) >= len_max)
    }

    /// What a message would add to the stream. It may be too high, but never too low.
    fn growth_by(&self, subject: &str, facts: Facts, rollup: Option<Rollup>) -> Growth {
        let config = &self.config;
        let bytes = self.index.counted_bytes(facts);
        if config.discard == Discard::Old || (config.max_msgs < 0 && config.max_bytes < 0) {
            return Growth { messages: 1, bytes };
        }

        let committed = self.index.sequences_of(subject);
        let staged_count = self.staged.of_subject(subject).count;
        let has_earlier = committed.is_some() || staged_count > 0;
        let replaces_one = (rollup.is_some() && has_earlier) || self.is_subject_full(subject);
        if !replaces_one {
            return Growth { messages: 1, bytes };
        }

        // A staged message may replace the oldest one first.
        let oldest = committed
            .filter(|_| staged_count == 0)
            .and_then(|sequences| sequences.front());
        let oldest = oldest.and_then(|sequence| self.index.get(*sequence));
        let freed = oldest.map_or(0, |oldest| self.index.counted_bytes(oldest.facts));
        Growth {
            messages: 0,
            bytes: bytes.saturating_sub(freed),
        }
    }

    /// Notes a message that goes into the log with this sequence and time.
    pub fn stage(&mut self, sequence: Sequence, time_ms: i64, publication: &Publication<'_>) {
        let message = self.describe(sequence, time_ms, publication);
        self.staged.push(message);
    }

    /// Takes back the staged messages from `first` on, because the log has not taken them.
    pub fn unstage(&mut self, first: Sequence) {
        self.staged.truncate(first);
        self.ids.truncate(first);
    }

    /// Reads what a message asks for, and remembers its id.
    pub(super) fn describe(
        &mut self,
        sequence: Sequence,
        time_ms: i64,
        publication: &Publication<'_>,
    ) -> StagedMessage {
        let config = &self.config;
        let facts = facts_of(publication, time_ms);
        let rollup = publication
            .rollup()
            .unwrap_or_default()
            .filter(|_| config.allow_rollup_hdrs);
        let lifetime = match publication
            .lifetime()
            .unwrap_or_default()
            .filter(|_| config.allow_msg_ttl)
        {
            // Otherwise a reader could miss the expiry of a message before that of an older one.
            Some(Lifetime::Ms(ms)) if config.max_msgs_per_subject != 1 => Some(Lifetime::Ms(
                ms.max(to_ms(config.subject_delete_marker_ttl)),
            )),
            lifetime => lifetime,
        };

        let id = publication.header(MESSAGE_ID);
        if let Some(id) = id {
            self.ids.insert(id, sequence, time_ms);
        }
        StagedMessage {
            sequence,
            subject: publication.subject.into(),
            facts,
            id: id.map(Box::from),
            rollup,
            lifetime,
            growth: self.growth_by(publication.subject, facts, rollup),
        }
    }
}

fn facts_of(publication: &Publication<'_>, time_ms: i64) -> Facts {
    Facts {
        time_ms,
        size: publication.size().try_into().unwrap_or(u32::MAX),
        has_headers: !publication.headers.is_empty(),
        is_delete_marker: publication.is_delete_marker(),
    }
}
