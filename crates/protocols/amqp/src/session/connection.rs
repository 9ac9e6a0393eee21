//! A client in one virtual host: its declarations and its exclusive queues.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use broker::Image;
use broker::access::{Action, QuotaKind, Resource};
use broker::topology::{
    Binding, Declaration, Exchange, Kind as ExchangeKind, Limit, Name, Owner, Queue,
    QueueArguments, Target, TopologyRefusal, TopologyRequest,
};
use fields::Table;
use gateway::limits::HELD_AFTER;
use gateway::{Eviction, Flow, Kind, Result};
use tokio::sync::watch;

use crate::agent::AmqpAgent;
use crate::driver::clients::{Client, Greeting};
use crate::driver::routing::Routing;
use crate::driver::rpc::{Depth, QueueRequest};
use crate::driver::traffic::HostTraffic;
use crate::message::{SELECTOR, check_selector};
use crate::naming::{exchange_resource, topic_of};

/// The names that the broker chooses begin with this.
pub(crate) const GENERATED: &str = "amq.gen-";
/// How long a declaration waits for the dispatchers of a new queue.
const OPEN_WAIT: Duration = Duration::from_secs(2);

/// A connection of a client. Clones share it.
#[derive(Clone)]
pub struct HostConnection(Arc<Inner>);

struct Inner {
    agent: AmqpAgent,
    client: Arc<Client>,
    traffic: Arc<HostTraffic>,
    owner: Owner,
    has_queues: AtomicBool,
    /// The checksum of the name that the client has last published to.
    last_target: AtomicU32,
    /// The connection serves an operator's request. An operator may look at the exclusive queues of others, and with permission to alter
    /// the cluster may change them.
    is_operator: bool,
    evictions: watch::Receiver<Eviction>,
    flow: Flow,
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
    /// See [`Declaration::is_durable`].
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
    /// Opens a connection to a virtual host.
    pub fn connect(self, host: &str) -> Result<HostConnection> {
        let user = self.caller().name();
        Kind::NotFound.unless(
            self.may_enter(host),
            format_args!("access to vhost '{host}' refused for user '{user}'"),
        )?;
        let is_operator = false;
        self.connect_as(host, is_operator).inspect(|it| broker::activity::note_host(it.host()))
    }

    /// Registers a connection to a virtual host, without checking that the user may enter it.
    pub(crate) fn connect_as(self, host: &str, is_operator: bool) -> Result<HostConnection> {
        let evictions = self.routing.evictions.subscribe();
        self.require_service()?;
        let image = self.gateway().image();
        let node = self.gateway().node();
        Kind::NotFound
            .unless(image.topology().has_host(host), format_args!("vhost {host} not found"))?;

        let owner = Owner {
            node,
            epoch: image.broker(node).map_or(-1, |it| it.epoch),
            token: self.gateway().env().random.next_u64(),
        };
        let client = Arc::new(Client::new(host.into(), broker::activity::current_number()));
        self.routing.connections.lock().insert(owner.token, client.clone());
        Ok(HostConnection(Arc::new(Inner {
            flow: self.flow(),
            traffic: self.routing.traffic.of_host(&client.host),
            agent: self,
            client,
            owner,
            has_queues: false.into(),
            last_target: 0.into(),
            is_operator,
            evictions,
        })))
    }
}

/// The patrol deletes the exclusive queues that are left.
impl Drop for Inner {
    fn drop(&mut self) {
        self.agent.routing.connections.lock().remove(&self.owner.token);
    }
}

impl HostConnection {
    /// Acts for its client.
    #[must_use]
    pub fn agent(&self) -> &AmqpAgent {
        &self.0.agent
    }

    /// Its virtual host.
    #[must_use]
    pub fn host(&self) -> &Arc<str> {
        &self.0.client.host
    }

    /// The name of its user. On a broker without logins, that is the name that the client has given.
    pub(crate) fn user(&self) -> &str {
        self.0.client.greeting.get().map_or_else(|| self.agent().caller().name(), |it| &it.user)
    }

    pub(crate) fn client(&self) -> &Client {
        &self.0.client
    }

    pub(crate) fn traffic(&self) -> &Arc<HostTraffic> {
        &self.0.traffic
    }

