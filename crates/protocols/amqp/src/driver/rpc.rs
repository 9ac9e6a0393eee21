//! The requests between nodes about queues. The encoding identifies variants by position, so new
//! variants go to the end.
//!
//! A consumer is attached to the dispatcher of each partition of its queue. At each, it has at most
//! one [`QueueRequest::Fetch`] and one [`QueueRequest::Update`] in flight, and may repeat both.

use gateway::link::{self, Effect};
use std::ops::Range;
use std::sync::Arc;

use broker::{NodeId, TopicId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A request for the dispatcher with this topic id, queue id and partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DispatcherRequest(pub (TopicId, u64, i32), pub QueueRequest);

impl link::Request for DispatcherRequest {
    const NAME: &'static str = "amqp.dispatcher";
    type Response = gateway::Result<QueueResponse>;

    /// Classifies the request, which decides whether it may be retried, and whether a fenced node
    /// may send it.
    fn effect(&self) -> Effect {
        match self.1 {
            QueueRequest::Count { .. }
            | QueueRequest::CountAll { .. }
            | QueueRequest::DescribeConsumer(_)
            | QueueRequest::Activity => Effect::Read,
            // These name their consumer, and a fenced node still has to release what it holds.
            QueueRequest::Attach(_) | QueueRequest::Fetch { .. } | QueueRequest::Update { .. } => {
                Effect::Conditional
            }
            QueueRequest::Purge | QueueRequest::StoreDeadLetters => Effect::IdempotentWrite,
        }
    }
}

/// Direct replies, as records, for the consumer with this token. [`QueueResponse::Updated`] tells
/// how many it could buffer. An empty list says that the consumer has missed replies, and cancels
/// it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DirectReplies(pub u128, pub Vec<Bytes>);

link::request!(DirectReplies, "amqp.direct_replies", Write, Data => gateway::Result<QueueResponse>);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum QueueRequest {
    /// Adds a consumer.
    Attach(Box<AttachRequest>),
    /// Confirms that the consumer has received so many deliveries in all, and waits for further
    /// ones.
    Fetch {
        consumer_id: u64,
        received_count: u64,
        wait: FetchWait,
    },
    Update {
        consumer_id: u64,
        update: Arc<ConsumerUpdate>,
    },
    /// Counts the messages and lists the consumers. With `is_client_use`, it also restarts the time
    /// of `x-expires`.
    Count {
        is_client_use: bool,
    },
    Purge,
    /// Like `Count`, but also counts as ready the records behind an open transaction.
    CountAll {
        /// Also counts what a deletion would lose on its way: dead letters, and deliveries that no
        /// consumer's node has yet.
        for_deletion: bool,
    },
    /// Prepares the deletion of the queue. Responds once the pending dead letters are stored,
    /// beyond the limits of their target queues if need be. It does not wait for dead letters that
    /// are unroutable or rejected.
    StoreDeadLetters,
    /// Describes the consumer with this id, as the only consumer of an otherwise empty count. Only
    /// the leader's own node sends it.
    DescribeConsumer(u64),
    /// Asks for the rates of the queue, and for what each consumer holds.
    Activity,
}

/// How long a [`QueueRequest::Fetch`] waits for records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FetchWait {
    /// The consumer has no room for records, so the request is only a heartbeat.
    Never,
    /// The response comes before the deadline of an ordinary call, if need be without records.
    Limited,
    /// Until there are records.
    Unlimited,
}

/// Shows that the sender is alive, and so are its consumers that have a fetch waiting.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodeHeartbeat;

// It shares the connection of the fetches, so it also finds out if that is broken.
link::request!(NodeHeartbeat, "amqp.node_heartbeat", Read, Data => ());

/// A new consumer of a dispatcher.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AttachRequest {
    pub consumer_id: u64,
    /// The node of its connection, with that node's broker epoch.
    pub node: (NodeId, i64),
    pub options: Box<SubscriptionOptions>,
    pub identity: Box<ConsumerView>,
    pub was_active: bool,
    /// The records that it still holds from an earlier dispatcher.
    pub claims: Vec<DeliveredRange>,
    pub origin: ConsumerOrigin,
    pub stream: StreamCursor,
}

