//! The sessions of a node's clients.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use broker::security::{Caller, Pool, Portion};
use broker::{NodeId, TopicId};
use gateway::{LiteTopics, Source};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};

use crate::agent::RocketAgent;
use crate::handles::Receipt;
use crate::proto::Name;

/// Identifies a session. It includes the principal, so that a user cannot take over the session of another.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct SessionKey {
    pub principal: String,
    pub client_id: String,
}

pub(super) type Table = HashMap<SessionKey, Arc<Mutex<Session>>>;

#[derive(Default)]
pub(crate) struct Sessions {
    pub(super) table: Mutex<Table>,
    pub(super) count: Pool,
    pub(super) items: Pool,
    /// A consumer has begun to read, and its group is known.
    pub registered: Notify,
}

#[derive(Default)]
pub(crate) struct Session {
    pub alive_until: Duration,
    /// When the node next renews the client's membership in its groups.
    pub shown_until: Duration,
    /// Takes encoded commands for the telemetry stream that this caller opened.
    pub stream: Option<(Caller, mpsc::Sender<Vec<u8>>)>,
    /// The topics that a producer can be asked about.
    pub published: HashMap<Arc<str>, PublishedTopic>,
    /// Whether the client reads lite topics. `None` until that is known, as after a failover.
    pub is_lite: Option<bool>,
    /// By group and topic.
    pub subscriptions: HashMap<(Arc<str>, Arc<str>), Subscription>,
    pub renewed: HashMap<Receipt, RenewedLease>,
    pub(super) _share: Option<Portion>,
}

pub(crate) struct PublishedTopic {
    /// The client's name of the topic.
    pub name: Name,
    /// The producer has used transactions on the topic, so it has a checker.
    pub is_proven: bool,
    pub(super) _item: Portion,
}

/// Changes when a topic is created anew, or a group is reset or deleted. What was stored before a change may be gone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Generation {
    pub(super) topic: TopicId,
    /// How many resets and deletions of groups the node has heard of.
    pub(super) queues_forgotten: u64,
}

/// When a group was made known to tools.
#[derive(Clone, Copy)]
pub(super) struct Registration {
    pub generation: Generation,
    pub at: Duration,
}

/// What a session knows about one topic that it consumes in one group.
pub(crate) struct Subscription {
    pub agent: RocketAgent,
    /// The last answer. A consumer has one assignment in a topic, so it can repeat only that one.
    pub attempt: Option<Attempt>,
    /// The beginning of the consumer's last filter, once it has asked for messages.
    pub filter: Option<Box<str>>,
    pub lite_topics: watch::Sender<LiteTopics>,
    /// Room for the lite topics, from the first subscription on.
    pub lite_items: Option<Portion>,
    /// The group's last registration.
    pub(super) registered: Option<Registration>,
    /// When the group was last marked as one that reads lite topics.
    pub marked: Option<Generation>,
    pub(super) _item: Portion,
}

/// A request for messages, which is kept so that the client can repeat it.
#[derive(Clone)]
pub(crate) struct Attempt {
    pub id: String,
    pub node: NodeId,
    pub source: Source,
    pub token: i64,
}

/// A lease that the node renews for a push consumer.
pub(crate) struct RenewedLease {
    pub agent: RocketAgent,
    pub group: Arc<str>,
    pub topic: Arc<str>,
    pub since: Duration,
    pub next: Duration,
    pub _item: Portion,
}

impl Sessions {
    pub(crate) fn all(&self) -> Vec<Arc<Mutex<Session>>> {
        self.table.lock().values().cloned().collect()
    }
}
