//! One connection as its front end uses it: permissions, quotas, and what a subject means.
//!
//! No operation waits. Where the connection must not go on at once, it gets a [`Pause`].

pub(crate) mod connectionless;
mod jetstream;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use actors::{ActorId, Call};
use broker::access::{Action, QuotaKind, Resource};
use env::clock::sleep;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use gateway::limits::ID_BYTES_MAX;
use gateway::{Kind, Result};
use streams::{Endpoint, Publication};
use subjects::headers::{self, HeaderBlockBuilder};
use subjects::service::{Mode, Per};
use subjects::{ACTOR_NOTICE_PREFIX, CALL_RESULT_PREFIX, Message};

use crate::agent::NatsAgent;
use crate::driver::append_queue::{AppendQueue, Destination, PendingEvent};
use crate::driver::clients::{ClientState, OperationError, Subscription, Turns};
use crate::driver::reserved::{BROKER_API_PREFIX, is_reserved};
use crate::driver::router::SubjectRouter;
use crate::driver::routing::{Audience, callback_subjects};
use crate::driver::signal::{Address, Identity};
use crate::driver::sink::{DeliveryBatch, MessageSink};
use crate::driver::table::RoutingTable;
use crate::limits::{BACKLOG_BYTES_MAX, CROWDED_PAUSE, ROUND_BYTES_MAX, SUBSCRIPTIONS_BYTES_MAX};
use crate::metrics::{DropReason, PUBLISHED};

/// The longest wait of a publisher for delivery memory. With a longer one, it would miss the
/// responses to its pings.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(1);

/// What a connection waits for before its next operation.
pub type Pause = BoxFuture<'static, ()>;

/// Whether a connection gets its own messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Echo {
    On,
    Off,
}

/// A connection that publishes and subscribes. Dropping it ends its subscriptions.
pub struct Client {
    agent: NatsAgent,
    state: Arc<ClientState>,
    batch: DeliveryBatch,
    published: Published,
    /// Whether its subscriptions have changed since the last flush, so that other nodes may not
    /// know them.
    has_unflushed_subscriptions: bool,
    /// Its events that wait to be stored in topics.
    append_queue: Option<Arc<AppendQueue>>,
    /// Whether it has sent a stream a message without a reply subject since its last request.
    has_blind_publishes: bool,
    /// Each of its requests to JetStream holds a clone while it runs.
    api_requests: Arc<()>,
}

/// What a connection has published in the current delivery batch.
#[derive(Default)]
struct Published {
    messages: u64,
    bytes: usize,
}

impl NatsAgent {
    /// Registers a connection with this node's NATS router. The messages of its subscriptions go to
    /// `sink`. Fails if the node cannot serve or is shutting down.
    pub async fn connect(&self, sink: Arc<dyn MessageSink>, echo: Echo) -> Result<Client> {
        let router = &self.router;
        self.require_node_available()?;
        router.wait_for_remote_interests().await;

        let identity = Arc::new(Identity {
            principal: self.caller().principal().into(),
            address: self.caller().address(),
        });
        let client = Arc::new(ClientState {
            id: router.next_id(),
            sink,
            identity,
            caller: self.caller().clone(),
            has_echo: echo == Echo::On,
            is_tracked_by_shards: Default::default(),
            subscriptions: Default::default(),
            reply_grants: Default::default(),
        });

        let mut table = router.table.write();
        Kind::Unavailable.ensure(!table.is_shutting_down, "The node stops.")?;
        table.clients.insert(client.id, client.clone());
        Ok(Client {
            agent: self.clone(),
            state: client,
            batch: DeliveryBatch::default(),
            published: Published::default(),
            has_unflushed_subscriptions: false,
            append_queue: None,
            has_blind_publishes: false,
            api_requests: Arc::default(),
        })
    }
}

impl Client {
    /// The agent of its caller.
    #[must_use]
    pub fn agent(&self) -> &NatsAgent {
        &self.agent
    }