    /// Adds the connection to the list of clients. Fails if its virtual host or its user has too many connections.
    pub(crate) async fn admit(&self, greeting: Greeting) -> Result<()> {
        let host = self.host();
        let user = &self.0.client.greeting.get_or_init(|| greeting).user;

        let refusal = if let Some(max) =
            self.routing().exceeded(Limit::HostConnections(host.clone())).await
        {
            format!(
                "access to vhost '{host}' refused for user '{user}': connection limit ({max}) is reached"
            )
        } else if let Some(max) =
            self.routing().exceeded(Limit::UserConnections(user.clone())).await
        {
            format!(
                "connection refused for user '{user}': user connection limit ({max}) is reached"
            )
        } else {
            return Ok(());
        };
        broker::refusals::note("amqp", &refusal);
        Err(Kind::Denied.because(refusal))
    }

    /// The messages of all its publishers.
    #[must_use]
    pub fn flow(&self) -> &Flow {
        &self.0.flow
    }

    pub(crate) fn routing(&self) -> &Arc<Routing> {
        &self.0.agent.routing
    }

    pub(crate) fn owner(&self) -> Owner {
        self.0.owner
    }

    /// Its id in the list of connections.
    pub(crate) fn id(&self) -> Option<String> {
        self.0.client.number.map(|number| format!("{}-{number}", self.0.owner.node))
    }

    /// Shows operators the exchange that the client publishes to, or the queue behind the default exchange.
    pub(crate) fn note_target(&self, exchange: &str, key: &str) {
        let (name, resource): (_, fn(&str, &str) -> String) = match exchange {
            "" => (key, topic_of),
            _ => (exchange, exchange_resource),
        };
        let checksum =
            records::crc::crc32c_parts(&[name.as_bytes(), &[exchange.is_empty().into()]]);
        if self.0.last_target.swap(checksum, Ordering::Relaxed) != checksum {
            broker::activity::note_write(&resource(self.host(), name));
        }
    }

    pub(crate) fn name(&self, local: &str) -> Name {
        Name::new(self.host().clone(), local)
    }

    /// Ends when the node wants the connection closed.
    pub fn evicted(&self) -> impl Future<Output = Eviction> + Send + use<> {
        let mut evictions = self.0.evictions.clone();
        async move { evictions.changed().await.map_or(Eviction::Stopping, |()| *evictions.borrow()) }
    }

    /// Ends when the node or an operator wants the connection closed. Only the task of the connection may call this.
    pub fn forced_close(&self) -> impl Future<Output = ForcedClose> + Send + use<> {
        let evicted = self.evicted();
        let requested = broker::activity::close_requested();
        async move {
            tokio::select! {
                biased;
                why = evicted => match why {
                    Eviction::Stopping => ForcedClose::NodeStops,
                    _ => ForcedClose::ClusterLost,
                },
                () = requested => ForcedClose::Operator,
            }
        }
    }

    /// Runs the connection's last work, as [`Flow::finish`] does. Its exclusive queues do not wait for a disk to have room.
    pub async fn finish<T>(&self, time: Duration, work: impl Future<Output = T>) -> Option<T> {
        let releasing = async {
            while !self.flow().is_held() {
                env::clock::sleep(HELD_AFTER).await;
            }
            Box::pin(self.close()).await;
            std::future::pending().await
        };
        tokio::select! {
            outcome = self.flow().finish(time, work) => outcome,
            never = releasing => never,
        }
    }

    /// Deletes the connection's exclusive queues.
    pub async fn close(&self) {
        if self.0.has_queues.load(Ordering::Relaxed) {
            let image = self.agent().gateway().image();
            let own =
                image.topology().queues().filter(|it| it.declared.owner == Some(self.0.owner));
            self.routing().delete_all(own.cloned().collect()).await;
        }
    }

    /// Whether a queue exists. The client must not learn that without a permission on it.
    #[must_use]
    pub fn has_queue(&self, name: &str) -> bool {
        self.agent().gateway().image().topology().queue(self.host(), name).is_some()
    }

    /// A queue that the client may use for an action.
    pub fn queue(&self, name: &str, action: Action) -> Result<Arc<Queue>> {
        self.require_on_queue(action, name)?;
        let queue = self.agent().gateway().image().topology().queue(self.host(), name).cloned();
        let queue = queue.ok_or_else(|| TopologyRefusal::no("queue", &self.name(name)))?;
        let may_intrude = || {
            self.0.is_operator
                && (action == Action::Describe
                    || self.agent().may(Action::Alter, Resource::CLUSTER))
        };
        if queue.declared.owner.is_none_or(|it| it == self.0.owner) || may_intrude() {
            Ok(queue)
        } else {
            Err(TopologyRefusal::locked(&queue.declared.name).into())
        }
    }

