//! What a node remembers of its connections: the groups of each, its positions in its queues, and a
//! registry of all.
//!
//! Losing it loses no message. The client repeats all of it with its next heartbeat and its next
//! commits.
//!
//! Lock order: the state of a client, then the registry.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::future::poll_fn;
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use broker::TopicId;
use broker::budget::RequestReservation;
use broker::groups::member_list::{Filters, Member};
use broker::security::{PoolReservation, ResourcePool};
use bytes::Bytes;
use gateway::{Gateway, TopicAndPartition};
use listeners::{ConnectionCounter, ConnectionLimits, ConnectionWriter};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc};

use super::error::{Code, Result};
use super::frame::{Frame, RequestHead, len32};
use super::limits::{
    CLIENT_ITEMS_MAX, FREE_ITEMS, ITEM_BYTES, ITEMS_MAX, PARALLEL_MAX, READ_AHEAD_BYTES_MAX,
    UNSENT_BYTES_MAX,
};
use super::read_ahead::ReadAhead;
use crate::agent::RocketAgent;
use crate::driver::rpc::CheckerSupport;

/// The request that tells a consumer to divide the queues again.
const MEMBERS_CHANGED: i16 = 40;

/// The addresses under which clients know a listener.
pub(crate) struct Endpoint {
    /// The address in routes.
    pub advertised: String,
    /// The address in messages and ids, which cannot hold a host name.
    pub host: SocketAddrV4,
}

/// A request of the broker that waits for the connection's task.
pub(crate) struct BrokerRequest {
    pub frame: Bytes,
    /// Counts the frame as unsent.
    _permit: OwnedSemaphorePermit,
}

/// One connection, as its handlers and other tasks see it.
pub(crate) struct Client {
    pub registry: Arc<ClientRegistry>,
    pub listener_address: Arc<Endpoint>,
    /// Random, and known only to the nodes and to the readers of this client's requests.
    pub connection_id: u64,
    pub address: SocketAddr,
    /// The client's IP address as text.
    pub host: String,
    pub state: Mutex<ClientState>,
    /// Notified when a filter or a position has changed.
    pub state_changed: Notify,
    /// Limits how many failed messages are read at a time, to be sent back for a retry.
    pub send_back_permits: Semaphore,
    writer: ConnectionWriter,
    broker_requests: mpsc::UnboundedSender<BrokerRequest>,
    unsent_byte_permits: Arc<Semaphore>,
    state_permits: Arc<Semaphore>,
}

#[derive(Default)]
pub(crate) struct ClientState {
    pub groups: HashMap<Arc<str>, Membership>,
    pub producers: HashMap<Arc<str>, ProducerMembership>,
    /// By group and queue.
    pub cursors: HashMap<(Arc<str>, TopicAndPartition), Cursor>,
    /// The client's entries in the registry, for the groups that have cursors.
    pub reader_entries: HashMap<Arc<str>, RegistryEntry>,
    /// A cursor may have an offset that is not stored.
    pub has_unflushed_offsets: bool,
    pub requester_entry: Option<RegistryEntry>,
}

/// A reservation for state that the node keeps about a client. It counts until it is dropped.
pub(crate) struct StateReservation {
    _connection_permit: OwnedSemaphorePermit,
    _node_permit: PoolReservation,
}

/// A client's membership in one consumer group.
pub(crate) struct Membership {
    pub agent: Arc<RocketAgent>,
    /// The client's name of the group.
    pub client_group_name: String,
    pub member: Member,
    pub filters: Filters,
    /// The version of the subscription to each topic.
    pub subscription_versions: HashMap<Arc<str>, i64>,
    pub starts_from_timestamp: bool,
    /// The client has asked for locks, so it consumes in order.
    pub is_orderly: bool,
    pub last_heartbeat: Duration,
    /// The fingerprint of the group's members when the client was last told. `None` until the
    /// coordinator has this member.
    pub members_hash: Option<u64>,
    pub reservation: StateReservation,
    pub _registry_entry: RegistryEntry,
}

