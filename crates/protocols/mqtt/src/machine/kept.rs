//! A retained message as it is stored.

use std::sync::Arc;

use gateway::PartitionId;
use serde::{Deserialize, Serialize};

use super::message::Message;

/// A retained message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainedMessage {
    /// The partition of its record.
    pub partition: PartitionId,
    /// The record's offset; -1 if its log has lost it.
    pub offset: i64,
    /// The record's timestamp.
    pub timestamp: i64,
    /// The message. An empty payload deletes.
    pub message: Message,
    /// The name of the record's topic, whose ACLs apply also after the topic is deleted. It is
    /// stored in the trailer, and travels in
    /// [`Reply::WithSourceTopics`](super::Reply::WithSourceTopics).
    #[serde(skip)]
    pub topic: Option<Arc<str>>,
}
