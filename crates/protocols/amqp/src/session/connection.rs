//! A client in one virtual host: its declarations and its exclusive queues.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use broker::Image;
use broker::access::{Action, QuotaKind, Resource};
use broker::topology::{
    Binding, Exchange, ExchangeType as ExchangeKind, Limit, Name, Owner, Queue, QueueArguments,
    QueueDeclaration, Target, TopologyError, TopologyRequest,
};
use fields::Table;
use gateway::limits::BLOCKED_AFTER;
use gateway::{Eviction, Kind, Result, WriteFlow};
use tokio::sync::watch;

use crate::agent::AmqpAgent;
use crate::driver::clients::{Client, HandshakeInfo};
use crate::driver::queue_manager::{ExistingTopic, QueueManager};
use crate::driver::rpc::{Depth, QueueRequest};
use crate::driver::traffic::VhostTraffic;
use crate::message::{SELECTOR_ARGUMENT, validate_selector};
use crate::naming::{exchange_resource, queue_topic_name};

/// The names that the broker chooses begin with this.
pub(crate) const GENERATED_NAME_PREFIX: &str = "amq.gen-";
/// How long a declaration waits for the dispatchers of a new queue.
const QUEUE_OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// A client's connection to a virtual host. Clones share it.
#[derive(Clone)]
pub struct VhostConnection(Arc<ConnectionState>);

struct ConnectionState {
    agent: AmqpAgent,
    client: Arc<Client>,
    traffic: Arc<VhostTraffic>,
    owner: Owner,
    has_exclusive_queues: AtomicBool,
    /// The checksum of the name that the client has last published to.
    last_target_checksum: AtomicU32,
    /// The connection serves an operator's request. An operator may look at the exclusive queues of
    /// others, and with permission to alter the cluster may change them.
    is_operator: bool,
    evictions: watch::Receiver<Eviction>,
    write_flow: WriteFlow,
}

/// Who a connection is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionKind {
    Client,
    /// One request of an operator, who may look at the exclusive queues of others.
    Operator,
}

/// The conditions under which a queue or an exchange is deleted.
#[derive(Clone, Copy, Debug)]
pub struct DeleteConditions {
    /// A queue must have no consumer, and an exchange no binding.
    pub if_unused: bool,
    /// A queue must have no message.
    pub if_empty: bool,
}

impl DeleteConditions {
    /// The deletion is unconditional.
    pub const NONE: DeleteConditions = DeleteConditions {
        if_unused: false,
        if_empty: false,
    };
    /// The deletion fails if the queue or the exchange is in use.
    pub const IF_UNUSED: DeleteConditions = DeleteConditions {
        if_unused: true,
        if_empty: false,
    };
}

/// What happens to a binding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BindingChange {
    /// The binding is added.
    Bind,
    /// The binding is removed.
    Unbind,
}

/// Why the broker closes a connection that has done nothing wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForcedClose {
    /// The node stops.
    NodeStops,
    /// The node has lost its cluster.
    ClusterLost,
    /// An operator has asked for it.
    Operator,
}

/// A queue to declare.
#[derive(Clone, Copy, Debug, Default)]
pub struct NewQueue<'a> {
    /// Empty for a name that the broker chooses.
    pub name: &'a str,
    /// See [`QueueDeclaration::is_durable`].
    pub is_durable: bool,
    /// The queue belongs to the connection.
    pub is_exclusive: bool,
    /// The queue is deleted when its last consumer leaves.
    pub is_auto_delete: bool,
    /// See [`QueueArguments`].
    pub arguments: Table<'a>,
}

/// An exchange to declare.
#[derive(Clone, Copy, Debug, Default)]
pub struct NewExchange<'a> {
    /// Its name.
    pub name: &'a str,
    /// The name of its kind.
    pub kind: &'a str,
    /// See [`Exchange::is_durable`].
    pub is_durable: bool,
    /// The exchange is deleted with its last binding.
    pub is_auto_delete: bool,
    /// Only other exchanges send to it.
    pub is_internal: bool,
    /// `alternate-exchange` has an effect.
    pub arguments: Table<'a>,
}

