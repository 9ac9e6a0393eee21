//! The work that one particular node has to do for an operation.
//!
//! Tasks travel between nodes by position, so new variants go to the end and the others never change. The rights
//! of the caller are checked before a task exists.

use broker::sessions::{PartitionId, Reply, Request};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use broker::TopicId;
use bytes::Bytes;
use records::Offset;
use serde::{Deserialize, Serialize};

use crate::filter::Expression;
pub use crate::stored::{Place, Stored};

/// The keys that a consumer reads, each as a queue of its own.
pub type LiteTopics = Arc<BTreeSet<Arc<str>>>;

/// A group, and partitions of a topic that one node leads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Source {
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
pub(crate) enum Task {
    /// A batch without a producer id, while a node of release 4ae1dc5 is in the cluster.
    Append {
        place: Place,
        batch: Bytes,
        is_delayed: bool,
    },
    Prepare {
        place: Place,
        batch: Bytes,
        check_after_ms: i64,
    },
    End {
        place: Place,
        offset: i64,
        message_id: String,
        commits: bool,
    },
    Recall {
        place: Place,
        offset: i64,
        message_id: String,
        due: i64,
    },
    /// Passes a half message to a producer that is connected to the node.
    Check {
        topic: Arc<str>,
        half: Stored,
        only_proven: bool,
    },
    Lease {
        source: Source,
        token: i64,
        time: Duration,
        is_sequential: bool,
        count: usize,
        filter: Expression,
    },
    /// Reads the messages of an earlier lease again.
    Repeat {
        source: Source,
        token: i64,
    },
    /// Ends when a lease may find messages.
    Wait {
        source: Source,
    },
    Settle {
        place: Place,
        group: Arc<str>,
        offset: i64,
        token: i64,
        fate: Fate,
    },
    Pull {
        place: Place,
        offset: i64,
        count: usize,
        filter: Expression,
        wait: Duration,
    },
    Locate {
        place: Place,
        at: Position,
    },
    /// Makes a group's queues known to the tools that show lag.
    Register {
        group: Arc<str>,
        topic: Arc<str>,
    },
    CommitOffset {
        group: Arc<str>,
        place: Place,
        offset: i64,
    },
    FetchOffset {
        group: Arc<str>,
        place: Place,
    },
    /// Sets where a group reads a lite topic.
    Seek {
        place: Place,
        group: Arc<str>,
        key: Arc<str>,
        start: Start,
    },
    /// An `End` or a `Recall` that touches only a message of this owner.
    Owned {
        owner: String,
        task: Box<Task>,
    },
    /// A batch with a producer id.
    Store {
        place: Place,
        /// The name alone could mean a later topic.
        topic: TopicId,
        batch: Bytes,
        is_delayed: bool,
    },
    /// A `Prepare` that an earlier leader may have done.
    PrepareAgain {
        place: Place,
        batch: Bytes,
        check_after_ms: i64,
    },
    Named(Box<Named>),
    /// It is sent only after all nodes are upgraded.
    Routed(Box<crate::routed::asks::Routed>),
    /// A request to the ledger of a partition of `__notify`, which exists only after all nodes are upgraded.
    Ledger(i32, Box<ledger::Request>),
    /// Looks for records by key or id. It is sent only after all nodes are upgraded.
    Find(Box<crate::finding::Ask>),
    /// It is sent only after all nodes are upgraded.
    Pulled(Box<crate::pulled::asks::Ask>),
    /// A request to the schema registry, in JSON. Its topic exists only after all nodes are upgraded.
    Registry(String),
    /// Waits until one of some partitions has records at its offset. The offset of the answer is 1 then. It needs `Level::CONTRACT`.
    Await {
        topic: TopicId,
        from: Vec<(i32, i64)>,
        is_committed: bool,
        wait: Duration,
    },
    /// It needs `Level::CONTRACT`.
    Transact(Box<Step>),
}

/// A step of a gateway's transaction. Each may be repeated.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Step {
    /// Ends once the partition takes writes.
    Probe(Place),
    /// Tells the coordinator all partitions of the transaction.
    Begin { producer: i64, epoch: i16, timeout: Duration, places: Vec<Place> },
    /// A [`Task::Store`] of a transactional batch.
    Store { place: Place, topic: TopicId, batch: Bytes, is_delayed: bool },
    /// Asks the coordinator to commit or abort. The offset of the answer is 1 if the transaction is committed, and 0 if it is aborted.
    End { producer: i64, epoch: i16, commits: bool },
    /// Ends once the coordinator has written all markers of this producer.
    AwaitMarkers(i64),
}

impl Task {
    /// Whether it returns messages, and does so again if it is repeated.
    pub(crate) fn is_read(&self) -> bool {
        match self {
            Task::Pull { .. } | Task::Repeat { .. } => true,
            Task::Named(it) => matches!(**it, Named::Read { .. }),
            Task::Pulled(it) => matches!(**it, crate::pulled::asks::Ask::Pull(_)),
            _ => false,
        }
    }

