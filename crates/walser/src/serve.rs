//! Starts the parts of a broker in order, and stops them in reverse, on the caller's tokio runtime.
//! The binary does this, and so does [`crate::Options::start`].
//!
//! The start binds the address first and opens the data directory second, so that a failed start
//! changes nothing. The broker accepts requests only once everything else is ready.
//!
//! `serve/protocols.rs` lists the protocols beside Kafka, and `serve/adapter.rs` has the trait that
//! each implements.

#[cfg_attr(
    not(feature = "default"),
    allow(dead_code, reason = "only some protocols use each part")
)]
mod adapter;
pub(crate) mod failure;
mod features;
mod kafka_listeners;
mod protocols;
mod runtime;
#[cfg_attr(
    not(feature = "default"),
    allow(dead_code, reason = "only some protocols use each part")
)]
mod sockets;

use std::net::SocketAddr;
use std::sync::Arc;

use broker::Broker;
use broker::access::Secret;
use broker::config::{BrokerConfig, Protocol};
use env::Env;
use gateway::Gateway;

use self::adapter::StopPhase;
use self::failure::convert_start_error;
use self::kafka_listeners::KafkaListeners;
use self::protocols::Protocols;

pub use self::failure::StartError;
pub use self::runtime::runtime;
#[doc(hidden)]
pub use self::sockets::BoundListener;

/// A running broker.
pub struct RunningNode {
    /// The addresses of its Kafka listeners.
    pub kafka_addresses: Vec<SocketAddr>,
    /// The password of the first admin user, if this start has generated it.
    pub admin_password: Option<Secret>,
    /// The URLs of the web console.
    pub console_urls: Vec<String>,
    /// Where RocketMQ clients connect.
    pub rocketmq: Vec<SocketAddr>,
    /// Where RocketMQ's classic clients connect.
    pub rocketmq_remoting: Vec<SocketAddr>,
    /// Where MQTT clients connect.
    pub mqtt: Vec<SocketAddr>,
    /// Where AMQP clients connect.
    pub amqp: Vec<SocketAddr>,
    /// Where RabbitMQ's management API is.
    pub amqp_management: Vec<SocketAddr>,
    /// Where STOMP clients connect.
    pub stomp: Vec<SocketAddr>,
    /// Where NATS clients connect.
    pub nats: Vec<SocketAddr>,
    /// Where NATS clients connect over WebSocket.
    pub nats_websocket: Vec<SocketAddr>,
    listeners: Vec<BoundListener>,
    broker: Arc<Broker>,
    kafka: kafka::Server,
    gateway: Arc<Gateway>,
    protocols: Protocols,
}

/// Starts a broker and returns once it accepts requests. Returns `None` if `stop` ends while the
/// broker waits for its cluster.
pub async fn serve(
    config: BrokerConfig,
    stop: impl Future<Output = ()>,
) -> Result<Option<RunningNode>, StartError> {
    serve_on(Env::system(), config, stop).await
}

/// Like [`serve`], but with the clock, disk and network of `env`, which may be simulated.
pub async fn serve_on(
    env: Env,
    config: BrokerConfig,
    stop: impl Future<Output = ()>,
) -> Result<Option<RunningNode>, StartError> {
    // Bind before the data directory is opened, so that a port in use changes nothing.
    features::check_configured_protocols(&config)?;
    let mut kafka_listeners = KafkaListeners::bind(&env, &config).await?;
    let mut protocols = Protocols::of_this_build();
    let bound_addresses = protocols.bind(&env, &config).await?;

    // Start.
    let started = start_broker(&env, config, &mut kafka_listeners, &mut protocols, stop).await?;
    let Some(broker) = started else {
        return Ok(None);
    };
    if let Some(reason) = features::missing_driver_error(&broker) {
        broker.stop().await;
        return Err(StartError::Settings(reason));
    }

    // A single node stores the admin's password before any client can log in. A member of a cluster
    // has to serve first, because the leader sends it the change through its listener.
    let is_single_node = broker.image().brokers().count() == 1;
    let mut admin_password = if is_single_node {
        ensure_admin(&broker).await
    } else {
        None
    };

    let kafka = kafka::Server::new(broker.clone());
    let gateway = Gateway::start(broker.clone(), client::Pipes(Arc::new(kafka.pipes())));
    protocols.attach(&gateway, &env);
    gateway
        .internal_client()
        .spawn(features::warn_of_missing_drivers(broker.clone()));
    gateway.start_serving();

    // Serve.
    let addresses = kafka_listeners.serve(&kafka);
    if !is_single_node {
        admin_password = ensure_admin(&broker).await;
    }
    protocols.serve(&gateway);

    Ok(Some(RunningNode {
        kafka_addresses: addresses,
        admin_password,
        rocketmq: bound_addresses.of_protocol(Protocol::ROCKETMQ),
        rocketmq_remoting: bound_addresses.of_protocol(Protocol::ROCKETMQ_REMOTING),
        mqtt: bound_addresses.of_protocol(Protocol::MQTT),
        amqp: bound_addresses.of_protocol(Protocol::AMQP),
        amqp_management: bound_addresses.of_protocol(Protocol::AMQP_MANAGEMENT),
        stomp: bound_addresses.of_protocol(Protocol::STOMP),
        nats: bound_addresses.of_protocol(Protocol::NATS),
        nats_websocket: bound_addresses.of_protocol(Protocol::NATS_WEBSOCKET),
        console_urls: bound_addresses.console_urls,
        listeners: bound_addresses.listeners,
        broker,
        kafka,
        gateway,
        protocols,
    }))
}