impl AmqpAgent {
    /// Opens a client's connection to a virtual host. A user without access gets the same kind of
    /// error as for a missing virtual host.
    pub fn connect(self, vhost: &str) -> Result<VhostConnection> {
        let user = self.caller().name();
        Kind::NotFound.ensure(
            self.can_access_vhost(vhost),
            format_args!("access to vhost '{vhost}' refused for user '{user}'"),
        )?;
        self.connect_as(vhost, ConnectionKind::Client)
            .inspect(|connection| broker::activity::record_vhost(connection.vhost()))
    }

    /// Registers a connection to a virtual host, without checking that the user may enter it. The
    /// connection gets an `owner` id, which its exclusive queues carry.
    pub(crate) fn connect_as(self, vhost: &str, kind: ConnectionKind) -> Result<VhostConnection> {
        let evictions = self.queue_manager.evictions.subscribe();
        self.require_node_available()?;
        let image = self.gateway().image();
        let node = self.gateway().node_id();
        Kind::NotFound.ensure(
            image.topology().has_host(vhost),
            format_args!("vhost {vhost} not found"),
        )?;

        let owner = Owner {
            node,
            epoch: image.broker(node).map_or(-1, |broker| broker.epoch),
            token: self.gateway().env().random.next_u64(),
        };
        let client = Arc::new(Client::new(
            vhost.into(),
            broker::activity::current_connection_id(),
        ));
        self.queue_manager
            .connections
            .lock()
            .insert(owner.token, client.clone());
        Ok(VhostConnection(Arc::new(ConnectionState {
            write_flow: self.new_write_flow(),
            traffic: self.queue_manager.traffic.for_vhost(&client.vhost),
            agent: self,
            client,
            owner,
            has_exclusive_queues: false.into(),
            last_target_checksum: 0.into(),
            is_operator: kind == ConnectionKind::Operator,
            evictions,
        })))
    }
}

/// Unregisters the connection. The node's maintenance then deletes any exclusive queues that are
/// left.
impl Drop for ConnectionState {
    fn drop(&mut self) {
        self.agent
            .queue_manager
            .connections
            .lock()
            .remove(&self.owner.token);
    }
}

impl VhostConnection {
    /// The agent that acts with the client's permissions.
    #[must_use]
    pub fn agent(&self) -> &AmqpAgent {
        &self.0.agent
    }

    /// The connection's virtual host.
    #[must_use]
    pub fn vhost(&self) -> &Arc<str> {
        &self.0.client.vhost
    }

    /// The name of the connection's user. On a broker without authentication, that is the name that
    /// the client has given.
    pub(crate) fn user(&self) -> &str {
        self.0
            .client
            .handshake
            .get()
            .map_or_else(|| self.agent().caller().name(), |handshake| &handshake.user)
    }

    pub(crate) fn client(&self) -> &Client {
        &self.0.client
    }

    pub(crate) fn traffic(&self) -> &Arc<VhostTraffic> {
        &self.0.traffic
    }

    /// Marks the handshake as complete, so that the connection is listed and counts against limits.
    /// Fails if its virtual host or its user now has too many connections in the cluster.
    pub(crate) async fn complete_handshake(&self, handshake: HandshakeInfo) -> Result<()> {
        let vhost = self.vhost();
        let user = &self.0.client.handshake.get_or_init(|| handshake).user;

        let reason = if let Some(max) = self
            .queue_manager()
            .exceeded_limit(Limit::HostConnections(vhost.clone()))
            .await
        {
            format!(
                "access to vhost '{vhost}' refused for user '{user}': connection limit ({max}) is reached"
            )
        } else if let Some(max) = self
            .queue_manager()
            .exceeded_limit(Limit::UserConnections(user.clone()))
            .await
        {
            format!(
                "connection refused for user '{user}': user connection limit ({max}) is reached"
            )
        } else {
            return Ok(());
        };
        broker::refusals::record_limit_hit("amqp", &reason);
        Err(Kind::Denied.error(reason))
    }

    /// The parent of the write flows of all its publishers. It tells whether any of them waits for
    /// disk space.
    #[must_use]
    pub fn write_flow(&self) -> &WriteFlow {
        &self.0.write_flow
    }

