//! All that a router keeps under its one lock: connections, interests, other nodes, timers and
//! feeds.
//!
//! Invariants:
//! - the router has every local subscription, and every interest of another node;
//! - `local_interests` has one interest for each local member of a group, and one for each filter
//!   in `ungrouped_filters`, except for a timed subject that none of its subscribers may read;
//! - `inbox_owners`, `feed_demand` and `group_feeds` count interests.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use gateway::PartitionId;
use parking_lot::Mutex;
use subjects::service::{Mode, Services};
use subjects::{OwnedMessage, Peer, Router};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use uuid::Uuid;

use super::clients::{ClientState, Subscription, Turns};
use super::group_progress::PartitionProgress;
use super::inboxes::InboxOwners;
use super::jetstream::routes::StreamRoutes;
use super::signal::{Identity, Interest};

#[derive(Default)]
pub(crate) struct RoutingTable {
    pub subject_tree: Router<Subscriber>,
    pub clients: HashMap<u64, Arc<ClientState>>,
    /// The size of all local subscriptions.
    pub subscription_memory: broker::security::ResourcePool,
    /// For each filter of local subscriptions outside of groups: the id of its interest, and their
    /// number.
    pub ungrouped_filters: HashMap<Arc<str>, (u64, usize)>,
    pub local_interests: HashMap<u64, Arc<Interest>>,
    /// It rises with each change of `local_interests`.
    pub version: u64,
    /// The other live nodes.
    pub remote_nodes: BTreeMap<i32, RemoteNode>,
    /// The owners of inboxes. They are tracked only on a broker with authentication.
    pub inbox_owners: InboxOwners,
    /// Where clients reach this node.
    pub advertised_address: Option<String>,
    pub is_shutting_down: bool,
    /// The version of the metadata that the fields below, and `remote_nodes`, follow.
    pub metadata_version: Option<u64>,
    pub services: Arc<Services>,
    pub streams: StreamRoutes,
    pub timers: HashMap<Arc<str>, WithTask<PushTimer>>,
    /// How many timers each principal has started.
    pub timer_counts: HashMap<Arc<str>, usize>,
    /// The patterns of stored events, each with the number of local interests in it that are in no
    /// queue group.
    pub feed_demand: HashMap<Arc<str>, usize>,
    /// The patterns and topics that were followed when the feeds last changed.
    pub followed_topics: HashSet<(Arc<str>, Arc<str>)>,
    pub feeds: HashMap<PartitionId, WithTask<PartitionFeed>>,
    pub group_feeds: GroupFeeds,
}

/// A subscription of this node, or an interest of another.
pub(crate) enum Subscriber {
    Local(Arc<Subscription>),
    Remote(i32, Arc<Interest>, Turns),
}

/// What this node knows of another one.
#[derive(Default)]
pub(crate) struct RemoteNode {
    pub incarnation: Uuid,
    /// `None` until its snapshot has come, and after a change was lost.
    pub version: Option<u64>,
    pub interests: HashMap<u64, Arc<Interest>>,
    pub address: Option<String>,
    /// The node has not confirmed a flush in time. Later flushes do not wait for it until it is
    /// heard again.
    pub is_unresponsive: bool,
    /// The link to the node has failed. Queue groups pass its members over until it is heard again.
    pub is_unreachable: bool,
}

/// A timer or a feed with its task. Dropping this aborts the task.
pub(crate) struct WithTask<T> {
    pub state: Arc<T>,
    pub task: Option<AbortHandle>,
}

/// The timer of a subject with local subscribers.
pub(crate) struct PushTimer {
    pub subject: Arc<str>,
    pub pattern: Arc<str>,
    pub mode: Mode,
    pub principal: Arc<str>,
    pub last_value: Mutex<Option<OwnedMessage>>,
}

/// A partition of stored events.
#[derive(PartialEq, Eq)]
pub(crate) struct StoredPartition {
    pub id: PartitionId,
    /// The pattern of its service, and the topic of that.
    pub pattern: Arc<str>,
    pub topic: Arc<str>,
}

/// Follows one partition of stored events.
pub(crate) struct PartitionFeed {
    pub source: StoredPartition,
    /// Taken after the table's lock.
    pub progress: Mutex<FeedProgress>,
}

