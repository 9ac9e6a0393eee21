//! What a node remembers of its connections: the groups of each, where it stands in its queues, and a directory of all.
//!
//! Losing it loses no message. The client repeats all of it with its next heartbeat and its next commits.
//!
//! Lock order: the state of a client, then the directory.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::future::poll_fn;
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use broker::TopicId;
use broker::budget::Grant;
use broker::groups::member_list::{Filters, Member};
use broker::security::{Pool, Portion};
use bytes::Bytes;
use gateway::{Gateway, TopicAndPartition};
use listeners::{Counts, Limits, Outlet};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc};

use super::frame::{Frame, Head, len32};
use super::limits::{
    CLIENT_ITEMS_MAX, FREE_ITEMS, ITEM_BYTES, ITEMS_MAX, PARALLEL_MAX, READ_AHEAD_BYTES_MAX,
    UNSENT_BYTES_MAX,
};
use super::read_ahead::ReadAhead;
use super::refusal::{Code, Result};
use crate::agent::RocketAgent;

/// The request that tells a consumer to divide the queues again.
const MEMBERS_CHANGED: i16 = 40;

/// The addresses under which clients know a listener.
pub(crate) struct Endpoint {
    /// The address in routes.
    pub advertised: String,
    /// The address in messages and ids, which have no room for a name.
    pub host: SocketAddrV4,
}

/// A request of the broker that waits for the connection's task.
pub(crate) struct Notice {
    pub frame: Bytes,
    /// Counts the frame as unsent.
    _permit: OwnedSemaphorePermit,
}

/// One connection, as its handlers and other tasks see it.
pub(crate) struct Client {
    pub directory: Arc<Directory>,
    pub endpoint: Arc<Endpoint>,
    /// Random, and known only to the nodes and to the readers of this client's requests.
    pub number: u64,
    pub address: SocketAddr,
    /// The client's IP address as text.
    pub host: String,
    pub state: Mutex<State>,
    /// Notified when a filter or a position has changed.
    pub changes: Notify,
    /// Limits how many failed messages are read at a time, to be sent back for a retry.
    pub send_backs: Semaphore,
    outlet: Outlet,
    notices: mpsc::UnboundedSender<Notice>,
    unsent: Arc<Semaphore>,
    items: Arc<Semaphore>,
}

#[derive(Default)]
pub(crate) struct State {
    pub groups: HashMap<Arc<str>, Membership>,
    pub producers: HashMap<Arc<str>, ProducerMembership>,
    /// By group and queue.
    pub cursors: HashMap<(Arc<str>, TopicAndPartition), Cursor>,
    /// The client's entries in the directory, for the groups that have cursors.
    pub as_reader: HashMap<Arc<str>, DirectoryEntry>,
    /// A cursor may have an offset that is not stored.
    pub has_unstored: bool,
    pub as_requester: Option<DirectoryEntry>,
}

/// A reservation for state that the node keeps about a client. It counts until it is dropped.
pub(crate) struct StateReservation {
    _of_connection: OwnedSemaphorePermit,
    _of_node: Portion,
}

/// A client's membership in one consumer group.
pub(crate) struct Membership {
    pub agent: Arc<RocketAgent>,
    /// The client's name of the group.
    pub asked: String,
    pub member: Member,
    pub filters: Filters,
    /// The version of the subscription to each topic.
    pub versions: HashMap<Arc<str>, i64>,
    pub starts_at_time: bool,
    /// The client has asked for locks, so it consumes in order.
    pub is_orderly: bool,
    pub heard: Duration,
    /// The fingerprint of the group's members when the client was last told. `None` until the coordinator has this member.
    pub fingerprint: Option<u64>,
    pub items: StateReservation,
    pub _listing: DirectoryEntry,
}

/// A client's membership in one producer group.
pub(crate) struct ProducerMembership {
    pub agent: Arc<RocketAgent>,
    /// The client has sent a half message, so it has a transaction checker.
    pub is_proven: bool,
    pub heard: Duration,
    _items: StateReservation,
    _listing: DirectoryEntry,
}

