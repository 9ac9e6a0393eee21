//! Decides whether a stream takes a message: its conditions, its id, and the stream's limits.
//!
//! A decision sees the staged messages too. So its answer has to wait until those are committed.

use serde::{Deserialize, Serialize};
use subjects::headers::MESSAGE_ID;

use super::staging::{Growth, StagedMessage};
use super::state::Stream;
use crate::config::limit;
use crate::config::stream::Discard;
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
        Ok(self.check_rules(publication)?)
    }

    fn check_conditions(&self, publication: &Publication<'_>) -> Result<(), ApiError> {
        let require_sequence = |expected: &str, actual: Sequence| {
            if expected.parse() == Ok(actual) {
                Ok(())
            } else {
                Err(errors::WRONG_LAST_SEQUENCE.with_detail(actual))
            }
        };

        let other_subject = publication.header("Nats-Expected-Last-Subject-Sequence-Subject");
        match publication.header("Nats-Expected-Last-Subject-Sequence") {
            Some(expected) => {
                let filter = other_subject.unwrap_or(publication.subject);
                let committed = || self.index.last_matching(&Filters::new([filter]));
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
        match publication.header("Nats-Expected-Last-Msg-Id") {
            Some(expected) if expected != last_id => {
                Err(errors::WRONG_LAST_ID.with_detail(last_id))
            }
            _ => Ok(()),
        }
    }

    /// Decides about a message of any protocol.
    pub fn check_rules(&self, publication: &Publication<'_>) -> Result<(), ApiError> {
        let config = &self.config;
        let exceeds = |value: u64, max: i64| limit(max).is_some_and(|max| value > max);

        errors::SEALED.ensure(!config.sealed)?;
        let size = publication.headers.len() + publication.payload_len;
        errors::MESSAGE_TOO_LARGE.ensure(!exceeds(size as u64, config.max_msg_size))?;
        errors::HEADERS_TOO_LARGE.ensure(publication.headers.len() <= HEADER_BYTES_MAX)?;
        errors::TTL_DISABLED.ensure(publication.lifetime()?.is_none() || config.allow_msg_ttl)?;
        let rollup = publication.rollup()?;
        errors::ROLLUP_FAILED.ensure(rollup.is_none() || config.allow_rollup_hdrs)?;

        // Such a message would displace all others, and then itself.
        let facts = facts_of(publication, 0);
        let bytes = self.index.counted_bytes(facts);
        NOT_STORED.ensure_because(!exceeds(bytes, config.max_bytes), "maximum bytes exceeded")?;
        if config.discard == Discard::Old {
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

    fn is_subject_full(&self, subject: &str) -> bool {
        limit(self.config.max_msgs_per_subject).is_some_and(|len_max| {
            let committed = self
                .index
                .sequences_of(subject)
                .map_or(0, |sequences| sequences.len());
            committed as u64 + self.staged.of_subject(subject).count >= len_max
        })
    }

    /// What a message would add to a stream that refuses messages at its limits. It may be too
    /// high, but never too low.
    fn growth_by(&self, subject: &str, facts: Facts, rollup: Option<Rollup>) -> Growth {
        let config = &self.config;
        if config.discard == Discard::Old || (config.max_msgs < 0 && config.max_bytes < 0) {
            return Growth::default();
        }

        let bytes = self.index.counted_bytes(facts);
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