    /// Checks and routes a published message. Depending on the service that its subject belongs to,
    /// it goes to subscribers, to a worker (`Timed`), into a topic (`Bound`) or to an actor
    /// (`Keyed`). A stream stores it too. Subscribers are woken by [`Client::end_batch`].
    ///
    /// A request to the broker itself is returned as a [`Pause`]: a future that the connection has
    /// to await before its next operation.
    pub fn publish(
        &mut self,
        message: Message<'_>,
    ) -> std::result::Result<Option<Pause>, OperationError> {
        self.published.messages += 1;
        self.published.bytes += message.size();
        if let Some(endpoint) = Endpoint::parse(message.subject) {
            return self.call_jetstream(&endpoint, message);
        }

        let Client {
            agent,
            state: client,
            batch,
            append_queue,
            has_blind_publishes,
            ..
        } = self;
        let Message { subject, reply, .. } = message;
        let router = &agent.router;

        // This is a worker's response to an actor call or a timer tick.
        if subject.starts_with(CALL_RESULT_PREFIX) {
            router.route_worker_response(client.id, message, batch);
            return Ok(None);
        }

        let sanitized_headers = headers::without_reserved(message.headers);
        let message = Message {
            headers: &sanitized_headers,
            ..message
        };
        let table = router.table.read();
        let reply_status = |table: &RoutingTable, headers: &[u8], batch: &mut DeliveryBatch| {
            if subjects::is_valid_subject(reply) {
                let status = Message {
                    subject: reply,
                    headers,
                    ..Message::default()
                };
                router.deliver_to_connection(table, client.id, status, |_| true, batch);
            }
        };

        let is_valid = subjects::is_valid_subject(subject)
            && (reply.is_empty() || subjects::is_valid_subject(reply));
        if !is_valid {
            reply_status(&table, headers::NO_RESPONDERS, batch);
            return Err(OperationError::Invalid);
        }
        if headers::is_trace_only(message.headers) {
            return Ok(None);
        }

        // Only the broker may send notices.
        if subject.starts_with(ACTOR_NOTICE_PREFIX) {
            reply_status(&table, headers::NO_RESPONDERS, batch);
            return Ok(None);
        }

        // Reply and callback subjects must not be reserved ones, or a worker's response would end a
        // call of somebody else.
        if is_reserved(reply) || callback_subjects(&message).flatten().any(is_reserved) {
            return Err(OperationError::DeniedReply);
        }

        let service = table.services.find_covering(subject);
        if !router.auth().is_auth_disabled() {
            authorize_publish(agent, client, &table, &message, service)
                .inspect_err(|_| DropReason::Denied.record())?;
        }

        let mut store = |destination: Destination| {
            broker::activity::record_topic_write(destination.topic());
            let append_queue = append_queue.get_or_insert_with(|| {
                Arc::new(AppendQueue::new(
                    agent.clone(),
                    Arc::downgrade(&client.sink),
                ))
            });
            append_queue.push(PendingEvent {
                destination,
                message: message.to_owned_message(),
            });
        };

        match service {
            None if subject.starts_with(BROKER_API_PREFIX) => {
                return Ok(Some(
                    agent.handle_broker_request(message.to_owned_message()),
                ));
            }
            None if let Some(stream) = table.streams.find(subject) => {
                let address = Address {
                    target: subject,
                    topic: &stream.name,
                };
                router.route_to(&table, address, message, Audience::All(Some(client)), batch);
                *has_blind_publishes |= reply.is_empty() || !stream.acknowledges;
                store(Destination::Stream(stream.clone()));
            }
            None => {
                let is_received = router.route(&table, message, Audience::All(Some(client)), batch);
                if !is_received {
                    reply_status(&table, headers::NO_RESPONDERS, batch);
                }
            }
            Some((pattern, Mode::Timed { .. })) => {
                let block = HeaderBlockBuilder::default()
                    .with(headers::SERVICE, &**pattern)
                    .with(headers::PRINCIPAL, &*client.identity.principal);
                let headers = block.with_matching(message.headers, |_| true).finish();
                let message = Message {
                    headers: &headers,
                    ..message
                };

                let is_received = router.route(&table, message, Audience::Workers, batch);
                let (calls, errors) = (1, u64::from(!is_received));
                router.record_calls(pattern, calls, errors);
                if !is_received {
                    reply_status(&table, headers::NO_RESPONDERS, batch);
                }
            }
            Some((pattern, Mode::Bound(topic))) => store(Destination::Service {
                pattern: pattern.clone(),
                topic: topic.clone(),
            }),
            Some((pattern, Mode::Keyed(options))) => {
                let caller = router.local_peer(client.id);
                let Some(actor) = ActorId::for_call(pattern, options.per, subject, caller) else {
                    reply_status(
                        &table,
                        &headers::error_block(400, "A key has at most 256 bytes."),
                        batch,
                    );
                    return Ok(None);
                };

                // A shard that keeps an actor for this connection has to be told when the
                // connection ends.
                let has_session_actor = options.per == Per::Session;
                client
                    .is_tracked_by_shards
                    .fetch_or(has_session_actor, Relaxed);
                drop(table);
                let principal = client.identity.principal.clone();
                router.route_call(
                    Call {
                        actor,
                        caller,
                        principal,
                        message: message.to_owned_message(),
                    },
                    batch,
                );
            }
        }
        Ok(None)
    }