/// A client's position in one queue, for one group.
pub(crate) struct Cursor {
    pub agent: Arc<RocketAgent>,
    /// The last offset that the client has committed.
    pub committed: Option<i64>,
    pub is_stored: bool,
    /// The offset that the group was moved to, until the client shows that it has followed.
    pub moved: Option<i64>,
    /// The offset before a move forwards. A lite pull consumer commits it until it gets a new message.
    skipped: Option<i64>,
    /// The topic that the offsets belong to.
    pub topic: Option<TopicId>,
    /// The partition's last recovery when the cursor was made.
    pub initial_recovery: i32,
    /// The last recovery that a pull was checked against.
    pub checked_recovery: i32,
    /// The partition was recovered while the client read it, so its offsets may be those of other messages.
    pub is_outdated: bool,
    pub pulled: Option<Duration>,
    pub used: Duration,
    pub read_ahead: Option<Box<ReadAhead>>,
    _items: StateReservation,
}

impl Client {
    pub(crate) fn new(
        directory: Arc<Directory>,
        endpoint: Arc<Endpoint>,
        address: SocketAddr,
        outlet: Outlet,
    ) -> (Arc<Client>, mpsc::UnboundedReceiver<Notice>) {
        let (notices, receiver) = mpsc::unbounded_channel();
        let client = Client {
            number: directory.gateway.env().random.next_u64(),
            directory,
            endpoint,
            address,
            host: address.ip().to_canonical().to_string(),
            state: Mutex::default(),
            changes: Notify::new(),
            send_backs: Semaphore::new(PARALLEL_MAX),
            outlet,
            notices,
            unsent: Arc::new(Semaphore::new(UNSENT_BYTES_MAX)),
            items: Arc::new(Semaphore::new(CLIENT_ITEMS_MAX)),
        };
        (Arc::new(client), receiver)
    }

    /// Writes the answer to a request. Only the connection's task may call this.
    pub(crate) fn answer(&self, to: Head, outcome: Result<Frame>) {
        let is_hidden =
            to.hides_refusals && outcome.as_ref().is_err_and(|it| it.code != Code::NotFound);
        let frame = outcome.unwrap_or_else(|refusal| {
            tracing::debug!(peer = %self.address, code = ?refusal.code, refusal.remark, "RocketMQ request refused");
            refusal.into()
        });
        if !to.is_one_way() && !is_hidden {
            self.outlet.write(|out| frame.answer(to, out.tail()));
        }
    }

    /// Waits until the connection can take an answer with messages.
    pub(crate) async fn until_room(&self) {
        poll_fn(
            |context| if self.outlet.has_room(context) { Poll::Ready(()) } else { Poll::Pending },
        )
        .await;
    }

    /// Keeps an answer until the connection can take it. Returns `None` if there was no memory to keep it so long.
    pub(crate) async fn hold(&self, answer: Frame) -> Option<Frame> {
        if poll_fn(|context| Poll::Ready(self.outlet.has_room(context))).await {
            return Some(answer);
        }

        let own = self.unsent.try_acquire_many(len32(answer.body.len()));
        let mut shared = self.directory.gateway.budget().deliveries().room();
        let has_memory = own.is_ok() && shared.try_count(answer.body.len());
        // Without memory, the answer is dropped before the wait.
        let kept = has_memory.then_some(answer);
        self.until_room().await;
        kept
    }

    /// Sends a request of the broker, from any task. Returns false if too much is unsent.
    pub(crate) fn notify(&self, frame: Bytes) -> bool {
        let bytes = len32(frame.len() + ITEM_BYTES);
        let Ok(_permit) = self.unsent.clone().try_acquire_many_owned(bytes) else { return false };
        self.notices.send(Notice { frame, _permit }).is_ok()
    }

    /// Sends the client a reply to one of its request messages, from any task. The reply counts against the node's budget.
    /// Returns false if there is no room for it.
    pub(crate) fn pass_reply(&self, frame: &[u8]) -> bool {
        let is_first = self.unsent.available_permits() == UNSENT_BYTES_MAX;
        let counted = self.directory.gateway.budget().deliveries().admit_reply(frame, is_first);
        counted.is_some_and(|it| self.notify(it))
    }

