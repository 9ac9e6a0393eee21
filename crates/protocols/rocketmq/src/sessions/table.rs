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

/// By principal and client id, so that a user cannot take over the session of another.
pub(super) type Table = HashMap<(String, String), Arc<Mutex<Session>>>;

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
    /// When the node next vouches for it in its groups.
    pub shown_until: Duration,
    /// Takes encoded commands for the telemetry stream that this caller opened.
    pub stream: Option<(Caller, mpsc::Sender<Vec<u8>>)>,
    /// The topics that a producer can be asked about.
    pub published: HashMap<Arc<str>, Published>,
    /// Whether the client reads lite topics. `None` until that is known, as after a failover.
    pub is_lite: Option<bool>,
    /// By group and topic.
    pub read: HashMap<(Arc<str>, Arc<str>), Read>,
    pub renewed: HashMap<Receipt, Renewed>,
    pub(super) _share: Option<Portion>,
}

pub(crate) struct Published {
    /// The client's name of the topic.
    pub name: Name,
    /// The producer has used transactions on the topic, so it has a checker.
    pub is_proven: bool,
    pub(super) _item: Portion,
}

/// A topic, and how many resets and deletions of groups the node has heard of. What was stored in another age may be gone.
pub(crate) type Age = (TopicId, u64);

pub(crate) struct Read {
    pub agent: RocketAgent,
    /// The last answer. A consumer has one assignment in a topic, so it can repeat only that one.
    pub attempt: Option<Attempt>,
    /// The beginning of its last filter, once it has asked for messages.
    pub filter: Option<Box<str>>,
    pub lite_topics: watch::Sender<LiteTopics>,
    /// Room for the lite topics, from the first subscription on.
    pub lite_items: Option<Portion>,
    /// When the group was last made known to tools.
    pub(super) registered: Option<(Age, Duration)>,
    /// When it was last marked as one that reads lite topics.
    pub marked: Option<Age>,
    pub(super) _item: Portion,
}

#[derive(Clone)]
pub(crate) struct Attempt {
    pub id: String,
    pub node: NodeId,
    pub source: Source,
    pub token: i64,
}

pub(crate) struct Renewed {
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