    pub(crate) fn queue_manager(&self) -> &Arc<QueueManager> {
        &self.0.agent.queue_manager
    }

    pub(crate) fn owner(&self) -> Owner {
        self.0.owner
    }

    /// The connection's id in the list of connections.
    pub(crate) fn id(&self) -> Option<String> {
        self.0
            .client
            .connection_number
            .map(|number| format!("{}-{number}", self.0.owner.node))
    }

    /// Records for the list of connections which exchange the client publishes to, or which queue
    /// behind the default exchange. A checksum avoids doing that again for every message to the
    /// same target.
    pub(crate) fn record_publish_target(&self, exchange: &str, key: &str) {
        let (name, resource_name): (_, fn(&str, &str) -> String) = match exchange {
            "" => (key, queue_topic_name),
            _ => (exchange, exchange_resource),
        };
        let checksum =
            records::crc::crc32c_parts(&[name.as_bytes(), &[exchange.is_empty().into()]]);
        if self
            .0
            .last_target_checksum
            .swap(checksum, Ordering::Relaxed)
            != checksum
        {
            broker::activity::record_topic_write(&resource_name(self.vhost(), name));
        }
    }

    pub(crate) fn qualified_name(&self, local: &str) -> Name {
        Name::new(self.vhost().clone(), local)
    }

    /// Returns a future that ends when the node wants the connection closed.
    pub fn until_evicted(&self) -> impl Future<Output = Eviction> + Send + use<> {
        let mut evictions = self.0.evictions.clone();
        async move {
            evictions
                .changed()
                .await
                .map_or(Eviction::Stopping, |()| *evictions.borrow())
        }
    }

    /// Returns a future that ends when the node or an operator wants the connection closed. Only
    /// the task of the connection may call this.
    pub fn until_forced_close(&self) -> impl Future<Output = ForcedClose> + Send + use<> {
        let evicted = self.until_evicted();
        let close_requested = broker::activity::close_requested();
        async move {
            tokio::select! {
                biased;
                eviction = evicted => match eviction {
                    Eviction::Stopping => ForcedClose::NodeStops,
                    _ => ForcedClose::ClusterLost,
                },
                () = close_requested => ForcedClose::Operator,
            }
        }
    }

    /// Runs the last `work` of a closing connection. `None` if it exceeds `timeout`, which restarts
    /// while an append waits for disk space. During such a wait the connection's exclusive queues
    /// are deleted at once, instead of after `work`.
    pub async fn run_final_work<T>(
        &self,
        timeout: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let delete_queues_if_blocked = async {
            while !self.write_flow().is_blocked() {
                env::clock::sleep(BLOCKED_AFTER).await;
            }
            Box::pin(self.close()).await;
            std::future::pending().await
        };
        tokio::select! {
            outcome = self.write_flow().finish_with_timeout(timeout, work) => outcome,
            never = delete_queues_if_blocked => never,
        }
    }

    /// Deletes the connection's exclusive queues.
    pub async fn close(&self) {
        if self.0.has_exclusive_queues.load(Ordering::Relaxed) {
            let image = self.agent().gateway().image();
            let exclusive_queues = image
                .topology()
                .queues()
                .filter(|queue| queue.declaration.owner == Some(self.0.owner));
            self.queue_manager()
                .delete_exclusive_queues(exclusive_queues.cloned().collect())
                .await;
        }
    }

    /// Whether a queue exists. The client must not learn that without a permission on it.
    #[must_use]
    pub fn has_queue(&self, name: &str) -> bool {
        self.agent()
            .gateway()
            .image()
            .topology()
            .queue(self.vhost(), name)
            .is_some()
    }

    /// Looks up a queue, and checks that the client may perform `action` on it. Another
    /// connection's exclusive queue is locked, except that an operator may describe it, and an
    /// administrator may change it.
    pub fn authorized_queue(&self, name: &str, action: Action) -> Result<Arc<Queue>> {
        self.require_on_queue(action, name)?;
        let queue = self
            .agent()
            .gateway()
            .image()
            .topology()
            .queue(self.vhost(), name)
            .cloned();
        let queue =
            queue.ok_or_else(|| TopologyError::not_found("queue", &self.qualified_name(name)))?;
        let may_override_lock = || {
            self.0.is_operator
                && (action == Action::Describe
                    || self.agent().is_allowed(Action::Alter, Resource::CLUSTER))
        };
        if queue
            .declaration
            .owner
            .is_none_or(|owner| owner == self.0.owner)
            || may_override_lock()
        {
            Ok(queue)
        } else {
            Err(TopologyError::locked(&queue.declaration.name).into())
        }
    }