/// A client's membership in one producer group.
pub(crate) struct ProducerMembership {
    pub agent: Arc<RocketAgent>,
    /// The client has sent a half message, so it has a transaction checker.
    pub has_checker: bool,
    pub last_heartbeat: Duration,
    _reservation: StateReservation,
    _registry_entry: RegistryEntry,
}

/// A client's position in one queue, for one group.
pub(crate) struct Cursor {
    pub agent: Arc<RocketAgent>,
    /// The last offset that the client has committed.
    pub committed: Option<i64>,
    pub is_flushed: bool,
    /// The offset that the group was reset to, until the client shows that it has followed.
    pub pending_reset: Option<i64>,
    /// The offset before a reset forwards. A lite pull consumer commits it until it gets a new
    /// message.
    offset_before_reset: Option<i64>,
    /// The topic that the offsets belong to.
    pub topic_id: Option<TopicId>,
    /// The last leader epoch that may have truncated the partition, when the cursor was made.
    pub initial_truncation_epoch: i32,
    /// The last such epoch that a pull was checked against.
    pub checked_truncation_epoch: i32,
    /// The partition was truncated while the client read it, so its offsets may be those of other
    /// messages.
    pub may_have_diverged: bool,
    pub last_pull_at: Option<Duration>,
    pub last_used_at: Duration,
    pub read_ahead: Option<Box<ReadAhead>>,
    _reservation: StateReservation,
}

impl Client {
    /// Creates the state of a new Remoting connection. Also returns the receiver of the requests
    /// that the broker sends to this client.
    pub(crate) fn new(
        registry: Arc<ClientRegistry>,
        listener_address: Arc<Endpoint>,
        address: SocketAddr,
        writer: ConnectionWriter,
    ) -> (Arc<Client>, mpsc::UnboundedReceiver<BrokerRequest>) {
        let (broker_requests, receiver) = mpsc::unbounded_channel();
        let client = Client {
            connection_id: registry.gateway.env().random.next_u64(),
            registry,
            listener_address,
            address,
            host: address.ip().to_canonical().to_string(),
            state: Mutex::default(),
            state_changed: Notify::new(),
            send_back_permits: Semaphore::new(PARALLEL_MAX),
            writer,
            broker_requests,
            unsent_byte_permits: Arc::new(Semaphore::new(UNSENT_BYTES_MAX)),
            state_permits: Arc::new(Semaphore::new(CLIENT_ITEMS_MAX)),
        };
        (Arc::new(client), receiver)
    }

    /// Writes the response to a request, unless the request is one-way. Only the connection's task
    /// may call this.
    pub(crate) fn respond(&self, request_head: RequestHead, outcome: Result<Frame>) {
        // Some clients misread an error as a valid response. They get none, time out and retry.
        // `NotFound` is a valid response.
        let is_suppressed = request_head.suppresses_errors
            && outcome
                .as_ref()
                .is_err_and(|error| error.code != Code::NotFound);
        let frame = outcome.unwrap_or_else(|error| {
            tracing::debug!(peer = %self.address, code = ?error.code, refusal.remark = error.remark, "RocketMQ request refused");
            error.into()
        });
        if !request_head.is_one_way() && !is_suppressed {
            self.writer
                .write(|out| frame.answer(request_head, out.tail()));
        }
    }