#[derive(Default)]
pub(crate) struct FeedProgress {
    /// All records below it are passed on. `None` until the feed has found its start.
    pub position: Option<i64>,
    /// The leader epoch of that position.
    pub epoch: i32,
    /// The subscriptions that read the log by themselves, by id. After a truncation, each has the
    /// offset that its cursor has to move back to.
    pub lagging: HashMap<u64, Option<i64>>,
}

/// The queue groups on stored events, in the whole cluster.
#[derive(Default)]
pub(crate) struct GroupFeeds {
    /// For each pattern of stored events, the number of members in each group.
    pub member_counts: HashMap<Arc<str>, HashMap<Arc<str>, usize>>,
    /// By pattern, the groups that have begun or ended since the feeds last changed.
    pub changed_groups: HashMap<Arc<str>, Vec<Arc<str>>>,
    /// Whether a pattern has got its first group or lost its last one since then.
    pub have_patterns_changed: bool,
    /// The patterns and topics that had groups when the feeds last changed.
    pub followed_topics: HashSet<(Arc<str>, Arc<str>)>,
    pub feeds: HashMap<PartitionId, DispatchedFeed>,
}

/// A feed, whose task runs only at the partition's leader.
pub(crate) struct DispatchedFeed {
    pub feed: WithTask<GroupFeed>,
    /// The leader epoch of the task. `None` if this node does not lead the partition.
    pub led_epoch: Option<i32>,
}

/// This node's copy of the groups' progress in one partition.
pub(crate) struct GroupFeed {
    pub source: StoredPartition,
    /// Taken after the table's lock. It has an entry for each group with a member.
    pub progress: Mutex<PartitionProgress>,
    /// Wakes the dispatcher, which has to start a new group.
    pub group_added: Notify,
}

impl<T> Drop for WithTask<T> {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl Subscriber {
    /// The id of the subscription or interest at its node. A group's member has one id for both.
    pub(crate) fn id(&self) -> u64 {
        match self {
            Subscriber::Local(subscription) => subscription.id,
            Subscriber::Remote(_, interest, _) => interest.id,
        }
    }

    pub(crate) fn turns(&self) -> &Turns {
        match self {
            Subscriber::Local(subscription) => &subscription.turns,
            Subscriber::Remote(.., turns) => turns,
        }
    }

    pub(crate) fn identity(&self) -> &Identity {
        match self {
            Subscriber::Local(subscription) => &subscription.client.identity,
            Subscriber::Remote(_, interest, _) => &interest.identity,
        }
    }

    /// The subscriber's connection.
    pub(crate) fn connection(&self, local_node: i32) -> Peer {
        match self {
            Subscriber::Local(subscription) => Peer {
                node: local_node,
                id: subscription.client.id,
            },
            Subscriber::Remote(node, interest, _) => Peer {
                node: *node,
                id: interest.client,
            },
        }
    }

    pub(crate) fn as_local(&self) -> Option<&Arc<Subscription>> {
        if let Subscriber::Local(subscription) = self {
            Some(subscription)
        } else {
            None
        }
    }

    /// The node, if it is another one.
    pub(crate) fn remote_node(&self) -> Option<i32> {
        if let Subscriber::Remote(node, ..) = self {
            Some(*node)
        } else {
            None
        }
    }
}

impl RoutingTable {
    /// The topic that stores the messages of a subject, or else the empty name.
    pub(crate) fn topic_of(&self, subject: &str) -> &str {
        match self.streams.find(subject) {
            Some(stream) => &stream.name,
            None => self.services.topic_of(subject),
        }
    }

    /// Whether messages get to a node, which may be this one.
    pub(crate) fn is_reachable(&self, node: i32) -> bool {
        self.remote_nodes
            .get(&node)
            .is_none_or(|remote_node| !remote_node.is_unreachable)
    }

    pub(crate) fn mark_unreachable(&mut self, node: i32) {
        if let Some(remote_node) = self.remote_nodes.get_mut(&node) {
            remote_node.is_unreachable = true;
        }
    }

    /// The subject patterns that overlap `filter`, of the services that store their messages in a
    /// topic.
    pub(crate) fn stored_patterns_overlapping<'a>(
        services: &'a Services,
        filter: &'a str,
    ) -> impl Iterator<Item = &'a Arc<str>> {
        let stored = services
            .iter()
            .filter(|(_, mode)| matches!(mode, Mode::Bound(_)));
        stored
            .map(|(pattern, _)| pattern)
            .filter(move |pattern| subjects::overlap(pattern, filter))
    }
}