    /// Looks up an exchange, and checks that the client may perform `action` on it.
    pub fn authorized_exchange(&self, name: &str, action: Action) -> Result<Arc<Exchange>> {
        self.require_on_exchange(action, name)?;
        let exchange = self
            .agent()
            .gateway()
            .image()
            .topology()
            .exchange(self.vhost(), name)
            .cloned();
        Ok(exchange
            .ok_or_else(|| TopologyError::not_found("exchange", &self.qualified_name(name)))?)
    }

    /// Applies a change of the topology within the user's limits, and audits it as `operation`.
    /// Returns whether anything has changed.
    async fn change_topology(
        &self,
        operation: &str,
        name: &str,
        request: TopologyRequest,
    ) -> Result<bool> {
        let image = self.agent().gateway().image();
        self.change_topology_from(&image, operation, name, request)
            .await
    }

    /// Applies a change of the topology within the user's limits, unless `image` has it already. A
    /// real change is charged to the mutation quota, and audited as `operation` on `name`. Returns
    /// whether anything has changed.
    async fn change_topology_from(
        &self,
        image: &Image,
        operation: &str,
        name: &str,
        request: TopologyRequest,
    ) -> Result<bool> {
        self.agent().require_user_limit(&request)?;
        let outcome = self
            .queue_manager()
            .change_topology_for(Some(self.agent()), image, request)
            .await;
        if !matches!(outcome, Ok(true)) {
            return outcome;
        }
        self.agent()
            .charge_quota_and_wait(QuotaKind::Mutations, 1)
            .await;
        self.agent()
            .audit(operation, &self.qualified_name(name).to_string(), outcome)
    }

    /// Declares a queue for the client, with a generated name if it gives none. Returns the queue,
    /// and whether it is new.
    pub async fn declare_queue(&self, new_queue: NewQueue<'_>) -> Result<(Arc<Queue>, bool)> {
        let gateway = self.agent().gateway();
        let mut name = new_queue.name.to_owned();
        if name.is_empty() {
            name = format!(
                "{GENERATED_NAME_PREFIX}{}",
                broker::security::random_text(gateway.env())
            );
        }

        self.require_on_queue(Action::Create, &name)?;
        let existing = gateway
            .image()
            .topology()
            .queue(self.vhost(), &name)
            .cloned();
        let is_abandoned = match existing.filter(|queue| queue.declaration.is_auto_delete) {
            Some(queue) => Box::pin(self.has_outlasted_consumers(&queue)).await?,
            None => false,
        };

        // An existing queue needs fewer permissions. With a later image, the request could create
        // it after a deletion.
        let image = gateway.image();
        let exists = image.topology().queue(self.vhost(), &name).is_some();
        Kind::Denied.ensure(
            exists || !new_queue.name.starts_with("amq."),
            format_args!("queue name '{name}' contains reserved prefix 'amq.*'"),
        )?;

        let declaration = QueueDeclaration {
            name: self.qualified_name(&name),
            is_durable: new_queue.is_durable,
            is_auto_delete: new_queue.is_auto_delete,
            owner: new_queue.is_exclusive.then_some(self.0.owner),
            arguments: new_queue.arguments.encoded().to_vec(),
        };

        Kind::Invalid.ensure(
            !(new_queue.name.is_empty() && declaration.is_stream()),
            "Cannot declare a server-named queue for type rabbit_stream_queue",
        )?;
        if !exists
            && let QueueArguments {
                dead_letter_exchange: Some(exchange),
                dead_letter_key,
                ..
            } = QueueArguments::read(&declaration)?
        {
            // Dead letters are a way to read the queue. A server-named exclusive queue needs no ACL
            // for that.
            if !(new_queue.name.is_empty() && new_queue.is_exclusive) {
                self.require_on_queue(Action::Read, &name)?;
            }
            self.require_dead_letter_route(&exchange, dead_letter_key.as_deref())?;
        }

        self.0
            .has_exclusive_queues
            .fetch_or(new_queue.is_exclusive, Ordering::Relaxed);
        let topic = queue_topic_name(self.vhost(), &name);
        let existing_topic = if self
            .agent()
            .is_allowed(Action::Read, Resource::topic(&topic))
        {
            ExistingTopic::Adopt
        } else {
            ExistingTopic::Forbid
        };
        let id = gateway.env().random.next_u64();
        let mut request =
            self.queue_manager()
                .declare_queue_request(declaration, id, existing_topic)?;
        if let TopologyRequest::DeclareQueue { topic, .. } = &mut request
            && self.needs_amqp_only_topic(&name)
        {
            topic
                .configs
                .insert(broker::config::AMQP_ONLY.to_owned(), "true".to_owned());
        }
        self.change_topology_from(&image, "DeclareQueue", &name, request)
            .await?;
        let queue = self.authorized_queue(&name, Action::Create)?;
        let is_new = queue.id == id;

        // An auto-delete queue that has outlasted its consumers now waits for its next one, like a
        // new queue. Otherwise it would be deleted with the messages that this client sends now.
        if is_abandoned {
            let forget_consumer = TopologyRequest::ClearConsumed(queue.topic, queue.id);
            Box::pin(self.queue_manager().change_topology(forget_consumer)).await?;
        }

        // A dispatcher takes each message that is older than itself for a possible dead letter,
        // which keeps the queue from expiring. So it is started before the first message.
        if is_new && queue.arguments.is_at_least_once() {
            env::clock::timeout(
                QUEUE_OPEN_TIMEOUT,
                Box::pin(self.queue_manager().open_queue(&queue)),
            )
            .await;
        }
        Ok((queue, is_new))
    }

