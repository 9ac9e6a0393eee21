//! The requests that the gateway itself serves.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use broker::TopicId;
use broker::key_filters::KeyFilters;
use broker::queues::{AcknowledgeType, LeaseExtension, LeaseUpdate};
use bytes::Bytes;
use link::Effect;
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::filter::Expression;
use crate::stored::{PartitionId, Response, StoredRecord, TopicAndPartition};

/// The keys that a consumer reads, each as a queue of its own.
pub type LiteTopics = Arc<BTreeSet<Arc<str>>>;

/// A group, and partitions of a topic that one node leads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LeaseSource {
    /// The group.
    pub group: Arc<str>,
    /// The topic.
    pub topic: Arc<str>,
    /// The partitions, in the order in which they are read.
    pub partitions: Vec<i32>,
    /// `None` for an ordinary consumer.
    pub lite_topics: Option<LiteTopics>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    PrepareHalfMessage {
        topic_partition: TopicAndPartition,
        batch: Bytes,
        check_after_ms: i64,
    },
    EndHalfMessage {
        topic_partition: TopicAndPartition,
        offset: i64,
        message_id: String,
        commits: bool,
    },
    CancelDelayedMessage {
        topic_partition: TopicAndPartition,
        offset: i64,
        message_id: String,
        deliver_at_ms: i64,
    },
    Lease {
        source: LeaseSource,
        token: i64,
        lease_duration: Duration,
        is_sequential: bool,
        /// No ACL denies the consumer writing to the group's dead-letter topic.
        may_dead_letter: bool,
        count: usize,
        filter: Expression,
    },
    /// Reads the messages of an earlier lease again.
    RereadLeased { source: LeaseSource, token: i64 },
    /// Ends when a lease may find messages.
    WaitForMessages { source: LeaseSource },
    Settle {
        topic_partition: TopicAndPartition,
        group: Arc<str>,
        offset: i64,
        token: i64,
        disposition: Disposition,
    },
    Pull {
        topic_partition: TopicAndPartition,
        offset: i64,
        count: usize,
        filter: Expression,
        wait: Duration,
    },
    ResolveOffset {
        topic_partition: TopicAndPartition,
        position: Position,
    },
    /// Makes a group's queues known to the tools that show lag.
    RegisterShareTopic { group: Arc<str>, topic: Arc<str> },
    CommitOffset {
        group: Arc<str>,
        topic_partition: TopicAndPartition,
        offset: i64,
    },
    FetchOffset {
        group: Arc<str>,
        topic_partition: TopicAndPartition,
    },
    /// Sets where a group reads a lite topic.
    Seek {
        topic_partition: TopicAndPartition,
        group: Arc<str>,
        key: Arc<str>,
        start: KeySeekTarget,
    },
    /// An `EndHalfMessage` or a `CancelDelayedMessage` that touches only a message of this owner.
    AsOwner { owner: String, task: Box<Request> },
    /// A batch with a producer id.
    Store {
        topic_partition: TopicAndPartition,
        /// The name alone could refer to a topic that was deleted and created again.
        topic: TopicId,
        batch: Bytes,
        is_delayed: bool,
    },
    /// The retry of a `PrepareHalfMessage`, which an earlier leader may have stored already.
    RetryHalfMessage {
        topic_partition: TopicAndPartition,
        batch: Bytes,
        check_after_ms: i64,
    },
}

impl link::Request for Request {
    const NAME: &'static str = "gateway";
    type Response = Result<Response>;

    /// What the request does to its receiver. That decides whether it may be retried, and whether a
    /// fenced node may still send it.
    fn effect(&self) -> Effect {
        match self {
            Request::Pull { .. }
            | Request::RereadLeased { .. }
            | Request::WaitForMessages { .. }
            | Request::ResolveOffset { .. }
            | Request::FetchOffset { .. } => Effect::Read,
            // These apply only to the lease or the message that they name.
            Request::Lease { .. }
            | Request::Settle { .. }
            | Request::EndHalfMessage { .. }
            | Request::CancelDelayedMessage { .. } => Effect::Conditional,
            Request::Store { .. }
            | Request::RetryHalfMessage { .. }
            | Request::CommitOffset { .. }
            | Request::RegisterShareTopic { .. }
            | Request::Seek { .. } => Effect::IdempotentWrite,
            Request::PrepareHalfMessage { .. } => Effect::Write,
            Request::AsOwner { task, .. } => task.effect(),
        }
    }
}

/// Reads some records, and waits for the first. The reply's `offset` is the next one to read. It is
/// below `from` after a truncation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Read {
    pub partition: PartitionId,
    pub from: i64,
    pub wait: Duration,
    /// Without it, the reply has all records.
    pub selection: Option<ReadSelection>,
}

/// The records that a filtered read returns.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadSelection {
    /// Their keys.
    pub filters: KeyFilters,
    /// The read need not look at the offsets from this one on.
    pub end: i64,
}

link::request!(Read, "gateway.read", Read, Data => Result<Response>);