    /// Waits until the connection's write buffer can take a response with messages.
    pub(crate) async fn wait_until_writable(&self) {
        poll_fn(|context| {
            if self.writer.has_send_capacity(context) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    /// Holds a response until the connection's write buffer has space, and then returns it. Its
    /// memory is charged to the connection and the node meanwhile.
    ///
    /// Without that memory, the response is dropped, and this returns `None` after the same wait.
    pub(crate) async fn hold_until_writable(&self, response: Frame) -> Option<Frame> {
        if poll_fn(|context| Poll::Ready(self.writer.has_send_capacity(context))).await {
            return Some(response);
        }

        let connection_permit = self
            .unsent_byte_permits
            .try_acquire_many(len32(response.body.len()));
        let mut node_reservation = self
            .registry
            .gateway
            .budget()
            .deliveries()
            .new_reservation();
        let has_memory =
            connection_permit.is_ok() && node_reservation.try_resize(response.body.len());
        // Without memory, the response is dropped before the wait.
        let retained = has_memory.then_some(response);
        self.wait_until_writable().await;
        retained
    }

    /// Sends a request of the broker, from any task. Returns false if too much is unsent.
    pub(crate) fn send_request(&self, frame: Bytes) -> bool {
        let bytes = len32(frame.len() + ITEM_BYTES);
        let Ok(_permit) = self
            .unsent_byte_permits
            .clone()
            .try_acquire_many_owned(bytes)
        else {
            return false;
        };
        self.broker_requests
            .send(BrokerRequest { frame, _permit })
            .is_ok()
    }

    /// Sends the client a reply to one of its request messages, from any task. The reply counts
    /// against the node's memory budget. Returns false if there is no memory for it.
    pub(crate) fn send_reply(&self, frame: &[u8]) -> bool {
        let is_first = self.unsent_byte_permits.available_permits() == UNSENT_BYTES_MAX;
        let counted = self
            .registry
            .gateway
            .budget()
            .deliveries()
            .try_copy_reply(frame, is_first);
        counted.is_some_and(|frame| self.send_request(frame))
    }

    /// Reserves `bytes` of memory for state about this client, within the limits of the connection,
    /// the user and the node. The limits count items of `ITEM_BYTES` each, and a reservation takes
    /// at least one.
    pub(crate) fn reserve_state(
        &self,
        agent: &RocketAgent,
        bytes: usize,
    ) -> Result<StateReservation> {
        let item_count = 1 + bytes / ITEM_BYTES;
        let Ok(_connection_permit) = self
            .state_permits
            .clone()
            .try_acquire_many_owned(len32(item_count))
        else {
            return Err(Code::Busy.limit_error("this connection has too many groups and queues"));
        };
        let Some(_node_permit) =
            self.registry
                .state_pool
                .take(agent.caller(), item_count, ITEMS_MAX)
        else {
            return Err(Code::Busy.limit_error(
                "the clients of this node, or of this user, have too many groups and queues",
            ));
        };
        Ok(StateReservation {
            _connection_permit,
            _node_permit,
        })
    }

    /// Reserves memory for a pull, RocketMQ's fetch request, which may long-poll.
    ///
    /// A connection with little state, fewer than `FREE_ITEMS` entries for its groups, queues and
    /// pulls, gets an empty reservation. So ordinary consumers go on while the node's memory budget
    /// is used up.
    pub(crate) fn reserve_pull_memory(
        &self,
        agent: &RocketAgent,
        bytes: usize,
    ) -> Result<RequestReservation> {
        let budget = self.registry.gateway.budget();
        let mut grant =
            budget.request_reservation_for(budget.quota_owner(agent.caller(), "remoting"));
        let items_in_use = CLIENT_ITEMS_MAX - self.state_permits.available_permits();
        if items_in_use < FREE_ITEMS || grant.try_reserve_long_lived(bytes) {
            return Ok(grant);
        }
        Err(Code::Busy
            .limit_error("waiting pulls have used up their part of queued.max.request.bytes"))
    }

    /// Registers or refreshes the client as a member of a producer group, so that it can get that
    /// group's transaction checks.
    pub(crate) fn register_producer(
        self: &Arc<Client>,
        agent: &Arc<RocketAgent>,
        group: &str,
        support: CheckerSupport,
    ) -> Result<()> {
        let has_checker = support == CheckerSupport::Confirmed;
        let mut state = self.state.lock();
        let now = self.registry.now();
        if let Some(membership) = state.producers.get_mut(group) {
            membership.agent = agent.clone();
            membership.last_heartbeat = now;
            membership.has_checker |= has_checker;
            return Ok(());
        }

        let _reservation = self.reserve_state(agent, group.len())?;
        let _registry_entry = self.registry.register(self, Role::Producer(group.into()));
        state.producers.insert(
            group.into(),
            ProducerMembership {
                agent: agent.clone(),
                has_checker,
                last_heartbeat: now,
                _reservation,
                _registry_entry,
            },
        );
        Ok(())
    }

    /// Runs `update` on the cursor, this client's position in a partition for one group, and
    /// creates the cursor if necessary. Before that, it detects whether the topic was recreated or
    /// its log was truncated. Permissions must have been checked before.
    pub(crate) fn with_cursor<T>(
        self: &Arc<Client>,
        agent: &Arc<RocketAgent>,
        group: &Arc<str>,
        topic_partition: &TopicAndPartition,
        update: impl FnOnce(&mut Cursor) -> T,
    ) -> Result<T> {
        let (topic_name, partition_index) = topic_partition;
        let topic_id = self
            .registry
            .gateway
            .image()
            .topic(topic_name)
            .map(|topic| topic.id);
        // The last leader epoch in which the partition may have lost the end of its log, or 0.
        let truncation_epoch =
            topic_id.map_or(0, |id| agent.last_truncation_epoch(id, *partition_index));

        let state = &mut *self.state.lock();
        let now = self.registry.now();
        let cursor = match state
            .cursors
            .entry((group.clone(), topic_partition.clone()))
        {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(vacant) => {
                let _reservation = self.reserve_state(agent, 0)?;
                state
                    .reader_entries
                    .entry(group.clone())
                    .or_insert_with(|| self.registry.register(self, Role::Reader(group.clone())));
                vacant.insert(Cursor {
                    agent: agent.clone(),
                    committed: None,
                    is_flushed: true,
                    pending_reset: None,
                    offset_before_reset: None,
                    topic_id,
                    initial_truncation_epoch: truncation_epoch,
                    checked_truncation_epoch: 0,
                    may_have_diverged: false,
                    last_pull_at: None,
                    last_used_at: now,
                    read_ahead: None,
                    _reservation,
                })
            }
        };

        // The client does not know that its topic was deleted and created anew.
        if let Some(current) = topic_id
            && let Some(previous) = cursor.topic_id.replace(current)
            && previous != current
        {
            cursor.reset_to(0);
            cursor.initial_truncation_epoch = truncation_epoch;
            cursor.checked_truncation_epoch = truncation_epoch;
        }

        let seen_truncation_epoch = cursor
            .initial_truncation_epoch
            .max(cursor.checked_truncation_epoch);
        cursor.may_have_diverged =
            cursor.last_pull_at.is_some() && truncation_epoch > seen_truncation_epoch;
        cursor.agent = agent.clone();
        cursor.last_used_at = now;

        let outcome = update(cursor);
        state.has_unflushed_offsets |= !cursor.is_flushed;
        Ok(outcome)
    }

    /// Tells the client to rebalance if the hash of its group's members differs from the one that
    /// it was last told of.
    pub(crate) fn notify_if_members_changed(&self, group: &str, members_hash: u64) {
        if let Some(membership) = self.state.lock().groups.get_mut(group)
            && membership.members_hash.replace(members_hash) != Some(members_hash)
        {
            self.send_request(
                Frame::new(MEMBERS_CHANGED)
                    .with("consumerGroup", &membership.client_group_name)
                    .notice(),
            );
        }
    }

    /// Applies an offset reset of a group to this client's cursors, and wakes its waiting pulls.
    /// The next pull of each partition sends the client to the new offset.
    pub(crate) fn reset_offsets(&self, group: &Arc<str>, offsets: &[(TopicAndPartition, i64)]) {
        let mut state = self.state.lock();
        for (topic_partition, offset) in offsets {
            if let Some(cursor) = state
                .cursors
                .get_mut(&(group.clone(), topic_partition.clone()))
            {
                cursor.reset_to(*offset);
                state.has_unflushed_offsets = true;
            }
        }
        self.state_changed.notify_waiters();
    }
}

impl Cursor {
    /// Moves a consumer's position in a partition to `offset`, after an offset reset. The next pull
    /// redirects the client there.
    ///
    /// The offset is marked as unflushed, so that it is sent to the coordinator again. A commit of
    /// the old offset may have overtaken the reset there.
    pub(crate) fn reset_to(&mut self, offset: i64) {
        self.offset_before_reset = self.committed.filter(|committed| *committed < offset);
        self.pending_reset = Some(offset);
        self.committed = Some(offset);
        self.is_flushed = false;
    }

    /// Records a client's offset commit, to be flushed to the coordinator later.
    ///
    /// A stale commit is ignored: one made before the client has followed an offset reset, which
    /// takes older clients 10 seconds, or one that may predate a truncation of the log.
    pub(crate) fn commit(&mut self, offset: i64) {
        // A commit of the new offset shows that the client has followed the reset.
        if self.pending_reset == Some(offset) {
            self.pending_reset = None;
        }

        // After a reset forwards, some consumers keep committing their old offset until they get a
        // new message.
        let is_stale = self.pending_reset.is_some()
            || self.may_have_diverged
            || self.offset_before_reset == Some(offset);
        if !is_stale && offset >= 0 {
            self.committed = Some(offset);
            self.is_flushed = false;
            self.offset_before_reset = None;
        }
    }
}

/// The Remoting connections of a node by their roles, and the limits that they share.
pub(crate) struct ClientRegistry {
    pub gateway: Arc<Gateway>,
    /// Limits what the node remembers of its clients.
    pub state_pool: ResourcePool,
    pub connection_counts: Arc<ConnectionCounter>,
    /// The bytes left for messages that are read ahead.
    pub read_ahead_permits: Arc<Semaphore>,
    clients_by_role: Mutex<HashMap<Role, HashMap<u64, Weak<Client>>>>,
}

/// Why a connection is in the registry.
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

/// An entry of the registry, until it is dropped.
pub(crate) struct RegistryEntry {
    registry: Arc<ClientRegistry>,
    role: Role,
    connection_id: u64,
}

impl Drop for RegistryEntry {
    fn drop(&mut self) {
        let mut clients_by_role = self.registry.clients_by_role.lock();
        if let Some(clients) = clients_by_role.get_mut(&self.role) {
            clients.remove(&self.connection_id);
            if clients.is_empty() {
                clients_by_role.remove(&self.role);
            }
        }
    }
}

impl ClientRegistry {
    /// Creates the empty registry of a node's Remoting connections. Messages that are read ahead
    /// for consumers may take up to an eighth of the node's memory budget.
    pub(crate) fn new(gateway: Arc<Gateway>) -> ClientRegistry {
        let read_ahead_bytes =
            READ_AHEAD_BYTES_MAX.min(usize::try_from(gateway.budget().total() / 8).unwrap_or(0));
        ClientRegistry {
            gateway: gateway.clone(),
            state_pool: ResourcePool::default(),
            connection_counts: ConnectionCounter::new(
                "remoting",
                move |_| ConnectionLimits::from_config(&gateway.config()),
                None,
            ),
            read_ahead_permits: Arc::new(Semaphore::new(read_ahead_bytes)),
            clients_by_role: Mutex::default(),
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.gateway.env().clock.monotonic()
    }

    /// Registers a client under a role until the result is dropped. A client must not be registered
    /// twice in one role.
    pub(crate) fn register(
        self: &Arc<ClientRegistry>,
        client: &Arc<Client>,
        role: Role,
    ) -> RegistryEntry {
        self.clients_by_role
            .lock()
            .entry(role.clone())
            .or_default()
            .insert(client.connection_id, Arc::downgrade(client));
        RegistryEntry {
            registry: self.clone(),
            role,
            connection_id: client.connection_id,
        }
    }

    /// The connected clients that are listed under a role.
    pub(super) fn clients_with_role(&self, role: &Role) -> Vec<Arc<Client>> {
        let clients_by_role = self.clients_by_role.lock();
        let Some(clients) = clients_by_role.get(role) else {
            return Vec::new();
        };
        clients.values().filter_map(Weak::upgrade).collect()
    }
}