    /// An exchange that the client may use for an action.
    pub fn exchange(&self, name: &str, action: Action) -> Result<Arc<Exchange>> {
        self.require_on_exchange(action, name)?;
        let exchange =
            self.agent().gateway().image().topology().exchange(self.host(), name).cloned();
        Ok(exchange.ok_or_else(|| TopologyRefusal::no("exchange", &self.name(name)))?)
    }

    /// Applies a change of the topology within the user's limits, and audits it as `what`. Returns whether anything has changed.
    async fn change(&self, what: &str, name: &str, request: TopologyRequest) -> Result<bool> {
        let image = self.agent().gateway().image();
        self.change_as_of(&image, what, name, request).await
    }

    /// Changes the topology, unless `image` fulfils the request already.
    async fn change_as_of(
        &self,
        image: &Image,
        what: &str,
        name: &str,
        request: TopologyRequest,
    ) -> Result<bool> {
        self.agent().require_user_limit(&request)?;
        let outcome = self.routing().change_topology_for(Some(self.agent()), image, request).await;
        if !matches!(outcome, Ok(true)) {
            return outcome;
        }
        self.agent().pay(QuotaKind::Mutations, 1).await;
        self.agent().audit(what, &self.name(name).to_string(), outcome)
    }

    /// Declares a queue. Returns it, and whether it is new.
    pub async fn declare_queue(&self, new: NewQueue<'_>) -> Result<(Arc<Queue>, bool)> {
        let gateway = self.agent().gateway();
        let mut name = new.name.to_owned();
        if name.is_empty() {
            name = format!("{GENERATED}{}", broker::security::random_text(gateway.env()));
        }

        self.require_on_queue(Action::Create, &name)?;
        let found = gateway.image().topology().queue(self.host(), &name).cloned();
        let is_abandoned = match found.filter(|it| it.declared.is_auto_delete) {
            Some(queue) => Box::pin(self.finds_abandoned(&queue)).await?,
            None => false,
        };

        // An existing queue needs fewer permissions. With a later image, the request could create it after a deletion.
        let image = gateway.image();
        let exists = image.topology().queue(self.host(), &name).is_some();
        Kind::Denied.unless(
            exists || !new.name.starts_with("amq."),
            format_args!("queue name '{name}' contains reserved prefix 'amq.*'"),
        )?;

        let declared = Declaration {
            name: self.name(&name),
            is_durable: new.is_durable,
            is_auto_delete: new.is_auto_delete,
            owner: new.is_exclusive.then_some(self.0.owner),
            arguments: new.arguments.encoded().to_vec(),
        };

        Kind::Invalid.unless(
            !(new.name.is_empty() && declared.is_stream()),
            "Cannot declare a server-named queue for type rabbit_stream_queue",
        )?;
        if !exists
            && let QueueArguments { dead_letter_exchange: Some(exchange), dead_letter_key, .. } =
                QueueArguments::read(&declared)?
        {
            if !(new.name.is_empty() && new.is_exclusive) {
                self.require_on_queue(Action::Read, &name)?;
            }
            self.require_dead_letter_route(&exchange, dead_letter_key.as_deref())?;
        }

        self.0.has_queues.fetch_or(new.is_exclusive, Ordering::Relaxed);
        let topic = topic_of(self.host(), &name);
        let may_adopt = self.agent().may(Action::Read, Resource::topic(&topic));
        let id = gateway.env().random.next_u64();
        let mut request = self.routing().request_for(declared, id, may_adopt)?;
        if let TopologyRequest::DeclareQueue { topic, .. } = &mut request
            && self.takes_topic_name(&name)
        {
            topic.configs.insert(broker::config::AMQP_ONLY.to_owned(), "true".to_owned());
        }
        self.change_as_of(&image, "DeclareQueue", &name, request).await?;
        let queue = self.queue(&name, Action::Create)?;
        let is_new = queue.id == id;

        // Like a new queue, it waits for its next consumer. Otherwise it would go with the messages that this client sends now.
        if is_abandoned {
            let revival = TopologyRequest::ForgetConsumer(queue.topic, queue.id);
            Box::pin(self.routing().change_topology(revival)).await?;
        }

        // A dispatcher takes each message that is older than itself for a possible dead letter, which keeps the queue from expiring.
        if is_new && queue.rules.is_at_least_once() {
            env::clock::timeout(OPEN_WAIT, Box::pin(self.routing().open(&queue))).await;
        }
        Ok((queue, is_new))
    }

