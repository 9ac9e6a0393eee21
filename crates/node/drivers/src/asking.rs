//! What the drivers of one node ask those of another. `answering` has the other side.

use std::sync::Arc;
use std::time::Duration;

use metadata::TopicId;
use serde::{Deserialize, Serialize};

/// How long another node may take to answer. A node that takes longer is about to lose its partitions.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// A question, with the type of its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DriverQuestion {
    /// Drop these queues from memory. The answer is empty.
    ForgetQueues(StaleQueues),
    /// Count the records of these queues. The answer has a census for each.
    CountQueues(CountRequest),
    /// What did the stored queues of a deleted topic wait for? The answer has the name, the partition and a count of each.
    CountWaiting(TopicId, Vec<Extent>),
    /// Where did these epochs end? The answer has each that the node can tell, with an offset.
    EndsOfEpochs(Vec<Epoch>),
    /// Did this share group use this topic before this recovery of its queue state? The answer is a boolean.
    UsedBefore(String, TopicId, i32),
    /// Which transaction does this producer have open in these partitions? The answer has an [`OpenTransaction`] or nothing for each.
    Transaction(i64, Vec<TopicPartition>),
    /// Which partitions do the open transactions of some producers have?
    OpenTransactions {
        /// The node has to lead all these partitions of `__transaction_state`.
        shards: Vec<i32>,
        /// The producer ids.
        producers: Vec<i64>,
    },
}

/// A transaction that is open in a partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct OpenTransaction {
    pub(crate) producer_epoch: i16,
    /// The offset of its first record.
    pub(crate) offset: i64,
    /// The leader epoch of that record, unless it is deleted.
    pub(crate) epoch: Option<i32>,
    /// Whether it began before the partition's last unclean election.
    pub(crate) is_across_loss: bool,
}

/// A topic and a partition.
pub(crate) type TopicPartition = (Arc<str>, i32);

/// A partition, the start of its log, and its end.
pub(crate) type Extent = (i32, i64, i64);

/// A topic, a partition and a leader epoch.
pub(crate) type Epoch = (TopicId, i32, i32);

/// Queues whose stored state was changed without their leaders, so that the copies in memory are stale.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleQueues {
    pub(crate) group: String,
    pub(crate) queues: Vec<(TopicId, i32)>,
    /// Whether the group's keyed queues of these partitions are gone too.
    pub(crate) with_keyed: bool,
}

/// The queues that one leader is asked to count, each with its stored start offset and its lag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountRequest {
    pub(crate) group: String,
    pub(crate) queues: Vec<(TopicPartition, i64, i64)>,
}
