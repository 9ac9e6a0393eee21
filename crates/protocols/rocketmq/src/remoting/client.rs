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
use gateway::{Gateway, Place};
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

/// How clients reach a listener.
pub(crate) struct Door {
    /// The address in routes.
    pub advertised: String,
    /// The address in messages and ids, which have no room for a name.
    pub host: SocketAddrV4,
}

/// A request of the broker that waits for the connection's task.
pub(crate) type Notice = (Bytes, OwnedSemaphorePermit);

pub(crate) struct Client {
    pub directory: Arc<Directory>,
    pub door: Arc<Door>,
    /// Random, and known only to the nodes and to the readers of this client's requests.
    pub number: u64,
    pub address: SocketAddr,
    /// Its IP address as a text.
    pub host: String,
    pub state: Mutex<State>,
    /// Notified when a filter or a position has changed.
    pub changes: Notify,
    /// Turns for reading a message that has failed.
    pub send_backs: Semaphore,
    outlet: Outlet,
    notices: mpsc::UnboundedSender<Notice>,
    unsent: Arc<Semaphore>,
    items: Arc<Semaphore>,
}

#[derive(Default)]
pub(crate) struct State {
    pub groups: HashMap<Arc<str>, Membership>,
    pub producers: HashMap<Arc<str>, Producing>,
    /// By group and queue.
    pub cursors: HashMap<(Arc<str>, Place), Cursor>,
    /// For the groups that have cursors.
    pub as_reader: HashMap<Arc<str>, Listing>,
    /// A cursor may have an offset that is not stored.
    pub has_unstored: bool,
    pub as_requester: Option<Listing>,
}

/// Room for something that the node remembers.
pub(crate) type Items = (OwnedSemaphorePermit, Portion);

pub(crate) struct Membership {
    pub agent: Arc<RocketAgent>,
    /// The client's name of the group.
    pub asked: String,
    pub member: Member,
    pub filters: Filters,
    /// That of the subscription to each topic.
    pub versions: HashMap<Arc<str>, i64>,
    pub starts_at_time: bool,
    /// It has asked for locks, so it consumes in order.
    pub is_orderly: bool,
    pub heard: Duration,
    /// That of the members when the client was last told. `None` until the coordinator has this member.
    pub fingerprint: Option<u64>,
    pub items: Items,
    pub _listing: Listing,
}

pub(crate) struct Producing {
    pub agent: Arc<RocketAgent>,
    /// It has sent a half message, so it has a checker.
    pub is_proven: bool,
    pub heard: Duration,
    _items: Items,
    _listing: Listing,
}

pub(crate) struct Cursor {
    pub agent: Arc<RocketAgent>,
    /// The last offset that the client has committed.
    pub committed: Option<i64>,
    pub is_stored: bool,
    /// The group was moved here, and the client has not shown yet that it knows.
    pub moved: Option<i64>,
    /// The offset before a move forwards. A lite pull consumer commits it until it gets a new message.
    skipped: Option<i64>,
    /// The topic that the offsets belong to.
    pub topic: Option<TopicId>,
    /// The last recovery of the partition when the cursor was made, and the last one that a pull was checked against.
    pub recoveries: (i32, i32),
    /// The partition was recovered while the client read it, so its offsets may be those of other messages.
    pub is_outdated: bool,
    pub pulled: Option<Duration>,
    pub used: Duration,
    pub read_ahead: Option<Box<ReadAhead>>,
    _items: Items,
}