    /// Whether a client's declaration finds an auto-delete queue that has outlasted its last consumer. If the queue is being deleted,
    /// this waits for the deletion.
    async fn finds_abandoned(&self, queue: &Queue) -> Result<bool> {
        let may_be_abandoned = queue.was_consumed && !self.0.is_operator;
        if !may_be_abandoned && queue.rules.dead_letter_exchange.is_none() {
            return Ok(false);
        }

        match self.count(queue).await {
            Ok(depth) => Ok(may_be_abandoned && depth.consumers.is_empty()),
            Err(error) if error.is(Kind::NotFound) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Checks that the client may send dead letters to an exchange, with this routing key or with their own.
    fn require_dead_letter_route(&self, exchange: &str, key: Option<&str>) -> Result<()> {
        self.agent().require_passing_on(self.user(), &self.name(exchange), key)?;
        match key {
            Some(queue) if exchange.is_empty() => self.require_sending_to(queue),
            // Without a key of their own, dead letters can reach any queue through the default exchange.
            _ => self.require_forwarding_to(exchange),
        }
    }

    /// Counts the messages and the consumers of a queue. That is a use of it, unless an operator asks.
    pub async fn count(&self, queue: &Queue) -> Result<Depth> {
        self.routing().depth(queue, QueueRequest::Count { is_use: !self.0.is_operator }).await
    }

    /// Drops the messages of a queue that wait for a consumer. Returns their number.
    pub async fn purge(&self, name: &str) -> Result<i64> {
        let queue = self.queue(name, Action::Read)?;
        self.require_purging(name)?;
        Kind::Invalid.unless(
            !queue.rules.is_stream(),
            format_args!("queue.purge not supported by stream queues: {}", queue.declared.name),
        )?;
        let outcome = self.routing().depth(&queue, QueueRequest::Purge).await.map(|it| it.ready);
        self.agent().audit("PurgeQueue", &queue.declared.name.to_string(), outcome)
    }

    /// Deletes a queue, if it exists. Returns how many messages waited in it.
    pub async fn delete_queue(&self, name: &str, if_unused: bool, if_empty: bool) -> Result<i64> {
        let queue = match self.queue(name, Action::Delete) {
            Err(error) if error.is(Kind::NotFound) => return Ok(0),
            queue => queue?,
        };
        let check = |depth: &Depth| {
            let name = &queue.declared.name;
            Kind::Conflict.unless(
                !if_unused || depth.consumers.is_empty(),
                format_args!("queue {name} in use"),
            )?;
            Kind::Conflict
                .unless(!if_empty || depth.ready == 0, format_args!("queue {name} not empty"))
        };

        // This first look spares a queue that is in use its seal. Without conditions, a deletion needs no leader.
        let is_conditional = if_unused || if_empty;
        let has_leaders =
            self.routing().partitions_of(&queue).all(|it| self.has_leader(&queue, it));
        let ask = if if_empty {
            QueueRequest::CountAll { for_deletion: true }
        } else {
            QueueRequest::Count { is_use: false }
        };
        let depth = if has_leaders || is_conditional {
            or_empty(self.routing().depth(&queue, ask).await)?
        } else {
            Depth::default()
        };
        check(&depth)?;
        if queue.rules.dead_letter_exchange.is_some() {
            // A partition without a leader has no pending dead letters, because those are only in the leader's memory.
            let led =
                self.routing().partitions_of(&queue).filter(|it| self.has_leader(&queue, *it));
            let stored =
                Box::pin(self.routing().store_dead_letters_of(&queue, led.collect())).await;
            stored.map_err(|error| {
                gateway::unavailable(format!(
                    "cannot store the dead letters of queue {} ({}); repair or delete its dead-letter queue",
                    queue.declared.name, error.message
                ))
            })?;
        }

        let delete = |request| self.change("DeleteQueue", name, request);
        if is_conditional {
            return Ok(
                or_empty(Box::pin(self.routing().delete_if(&queue, check, delete)).await)?.ready
            );
        }
        delete(TopologyRequest::DeleteQueue(queue.topic, queue.id)).await.map(|_| depth.ready)
    }

    fn has_leader(&self, queue: &Queue, partition: i32) -> bool {
        let topic = self.agent().gateway().current(queue.topic);
        let index = partition.unsigned_abs();
        topic
            .is_ok_and(|it| it.partitions.get(index as usize).is_some_and(|it| it.leader.is_some()))
    }

    /// Deletes a queue that a front end has declared for a subscription of this client. The permission to create it is enough.
    pub async fn discard(&self, queue: &Queue) -> Result<()> {
        if queue.declared.owner == Some(self.0.owner) {
            Box::pin(self.routing().store_dead_letters(queue)).await?;
            self.routing().delete(queue).await
        } else {
            let if_unused = false;
            let if_empty = false;
            self.delete_queue(&queue.declared.name.local, if_unused, if_empty).await.map(drop)
        }
    }

    /// Declares an exchange. Returns whether it is new.
    pub async fn declare_exchange(&self, new: NewExchange<'_>) -> Result<bool> {
        let kind = ExchangeKind::named(new.kind).ok_or_else(|| {
            Kind::Invalid.because(format_args!("unknown exchange type '{}'", new.kind))
        })?;
        self.require_on_exchange(Action::Create, new.name)?;

        let NewExchange { name, is_durable, is_auto_delete, is_internal, .. } = new;
        let exchange = Exchange {
            name: self.name(name),
            kind,
            is_durable,
            is_auto_delete,
            is_internal,
            arguments: new.arguments.encoded().to_vec(),
            policy: None,
        };

        if let Some(alternate) = exchange.alternate() {
            self.require_on_exchange(Action::Read, name)?;
            self.require_forwarding_to(alternate)?;
            self.agent().require_passing_on(self.user(), &self.name(alternate), None)?;
        }
        self.change("DeclareExchange", name, TopologyRequest::DeclareExchange(exchange)).await
    }

    /// Deletes an exchange, if it exists.
    pub async fn delete_exchange(&self, name: &str, if_unused: bool) -> Result<()> {
        self.require_on_exchange(Action::Delete, name)?;
        self.change(
            "DeleteExchange",
            name,
            TopologyRequest::DeleteExchange { name: self.name(name), if_unused },
        )
        .await
        .map(drop)
    }

    /// Adds a binding if it `is_wanted`, and removes it otherwise. Returns whether anything has changed.
    pub async fn set_binding(
        &self,
        source: &str,
        key: &str,
        target: Target,
        arguments: Table<'_>,
        is_wanted: bool,
    ) -> Result<bool> {
        match &target {
            Target::Queue(name) => self
                .queue(name, Action::Write)
                .map(drop)
                .or_else(|it| if it.is(Kind::NotFound) { Ok(()) } else { Err(it) })?,
            Target::Exchange(name) => self.require_on_exchange(Action::Write, name)?,
        }

        self.require_on_exchange(Action::Read, source)?;
        self.require_binding_key(source, key)?;
        if let Target::Exchange(name) = &target
            && is_wanted
        {
            self.agent().require_passing_on(self.user(), &self.name(name), None)?;
        }

        if let Some(selector) = arguments.get(SELECTOR) {
            check_selector(selector.as_text().unwrap_or_default())?;
        }
        let binding = Binding {
            source: self.name(source),
            key: key.into(),
            target,
            arguments: arguments.normalized().into(),
        };

        if is_wanted {
            self.change("Bind", source, TopologyRequest::Bind(binding)).await
        } else {
            self.change("Unbind", source, TopologyRequest::Unbind(binding)).await
        }
    }

    /// The bindings that lead to a queue.
    #[must_use]
    pub fn bindings_of(&self, queue: &Queue) -> Vec<Arc<Binding>> {
        let image = self.agent().gateway().image();
        let name = &queue.declared.name;
        image
            .topology()
            .bindings_to(&name.host, &Target::Queue(name.local.clone()))
            .cloned()
            .collect()
    }
}

/// The counts of a queue, which are zero if another client has deleted it meanwhile.
fn or_empty(depth: Result<Depth>) -> Result<Depth> {
    depth.or_else(|error| if error.is(Kind::NotFound) { Ok(Depth::default()) } else { Err(error) })
}
