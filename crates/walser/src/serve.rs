//! Starts the parts of a broker in order, and stops them in reverse, on the caller's tokio runtime. The binary does
//! this, and so does [`crate::Options::start`].
//!
//! The start binds the address first and opens the data directory second, so that a failed start changes
//! nothing. The broker accepts requests only once everything else is ready.

pub(crate) mod failure;
#[cfg(feature = "http")]
mod http;
#[cfg(feature = "nats")]
mod nats;
#[cfg(any(
    feature = "amqp",
    feature = "http",
    feature = "mqtt",
    feature = "nats",
    feature = "stomp"
))]
mod open_files;
mod protocols;
mod runtime;
#[cfg(any(
    feature = "amqp",
    feature = "mqtt",
    feature = "nats",
    feature = "rocketmq",
    feature = "stomp"
))]
mod sockets;

use std::net::SocketAddr;
use std::sync::Arc;

use broker::Broker;
use broker::access::Secret;
use broker::config::{BrokerConfig, Listener, Protocol};
use env::Env;
use env::net::Listener as Socket;
use gateway::Gateway;
use kafka::Door;
use metadata::Endpoint;

use self::failure::{cannot_listen, translate};

pub use self::failure::StartError;
pub use self::runtime::runtime;

/// A running broker.
pub struct Running {
    /// The addresses that it listens on.
    pub addresses: Vec<SocketAddr>,
    /// The password of the first user, if this start made it up.
    pub admin_password: Option<Secret>,
    broker: Arc<Broker>,
    front: kafka::Server,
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
    /// Where they connect over WebSocket.
    pub nats_websocket: Vec<SocketAddr>,
    gateway: Arc<Gateway>,
    #[cfg(feature = "http")]
    http_servers: Vec<::http::Server>,
    #[cfg(feature = "rocketmq")]
    rocketmq_server: Option<rocketmq::Server>,
    #[cfg(feature = "rocketmq")]
    remoting_server: Option<rocketmq::RemotingServer>,
    #[cfg(feature = "mqtt")]
    mqtt_server: Option<mqtt::Server>,
    #[cfg(feature = "nats")]
    nats_server: Option<::nats::Server>,
    /// Those of AMQP and STOMP.
    services: Vec<listeners::Service>,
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
    check_protocols(&config)?;
    let mut sockets = Vec::new();
    let mut addresses = Vec::new();
    for listener in &config.listeners {
        let socket = listen(&env, listener).await?;
        addresses.push(socket.local_address().map_err(|error| cannot_listen(listener, &error))?);
        sockets.push(listeners::proxy::behind(socket, &config.security));
    }

    #[cfg(feature = "http")]
    let mut http = http::bind(&env, &config).await?;
    #[cfg(feature = "rocketmq")]
    let rocketmq =
        sockets::Sockets::bind(&env, &config, Protocol::ROCKETMQ, &config.rocketmq.listeners)
            .await?;
    #[cfg(feature = "rocketmq")]
    let remoting = sockets::Sockets::bind_remoting(&env, &config).await?;
    #[cfg(feature = "mqtt")]
    let mqtt =
        sockets::Sockets::bind(&env, &config, Protocol::MQTT, &config.mqtt.listeners).await?;
    #[cfg(feature = "amqp")]
    let amqp =
        sockets::Sockets::bind(&env, &config, Protocol::AMQP, &config.amqp.listeners).await?;
    #[cfg(all(feature = "amqp", feature = "http"))]
    let management = sockets::Sockets::bind(
        &env,
        &config,
        Protocol::AMQP_MANAGEMENT,
        &config.amqp.management_listeners,
    )
    .await?;

    #[cfg(feature = "stomp")]
    let stomp =
        sockets::Sockets::bind(&env, &config, Protocol::STOMP, &config.amqp.stomp_listeners)
            .await?;
    #[cfg(feature = "nats")]
    let nats = nats::Bound::new(&env, &config).await?;
    let channels =
        config.notify.channels_file.as_ref().map(|it| notify::Channels::load(&env, it.as_ref()));
    let channels = channels.transpose().map_err(StartError::Settings)?.unwrap_or_default();
    let endpoints = endpoints(&config, &addresses);
    let listeners = config.listeners.clone();
    let directory = config.metadata_log_dir.clone();
    let for_nodes = listeners.iter().position(|listener| listener.name == config.node_listener);
    let failed = |error| translate(directory.clone(), error);
    let starting = Broker::open(env.clone(), config, endpoints).await.map_err(failed)?;
    let waiting = starting.waiting();
    let mut start = starting.finish();
    let broker = tokio::select! {
        started = &mut start => started.map_err(failed)?,
        () = waiting.begun() => {
            let door = for_nodes.map(|place| (place, Door::open(&waiting, sockets.remove(place))));
            #[cfg(feature = "http")]
            let reporting = http.serve_waiting(&waiting);
            #[cfg(not(feature = "http"))]
            let reporting = std::future::pending::<std::convert::Infallible>();
            let broker = tokio::select! {
                started = start => started.map_err(failed)?,
                () = stop => return Ok(None),
                never = reporting => match never {},
            };
            if let Some((place, door)) = door {
                let stopped = || StartError::System("the listener for other nodes stopped".to_owned());
                sockets.insert(place, door.close().await.ok_or_else(stopped)?);
            }
            broker
        }
    };
    if let Some(reason) = protocols::missing(&broker) {
        broker.stop().await;
        return Err(StartError::Settings(reason));
    }