impl Client {
    pub(crate) fn new(
        directory: Arc<Directory>,
        door: Arc<Door>,
        address: SocketAddr,
        outlet: Outlet,
    ) -> (Arc<Client>, mpsc::UnboundedReceiver<Notice>) {
        let (notices, receiver) = mpsc::unbounded_channel();
        let client = Client {
            number: directory.gateway.env().random.next_u64(),
            directory,
            door,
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

    /// The same with the answer. Returns `None` if there was no room to keep it so long.
    pub(crate) async fn hold(&self, answer: Frame) -> Option<Frame> {
        if poll_fn(|context| Poll::Ready(self.outlet.has_room(context))).await {
            return Some(answer);
        }
        let own = self.unsent.try_acquire_many(len32(answer.body.len()));
        let mut shared = self.directory.gateway.budget().deliveries().room();
        let kept = (own.is_ok() && shared.try_count(answer.body.len())).then_some(answer);
        self.until_room().await;
        kept
    }

    /// Sends a request of the broker, from any task. Returns false if too much is unsent.
    pub(crate) fn notify(&self, frame: Bytes) -> bool {
        let room = self.unsent.clone().try_acquire_many_owned(len32(frame.len() + ITEM_BYTES));
        room.is_ok_and(|room| self.notices.send((frame, room)).is_ok())
    }

    /// The same for the reply to one of its requests, which counts against the node's budget.
    pub(crate) fn pass_reply(&self, frame: &[u8]) -> bool {
        let is_first = self.unsent.available_permits() == UNSENT_BYTES_MAX;
        let counted = self.directory.gateway.budget().deliveries().admit_reply(frame, is_first);
        counted.is_some_and(|it| self.notify(it))
    }

    /// Room for something of so many bytes.
    pub(crate) fn items(&self, agent: &RocketAgent, bytes: usize) -> Result<Items> {
        let count = 1 + bytes / ITEM_BYTES;
        let own = self.items.clone().try_acquire_many_owned(len32(count));
        let own =
            own.map_err(|_| Code::Busy.at_limit("this connection has too many groups and queues"))?;
        let shared = self.directory.items.take(agent.caller(), count, ITEMS_MAX);
        Ok((
            own,
            shared.ok_or_else(|| {
                Code::Busy.at_limit(
                    "the clients of this node, or of this user, have too many groups and queues",
                )
            })?,
        ))
    }

    /// Memory for a pull that may wait. Beyond its first ones, a connection needs room in the budget.
    pub(crate) fn reserve(&self, agent: &RocketAgent, bytes: usize) -> Result<Grant> {
        let budget = self.directory.gateway.budget();
        let mut grant = budget.grant_for(budget.payer(agent.caller(), "remoting"));
        match CLIENT_ITEMS_MAX - self.items.available_permits() < FREE_ITEMS
            || grant.try_keep(bytes)
        {
            true => Ok(grant),
            false => Err(Code::Busy
                .at_limit("waiting pulls have used up their part of queued.max.request.bytes")),
        }
    }

    /// Notes that the client can be asked about the transactions of a producer group.
    pub(crate) fn produces(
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
            Producing { agent: agent.clone(), is_proven, heard, _items, _listing },
        );
        Ok(())
    }

    /// Changes the cursor of a group in a queue. The caller's rights are checked.
    pub(crate) fn with_cursor<T>(
        self: &Arc<Client>,
        agent: &Arc<RocketAgent>,
        key: (&Arc<str>, &Place),
        change: impl FnOnce(&mut Cursor) -> T,
    ) -> Result<T> {
        let topic = self.directory.gateway.image().topic(&key.1.0).map(|it| it.id);
        let recovery = topic.map_or(0, |it| agent.last_recovery(it, key.1.1));
        let state = &mut *self.state.lock();
        let used = self.directory.now();
        let cursor = match state.cursors.entry((key.0.clone(), key.1.clone())) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(free) => {
                let committed = None;
                let moved = None;
                let skipped = None;
                let pulled = None;
                let _items = self.items(agent, 0)?;
                state
                    .as_reader
                    .entry(key.0.clone())
                    .or_insert_with(|| self.directory.list(self, Role::Reader(key.0.clone())));
                free.insert(Cursor {
                    agent: agent.clone(),
                    committed,
                    is_stored: true,
                    moved,
                    skipped,
                    topic,
                    recoveries: (recovery, 0),
                    is_outdated: false,
                    pulled,
                    used,
                    read_ahead: None,
                    _items,
                })
            }
        };

        // The client knows nothing of a topic that was deleted and created anew.
        if topic.is_some_and(|now| cursor.topic.replace(now).is_some_and(|before| before != now)) {
            cursor.move_to(0);
            cursor.recoveries = (recovery, recovery);
        }

        cursor.is_outdated =
            cursor.pulled.is_some() && recovery > cursor.recoveries.0.max(cursor.recoveries.1);
        cursor.agent = agent.clone();
        cursor.used = used;
        let outcome = change(cursor);
        state.has_unstored |= !cursor.is_stored;
        Ok(outcome)
    }

    /// Tells the client if the members of its group are not those that it was last told of.
    pub(crate) fn members_are(&self, group: &str, fingerprint: u64) {
        if let Some(membership) = self.state.lock().groups.get_mut(group)
            && membership.fingerprint.replace(fingerprint) != Some(fingerprint)
        {
            self.notify(
                Frame::new(MEMBERS_CHANGED).with("consumerGroup", &membership.asked).notice(),
            );
        }
    }

    /// Makes the next pull of each queue send the client to another offset.
    pub(crate) fn move_to(&self, group: &Arc<str>, offsets: &[(Place, i64)]) {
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
    /// A commit of the old offset may have overtaken the move, so the new one is stored once more.
    pub(crate) fn move_to(&mut self, offset: i64) {
        self.skipped = self.committed.filter(|it| *it < offset);
        self.moved = Some(offset);
        self.committed = Some(offset);
        self.is_stored = false;
    }

    /// Notes an offset to store, unless the client has yet to follow a move. Older clients take 10 seconds for that.
    pub(crate) fn commit(&mut self, offset: i64) {
        self.moved.take_if(|it| *it == offset);
        if self.moved.is_none() && !self.is_outdated && self.skipped != Some(offset) && offset >= 0
        {
            self.committed = Some(offset);
            self.is_stored = false;
            self.skipped = None;
        }
    }
}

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
    /// It has sent a request that wants a reply.
    Requester(u64),
    /// It has sent a heartbeat for a group.
    Consumer(Arc<str>),
    /// It pulls or commits for a group, perhaps before its first heartbeat.
    Reader(Arc<str>),
    Producer(Arc<str>),
}

/// An entry of the directory, until it is dropped.
pub(crate) struct Listing(pub(super) Arc<Directory>, Role, u64);

impl Drop for Listing {
    fn drop(&mut self) {
        let mut listed = self.0.listed.lock();
        if let Some(clients) = listed.get_mut(&self.1) {
            clients.remove(&self.2);
            if clients.is_empty() {
                listed.remove(&self.1);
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

    /// A client must not be listed twice in one role.
    pub(crate) fn list(self: &Arc<Directory>, client: &Arc<Client>, role: Role) -> Listing {
        self.listed
            .lock()
            .entry(role.clone())
            .or_default()
            .insert(client.number, Arc::downgrade(client));
        Listing(self.clone(), role, client.number)
    }

    pub(super) fn clients(&self, role: &Role) -> Vec<Arc<Client>> {
        self.listed
            .lock()
            .get(role)
            .into_iter()
            .flat_map(HashMap::values)
            .filter_map(Weak::upgrade)
            .collect()
    }
}
