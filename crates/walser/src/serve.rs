//! Starts the parts of a broker in order, and stops them in reverse, on the caller's tokio runtime. The binary does
//! this, and so does [`crate::Options::start`].
//!
//! The start binds the address first and opens the data directory second, so that a failed start changes
//! nothing. The broker accepts requests only once everything else is ready.
//!
//! `serve/protocols.rs` lists the protocols beside Kafka, and `serve/adapter.rs` has the trait that each implements.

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
use self::failure::translate;
use self::kafka_listeners::KafkaListeners;
use self::protocols::Protocols;

pub use self::failure::StartError;
pub use self::runtime::runtime;
#[doc(hidden)]
pub use self::sockets::Listening;

/// A running broker.
pub struct Running {
    /// The addresses that it listens on.
    pub addresses: Vec<SocketAddr>,
    /// The password of the first user, if this start made it up.
    pub admin_password: Option<Secret>,
    /// Where the console is.
    pub urls: Vec<String>,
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
    listeners: Vec<Listening>,
    broker: Arc<Broker>,
    kafka: kafka::Server,
    gateway: Arc<Gateway>,
    protocols: Protocols,
}

/// Starts a broker and returns once it accepts requests. Returns `None` if `stop` ends while the broker waits for its
/// cluster.
pub async fn serve(
    config: BrokerConfig,
    stop: impl Future<Output = ()>,
) -> Result<Option<Running>, StartError> {
    serve_on(Env::system(), config, stop).await
}

/// Like [`serve`], on any machine, such as a simulated one.
pub async fn serve_on(
    env: Env,
    config: BrokerConfig,
    stop: impl Future<Output = ()>,
) -> Result<Option<Running>, StartError> {
    // Bind.
    features::check_settings(&config)?;
    let mut kafka_listeners = KafkaListeners::bind(&env, &config).await?;
    let mut protocols = Protocols::of_this_build();
    let bound = protocols.bind(&env, &config).await?;

    // Start.
    let started = start_broker(&env, config, &mut kafka_listeners, &mut protocols, stop).await?;
    let Some(broker) = started else { return Ok(None) };
    if let Some(reason) = features::missing_driver(&broker) {
        broker.stop().await;
        return Err(StartError::Settings(reason));
    }

    // A single node stores the admin's password before any client can log in. A member of a cluster has to serve first, because
    // the leader sends it the change through its listener.
    let is_alone = broker.image().brokers().count() == 1;
    let mut admin_password = if is_alone { ensure_admin(&broker).await } else { None };

    let kafka = kafka::Server::new(broker.clone());
    let gateway = Gateway::start(broker.clone(), client::Pipes(Arc::new(kafka.pipes())));
    protocols.attach(&gateway, &env);
    gateway.remote().spawn(features::warn_of_missing_drivers(broker.clone()));
    gateway.open();

    // Serve.
    let addresses = kafka_listeners.serve(&kafka);
    if !is_alone {
        admin_password = ensure_admin(&broker).await;
    }
    protocols.serve(&gateway);

    Ok(Some(Running {
        addresses,
        admin_password,
        rocketmq: bound.of(Protocol::ROCKETMQ),
        rocketmq_remoting: bound.of(Protocol::ROCKETMQ_REMOTING),
        mqtt: bound.of(Protocol::MQTT),
        amqp: bound.of(Protocol::AMQP),
        amqp_management: bound.of(Protocol::AMQP_MANAGEMENT),
        stomp: bound.of(Protocol::STOMP),
        nats: bound.of(Protocol::NATS),
        nats_websocket: bound.of(Protocol::NATS_WEBSOCKET),
        urls: bound.console_urls,
        listeners: bound.listeners,
        broker,
        kafka,
        gateway,
        protocols,
    }))
}

/// Opens the data directory and starts the broker. While the broker waits for its cluster, the listeners answer other
/// nodes and operators. Returns `None` if `stop` ends during that wait.
async fn start_broker(
    env: &Env,
    config: BrokerConfig,
    kafka_listeners: &mut KafkaListeners,
    protocols: &mut Protocols,
    stop: impl Future<Output = ()>,
) -> Result<Option<Arc<Broker>>, StartError> {
    let endpoints = kafka_listeners.endpoints(&config);
    let directory = config.metadata_log_dir.clone();
    let failed = |error| translate(directory.clone(), error);
    let starting = Broker::open(env.clone(), config, endpoints).await.map_err(failed)?;

    let waiting = starting.waiting();
    let mut start = starting.finish();
    tokio::select! {
        started = &mut start => return started.map(Some).map_err(failed),
        () = waiting.begun() => {}
    }

    let node_listener = kafka_listeners.open_node_listener(&waiting);
    let broker = tokio::select! {
        started = start => started.map_err(failed)?,
        () = stop => return Ok(None),
        never = protocols.serve_waiting(&waiting) => match never {},
    };
    if let Some(listener) = node_listener {
        kafka_listeners.close_node_listener(listener).await?;
    }
    Ok(Some(broker))
}

/// Creates the first user if the cluster needs one. Returns its password if this start made it up.
async fn ensure_admin(broker: &Broker) -> Option<Secret> {
    broker.accounts().ensure_admin().await.unwrap_or_else(|error| {
        tracing::error!(%error, "cannot store the password of the first user; start again with admin.password");
        None
    })
}

impl Running {
    /// Returns when the broker cannot go on, with the reason.
    pub async fn failed(&self) -> StartError {
        tokio::select! {
            () = self.broker.membership().disks_failed() => StartError::DataDir {
                path: self.broker.log_dir().path().to_owned(),
                reason: "every log directory has failed, so this broker leaves its partitions to the \
                         others; repair or replace the disk, and start it again"
                    .to_owned(),
            },
            reason = self.broker.membership().halted() => StartError::Halted(reason),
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
    pub fn listeners(&self) -> &[Listening] {
        &self.listeners
    }

    /// Whether the cluster has no other node.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.broker.image().brokers().count() == 1
    }

    /// What keeps records from being written or read.
    pub fn problems(&self) -> Vec<broker::Problem> {
        self.broker.cluster().condition().problems.into_iter().filter(|it| it.is_critical).collect()
    }

    /// Returns when a person has removed this broker from its cluster.
    pub async fn removed(&self) {
        self.broker.membership().removed().await;
    }

    /// Stops cleanly: lets other nodes take over, ends the connections, then syncs and closes every log.
    pub async fn stop(self) -> Result<(), StartError> {
        let Running { broker, kafka, gateway, mut protocols, .. } = self;

        protocols.stop(StopPhase::FailReadiness, &gateway).await;
        protocols.stop(StopPhase::RedirectClients, &gateway).await;
        protocols.stop(StopPhase::StoreSessions, &gateway).await;
        protocols.stop(StopPhase::RefuseConnections, &gateway).await;

        protocols.stop(StopPhase::DrainConnections, &gateway).await;
        protocols.stop(StopPhase::FinishWork, &gateway).await;

        broker.membership().hand_over().await;
        protocols.stop(StopPhase::CloseHttp, &gateway).await;
        protocols.stop(StopPhase::CloseRemaining, &gateway).await;

        gateway.stop().await;
        kafka.stop().await;
        broker.stop().await;
        Ok(())
    }
}
