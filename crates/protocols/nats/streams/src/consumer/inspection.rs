//! What an operator sees of a consumer. Nothing here changes it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::state::Consumer;
use crate::index::MessageIndex;
use crate::output::{Audience, Readiness};
use crate::sequence::Sequence;

/// Names a consumer in a view.
#[derive(Clone, Debug)]
pub struct ConsumerSummary {
    /// Its name.
    pub name: Arc<str>,
    /// Whether it has a durable name.
    pub is_durable: bool,
    /// The inboxes with a waiting pull request, or 1 for a push consumer that has subscribers.
    pub reader_count: usize,
}

/// The messages that a consumer has not finished, without the exhausted ones.
#[derive(Clone, Debug)]
pub struct ConsumerBacklog {
    /// The consumer.
    pub consumer: ConsumerSummary,
    /// Those that wait for their first delivery, or are due for another.
    pub waiting: u64,
    /// Those whose acknowledgement it awaits.
    pub in_flight: u64,
    /// The time of the oldest.
    pub oldest_ms: Option<i64>,
}

/// The messages that a consumer has not finished, for a scan of the log.
#[derive(Clone, Debug)]
pub struct ConsumerPosition {
    /// The consumer.
    pub consumer: ConsumerSummary,
    /// The delivered ones.
    pub unacked: Vec<Sequence>,
    /// The others are those from this sequence on that `filters` select.
    pub next: Sequence,
    /// Its filters, or `>`.
    pub filters: Vec<String>,
}

/// How far one consumer has got with a message.
#[derive(Clone, Debug)]
pub struct MessageStatus {
    /// The consumer.
    pub consumer: ConsumerSummary,
    /// The state of the message.
    pub state: MessageState,
    /// Its deliveries so far, or 0 once it is settled.
    pub delivery_count: u64,
}

/// The state of a message for one consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageState {
    /// It waits for its first delivery.
    Pending,
    /// It awaits an acknowledgement.
    InFlight,
    /// It waits for another delivery.
    Due,
    /// It has had `max_deliver` deliveries, and no acknowledgement.
    Exhausted,
    /// It is acknowledged or terminated, or the consumer began after it.
    Settled,
    /// The consumer's filters do not select it.
    Unselected,
    /// The stream no longer has it.
    Removed,
}

impl Consumer {
    fn summary(&self, audience: &dyn Audience) -> ConsumerSummary {
        // A client may have several requests with one inbox.
        let inboxes = BTreeSet::from_iter(self.pulls.iter().map(|pull| &*pull.inbox));
        let awaited = inboxes
            .into_iter()
            .filter(|inbox| audience.of_inbox(inbox) != Readiness::Absent);
        ConsumerSummary {
            name: self.name.clone(),
            is_durable: self.is_durable(),
            reader_count: awaited.count() + usize::from(self.is_bound(audience)),
        }
    }

    pub fn backlog(&self, index: &MessageIndex, audience: &dyn Audience) -> ConsumerBacklog {
        let due_count = self.unacked.due_count() as u64;
        // Each delivered message is older than the pending ones.
        let first_open = self.unacked.first().map(|first| first.stream_seq);
        let oldest = first_open
            .and_then(|sequence| index.get(sequence))
            .or_else(|| self.cursor.first(index));
        ConsumerBacklog {
            consumer: self.summary(audience),
            waiting: self.cursor.pending() + due_count,
            in_flight: self.unacked.len() as u64 - due_count,
            oldest_ms: oldest.map(|message| message.facts.time_ms),
        }
    }

    pub fn position(&self, audience: &dyn Audience) -> ConsumerPosition {
        ConsumerPosition {
            consumer: self.summary(audience),
            unacked: self.unacked.open_sequences().collect(),
            next: self.cursor.next(),
            filters: self.filters().iter().map(str::to_owned).collect(),
        }
    }

    pub fn status_of_stored(
        &self,
        sequence: Sequence,
        index: &MessageIndex,
        audience: &dyn Audience,
    ) -> MessageStatus {
        let open_count = self.unacked.delivery_count(sequence);
        let exhausted_count = self.unacked.exhausted_delivery_count(sequence);
        // Deliveries come before the filters, which may have changed since.
        let state = match index.get(sequence) {
            None => MessageState::Removed,
            Some(_) if exhausted_count.is_some() => MessageState::Exhausted,
            Some(_) if self.unacked.is_due(sequence) => MessageState::Due,
            Some(_) if open_count > 0 => MessageState::InFlight,
            Some(message) if !self.filters().matches(message.subject) => MessageState::Unselected,
            Some(_) if self.cursor.awaits(sequence) => MessageState::Pending,
            Some(_) => MessageState::Settled,
        };
        MessageStatus {
            consumer: self.summary(audience),
            state,
            delivery_count: exhausted_count.unwrap_or(open_count),
        }
    }

    pub fn status_of_new(&self, subject: Option<&str>, audience: &dyn Audience) -> MessageStatus {
        let state = if subject.is_none_or(|subject| self.filters().matches(subject)) {
            MessageState::Pending
        } else {
            MessageState::Unselected
        };
        MessageStatus {
            consumer: self.summary(audience),
            state,
            delivery_count: 0,
        }
    }
}