/// What a consumer reads of a stream queue.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StreamCursor {
    /// The offset of its next record.
    pub position: i64,
    /// The leader epoch in which the log has reached that offset. `None` if its client has named
    /// the offset.
    pub epoch: Option<i32>,
    pub filter: Option<StreamFilter>,
}

/// The messages that a consumer of a stream queue wants, by their header `x-stream-filter-value`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StreamFilter {
    /// `x-stream-filter`.
    pub values: Vec<String>,
    /// `x-stream-match-unfiltered`: it also wants the messages without that header.
    pub matches_unfiltered: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ConsumerUpdate {
    /// The sequence number of the update among those of its consumer.
    pub sequence: u64,
    /// The consumer gets no more than so many deliveries in all.
    pub send_limit: u64,
    pub settlements: Vec<(DeliveredRange, Outcome)>,
    /// The consumer takes the records that are ready now, and forfeits the rest of its limit.
    pub is_drain: bool,
    /// The consumer gets nothing more, but keeps the records that it holds.
    pub is_cancel: bool,
    /// The consumer detaches. The response waits until its settlements are stored.
    pub is_leaving: bool,
    /// The response waits until its settlements are stored.
    pub needs_sync: bool,
}

/// A range of delivered records with consecutive offsets, as a settlement or a claim names them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeliveredRange {
    pub offsets: Range<i64>,
    pub priority_level: u8,
    /// The leader epoch of the delivery. After an unclean election, the offsets may be those of
    /// other records.
    pub epoch: i32,
}

impl DeliveredRange {
    pub(crate) fn len(&self) -> i64 {
        self.offsets.end - self.offsets.start
    }

    /// Extends the range by `next` if that follows directly, with the same priority and epoch.
    /// Returns whether it did.
    pub(crate) fn try_extend(&mut self, next: &DeliveredRange) -> bool {
        let follows = (self.offsets.end, self.priority_level, self.epoch)
            == (next.offsets.start, next.priority_level, next.epoch);
        if follows {
            self.offsets.end = next.offsets.end;
        }
        follows
    }
}

/// Whether a consumer also gets the next record in a round robin, given its unsettled messages and
/// the deliveries so far.
///
/// Consecutive records share one bookkeeping entry. So consumers that hold very many get their
/// records in runs, which saves memory.
pub(crate) fn keeps_round_robin_turn(unsettled_count: i64, delivery_count: u64) -> bool {
    const MANY_UNSETTLED: i64 = 4_096;
    const RUN_LENGTH: u64 = 32;
    unsettled_count >= MANY_UNSETTLED && delivery_count % RUN_LENGTH != RUN_LENGTH - 1
}

/// What becomes of a delivered message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The message is done.
    Accept,
    /// The message is delivered again, from its old position in the queue.
    Requeue,
    /// The message is delivered again from its old position, and this delivery does not count as a
    /// failure.
    Release,
    /// The message becomes a dead letter, if its queue has a dead-letter exchange.
    Reject,
}

impl Outcome {
    /// Whether the message leaves its queue.
    pub(crate) fn is_final(self) -> bool {
        matches!(self, Outcome::Accept | Outcome::Reject)
    }
}

/// How a consumer reads a queue.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SubscriptionOptions {
    /// The consumer tag.
    pub tag: String,
    /// Consumers with a higher priority get messages first.
    pub priority: i64,
    /// No other consumer may read the queue.
    pub is_exclusive: bool,
    /// The consumer sends no acknowledgements: a message is finished once it is written to the
    /// socket.
    pub no_ack: bool,
    /// The consumer gets copies, and the messages stay.
    pub is_browser: bool,
    /// The subscription does not count as a consumer of the queue. That holds for `basic.get`,
    /// browsers and cancelled consumers.
    pub is_transient: bool,
    /// The consumer gets only the messages that pass this JMS selector.
    pub selector: Option<String>,
    /// Where the consumer begins in a stream queue. Its own node turns that into an offset. Other
    /// queues reject it.
    #[serde(skip)]
    pub stream_start: Option<StreamStart>,
    /// Which messages of a stream queue the consumer wants.
    #[serde(skip)]
    pub stream_filter: Option<StreamFilter>,
}