    pub(crate) fn is_lease(&self) -> bool {
        matches!(self, Task::Lease { .. })
            || matches!(self, Task::Named(it) if matches!(**it, Named::Lease { .. }))
    }

    /// Whether it stores what a client has sent. Such a task must not arrive late.
    pub(crate) fn is_write(&self) -> bool {
        use Task::{Append, CommitOffset, Ledger, Prepare, PrepareAgain, Store};
        if let Task::Transact(step) = self {
            use Step::{Begin, End, Store};
            return matches!(**step, Begin { .. } | Store { .. } | End { commits: true, .. });
        }
        matches!(
            self,
            Append { .. }
                | Store { .. }
                | Prepare { .. }
                | PrepareAgain { .. }
                | CommitOffset { .. }
                | Ledger(..)
        )
    }
}

/// The tasks for named messages. They are sent only after all nodes are upgraded.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Named {
    /// A request to a shard of the sessions.
    Shard(i32, Request),
    /// Ends the connections with these tokens, and waits until they have released their sessions.
    Evict(Vec<u64>, Eviction),
    /// Reads some records, and waits for the first. The offset of the answer is the next one. It is below `from` if the
    /// log has lost its end.
    Read { partition: PartitionId, from: i64, wait: Duration },
    /// Leases the records that a filter selects, and waits for the first.
    Lease {
        queue: (Arc<str>, PartitionId),
        token: i64,
        count: usize,
        prefix: Arc<str>,
        filter: Arc<str>,
    },
    /// Decides about leases, given their offsets and tokens.
    Settle { queue: (Arc<str>, PartitionId), fates: Vec<(i64, i64, Fate)> },
    /// Finds the end of a leader epoch, at a leader of `current` or a later one. It needs `Level::CONTRACT`.
    EpochEnd { partition: PartitionId, epoch: i32, current: i32 },
    /// Asks which names of a topic the node's members of a share take. It needs `Level::CONTRACT`.
    Takers { generation: u64, topic: Arc<str>, names: Vec<Box<str>> },
    /// Tells that the share with this generation has a member that takes messages again, or a new one. It needs that level too.
    Returned(u64),
}

/// Why a connection has lost its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Eviction {
    /// Another connection has its client id.
    TakenOver,
    /// An operator has ended it.
    Operator,
    /// The cluster has given its node up.
    Lost,
    /// Its node stops.
    Stopping,
}

/// Where a group begins to read a key.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Start {
    /// At a place of the partition.
    At(Position),
    /// At an offset.
    Offset(i64),
    /// Before the last so many messages.
    Tail(usize),
}

/// What becomes of a leased message.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Fate {
    /// It is done.
    Accept,
    /// It becomes a dead letter.
    Reject,
    /// The message stays invisible for so long, under the same token.
    Renew(Duration),
    /// The same under the next token.
    Postpone(Duration),
    /// The same, and the delivery does not count.
    Suspend(Duration),
}

/// A place in a partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Position {
    /// Its first record.
    Start,
    /// After its last record.
    End,
    /// The first record at or after a time.
    Time(i64),
}

/// The result of any task. Each fills in what it has.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Done {
    /// The offset that was written or found.
    pub offset: i64,
    /// The messages that were read.
    pub messages: Vec<Stored>,
    /// A queue that must be read first is still being opened; or a read began before the start of its log.
    pub is_early: bool,
    /// The time of a stored batch, if the leader has set it or had the batch before. The link carries it separately.
    #[serde(skip)]
    pub timestamp: Option<i64>,
    /// The reply of a shard of the sessions. The link carries it separately.
    #[serde(skip)]
    pub reply: Option<Box<Reply>>,
    /// The answer of a dispatcher. The link carries it separately.
    #[serde(skip)]
    pub answer: Option<Box<crate::routed::asks::Answer>>,
    /// The answer of a ledger. The link carries it separately.
    #[serde(skip)]
    pub noted: Option<Box<Result<ledger::Reply, ledger::Refusal>>>,
    /// The answer to a task for consumers that pull. The link carries it separately.
    #[serde(skip)]
    pub(crate) told: Option<Box<crate::pulled::asks::Told>>,
    /// The answer of the schema registry, in JSON. The link carries it separately.
    #[serde(skip)]
    pub(crate) registered: Option<Box<str>>,
}

impl From<Offset> for Done {
    fn from(offset: Offset) -> Done {
        Done { offset: offset.0, ..Done::default() }
    }
}

impl Done {
    pub(crate) fn messages(&mut self) -> &mut [Stored] {
        match self.told.as_deref_mut() {
            Some(crate::pulled::asks::Told::Pulled(pulled)) => &mut pulled.messages,
            _ => &mut self.messages,
        }
    }
}