    let admin_password = broker.accounts().ensure_admin().await.unwrap_or_else(|error| {
        tracing::error!(%error, "cannot store the password of the first user; start again with admin.password");
        None
    });
    let front = kafka::Server::new(broker.clone());
    let gateway = Gateway::start(broker.clone(), client::Pipes(Arc::new(front.pipes())));
    protocols::attach(&gateway, channels, &env);
    gateway.remote().spawn(protocols::warn_of_missing(broker.clone()));
    gateway.open();
    for (listener, socket) in listeners.iter().zip(sockets) {
        front.listen_as(&listener.name, socket);
    }

    #[cfg(feature = "http")]
    let urls = http.urls.clone();
    #[cfg(feature = "http")]
    let http_server = http.serve(&gateway);
    #[cfg(not(feature = "http"))]
    let urls = Vec::new();
    #[cfg(feature = "rocketmq")]
    let (rocketmq, rocketmq_server) = (
        rocketmq.addresses(),
        rocketmq.serve(|| rocketmq::Server::new(gateway.clone()), rocketmq::Server::listen),
    );
    #[cfg(not(feature = "rocketmq"))]
    let rocketmq = Vec::new();
    #[cfg(not(feature = "rocketmq"))]
    let rocketmq_remoting = Vec::new();
    #[cfg(feature = "rocketmq")]
    let rocketmq_remoting = remoting.addresses();
    #[cfg(feature = "rocketmq")]
    let remoting_server = remoting
        .serve(|| rocketmq::RemotingServer::new(gateway.clone()), rocketmq::RemotingServer::listen);
    #[cfg(feature = "mqtt")]
    let (mqtt, mqtt_server) = (
        mqtt.addresses(),
        mqtt.serve(
            || mqtt::Server::new(gateway.clone(), open_files::open_files_max()),
            mqtt::Server::listen,
        ),
    );

    #[cfg(not(feature = "mqtt"))]
    let mqtt = Vec::new();
    #[cfg(feature = "amqp")]
    let (amqp, amqp_service) = (
        amqp.addresses(),
        amqp.serve(
            || amqp::service(gateway.clone(), open_files::open_files_max()),
            |it, socket, tls| {
                amqp::note_listener(&gateway, "amqp", &socket, tls);
                amqp::listen(it, gateway.clone(), socket, tls);
            },
        ),
    );

    #[cfg(not(feature = "amqp"))]
    let amqp = Vec::new();
    #[cfg(not(feature = "amqp"))]
    let amqp_service = None;
    #[cfg(all(feature = "amqp", feature = "http"))]
    let amqp_management = management.addresses();
    #[cfg(all(feature = "amqp", feature = "http"))]
    let management_server = management.serve(
        || {
            ::http::Server::new(
                gateway.clone(),
                open_files::open_files_max(),
                amqp::management::additions(),
            )
        },
        |it, socket, tls| {
            amqp::note_listener(&gateway, "http", &socket, tls);
            it.listen(socket, tls);
        },
    );

    #[cfg(not(all(feature = "amqp", feature = "http")))]
    let amqp_management = Vec::new();
    #[cfg(all(not(feature = "amqp"), feature = "http"))]
    let management_server = None;
    #[cfg(feature = "stomp")]
    let (stomp, stomp_service) = (
        stomp.addresses(),
        stomp.serve(
            || amqp::stomp::service(gateway.clone(), open_files::open_files_max()),
            |it, socket, tls| {
                amqp::note_listener(&gateway, "stomp", &socket, tls);
                amqp::stomp::listen(it, gateway.clone(), socket, tls);
            },
        ),
    );

    #[cfg(not(feature = "stomp"))]
    let stomp = Vec::new();
    #[cfg(not(feature = "stomp"))]
    let stomp_service = None;
    #[cfg(feature = "nats")]
    let ((nats, nats_websocket), nats_server) =
        (nats.addresses(), nats.serve(&gateway, open_files::open_files_max()));
    #[cfg(not(feature = "nats"))]
    let nats = Vec::new();
    #[cfg(not(feature = "nats"))]
    let nats_websocket = Vec::new();
    Ok(Some(Running {
        addresses,
        admin_password,
        broker,
        front,
        urls,
        rocketmq,
        rocketmq_remoting,
        mqtt,
        amqp,
        amqp_management,
        stomp,
        nats,
        nats_websocket,
        services: [amqp_service, stomp_service].into_iter().flatten().collect(),
        gateway,
        #[cfg(feature = "http")]
        http_servers: [http_server, management_server].into_iter().flatten().collect(),
        #[cfg(feature = "rocketmq")]
        rocketmq_server,
        #[cfg(feature = "rocketmq")]
        remoting_server,
        #[cfg(feature = "mqtt")]
        mqtt_server,
        #[cfg(feature = "nats")]
        nats_server,
    }))
}

