//! What a protocol tells about its readers. These types travel between nodes by position, so new
//! fields go to the end.

use std::sync::Arc;

use broker::access::{Action, Resource};
use broker::queues;
use gateway::{Agent, PartitionId};
use serde::{Deserialize, Serialize};

/// The backlog of a group, queue or session in one topic.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
pub struct Backlog {
    /// `group`, `share-group`, `queue`, `mqtt-session`, `mqtt-share`, `jetstream`, `reminders`, `notices` or `mirror`.
    pub kind: String,
    /// Its name.
    pub reader: String,
    /// The topic. Null if the backlog has no topic of its own.
    pub topic: Option<String>,
    /// Messages that no consumer holds. Null if a leader does not respond, or if a group has committed nothing in the topic.
    pub waiting: Option<i64>,
    /// Messages that a consumer holds and has neither acknowledged nor rejected. Null if the broker cannot know.
    pub in_flight: Option<i64>,
    /// Messages that are not due yet. An AMQP queue counts them as waiting.
    pub delayed: i64,
    /// Connected consumers. Null if that is unknown.
    pub consumers: Option<usize>,
    /// The timestamp of the oldest message that is neither acknowledged nor rejected.
    pub oldest: Option<i64>,
    /// Its own open dead letters. Null if it has no dead-letter topic.
    pub dead_letters: Option<i64>,
    /// Whether `waiting` is an estimate that may be too high.
    pub estimated: bool,
    /// Whether the next message is in or behind a transaction that has been open for ten seconds.
    pub behind_transaction: bool,
    /// How the members of a group differ, if they do.
    pub warning: Option<String>,
}

/// What a caller must be allowed to describe in order to see a reader, besides the reader's topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequiredPermission {
    /// The cluster.
    #[default]
    Cluster,
    /// The group with the reader's name.
    Group,
    /// Nothing more.
    Topic,
}

impl RequiredPermission {
    /// Whether the caller may describe the group, queue or session with the name `reader`, and its
    /// topic.
    pub(crate) fn is_granted(self, agent: &Agent, reader: &str, topic: Option<&str>) -> bool {
        let may_describe = |resource| agent.is_allowed(Action::Describe, resource);
        topic.is_none_or(|topic| may_describe(Resource::topic(topic)))
            && match self {
                RequiredPermission::Cluster => may_describe(Resource::CLUSTER),
                RequiredPermission::Group => may_describe(Resource::group(reader)),
                // The topic was checked above. Without one, there is nothing that could grant
                // access.
                RequiredPermission::Topic => topic.is_some(),
            }
    }
}

/// The backlog of a reader (a consumer group, queue or session), or the part of it that one node
/// knows. Parts with the same kind, reader and topic add up.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReaderBacklog {
    /// The counts.
    pub backlog: Backlog,
    /// The permission that a caller needs to see it.
    pub required_permission: RequiredPermission,
    /// Where its dead letters go.
    pub dead_letter_topics: Vec<String>,
    /// The first unsettled offset of each partition with a backlog. The inspector looks their
    /// timestamps up.
    #[serde(skip)]
    pub first_unsettled_offsets: Vec<(PartitionId, i64)>,
    /// The principal that owns the reader. Deleting that user ends the reader.
    #[serde(skip)]
    pub owner: Option<String>,
}

impl ReaderBacklog {
    /// Creates an empty backlog for the group, queue or session `name`.
    #[must_use]
    pub fn new(
        kind: &str,
        name: &str,
        topic: Option<&str>,
        required_permission: RequiredPermission,
    ) -> ReaderBacklog {
        let kind = kind.to_owned();
        let reader = name.to_owned();
        let topic = topic.map(str::to_owned);
        let backlog = Backlog {
            kind,
            reader,
            topic,
            waiting: Some(0),
            ..Backlog::default()
        };
        ReaderBacklog {
            backlog,
            required_permission,
            ..ReaderBacklog::default()
        }
    }

    /// Whether the caller may describe this reader and its topic.
    pub(crate) fn is_visible_to(&self, agent: &Agent) -> bool {
        self.required_permission.is_granted(
            agent,
            &self.backlog.reader,
            self.backlog.topic.as_deref(),
        )
    }
}

/// How far a reader has come in one partition. [`crate::Inspect::record_filter`] decides which of
/// the remaining records are meant for it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReaderProgress {
    /// The reader. Its counts are not used.
    pub reader: ReaderBacklog,
    /// The partition.
    pub partition: PartitionId,
    /// How far the reader has come.
    pub progress: Progress,
    /// The protocol's own filter terms, for [`crate::Inspect::record_filter`].
    pub filter_terms: Vec<String>,
}

/// How far a reader has come in a partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Progress {
    /// The queue with this name holds the progress.
    Queue(String),
    /// The reader has received all offsets below the first value, and has not settled those in the
    /// list.
    Cursor(i64, Vec<i64>),
}

/// A message that is neither acknowledged nor rejected yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
pub struct Unsettled {
    /// The kind of group, queue or session.
    pub kind: String,
    /// The topic.
    pub topic: Option<String>,
    /// The partition.
    pub partition: i32,
    /// The offset.
    pub offset: i64,
    /// The timestamp.
    pub time: i64,
    /// Whether a consumer holds the message.
    pub held: bool,
    /// The number of deliveries so far, if the group, queue or session counts them.
    pub attempt: Option<i16>,
    /// The first kilobyte of its key, as text.
    pub key: Option<String>,
    /// The first kilobyte of its value, as text.
    pub value: Option<String>,
}