    /// Reserves room for `bytes` of state about this client, within the limits of the connection, the user and the node.
    pub(crate) fn items(&self, agent: &RocketAgent, bytes: usize) -> Result<StateReservation> {
        let count = 1 + bytes / ITEM_BYTES;
        let Ok(_of_connection) = self.items.clone().try_acquire_many_owned(len32(count)) else {
            return Err(Code::Busy.at_limit("this connection has too many groups and queues"));
        };
        let Some(_of_node) = self.directory.items.take(agent.caller(), count, ITEMS_MAX) else {
            return Err(Code::Busy.at_limit(
                "the clients of this node, or of this user, have too many groups and queues",
            ));
        };
        Ok(StateReservation { _of_connection, _of_node })
    }

    /// Reserves memory for a pull that may wait. A connection needs room in the budget once it holds `FREE_ITEMS` items.
    pub(crate) fn reserve(&self, agent: &RocketAgent, bytes: usize) -> Result<Grant> {
        let budget = self.directory.gateway.budget();
        let mut grant = budget.grant_for(budget.payer(agent.caller(), "remoting"));
        let items_held = CLIENT_ITEMS_MAX - self.items.available_permits();
        if items_held < FREE_ITEMS || grant.try_keep(bytes) {
            return Ok(grant);
        }
        Err(Code::Busy
            .at_limit("waiting pulls have used up their part of queued.max.request.bytes"))
    }

    /// Notes that the client can be asked about the transactions of a producer group.
    pub(crate) fn note_producer(
        self: &Arc<Client>,
        agent: &Arc<RocketAgent>,
        group: &str,
        is_proven: bool,
    ) -> Result<()> {
        let mut state = self.state.lock();
        let heard = self.directory.now();
        if let Some(known) = state.producers.get_mut(group) {
            known.agent = agent.clone();
            known.heard = heard;
            known.is_proven |= is_proven;
            return Ok(());
        }

        let _items = self.items(agent, group.len())?;
        let _listing = self.directory.list(self, Role::Producer(group.into()));
        state.producers.insert(
            group.into(),
            ProducerMembership { agent: agent.clone(), is_proven, heard, _items, _listing },
        );
        Ok(())
    }

    /// Changes the cursor of a group in a queue, and creates it if necessary. Permissions must have been checked before.
    pub(crate) fn with_cursor<T>(
        self: &Arc<Client>,
        agent: &Arc<RocketAgent>,
        group: &Arc<str>,
        place: &TopicAndPartition,
        change: impl FnOnce(&mut Cursor) -> T,
    ) -> Result<T> {
        let (topic_name, queue) = place;
        let topic = self.directory.gateway.image().topic(topic_name).map(|it| it.id);
        let recovery = topic.map_or(0, |id| agent.last_recovery(id, *queue));

        let state = &mut *self.state.lock();
        let now = self.directory.now();
        let cursor = match state.cursors.entry((group.clone(), place.clone())) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(free) => {
                let _items = self.items(agent, 0)?;
                state
                    .as_reader
                    .entry(group.clone())
                    .or_insert_with(|| self.directory.list(self, Role::Reader(group.clone())));
                free.insert(Cursor {
                    agent: agent.clone(),
                    committed: None,
                    is_stored: true,
                    moved: None,
                    skipped: None,
                    topic,
                    initial_recovery: recovery,
                    checked_recovery: 0,
                    is_outdated: false,
                    pulled: None,
                    used: now,
                    read_ahead: None,
                    _items,
                })
            }
        };

        // The client does not know that its topic was deleted and created anew.
        if let Some(current) = topic
            && let Some(previous) = cursor.topic.replace(current)
            && previous != current
        {
            cursor.move_to(0);
            cursor.initial_recovery = recovery;
            cursor.checked_recovery = recovery;
        }

        let known_recovery = cursor.initial_recovery.max(cursor.checked_recovery);
        cursor.is_outdated = cursor.pulled.is_some() && recovery > known_recovery;
        cursor.agent = agent.clone();
        cursor.used = now;