/// Appends a batch of one record, unless a record with `key` lies at or after `from`. The reply is
/// the last such record.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ConditionalAppend {
    /// Where the batch belongs.
    pub partition: PartitionId,
    /// The batch.
    pub batch: Bytes,
    /// The first offset that the sender has not seen.
    pub from: i64,
    /// The key of the records that conflict.
    pub key: Vec<u8>,
    /// If set, a record conflicts only if this header has this value.
    pub header: Option<(String, String)>,
}

link::request!(ConditionalAppend, "gateway.append_unless", IdempotentWrite, Data => Result<Option<crate::stored::StoredRecord>>);

/// Waits until one of the partitions has records at its fetch offset. The response is false after a
/// timeout.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AwaitRecords {
    pub topic: TopicId,
    pub from: Vec<(i32, i64)>,
    pub is_committed: bool,
    pub wait: Duration,
}

link::request!(AwaitRecords, "gateway.await_records", Read, Data => Result<bool>);

/// The result of a [`TransactionStep`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StepOutcome {
    Done,
    /// For [`TransactionStep::End`].
    Committed,
    /// For [`TransactionStep::End`], also if the step has asked for a commit.
    Aborted,
}

/// A step of a gateway's transaction. Each may be retried.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum TransactionStep {
    /// Ends once the partition takes writes.
    Probe(TopicAndPartition),
    /// Tells the coordinator all partitions of the transaction.
    Begin {
        producer: i64,
        epoch: i16,
        timeout: Duration,
        partitions: Vec<TopicAndPartition>,
    },
    /// A [`Request::Store`] of a transactional batch.
    Store {
        topic_partition: TopicAndPartition,
        topic: TopicId,
        batch: Bytes,
        is_delayed: bool,
    },
    /// Asks the coordinator to commit or abort. The response says which has happened.
    End {
        producer: i64,
        epoch: i16,
        commits: bool,
    },
    /// Ends once the coordinator has written all markers of this producer.
    AwaitMarkers(i64),
}

impl link::Request for TransactionStep {
    const NAME: &'static str = "gateway.transaction";
    type Response = Result<StepOutcome>;

    /// What the step does to its receiver. That decides whether it may be retried, and whether a
    /// fenced node may still send it.
    fn effect(&self) -> Effect {
        match self {
            TransactionStep::Probe(_) | TransactionStep::AwaitMarkers(_) => Effect::Read,
            // A fenced node still aborts its transactions, so that their readers need not wait.
            TransactionStep::End { commits: false, .. } => Effect::Conditional,
            TransactionStep::Begin { .. }
            | TransactionStep::Store { .. }
            | TransactionStep::End { commits: true, .. } => Effect::IdempotentWrite,
        }
    }
}

/// Where a group begins to read a key.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum KeySeekTarget {
    /// At the start, at the end, or at a time.
    At(Position),
    /// At an offset.
    Offset(i64),
    /// This many messages before the end.
    Tail(usize),
}

/// What becomes of a leased message.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Disposition {
    /// The message is done.
    Accept,
    /// The message becomes a dead letter.
    Reject,
    /// The message stays invisible for so long, under the same token.
    Renew(Duration),
    /// The message stays invisible for so long, under the next token.
    Postpone(Duration),
    /// The message stays invisible for so long, under the next token, and this delivery does not
    /// count.
    Suspend(Duration),
}

impl From<Disposition> for LeaseUpdate {
    /// Converts a consumer's decision about a leased message into the queue's update. `Postpone`
    /// and `Suspend` continue the lease under a new token, and `Suspend` does not count the
    /// delivery.
    fn from(disposition: Disposition) -> LeaseUpdate {
        match disposition {
            Disposition::Accept => LeaseUpdate::Settle(AcknowledgeType::Accept),
            Disposition::Reject => LeaseUpdate::Settle(AcknowledgeType::Reject),
            Disposition::Renew(time) => LeaseUpdate::Extend(LeaseExtension::Renew, time),
            Disposition::Postpone(time) => LeaseUpdate::Extend(LeaseExtension::Replace, time),
            Disposition::Suspend(time) => LeaseUpdate::Extend(LeaseExtension::Suspend, time),
        }
    }
}

/// A position in a partition, which the leader resolves to an offset.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Position {
    /// Its first record.
    Start,
    /// After its last record.
    End,
    /// The first record at or after a time.
    Time(i64),
    /// Like `End`, and also after the records that an open transaction holds back.
    AfterWritten,
    /// Like `Time`, and also among the records that an open transaction holds back.
    WrittenSince(i64),
}

/// A read from an offset on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pull {
    /// The partition.
    pub topic_partition: TopicAndPartition,
    /// The first offset. One below the start of the log stands for the start.
    pub offset: i64,
    /// The most messages.
    pub count: usize,
    /// The most bytes, unless the first message has more.
    pub bytes: usize,
    /// What the messages have to match.
    pub filter: Expression,
    /// How long it waits for the first message.
    pub wait: Duration,
}

/// What a [`Pull`] has read.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PullResult {
    /// The messages.
    pub messages: Vec<StoredRecord>,
    /// The offset to go on from. It is below that of the pull if the log ends before.
    pub next: i64,
    /// The first offset of the log.
    pub start: i64,
    /// The end of what consumers can read.
    pub end: i64,
}