/// Opens the data directory and starts the broker. If the start has to wait for other nodes of the
/// cluster, the listeners serve those nodes and operators meanwhile. Returns `None` if `stop`
/// resolves during that wait.
async fn start_broker(
    env: &Env,
    config: BrokerConfig,
    kafka_listeners: &mut KafkaListeners,
    protocols: &mut Protocols,
    stop: impl Future<Output = ()>,
) -> Result<Option<Arc<Broker>>, StartError> {
    let endpoints = kafka_listeners.advertised_endpoints(&config);
    let directory = config.metadata_log_dir.clone();
    let to_start_error = |error| convert_start_error(directory.clone(), error);
    let starting = Broker::prepare_start(env.clone(), config, endpoints)
        .await
        .map_err(to_start_error)?;

    let waiting_node = starting.starting_node();
    let mut startup = starting.finish();
    // A single node starts without waiting. The second branch fires once the start depends on other
    // nodes.
    tokio::select! {
        result = &mut startup => return result.map(Some).map_err(to_start_error),
        () = waiting_node.wait_until_peers_needed() => {}
    }

    let startup_listener = kafka_listeners.open_startup_listener(&waiting_node);
    let broker = tokio::select! {
        result = startup => result.map_err(to_start_error)?,
        () = stop => return Ok(None),
        never = protocols.serve_during_startup(&waiting_node) => match never {},
    };
    if let Some(listener) = startup_listener {
        kafka_listeners.close_startup_listener(listener).await?;
    }
    Ok(Some(broker))
}

/// Creates the first admin user if the cluster needs one. Returns its password if this start has
/// generated it.
async fn ensure_admin(broker: &Broker) -> Option<Secret> {
    broker.accounts().ensure_admin_password().await.unwrap_or_else(|error| {
        tracing::error!(%error, "cannot store the password of the first user; start again with admin.password");
        None
    })
}

impl RunningNode {
    /// Waits until the broker cannot continue, and returns the reason: all log directories have
    /// failed, the node has halted, or a supervised task has failed.
    pub async fn wait_for_failure(&self) -> StartError {
        tokio::select! {
            () = self.broker.membership().wait_until_disks_failed() => StartError::DataDir {
                path: self.broker.log_dir().path().to_owned(),
                reason: "every log directory has failed, so this broker leaves its partitions to the \
                         others; repair or replace the disk, and start it again"
                    .to_owned(),
            },
            reason = self.broker.membership().wait_until_halted() => StartError::Halted(reason),
            reason = self.broker.env().supervisor.failed() => {
                StartError::System(format!("this node stops, because {reason}; start it again, and report this"))
            }
        }
    }

    /// For a program that adds a protocol of its own. CONTRIBUTING.md has an example.
    #[must_use]
    pub fn gateway(&self) -> &Arc<Gateway> {
        &self.gateway
    }

    /// The listeners beside those of Kafka and the console, for the output of the command line.
    #[doc(hidden)]
    #[must_use]
    pub fn listeners(&self) -> &[BoundListener] {
        &self.listeners
    }

    /// Whether the cluster has no other node.
    #[must_use]
    pub fn is_single_node(&self) -> bool {
        self.broker.image().brokers().count() == 1
    }

    /// The health problems that keep records from being written or read.
    pub fn critical_problems(&self) -> Vec<broker::HealthProblem> {
        self.broker
            .cluster()
            .health()
            .problems
            .into_iter()
            .filter(|problem| problem.is_critical)
            .collect()
    }

    /// Waits until an operator has removed this broker from its cluster.
    pub async fn wait_for_removal(&self) {
        self.broker.membership().wait_until_removed().await;
    }

    /// Performs a controlled shutdown: drains the clients of the protocols other than Kafka, hands
    /// partition leadership to other nodes, ends the remaining connections, then syncs and closes
    /// every log.
    pub async fn stop(self) -> Result<(), StartError> {
        let RunningNode {
            broker,
            kafka,
            gateway,
            mut protocols,
            ..
        } = self;

        protocols.stop(StopPhase::FailReadiness, &gateway).await;
        protocols.stop(StopPhase::RedirectClients, &gateway).await;
        protocols.stop(StopPhase::StoreSessions, &gateway).await;
        protocols.stop(StopPhase::StopAccepting, &gateway).await;

        protocols.stop(StopPhase::DrainConnections, &gateway).await;
        protocols.stop(StopPhase::FinishWork, &gateway).await;

        // Leadership moves only now, because the phases above still need this node's partitions.
        broker.membership().hand_over_leadership().await;
        protocols.stop(StopPhase::CloseHttp, &gateway).await;
        protocols.stop(StopPhase::CloseRemaining, &gateway).await;

        gateway.stop().await;
        kafka.stop().await;
        broker.stop().await;
        Ok(())
    }
}