        let outcome = change(cursor);
        state.has_unstored |= !cursor.is_stored;
        Ok(outcome)
    }

    /// Tells the client if the members of its group are not those that it was last told of.
    pub(crate) fn note_members(&self, group: &str, fingerprint: u64) {
        if let Some(membership) = self.state.lock().groups.get_mut(group)
            && membership.fingerprint.replace(fingerprint) != Some(fingerprint)
        {
            self.notify(
                Frame::new(MEMBERS_CHANGED).with("consumerGroup", &membership.asked).notice(),
            );
        }
    }

    /// Makes the next pull of each queue send the client to another offset.
    pub(crate) fn move_to(&self, group: &Arc<str>, offsets: &[(TopicAndPartition, i64)]) {
        let mut state = self.state.lock();
        for (place, offset) in offsets {
            if let Some(cursor) = state.cursors.get_mut(&(group.clone(), place.clone())) {
                cursor.move_to(*offset);
                state.has_unstored = true;
            }
        }
        self.changes.notify_waiters();
    }
}

impl Cursor {
    /// Moves the cursor to an offset, to which the next pull sends the client.
    ///
    /// A commit of the old offset may have overtaken the move, so the new one is stored once more.
    pub(crate) fn move_to(&mut self, offset: i64) {
        self.skipped = self.committed.filter(|it| *it < offset);
        self.moved = Some(offset);
        self.committed = Some(offset);
        self.is_stored = false;
    }

    /// Notes an offset to store, unless the client has yet to follow a move. Older clients take 10 seconds for that.
    pub(crate) fn commit(&mut self, offset: i64) {
        if self.moved == Some(offset) {
            self.moved = None;
        }

        let is_stale = self.moved.is_some() || self.is_outdated || self.skipped == Some(offset);
        if !is_stale && offset >= 0 {
            self.committed = Some(offset);
            self.is_stored = false;
            self.skipped = None;
        }
    }
}

/// The Remoting connections of a node by their roles, and the limits that they share.
pub(crate) struct Directory {
    pub gateway: Arc<Gateway>,
    /// Room for what the node remembers of its clients.
    pub items: Pool,
    pub connections: Arc<Counts>,
    /// The bytes left for messages that are read ahead.
    pub read_ahead_room: Arc<Semaphore>,
    listed: Mutex<HashMap<Role, HashMap<u64, Weak<Client>>>>,
}

/// Why a connection is in the directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Role {
    /// The client has sent a request that wants a reply.
    Requester(u64),
    /// The client has sent a heartbeat for a group.
    Consumer(Arc<str>),
    /// The client pulls or commits for a group, perhaps before its first heartbeat.
    Reader(Arc<str>),
    Producer(Arc<str>),
}

/// An entry of the directory, until it is dropped.
pub(crate) struct DirectoryEntry {
    directory: Arc<Directory>,
    role: Role,
    client_number: u64,
}

impl Drop for DirectoryEntry {
    fn drop(&mut self) {
        let mut listed = self.directory.listed.lock();
        if let Some(clients) = listed.get_mut(&self.role) {
            clients.remove(&self.client_number);
            if clients.is_empty() {
                listed.remove(&self.role);
            }
        }
    }
}

impl Directory {
    pub(crate) fn new(gateway: Arc<Gateway>) -> Directory {
        let read_ahead_bytes =
            READ_AHEAD_BYTES_MAX.min(usize::try_from(gateway.budget().total() / 8).unwrap_or(0));
        Directory {
            gateway: gateway.clone(),
            items: Pool::default(),
            connections: Counts::new("remoting", move |_| Limits::of(&gateway.config()), None),
            read_ahead_room: Arc::new(Semaphore::new(read_ahead_bytes)),
            listed: Mutex::default(),
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.gateway.env().clock.monotonic()
    }

    /// Lists a client under a role until the result is dropped. A client must not be listed twice in one role.
    pub(crate) fn list(self: &Arc<Directory>, client: &Arc<Client>, role: Role) -> DirectoryEntry {
        self.listed
            .lock()
            .entry(role.clone())
            .or_default()
            .insert(client.number, Arc::downgrade(client));
        DirectoryEntry { directory: self.clone(), role, client_number: client.number }
    }

    /// The connected clients that are listed under a role.
    pub(super) fn clients(&self, role: &Role) -> Vec<Arc<Client>> {
        let listed = self.listed.lock();
        let Some(clients) = listed.get(role) else { return Vec::new() };
        clients.values().filter_map(Weak::upgrade).collect()
    }
}
