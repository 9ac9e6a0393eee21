//! The sessions of a node's clients.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use broker::security::{Caller, PoolReservation, ResourcePool};
use broker::{NodeId, TopicId};
use gateway::{LeaseSource, LiteTopics};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};

use crate::agent::RocketAgent;
use crate::handles::Receipt;
use crate::proto::Name;

/// Identifies a session. It includes the principal, so that a user cannot take over the session of
/// another.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct SessionKey {
    pub principal: String,
    pub client_id: String,
}

pub(super) type Table = HashMap<SessionKey, Arc<Mutex<Session>>>;

#[derive(Default)]
pub(crate) struct Sessions {
    pub(super) table: Mutex<Table>,
    pub(super) session_slots: ResourcePool,
    pub(super) entry_slots: ResourcePool,
    /// A consumer has begun to read, and its group is known.
    pub group_registered: Notify,
}

#[derive(Default)]
pub(crate) struct Session {
    pub alive_until: Duration,
    /// When the node next renews the client's membership in its groups.
    pub next_registration_at: Duration,
    /// Takes encoded commands for the telemetry stream that this caller opened.
    pub telemetry_stream: Option<(Caller, mpsc::Sender<Vec<u8>>)>,
    /// The topics that a producer can be asked about.
    pub producer_topics: HashMap<Arc<str>, ProducerTopic>,
    /// Whether the client reads lite topics. `None` until that is known, as after a failover.
    pub is_lite: Option<bool>,
    /// By group and topic.
    pub subscriptions: HashMap<(Arc<str>, Arc<str>), Subscription>,
    pub auto_renewed_leases: HashMap<Receipt, AutoRenewedLease>,
    pub(super) _slot: Option<PoolReservation>,
}

pub(crate) struct ProducerTopic {
    /// The client's name of the topic.
    pub name: Name,
    /// The producer has used transactions on the topic, so it has a checker.
    pub has_checker: bool,
    pub(super) _reservation: PoolReservation,
}

/// Changes when a topic is created anew, or a group is reset or deleted. What was stored before a
/// change may be gone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Generation {
    pub(super) topic: TopicId,
    /// How many resets and deletions of groups the node has heard of.
    pub(super) group_reset_count: u64,
}

/// When a group was made known to tools.
#[derive(Clone, Copy)]
pub(super) struct Registration {
    pub generation: Generation,
    pub registered_at: Duration,
}

/// What a session knows about one topic that it consumes in one group.
pub(crate) struct Subscription {
    pub agent: RocketAgent,
    /// The last receive that returned messages. A consumer has one assignment in a topic, so it can
    /// retry only that one.
    pub last_attempt: Option<ReceiveAttempt>,
    /// The beginning of the consumer's last filter, once it has asked for messages.
    pub filter: Option<Box<str>>,
    pub lite_topics: watch::Sender<LiteTopics>,
    /// The session entries reserved for the lite topics, from the first subscription on.
    pub lite_reservation: Option<PoolReservation>,
    /// The group's last registration.
    pub(super) last_registration: Option<Registration>,
    /// When the group was last marked as one that reads lite topics.
    pub marked_keyed_in: Option<Generation>,
    pub(super) _reservation: PoolReservation,
}

/// A request for messages, which is kept so that the client can repeat it.
#[derive(Clone)]
pub(crate) struct ReceiveAttempt {
    pub id: String,
    pub node: NodeId,
    pub source: LeaseSource,
    pub token: i64,
}

/// A lease that the node renews for a push consumer.
pub(crate) struct AutoRenewedLease {
    pub agent: RocketAgent,
    pub group: Arc<str>,
    pub topic: Arc<str>,
    pub leased_at: Duration,
    pub next_renewal_at: Duration,
    pub _reservation: PoolReservation,
}

impl Sessions {
    pub(crate) fn all(&self) -> Vec<Arc<Mutex<Session>>> {
        self.table.lock().values().cloned().collect()
    }
}