/// The value of `x-stream-offset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamStart {
    /// The oldest message.
    First,
    /// The newest message.
    Last,
    /// The next message that is stored.
    Next,
    /// The message with this offset, or the next one. The consumer waits for an offset that is
    /// still to come.
    Offset(i64),
    /// The first message from this time on, in milliseconds since 1970.
    Time(i64),
    /// The first message that is at most so many milliseconds old.
    Age(i64),
}

impl StreamStart {
    /// Parses a value of `x-stream-offset`: `first`, `last`, `next`, or an age such as `1h`.
    pub(crate) fn parse(text: &str) -> Option<StreamStart> {
        match text {
            "first" => Some(StreamStart::First),
            "last" => Some(StreamStart::Last),
            "next" => Some(StreamStart::Next),
            age => broker::topology::parse_age_ms(age)
                .filter(|ms| *ms > 0)
                .map(StreamStart::Age),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub enum QueueResponse {
    /// The dispatcher has no such consumer. It may be a new dispatcher.
    UnknownConsumer,
    /// An exclusive consumer is in the way, or the new one wants to be exclusive. To
    /// [`QueueRequest::StoreDeadLetters`]: dead letters remain that must not be lost.
    InUse,
    Attached,
    /// The deliveries that follow those that were confirmed.
    Fetched {
        epoch: i32,
        messages: Vec<DispatchedRecord>,
    },
    /// How many deliveries the consumer has got in all, and how many messages wait.
    Updated {
        sent_count: u64,
        ready_count: i64,
    },
    /// The counts of the queue. After a purge, they are those from before it.
    Counted(Depth),
    /// To [`QueueRequest::StoreDeadLetters`].
    DeadLettersStored,
    /// The deliveries and settlements in a second, and the consumers with the messages that each
    /// holds.
    Activity([f64; 2], Vec<(ConsumerView, ConsumerOrigin, i64)>),
}

/// A record for a consumer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DispatchedRecord {
    pub offset: i64,
    pub timestamp: i64,
    pub priority_level: u8,
    /// The deliveries before this one.
    pub failed_deliveries: i16,
    /// An earlier leader may have delivered it, and could not store that.
    pub is_from_earlier_leader: bool,
    /// No consumer has had it or looked at it.
    pub is_first_delivery: bool,
    pub record: Bytes,
}

/// The state of a queue.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
pub struct Depth {
    /// The messages that wait for a consumer, or for the end of their delay.
    pub ready: i64,
    /// The bytes of their bodies, if the queue has a limit on its length.
    pub bytes: i64,
    /// The messages that consumers have not acknowledged yet.
    pub unacknowledged: i64,
    /// Its consumers.
    pub consumers: Vec<ConsumerView>,
}

impl std::iter::Sum for Depth {
    /// Adds up the partitions of a queue. Each has all consumers, so the first one lists them.
    fn sum<I: Iterator<Item = Depth>>(partitions: I) -> Depth {
        let add = |sum: Depth, next: Depth| Depth {
            ready: sum.ready + next.ready,
            bytes: sum.bytes + next.bytes,
            unacknowledged: sum.unacknowledged + next.unacknowledged,
            consumers: sum.consumers,
        };
        partitions.reduce(add).unwrap_or_default()
    }
}

/// A consumer of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
pub struct ConsumerView {
    /// The consumer tag that the client chose.
    pub tag: String,
    /// Its user.
    pub user: String,
    /// The address of its client.
    pub address: String,
    /// The node that it is connected to.
    pub node: i32,
}

/// Where a consumer comes from.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ConsumerOrigin {
    /// The id of its connection.
    pub connection: Option<String>,
    /// A random number that it has at all partitions.
    pub subscription_token: u64,
    /// Its prefetch count. `None` if it grants credit instead.
    pub prefetch: Option<u32>,
    /// See [`SubscriptionOptions::no_ack`].
    pub no_ack: bool,
}
