//! What nodes ask each other about their queues.

use std::sync::Arc;

use metadata::TopicId;
use serde::{Deserialize, Serialize};

/// A question, with the type of its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueQuestion {
    /// Drop these queues from memory. The answer is empty.
    ForgetQueues(Outdated),
    /// Count the records of these queues. The answer has a census for each.
    CountQueues(Uncounted),
}

/// A topic and a partition.
pub(crate) type Place = (Arc<str>, i32);

/// Queues whose stored state has changed behind their leaders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outdated {
    pub(super) group: String,
    pub(super) queues: Vec<(TopicId, i32)>,
    /// Whether the group's keyed queues of these partitions are gone too.
    pub(super) with_keyed: bool,
}

/// Queues of one leader, each with its stored start and its lag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uncounted {
    pub(super) group: String,
    pub(super) queues: Vec<(Place, i64, i64)>,
}