/// Refuses a protocol that does not exist, or that this build lacks.
fn check_protocols(config: &BrokerConfig) -> Result<(), StartError> {
    let named = config.protocols();
    let names = Protocol::ALL.map(|it| it.name);
    if let Some(name) =
        named.iter().find(|it| !names.iter().chain(&["kafka", "all"]).any(|name| it == name))
    {
        let known = names.join(", ");
        return Err(StartError::Settings(format!(
            "protocols cannot have '{name}': there are kafka, {known} and all"
        )));
    }

    let built = [
        (Protocol::ROCKETMQ, cfg!(feature = "rocketmq"), config.rocketmq.listeners.is_empty()),
        (
            Protocol::ROCKETMQ_REMOTING,
            cfg!(feature = "rocketmq"),
            config.rocketmq.remoting_listeners.is_empty(),
        ),
        (Protocol::HTTP, cfg!(feature = "http"), config.http().listeners.is_empty()),
        (Protocol::MQTT, cfg!(feature = "mqtt"), config.mqtt.listeners.is_empty()),
        (Protocol::AMQP, cfg!(feature = "amqp"), config.amqp.listeners.is_empty()),
        (
            Protocol::AMQP_MANAGEMENT,
            cfg!(all(feature = "amqp", feature = "http")),
            config.amqp.management_listeners.is_empty(),
        ),
        (Protocol::STOMP, cfg!(feature = "stomp"), config.amqp.stomp_listeners.is_empty()),
        (Protocol::NATS, cfg!(feature = "nats"), config.nats.listeners.is_empty()),
        (
            Protocol::NATS_WEBSOCKET,
            cfg!(feature = "nats"),
            config.nats.websocket_listeners.is_empty(),
        ),
    ];

    for (protocol @ Protocol { name, .. }, is_built, is_off) in built {
        let is_wanted = config.beside_kafka(protocol).is_some()
            || (config.has_listeners_of(protocol) && !is_off);
        if is_wanted && !is_built {
            let name = name.trim_end_matches(".websocket").trim_end_matches("-remoting");
            let name = name
                .strip_suffix("-management")
                .map_or(name, |it| if cfg!(feature = "amqp") { "http" } else { it });
            return Err(StartError::Settings(format!(
                "this build lacks {name}; build it with the Cargo feature {name}, or leave out its settings"
            )));
        }
    }
    Ok(())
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
        #[cfg(feature = "http")]
        self.http_servers.iter().for_each(::http::Server::leave);
        #[cfg(feature = "nats")]
        if let Some(nats) = self.nats_server {
            nats.stop().await;
        }
        #[cfg(feature = "mqtt")]
        if let Some(mqtt) = self.mqtt_server {
            mqtt.stop().await;
        }

        // Their clients' last messages and acknowledgements need this node's partitions.
        self.services.iter().for_each(listeners::Service::close);
        self.gateway.leave();
        #[cfg(any(feature = "amqp", feature = "stomp"))]
        amqp::end_connections(&self.gateway).await;
        for service in self.services {
            service.stop().await;
        }

        notify::finish_attempts(&self.gateway).await;
        self.broker.membership().hand_over().await;
        #[cfg(feature = "http")]
        for http in self.http_servers {
            http.stop().await;
        }

        #[cfg(feature = "rocketmq")]
        if let Some(rocketmq) = self.rocketmq_server {
            rocketmq.stop().await;
        }
        #[cfg(feature = "rocketmq")]
        if let Some(remoting) = self.remoting_server {
            remoting.stop().await;
        }

        self.gateway.stop().await;
        self.front.stop().await;
        self.broker.stop().await;
        Ok(())
    }
}

async fn listen(env: &Env, listener: &Listener) -> Result<Socket, StartError> {
    let bound = listeners::bind::bind(env, &listener.host_and_port(), false).await;
    bound.map(|it| it.0).map_err(|error| cannot_listen(listener, &error))
}

/// The address that clients of each listener connect to. Port 0 becomes the port that the system chose.
fn endpoints(config: &BrokerConfig, addresses: &[SocketAddr]) -> Vec<Endpoint> {
    let advertised = config.advertised_listeners.iter().zip(addresses);
    advertised
        .zip(&config.security.listeners)
        .map(|((listener, address), security)| Endpoint {
            name: listener.name.clone(),
            host: listener.host.clone(),
            port: if listener.port == 0 { address.port() } else { listener.port },
            security: security.protocol,
        })
        .collect()
}