    /// Checks the permissions and limits of a subscription, and adds it. If its subjects are stored
    /// in a topic, this may return a pause, a future to await before the next operation. Messages
    /// published after that reach the subscription.
    pub fn subscribe(
        &mut self,
        sid: &[u8],
        filter: &str,
        queue: Option<&str>,
    ) -> std::result::Result<Option<Pause>, OperationError> {
        let router = self.agent.router.clone();
        let client = self.state.clone();
        if !subjects::is_valid_filter(filter) {
            return Err(OperationError::Invalid);
        }

        let may_read = {
            let table = router.table.read();
            let would_be_worker = queue.is_some()
                && matches!(
                    table.services.find_covering(filter),
                    Some((_, Mode::Keyed(_) | Mode::Timed { .. }))
                );
            if would_be_worker && !router.may_be_worker(&client.identity, filter) {
                return Err(audit_denial(&self.agent, Action::Alter, filter));
            }
            router.may_read(&client.identity, filter, table.services.topic_of(filter))
        };
        if queue.is_some_and(|group| {
            self.agent
                .require(Action::Read, Resource::group(group))
                .is_err()
        }) {
            return Err(OperationError::Denied);
        }

        let is_inbox = subjects::inbox_of(filter).is_some();
        // The name of an inbox is a secret, so it stays out of the activity stats.
        broker::activity::record_subscription(if is_inbox { "_INBOX" } else { filter });

        let filter = Arc::<str>::from(filter);
        let size = 64 + sid.len() + filter.len() + queue.map_or(0, str::len);
        let memory = router.table.read().subscription_memory.take(
            self.agent.caller(),
            size,
            SUBSCRIPTIONS_BYTES_MAX,
        );
        let subscription = Subscription {
            _memory: memory.ok_or(OperationError::TooMany)?,
            id: router.next_id(),
            client,
            sid: sid.into(),
            filter: filter.clone(),
            queue: queue.map(Arc::from),
            delivered: 0.into(),
            max_messages: u64::MAX.into(),
            turns: Turns::default(),
        };

        let outcome = if may_read {
            router.subscribe(subscription, &mut self.batch)
        } else {
            Err(OperationError::Denied)
        };
        match outcome {
            Err(OperationError::Denied) => {
                return Err(audit_denial(&self.agent, Action::Read, &filter));
            }
            outcome => outcome?,
        }
        self.has_unflushed_subscriptions = true;

        if queue.is_some() {
            let gets_stored_events = router.table.read().group_feeds.overlaps(&filter);
            let waiting = async move { router.wait_for_group_feeds(&filter).await };
            return Ok(gets_stored_events.then(|| waiting.boxed()));
        }
        if router.are_feeds_positioned(&filter) {
            return Ok(None);
        }
        Ok(Some(
            async move { router.wait_for_feed_positions(&filter).await }.boxed(),
        ))
    }

    /// Ends a subscription once it has had `messages_max` messages, which may be at once.
    pub fn unsubscribe(&mut self, sid: &[u8], messages_max: u64) {
        self.router().unsubscribe(&self.state, sid, messages_max);
        self.has_unflushed_subscriptions = true;
    }