/// What the leader has found for a [`ReaderProgress`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ScanResult {
    /// The messages that no consumer has. Offsets that were not read count too.
    pub waiting: i64,
    /// The messages that a consumer holds.
    pub in_flight: i64,
    /// The timestamp of the first unsettled message.
    pub oldest_timestamp: Option<i64>,
    /// Whether it has left some offsets unread.
    pub is_estimate: bool,
    /// The first messages, if they were asked for.
    pub messages: Vec<Unsettled>,
}

/// The location of a stored message, or of the next message to be stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MessageLocation {
    /// Its topic.
    pub topic: Arc<str>,
    /// Its partition.
    pub partition: PartitionId,
    /// `None` asks who would get a new message.
    pub offset: Option<i64>,
    /// Its key.
    pub key: Option<Vec<u8>>,
    /// Whether MQTT has published it with QoS 0.
    pub has_qos_0: bool,
}

/// The delivery state of a message for one reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeliveryState {
    /// No consumer has it.
    Waiting,
    /// A consumer has it.
    InFlight,
    /// It was settled, or the reader has passed over it.
    Done,
    /// The reader never gets it.
    Skipped,
    /// The broker does not track the state, or a leader does not respond.
    Unknown,
}

/// The delivery state of a message for one of its readers, with details.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeliveryStatus {
    /// The reader. Its counts are not used, apart from the consumers.
    pub reader: ReaderBacklog,
    /// The state of the message.
    pub state: DeliveryState,
    /// Its deliveries so far.
    pub delivery_count: Option<i16>,
    /// The consumer that has it.
    pub holder: Option<String>,
    /// Further explanation, for people.
    pub detail: String,
}

impl DeliveryStatus {
    /// Creates a status without a delivery count or a consumer that holds the message.
    #[must_use]
    pub fn new(reader: ReaderBacklog, state: DeliveryState, detail: &str) -> DeliveryStatus {
        DeliveryStatus {
            reader,
            state,
            delivery_count: None,
            holder: None,
            detail: detail.to_owned(),
        }
    }

    /// Converts the state and delivery count of a record in a queue, such as a share group's, into
    /// a status for operators. A `record_state` of `None` means that the record is done.
    #[must_use]
    pub fn from_queue_state(
        reader: ReaderBacklog,
        record_state: Option<(queues::InFlightState, i16)>,
    ) -> DeliveryStatus {
        let Some((open_state, delivery_count)) = record_state else {
            return DeliveryStatus::new(reader, DeliveryState::Done, "");
        };
        let (state, holder, detail) = match open_state {
            queues::InFlightState::Ready => (DeliveryState::Waiting, None, ""),
            queues::InFlightState::Blocked => (
                DeliveryState::Waiting,
                None,
                "behind an earlier message of its key",
            ),
            queues::InFlightState::Retrying => {
                (DeliveryState::Waiting, None, "for its next attempt")
            }
            queues::InFlightState::Dead => {
                (DeliveryState::Waiting, None, "to become a dead letter")
            }
            queues::InFlightState::Held(consumer) => {
                (DeliveryState::InFlight, Some(consumer.to_string()), "")
            }
        };
        DeliveryStatus {
            delivery_count: Some(delivery_count).filter(|count| *count > 0),
            holder,
            ..DeliveryStatus::new(reader, state, detail)
        }
    }
}

/// A message whose route is shown. The message is not sent.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Question {
    /// `kafka`, `rocketmq`, `http`, `amqp`, `stomp`, `mqtt` or `nats`.
    pub protocol: String,
    /// The topic, the MQTT topic, or the NATS subject.
    pub to: Option<String>,
    /// The exchange in AMQP. The default exchange if it is missing.
    pub exchange: Option<String>,
    /// The key of a record, or the routing key.
    pub key: Option<String>,
    /// The virtual host in AMQP.
    pub vhost: Option<String>,
    /// Headers with string values.
    #[serde(default)]
    pub headers: std::collections::BTreeMap<String, String>,
}

/// One possible destination of a message.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(
    feature = "http",
    derive(schemars::JsonSchema),
    schemars(rename = "RouteStep")
)]
pub struct RouteStep {
    /// `topic`, `exchange`, `subscriber`, `service`, or one of the kinds of backlog.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// Whether this destination receives the message.
    pub gets: bool,
    /// The reason.
    pub why: String,
}

/// Whether a destination would receive a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteOutcome {
    /// It would receive the message.
    Receives,
    /// The message would not reach it.
    Misses,
}

impl RouteOutcome {
    /// Returns `Receives` if `condition` holds, and `Misses` otherwise.
    #[must_use]
    pub fn receives_if(condition: bool) -> RouteOutcome {
        if condition {
            RouteOutcome::Receives
        } else {
            RouteOutcome::Misses
        }
    }
}

impl RouteStep {
    /// Creates a step that says whether the destination `name` would receive the message, and why.
    pub fn new(
        kind: &str,
        name: &str,
        outcome: RouteOutcome,
        reason: impl Into<String>,
    ) -> RouteStep {
        RouteStep {
            kind: kind.to_owned(),
            name: name.to_owned(),
            gets: outcome == RouteOutcome::Receives,
            why: reason.into(),
        }
    }
}

/// What a protocol would do with a message.
#[derive(Debug, Default)]
pub struct RoutePlan {
    /// Its decisions.
    pub steps: Vec<RouteStep>,
    /// The topics that would store it, each with the key of the record.
    pub topics: Vec<(Arc<str>, Option<Vec<u8>>)>,
}