    /// Whether an auto-delete queue that a client is declaring has outlasted its last consumer. If
    /// the queue is being deleted, this waits for the deletion, and returns false.
    async fn has_outlasted_consumers(&self, queue: &Queue) -> Result<bool> {
        let may_be_abandoned = queue.was_consumed && !self.0.is_operator;
        // A queue with a dead-letter exchange may be in a slow deletion, which the count waits for.
        if !may_be_abandoned && queue.arguments.dead_letter_exchange.is_none() {
            return Ok(false);
        }

        match self.count_messages(queue).await {
            Ok(depth) => Ok(may_be_abandoned && depth.consumers.is_empty()),
            Err(error) if error.is(Kind::NotFound) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Checks that the client may send dead letters to an exchange, with this routing key or with
    /// their own.
    fn require_dead_letter_route(&self, exchange: &str, key: Option<&str>) -> Result<()> {
        self.agent()
            .require_forwarding_key(self.user(), &self.qualified_name(exchange), key)?;
        match key {
            Some(queue) if exchange.is_empty() => self.require_publish_to_queue(queue),
            // Without a key of their own, dead letters can reach any queue through the default
            // exchange.
            _ => self.require_forwarding_acls(exchange),
        }
    }

    /// Counts the messages and the consumers of a queue. That restarts its `x-expires` timer,
    /// unless an operator asks.
    pub async fn count_messages(&self, queue: &Queue) -> Result<Depth> {
        self.queue_manager()
            .sum_depth(
                queue,
                QueueRequest::Count {
                    is_client_use: !self.0.is_operator,
                },
            )
            .await
    }

    /// Drops the messages of a queue that wait for a consumer. Returns their number.
    pub async fn purge_queue(&self, name: &str) -> Result<i64> {
        let queue = self.authorized_queue(name, Action::Read)?;
        self.require_purge_permission(name)?;
        Kind::Invalid.ensure(
            !queue.arguments.is_stream(),
            format_args!(
                "queue.purge not supported by stream queues: {}",
                queue.declaration.name
            ),
        )?;
        let outcome = self
            .queue_manager()
            .sum_depth(&queue, QueueRequest::Purge)
            .await
            .map(|depth| depth.ready);
        self.agent()
            .audit("PurgeQueue", &queue.declaration.name.to_string(), outcome)
    }

    /// Deletes a queue, if it exists, with the flags of AMQP's `queue.delete`. Returns how many
    /// ready messages it had.
    pub async fn delete_queue(&self, name: &str, if_unused: bool, if_empty: bool) -> Result<i64> {
        self.delete_queue_with(
            name,
            DeleteConditions {
                if_unused,
                if_empty,
            },
        )
        .await
    }

    /// Deletes a queue, if it exists, after storing its pending dead letters. Returns how many
    /// ready messages it had.
    ///
    /// With `conditions`, the queue is sealed against messages and consumers between the final
    /// check and the deletion.
    pub async fn delete_queue_with(&self, name: &str, conditions: DeleteConditions) -> Result<i64> {
        let DeleteConditions {
            if_unused,
            if_empty,
        } = conditions;
        let queue = match self.authorized_queue(name, Action::Delete) {
            Err(error) if error.is(Kind::NotFound) => return Ok(0),
            queue => queue?,
        };
        let check = |depth: &Depth| {
            let name = &queue.declaration.name;
            Kind::Conflict.ensure(
                !if_unused || depth.consumers.is_empty(),
                format_args!("queue {name} in use"),
            )?;
            Kind::Conflict.ensure(
                !if_empty || depth.ready == 0,
                format_args!("queue {name} not empty"),
            )
        };

        // This first check avoids sealing a queue that is in use. Without conditions, a deletion
        // needs no leader.
        let is_conditional = if_unused || if_empty;
        let has_leaders = self
            .queue_manager()
            .partition_indexes(&queue)
            .all(|index| self.has_leader(&queue, index));
        let count_request = if if_empty {
            QueueRequest::CountAll { for_deletion: true }
        } else {
            QueueRequest::Count {
                is_client_use: false,
            }
        };
        let depth = if has_leaders || is_conditional {
            zero_if_deleted(self.queue_manager().sum_depth(&queue, count_request).await)?
        } else {
            Depth::default()
        };
        check(&depth)?;
        if queue.arguments.dead_letter_exchange.is_some() {
            // A partition without a leader has no pending dead letters, because those are only in
            // the leader's memory.
            let partitions_with_leader = self
                .queue_manager()
                .partition_indexes(&queue)
                .filter(|index| self.has_leader(&queue, *index));
            let flush_result = Box::pin(
                self.queue_manager()
                    .flush_partition_dead_letters(&queue, partitions_with_leader.collect()),
            )
            .await;
            flush_result.map_err(|error| {
                gateway::unavailable(format!(
                    "cannot store the dead letters of queue {} ({}); repair or delete its dead-letter queue",
                    queue.declaration.name, error.message
                ))
            })?;
        }

        let delete = |request| self.change_topology("DeleteQueue", name, request);
        if is_conditional {
            return Ok(zero_if_deleted(
                Box::pin(self.queue_manager().delete_queue_if(&queue, check, delete)).await,
            )?
            .ready);
        }
        delete(TopologyRequest::DeleteQueue(queue.topic, queue.id))
            .await
            .map(|_| depth.ready)
    }

    fn has_leader(&self, queue: &Queue, partition: i32) -> bool {
        let topic = self.agent().gateway().topic_by_id(queue.topic);
        let index = partition.unsigned_abs();
        topic.is_ok_and(|topic| {
            topic
                .partitions
                .get(index as usize)
                .is_some_and(|partition| partition.leader.is_some())
        })
    }

    /// Deletes a queue that the broker has declared for a subscription of this client. If the queue
    /// is exclusive to this connection, that needs no permission.
    pub async fn delete_subscription_queue(&self, queue: &Queue) -> Result<()> {
        if queue.declaration.owner == Some(self.0.owner) {
            Box::pin(self.queue_manager().flush_dead_letters(queue)).await?;
            self.queue_manager().delete_queue(queue).await
        } else {
            self.delete_queue_with(&queue.declaration.name.local, DeleteConditions::NONE)
                .await
                .map(drop)
        }
    }

    /// Declares an exchange for the client. Returns whether it is new.
    pub async fn declare_exchange(&self, new_exchange: NewExchange<'_>) -> Result<bool> {
        let kind = ExchangeKind::from_name(new_exchange.kind).ok_or_else(|| {
            Kind::Invalid.error(format_args!(
                "unknown exchange type '{}'",
                new_exchange.kind
            ))
        })?;
        self.require_on_exchange(Action::Create, new_exchange.name)?;

        let NewExchange {
            name,
            is_durable,
            is_auto_delete,
            is_internal,
            ..
        } = new_exchange;
        let exchange = Exchange {
            name: self.qualified_name(name),
            kind,
            is_durable,
            is_auto_delete,
            is_internal,
            arguments: new_exchange.arguments.encoded().to_vec(),
            policy: None,
        };

        // An alternate exchange gets this exchange's unroutable messages, which needs the
        // permissions of a binding.
        if let Some(alternate) = exchange.alternate() {
            self.require_on_exchange(Action::Read, name)?;
            self.require_forwarding_acls(alternate)?;
            self.agent().require_forwarding_key(
                self.user(),
                &self.qualified_name(alternate),
                None,
            )?;
        }
        self.change_topology(
            "DeclareExchange",
            name,
            TopologyRequest::DeclareExchange(exchange),
        )
        .await
    }

    /// Deletes an exchange, if it exists. Of the `conditions`, only `if_unused` applies to it.
    pub async fn delete_exchange(&self, name: &str, conditions: DeleteConditions) -> Result<()> {
        self.require_on_exchange(Action::Delete, name)?;
        self.change_topology(
            "DeleteExchange",
            name,
            TopologyRequest::DeleteExchange {
                name: self.qualified_name(name),
                if_unused: conditions.if_unused,
            },
        )
        .await
        .map(drop)
    }

    /// Adds or removes the binding from the exchange `source` to `target` with a binding `key`, if
    /// the client may read the source and write the target. Returns whether anything has changed.
    pub async fn set_binding(
        &self,
        source: &str,
        key: &str,
        target: Target,
        arguments: Table<'_>,
        change: BindingChange,
    ) -> Result<bool> {
        match &target {
            // Only the permission and the lock matter here; the topology deals with a missing
            // queue.
            Target::Queue(name) => self
                .authorized_queue(name, Action::Write)
                .map(drop)
                .or_else(|error| {
                    if error.is(Kind::NotFound) {
                        Ok(())
                    } else {
                        Err(error)
                    }
                })?,
            Target::Exchange(name) => self.require_on_exchange(Action::Write, name)?,
        }

        self.require_on_exchange(Action::Read, source)?;
        self.require_binding_key(source, key)?;
        if let Target::Exchange(name) = &target
            && change == BindingChange::Bind
        {
            self.agent()
                .require_forwarding_key(self.user(), &self.qualified_name(name), None)?;
        }

        if let Some(selector) = arguments.get(SELECTOR_ARGUMENT) {
            validate_selector(selector.as_text().unwrap_or_default())?;
        }
        let binding = Binding {
            source: self.qualified_name(source),
            key: key.into(),
            target,
            arguments: Binding::encode_arguments(arguments),
        };

        match change {
            BindingChange::Bind => {
                self.change_topology("Bind", source, TopologyRequest::Bind(binding))
                    .await
            }
            BindingChange::Unbind => {
                self.change_topology("Unbind", source, TopologyRequest::Unbind(binding))
                    .await
            }
        }
    }

    /// Returns the bindings that lead to a queue.
    #[must_use]
    pub fn bindings_to(&self, queue: &Queue) -> Vec<Arc<Binding>> {
        let image = self.agent().gateway().image();
        let name = &queue.declaration.name;
        image
            .topology()
            .bindings_to(&name.host, &Target::Queue(name.local.clone()))
            .cloned()
            .collect()
    }
}

/// The counts of a queue, which are zero if another client has deleted it meanwhile.
fn zero_if_deleted(depth: Result<Depth>) -> Result<Depth> {
    depth.or_else(|error| {
        if error.is(Kind::NotFound) {
            Ok(Depth::default())
        } else {
            Err(error)
        }
    })
}