    /// Returns a future that ends once all nodes know the connection's subscriptions, and its
    /// messages for topics are appended or have failed. `None` if that is already so.
    pub fn flush(&mut self) -> Option<Pause> {
        let must_sync_nodes = std::mem::take(&mut self.has_unflushed_subscriptions)
            // A cluster of one node has nobody to tell.
            && self.agent.gateway().image().brokers().nth(1).is_some();
        let router = must_sync_nodes.then(|| self.router().clone());
        let append_queue = self.append_queue.clone().filter(|queue| queue.bytes() > 0);
        if router.is_none() && append_queue.is_none() {
            return None;
        }

        let flushing = async move {
            OptionFuture::from(router.as_ref().map(SubjectRouter::flush_interests)).await;
            OptionFuture::from(append_queue.map(|queue| queue.wait_until_at_most(0))).await;
        };
        Some(flushing.boxed())
    }

    /// Whether the connection has published so much that its subscribers should get to run.
    #[must_use]
    pub fn is_batch_full(&self) -> bool {
        self.batch.bytes >= ROUND_BYTES_MAX
    }

    /// Ends a batch of publishes, and wakes their subscribers. Returns a pause, a future to await
    /// before the next operation, if the subscribers, the log, the node's memory or the quota
    /// cannot keep up.
    pub fn end_batch(&mut self) -> Option<Pause> {
        let DeliveryBatch {
            is_congested,
            bytes: delivered,
            ..
        } = std::mem::take(&mut self.batch);
        let published = std::mem::take(&mut self.published);
        if published.messages == 0 {
            return None;
        }
        PUBLISHED.fetch_add(published.messages, Relaxed);
        self.router().remove_exhausted();

        let lacks_memory = self.router().budget.has_response_pressure();
        let quota_pause = self
            .agent
            .charge_quota_and_get_pause(QuotaKind::Produce, published.bytes);
        let delay = if is_congested || lacks_memory {
            CROWDED_PAUSE
        } else {
            Duration::ZERO
        };

        // An append queue outlives its connection, so a full disk could gather any number of them.
        let queued_max = if lacks_memory { 0 } else { BACKLOG_BYTES_MAX };
        let append_queue = self
            .append_queue
            .as_ref()
            .filter(|queue| queue.bytes() > queued_max)
            .cloned();

        // Plain messages cannot wait in a log, so the publisher waits until there is memory for the
        // next ones.
        let mut reservation = self
            .agent
            .gateway()
            .budget()
            .deliveries()
            .new_urgent_reservation();
        let reservation = (!reservation.try_resize(delivered)).then_some(reservation);

        if append_queue.is_none()
            && reservation.is_none()
            && quota_pause.is_none()
            && delay.is_zero()
        {
            return None;
        }
        let pausing = async move {
            sleep(delay).await;
            OptionFuture::from(quota_pause).await;
            if let Some(mut reservation) = reservation {
                env::clock::timeout(MEMORY_WAIT_MAX, reservation.wait_for_memory()).await;
            }
            OptionFuture::from(append_queue.map(|queue| queue.wait_until_at_most(queued_max / 2)))
                .await;
        };
        Some(pausing.boxed())
    }

    /// Charges sent bytes to the caller's quota. Returns the pause that the connection has to make
    /// before it sends more.
    #[must_use]
    pub fn charge_sent(&self, bytes: usize) -> Option<broker::security::ClientThrottle> {
        self.agent
            .charge_quota_and_get_pause(QuotaKind::Fetch, bytes)
    }

    pub(crate) fn router(&self) -> &Arc<SubjectRouter> {
        &self.agent.router
    }

    pub(crate) fn state(&self) -> &ClientState {
        &self.state
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.router().remove_client(&self.state);
    }
}

/// Who publishes to a reply or callback subject.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Responder {
    /// The broker, which has no ACLs of its own to check.
    Broker,
    Subscriber,
}

