//! What an operator sees of a stream and its consumers. Nothing here changes them.

use std::sync::Arc;

use super::state::Stream;
use crate::consumer::inspection::{ConsumerBacklog, ConsumerPosition, MessageStatus};
use crate::output::Audience;
use crate::sequence::Sequence;

impl Stream {
    /// The number of its messages.
    #[must_use]
    pub fn message_count(&self) -> u64 {
        self.index.len()
    }

    /// Its subjects from one on, in order.
    pub fn subjects_from(&self, first: &str) -> impl Iterator<Item = &Arc<str>> {
        self.index.subjects_from(first)
    }

    /// The names of all its consumers.
    #[must_use]
    pub fn all_consumer_names(&self) -> Vec<Arc<str>> {
        let consumers = self.consumers.iter();
        consumers.map(|consumer| consumer.name.clone()).collect()
    }

    /// The names of its durable consumers.
    #[must_use]
    pub fn durable_consumer_names(&self) -> Vec<Arc<str>> {
        self.consumers
            .iter()
            .filter(|consumer| consumer.is_durable())
            .map(|consumer| consumer.name.clone())
            .collect()
    }

    /// What a consumer has not finished. `None` if there is no such consumer.
    #[must_use]
    pub fn backlog_of(&self, name: &str, audience: &dyn Audience) -> Option<ConsumerBacklog> {
        Some(self.consumers.get(name)?.backlog(&self.index, audience))
    }

    /// Where the backlog of a consumer is. `None` if there is no such consumer.
    #[must_use]
    pub fn position_of(&self, name: &str, audience: &dyn Audience) -> Option<ConsumerPosition> {
        Some(self.consumers.get(name)?.position(audience))
    }

    /// How far each consumer has got with a committed message.
    #[must_use]
    pub fn statuses_of_stored(
        &self,
        sequence: Sequence,
        audience: &dyn Audience,
    ) -> Vec<MessageStatus> {
        self.consumers
            .iter()
            .map(|consumer| consumer.status_of_stored(sequence, &self.index, audience))
            .collect()
    }

    /// Whether each consumer would get a new message. Without a subject, any of them may.
    #[must_use]
    pub fn statuses_of_new(
        &self,
        subject: Option<&str>,
        audience: &dyn Audience,
    ) -> Vec<MessageStatus> {
        self.consumers
            .iter()
            .map(|consumer| consumer.status_of_new(subject, audience))
            .collect()
    }
}
