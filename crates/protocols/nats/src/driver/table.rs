//! All that a router keeps under its one lock: connections, interests, other nodes, timers and feeds.
//!
//! Invariants:
//! - the router has every local subscription, and every interest of another node;
//! - `own` has one interest for each local member of a group, and one for each filter in `plain`, except for a timed subject
//!   that none of its subscribers may read;
//! - `inboxes` and `wanted` count interests.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use gateway::PartitionId;
use parking_lot::Mutex;
use subjects::service::{Mode, Services};
use subjects::{Owned, Peer, Router};
use tokio::task::AbortHandle;
use uuid::Uuid;

use super::clients::{ClientState, Subscription};
use super::inboxes::Inboxes;
use super::signal::{Identity, Interest};

#[derive(Default)]
pub(crate) struct Table {
    pub router: Router<Member>,
    pub clients: HashMap<u64, Arc<ClientState>>,
    /// The size of all local subscriptions.
    pub bytes: broker::security::Pool,
    /// For each filter of local subscriptions outside of groups: the id of its interest, and their number.
    pub plain: HashMap<Arc<str>, (u64, usize)>,
    pub own: HashMap<u64, Arc<Interest>>,
    /// It rises with each change of `own`.
    pub version: u64,
    /// The other live nodes.
    pub others: BTreeMap<i32, RemoteNode>,
    /// The owners of inboxes. They are tracked only on a broker with authentication.
    pub inboxes: Inboxes,
    /// Where clients reach this node.
    pub address: Option<String>,
    pub is_leaving: bool,
    /// The version of the metadata that the fields below, and `others`, follow.
    pub followed: Option<u64>,
    pub services: Arc<Services>,
    pub timers: HashMap<Arc<str>, WithTask<Timer>>,
    /// How many timers each principal has started.
    pub timer_counts: HashMap<Arc<str>, usize>,
    /// The patterns of stored events, each with the number of own interests in it.
    pub wanted: HashMap<Arc<str>, usize>,
    /// The patterns and topics that were followed when the feeds last changed.
    pub fed: HashSet<(Arc<str>, Arc<str>)>,
    pub feeds: HashMap<PartitionId, WithTask<Feed>>,
}

pub(crate) enum Member {
    Local(Arc<Subscription>),
    Remote(i32, Arc<Interest>),
}

/// What this node knows of another one.
#[derive(Default)]
pub(crate) struct RemoteNode {
    pub incarnation: Uuid,
    /// `None` until its table has come, and after a change was lost.
    pub version: Option<u64>,
    pub interests: HashMap<u64, Arc<Interest>>,
    pub address: Option<String>,
    /// The node has not answered a flush in time. Later flushes do not wait for it until it is heard again.
    pub is_silent: bool,
}

/// A timer or a feed with its task. Dropping this aborts the task.
pub(crate) struct WithTask<T>(pub Arc<T>, pub Option<AbortHandle>);

/// The timer of a subject with local subscribers.
pub(crate) struct Timer {
    pub subject: Arc<str>,
    pub pattern: Arc<str>,
    pub mode: Mode,
    pub principal: Arc<str>,
    pub last: Mutex<Option<Owned>>,
}

/// Follows one partition of stored events.
pub(crate) struct Feed {
    pub partition: PartitionId,
    /// The pattern of its service, and the topic of that.
    pub pattern: Arc<str>,
    pub topic: Arc<str>,
    /// Taken after the table's lock.
    pub progress: Mutex<Progress>,
}

#[derive(Default)]
pub(crate) struct Progress {
    /// All records below it are passed on. `None` until the feed has found its start.
    pub position: Option<i64>,
    /// The leader epoch of that position.
    pub epoch: i32,
    /// The subscriptions that read the log by themselves, by id. After a truncation, each has the offset that its cursor has to move
    /// back to.
    pub behind: HashMap<u64, Option<i64>>,
}

impl<T> Drop for WithTask<T> {
    fn drop(&mut self) {
        if let Some(task) = &self.1 {
            task.abort();
        }
    }
}

impl Member {
    pub(crate) fn who(&self) -> &Identity {
        match self {
            Member::Local(it) => &it.client.who,
            Member::Remote(_, it) => &it.who,
        }
    }

    /// Its connection. `here` is this node.
    pub(crate) fn client(&self, here: i32) -> Peer {
        match self {
            Member::Local(it) => Peer { node: here, id: it.client.id },
            Member::Remote(node, it) => Peer { node: *node, id: it.client },
        }
    }

    pub(crate) fn local(&self) -> Option<&Arc<Subscription>> {
        if let Member::Local(it) = self { Some(it) } else { None }
    }

    /// The node, if it is another one.
    pub(crate) fn remote(&self) -> Option<i32> {
        if let Member::Remote(node, _) = self { Some(*node) } else { None }
    }
}

impl Table {
    /// The patterns of stored events that a filter reaches.
    pub(crate) fn stored_in<'a>(
        services: &'a Services,
        filter: &'a str,
    ) -> impl Iterator<Item = &'a Arc<str>> {
        let stored = services.iter().filter(|it| matches!(it.1, Mode::Bound(_)));
        stored.map(|it| it.0).filter(move |pattern| subjects::overlap(pattern, filter))
    }
}