/// Checks that a connection may publish a message, and may name its reply and callback subjects.
///
/// Receivers get the permission to reply on those subjects, and the broker replies for a service.
/// So the publisher must be entitled to them. `service` is the one that the message's subject
/// belongs to.
fn authorize_publish(
    agent: &NatsAgent,
    client: &ClientState,
    table: &RoutingTable,
    message: &Message<'_>,
    service: Option<(&Arc<str>, &Mode)>,
) -> std::result::Result<(), OperationError> {
    let Message { subject, reply, .. } = *message;
    let is_to_broker = subject.starts_with(BROKER_API_PREFIX);
    if !is_to_broker && !may_write(agent, client, table, subject) {
        return Err(audit_denial(agent, Action::Write, subject));
    }

    if let Some(stream) = table.streams.find(subject) {
        authorize_stream_headers(agent, client, &stream.name, message)?;
    }

    let may_name_callback =
        |target: &str| may_name(agent, client, table, target, Responder::Subscriber);
    let responder = if service.is_some() || is_to_broker || table.streams.find(subject).is_some() {
        Responder::Broker
    } else {
        Responder::Subscriber
    };
    if may_name(agent, client, table, reply, responder)
        && callback_subjects(message).all(|callback| callback.is_some_and(may_name_callback))
    {
        return Ok(());
    }

    audit_denial(agent, Action::Write, reply);
    Err(OperationError::DeniedReply)
}

/// Checks the headers with which a message reaches beyond its own subject of a stream.
fn authorize_stream_headers(
    agent: &NatsAgent,
    client: &ClientState,
    stream: &str,
    message: &Message<'_>,
) -> std::result::Result<(), OperationError> {
    let publication = Publication {
        subject: message.subject,
        headers: message.headers,
        payload_len: message.payload.len(),
    };
    if publication.purges_stream() && !agent.is_allowed(Action::Delete, Resource::topic(stream)) {
        return Err(audit_denial(agent, Action::Delete, message.subject));
    }

    // The answer tells the last sequence of that filter.
    let Identity { principal, address } = &*client.identity;
    let guard = agent.gateway().guard();
    let may_use = |filter| {
        let permits = |action| {
            guard.permits_whole_nats_filter((principal, *address), action, (filter, stream))
        };
        permits(Action::Read) || permits(Action::Write)
    };
    if !publication.condition_filter().is_none_or(may_use) {
        return Err(audit_denial(agent, Action::Read, message.subject));
    }
    Ok(())
}

/// Whether a connection may publish to a subject.
fn may_write(agent: &NatsAgent, client: &ClientState, table: &RoutingTable, subject: &str) -> bool {
    let Identity { principal, address } = &*client.identity;
    (subjects::inbox_of(subject).is_some() && client.has_reply_grant(subject))
        || agent.gateway().guard().permits_nats_subject(
            (principal, *address),
            Action::Write,
            (subject, table.topic_of(subject)),
        )
}

/// Whether a connection may name `target` as the subject for a reply or a callback.
fn may_name(
    agent: &NatsAgent,
    client: &ClientState,
    table: &RoutingTable,
    target: &str,
    responder: Responder,
) -> bool {
    if subjects::inbox_of(target).is_some() {
        return !table
            .inbox_owners
            .is_owned_by_other(target, &client.identity)
            || client.has_reply_grant(target);
    }
    if target.is_empty() {
        return true;
    }
    // The reply would be a request to JetStream with the permissions of its sender.
    if Endpoint::parse(target).is_some() {
        return false;
    }
    // A subscriber replies with its own permissions, which must not reach what is stored.
    let needs_permission = responder == Responder::Broker
        || table.services.find_covering(target).is_some()
        || table.streams.find(target).is_some();
    !needs_permission || may_write(agent, client, table, target)
}

/// Writes a denied access to the audit log, and returns the error. The subject is truncated,
/// because the log's lines must not grow with what a client sends.
fn audit_denial(agent: &NatsAgent, action: Action, subject: &str) -> OperationError {
    let subject = format!(
        "subject {}",
        &subject[..subject.floor_char_boundary(ID_BYTES_MAX)]
    );
    agent.gateway().guard().audit_denial(
        agent.caller(),
        action.name(),
        &subject,
        "no rule allows it, or one denies it",
    );
    OperationError::Denied
}
