//! What the drivers of one node ask those of another. `answering` has the other side.

use std::sync::Arc;
use std::time::Duration;

use metadata::{Image, Level, TopicId};
use serde::{Deserialize, Serialize};

/// A node that takes longer is about to lose its partitions.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// A question, with the type of its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DriverQuestion {
    /// Drop these queues from memory. The answer is empty.
    ForgetQueues(Outdated),
    /// Count the records of these queues. The answer has a census for each.
    CountQueues(Uncounted),
    /// What did the stored queues of a deleted topic wait for? The answer has the name, the partition and a count of each.
    CountWaiting(TopicId, Vec<Extent>),
    /// Where did these epochs end? The answer has each that the node can tell, with an offset.
    EndsOfEpochs(Vec<Epoch>),
    /// Did this share group use this topic before this recovery of its queue state? The answer is a boolean.
    UsedBefore(String, TopicId, i32),
    /// Which transaction does this producer have open in these partitions? The answer has an [`Open`] or nothing for each.
    Transaction(i64, Vec<Place>),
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
pub struct Open {
    pub(crate) producer_epoch: i16,
    /// The offset of its first record.
    pub(crate) offset: i64,
    /// The leader epoch of that record, unless it is deleted.
    pub(crate) epoch: Option<i32>,
    /// Whether it began before the partition's last unclean election.
    pub(crate) is_across_loss: bool,
}

/// A topic and a partition.
pub(crate) type Place = (Arc<str>, i32);

/// A partition, the start of its log, and its end.
pub(crate) type Extent = (i32, i64, i64);

/// A topic, a partition and a leader epoch.
pub(crate) type Epoch = (TopicId, i32, i32);

/// Queues whose stored state has changed behind their leaders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outdated {
    pub(crate) group: String,
    pub(crate) queues: Vec<(TopicId, i32)>,
    /// Whether the group's keyed queues of these partitions are gone too.
    pub(crate) with_keyed: bool,
}

/// Queues of one leader, each with its stored start and its lag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uncounted {
    pub(crate) group: String,
    pub(crate) queues: Vec<(Place, i64, i64)>,
}

/// Whether all nodes know the questions after [`DriverQuestion::CountQueues`].
pub(crate) fn may_ask(image: &Image) -> bool {
    image.knows(Level::CONTRACT)
}
