//! What the drivers of one node request from those of another, or from their own.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use link::{Effect, Request};
use log::TransactionMarker;
use metadata::TopicId;
use records::delivery::{QueueState, StateOperation, StateOutcome};
use records::{Offset, ProducerId};
use serde::{Deserialize, Serialize};

/// How long another node may take to respond. A node that takes longer is about to lose its
/// partitions.
pub(crate) const NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a node may take if it waits for the replicas of a partition before it responds.
pub(crate) const REPLICATED_WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// A topic and a partition.
pub(crate) type TopicPartition = (Arc<str>, i32);

/// A partition, the start of its log, and its end.
pub(crate) type PartitionOffsets = (i32, i64, i64);

/// Drops queues from memory, because their stored state was changed without their leaders.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct InvalidateQueues {
    pub(crate) group: String,
    pub(crate) queues: Vec<(TopicId, i32)>,
    /// Whether the group's keyed queues of these partitions are gone too.
    pub(crate) includes_keyed: bool,
}

// The queues are opened again from their stored state, so nothing is lost.
link::request!(InvalidateQueues, "queues.forget", Read, Data => ());

/// Counts the records that the stored queues of a deleted topic have waited for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CountStoredBacklogs {
    pub(crate) topic: TopicId,
    pub(crate) log_ranges: Vec<PartitionOffsets>,
}

// The response has the name, the partition and the count of each queue.
link::request!(CountStoredBacklogs, "queues.count_waiting", Read, Data => Vec<(Arc<str>, i32, i64)>);

/// Runs an operation on the stored state of a group's queues, at the leader of its shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AccessQueueState {
    pub(crate) group: String,
    pub(crate) operation: StateOperation,
    pub(crate) queues: Vec<QueueState>,
}

impl Request for AccessQueueState {
    const NAME: &'static str = "queues.state";
    type Response = Vec<StateOutcome>;

    /// Tells the link between nodes what a late or repeated delivery of this request could do. The
    /// request reads or changes the stored state of share partitions.
    fn effect(&self) -> Effect {
        match self.operation {
            StateOperation::Summarize => Effect::Read,
            // These name the leader epoch of each queue, so the coordinator fences an outdated one.
            StateOperation::Open | StateOperation::Write => Effect::Conditional,
            StateOperation::Reset | StateOperation::Delete => Effect::IdempotentWrite,
        }
    }
}

/// Asks a leader for the range from the log start to the high watermark of each partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LogRanges(pub(crate) Vec<TopicPartition>);

// The response has `None` for a partition that the node does not lead.
link::request!(LogRanges, "partitions.ranges", Read, Data => Vec<Option<Range<Offset>>>);

/// Asks a coordinator whether a share group used a topic before a recovery of its queue state.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UsedBeforeRecovery {
    pub(crate) group: String,
    pub(crate) topic: TopicId,
    /// The leader epoch of the recovery.
    pub(crate) recovery_epoch: i32,
}

link::request!(UsedBeforeRecovery, "groups.used_before", Read, Data => Result<bool, String>);

/// Asks a leader which transaction a producer has open in each partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FindOpenTransactions {
    pub(crate) producer: ProducerId,
    pub(crate) partitions: Vec<TopicPartition>,
}

/// A transaction that is open in a partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct OpenTransaction {
    pub(crate) producer_epoch: i16,
    /// The offset of its first record.
    pub(crate) offset: i64,
    /// The leader epoch of that record, unless it is deleted.
    pub(crate) epoch: Option<i32>,
    /// Whether it began before the partition's last unclean election.
    pub(crate) spans_unclean_election: bool,
}

link::request!(FindOpenTransactions, "transactions.open_in_partitions", Read, Data => Result<Vec<Option<OpenTransaction>>, String>);

/// Asks a coordinator which partitions the open transactions of some producers have.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FindTransactionPartitions {
    /// The node has to lead all these partitions of `__transaction_state`.
    pub(crate) shards: Vec<i32>,
    pub(crate) producers: Vec<i64>,
}

link::request!(FindTransactionPartitions, "transactions.open_at_coordinator", Read, Data => Result<Vec<(i64, TopicPartition)>, String>);

/// Asks a leader to write the marker that ends a transaction.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WriteMarkers {
    pub(crate) marker: TransactionMarker,
    pub(crate) partitions: Vec<TopicPartition>,
}

// The response says for each partition whether it needs the marker no more.
// A late one would end the producer's next transaction in the same epoch.
link::request!(WriteMarkers, "transactions.write_markers", IdempotentWrite, Data => Vec<bool>);
