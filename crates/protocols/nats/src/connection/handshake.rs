//! From an accepted socket to a connection: `INFO`, TLS or WebSocket, `CONNECT` and authentication.
//!
//! The server speaks first, so the first bytes cannot tell the transports apart. Each has its own
//! listener.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use broker::config::FrontEnd;
use broker::security::{Caller, ConnectionInfo, random_text};
use env::clock::timeout;
use env::net::{Listener, Stream};
use gateway::{Agent, Gateway};
use listeners::{
    BEARER_USER, ConnectionAcceptor, ConnectionCounter, ConnectionLimits, HandshakeOutcome,
    InputBuffer, OutputBuffer, Tls, linger, websocket,
};
use subjects::codec::{self, NatsOp, ParseOutcome};
use tokio::io::AsyncWriteExt;

use super::ClientConnection;
use super::info::{Admission, Connect, ListenerInfo};
use super::send_queue::{SendQueue, put_error};
use super::session::{ClientOptions, Session};
use crate::agent::NatsAgent;
use crate::driver::discovery::NodeHealth;
use crate::driver::router::SubjectRouter;
use crate::driver::sink::{MessageSink, NodeEvent};
use crate::limits::{HANDSHAKE_TIME, NAME_BYTES_MAX, OPEN_HANDSHAKE_TIME, WEBSOCKET_BYTES_MAX};
use crate::session::Echo;

/// What the clients of a listener speak below NATS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// TCP, with TLS after the first `INFO` if the listener demands it.
    Tcp,
    /// WebSocket.
    WebSocket,
}

/// The NATS front end of a node.
pub struct Server {
    gateway: Arc<Gateway>,
    service: ConnectionAcceptor,
    id: String,
}

/// How a client has connected, and the user that its certificate authenticates.
type TransportAuth = (ConnectionInfo, Option<Caller>);

impl Server {
    /// Creates the NATS server, which does not listen yet. Its connections are limited by
    /// `nats.max.connections` and by `open_files_max`, the limit of the process.
    #[must_use]
    pub fn new(gateway: Arc<Gateway>, open_files_max: usize) -> Server {
        let id = random_text(gateway.env());
        let limits_gateway = gateway.clone();
        let limits = move |_| {
            let config = limits_gateway.config();
            ConnectionLimits::capped_by_open_files(
                &config,
                (config.nats.connections_max, "nats.max.connections"),
                open_files_max,
            )
        };

        Server {
            service: ConnectionAcceptor::new(
                ConnectionCounter::new("nats", limits, Some(&crate::metrics::CONNECTIONS)),
                gateway.connections(),
            )
            .supervised_by(gateway.env().supervisor.clone()),
            gateway,
            id,
        }
    }

    /// Tells the cluster where clients reach this node.
    pub fn advertise(&self, address: String) {
        self.gateway.extension::<SubjectRouter>().advertise(address);
    }

    /// Serves the connections of a listener until the server stops.
    pub fn listen(&self, listener: Listener, tls: Tls, transport: Transport) {
        let listener_info = Arc::new(ListenerInfo {
            gateway: self.gateway.clone(),
            connection_counts: self.service.counts(),
            server_id: self.id.clone(),
            address: listener
                .local_address()
                .unwrap_or_else(|_| ([0; 4], 0).into()),
            // Some clients use TLS wherever it is offered, so it cannot be optional.
            has_tls: tls == Tls::Required,
            is_websocket: transport == Transport::WebSocket,
        });
        self.service.listen(listener, move |stream, peer| {
            let listener_info = listener_info.clone();
            async move {
                // Drops the connection if its address has too many unauthenticated ones.
                let _unauthenticated_slot = listener_info
                    .gateway
                    .guard()
                    .track_unauthenticated(peer.ip())?;
                let handshake = handshake(listener_info, stream, tls, peer).await;
                handshake
                    .inspect_err(|error| tracing::debug!(%peer, %error, "NATS handshake failed"))
                    .ok()
            }
        });
    }

    /// Tells the server's clients to move to other nodes, and stops serving.
    pub async fn stop(self) {
        self.service.close();
        let router = self.gateway.extension::<SubjectRouter>();
        let health = match self.gateway.unavailable_reason() {
            None => NodeHealth::Serving,
            Some(_) => NodeHealth::Unavailable,
        };
        router.drain_clients(health).await;
        self.service.stop().await;
        router.flush_consumer_progress().await;
    }
}

/// Sends `INFO` to a new NATS client, reads its `CONNECT` and authenticates it. Returns the future
/// that serves the connection, or one that tells the client why it is rejected.
async fn handshake(
    listener_info: Arc<ListenerInfo>,
    stream: Stream,
    tls: Tls,
    peer: SocketAddr,
) -> io::Result<HandshakeOutcome> {
    let gateway = &listener_info.gateway;
    let address = peer.ip().to_canonical();
    // A node that cannot serve just closes the socket, because an `-ERR` would make clients give
    // the whole cluster up.
    if let Some(unavailable_reason) = gateway.unavailable_reason() {
        return Err(io::Error::other(unavailable_reason));
    }

    let config = gateway.config();
    let allows_anonymous = gateway.guard().is_auth_disabled();
    let admission = if allows_anonymous {
        Admission::Admitted
    } else {
        Admission::Pending
    };
    let info = listener_info.info_line(address, config.nats.payload_bytes_max, admission);
    let greeted = timeout(
        HANDSHAKE_TIME,
        set_up_transport(&listener_info, stream, tls, peer, &info),
    )
    .await;
    let (mut stream, transport_auth) = greeted.ok_or(io::ErrorKind::TimedOut)??;

    let mut input = InputBuffer::default();
    let authentication = async {
        io::Result::Ok(match read_connect(&mut stream, &mut input).await? {
            Ok(connect) => authenticate(&listener_info, transport_auth, connect).await,
            Err(text) => Err(text),
        })
    };
    let connect_timeout = if allows_anonymous {
        OPEN_HANDSHAKE_TIME
    } else {
        HANDSHAKE_TIME
    };
    let admitted = timeout(connect_timeout, authentication).await;
    let (agent, connect) = match admitted
        .transpose()?
        .unwrap_or(Err("Authentication Timeout"))
    {
        Ok(admitted) => admitted,
        Err(text) => {
            tracing::debug!(%peer, reason = text, "NATS client refused");
            let mut output = OutputBuffer::default();
            put_error(&mut output, text);
            return Ok((Box::pin(linger(stream, output)), None));
        }
    };

    let pending_bytes_max = config
        .nats
        .pending_bytes_max
        .max(2 * config.nats.payload_bytes_max);
    let send_queue = Arc::new(SendQueue::new(&connect, pending_bytes_max));
    let echo = if connect.echo.unwrap_or(true) {
        Echo::On
    } else {
        Echo::Off
    };
    let client = agent
        .connect(send_queue.clone(), echo)
        .await
        .map_err(|error| io::Error::other(error.message))?;
    let options = ClientOptions {
        is_verbose: connect.verbose.unwrap_or(true),
        is_pedantic: connect.pedantic.unwrap_or(true),
        supports_async_info: connect.protocol >= Some(1),
        payload_max: config.nats.payload_bytes_max,
    };

    // The client gets `INFO` again if the first was incomplete, or came before TLS and so could be
    // forged.
    if listener_info.has_tls
        || info != listener_info.info_line(address, options.payload_max, Admission::Admitted)
    {
        send_queue.notify(NodeEvent::ClusterChanged);
    }

    let caller = client.agent().caller().clone();
    let session = Session::new(client, send_queue, options);
    let connection = ClientConnection::new(stream, input, session, listener_info);
    Ok((Box::pin(connection.run()), Some(caller)))
}

/// Sets up TLS or WebSocket, and sends the first `INFO`: before TLS on plain TCP, and after the
/// handshake on WebSocket. Also returns how the client has connected, and the user of its client
/// certificate.
async fn set_up_transport(
    listener_info: &ListenerInfo,
    mut stream: Stream,
    tls: Tls,
    peer: SocketAddr,
    info: &[u8],
) -> io::Result<(Stream, TransportAuth)> {
    let auth = listener_info.gateway.guard();
    let mut connection_info = ConnectionInfo::new(FrontEnd::Nats, peer.ip());
    if !listener_info.is_websocket {
        stream.write_all(info).await?;
        let tls = if listener_info.has_tls {
            Tls::Required
        } else {
            Tls::Off
        };
        let (stream, certificate_user) =
            listeners::secure_with_login(auth, stream, &mut connection_info, tls, &[]).await?;
        return Ok((stream, (connection_info, certificate_user)));
    }

    let (stream, certificate_user) =
        listeners::secure_with_login(auth, stream, &mut connection_info, tls, &[b"http/1.1"])
            .await?;
    let origins = listener_info.gateway.config().http().allowed_origins;
    let options = websocket::HandshakeOptions {
        subprotocols: &[],
        // Without authentication, any web page could connect through a visitor's browser, so its
        // origin is checked.
        origins: auth.is_auth_disabled().then_some(&origins),
        message_bytes_max: WEBSOCKET_BYTES_MAX,
        is_text: false,
    };

    let mut stream = Box::pin(websocket::accept(stream, bytes::Bytes::new(), options)).await?;
    stream.write_all(info).await?;
    stream.flush().await?;
    Ok((stream, (connection_info, certificate_user)))
}

/// Reads the options of the `CONNECT` in the first line, which stays in the input. As in
/// nats-server, a client that begins without one gets the defaults. The inner error is the text for
/// `-ERR`.
async fn read_connect(
    stream: &mut Stream,
    input: &mut InputBuffer,
) -> io::Result<Result<Connect, &'static str>> {
    loop {
        // A `CONNECT` has no payload, so the payload limit is 0.
        match codec::parse(input.bytes(), 0) {
            Ok(ParseOutcome::Incomplete(_)) => {
                poll_fn(|context| input.poll_fill(context, stream)).await?;
            }
            Ok(ParseOutcome::Complete(NatsOp::Connect(json), _)) => {
                return Ok(serde_json::from_slice(json).map_err(|_| "Parser Error"));
            }
            Ok(_) | Err(_) => return Ok(Ok(Connect::default())),
        }
    }
}

/// Authenticates a NATS client by its token, password or certificate, and checks its options and
/// its user's connection limit. An error is the text for `-ERR`.
async fn authenticate(
    listener_info: &ListenerInfo,
    transport_auth: TransportAuth,
    connect: Connect,
) -> Result<(NatsAgent, Connect), &'static str> {
    let gateway = &listener_info.gateway;
    let (user, secret) = match &connect.auth_token {
        Some(token) if connect.user.is_none() => (Some(BEARER_USER), token.as_str()),
        _ => (
            connect.user.as_deref(),
            connect.pass.as_deref().unwrap_or_default(),
        ),
    };
    let caller = listeners::log_in(gateway.guard(), transport_auth, user, secret.as_bytes()).await;
    let caller = caller
        .and_then(Result::ok)
        .ok_or("Authorization Violation")?;
    if connect.no_responders == Some(true) && connect.headers != Some(true) {
        return Err("no responders requires headers support");
    }

    let name = connect
        .name
        .as_deref()
        .filter(|name| !name.is_empty())
        .unwrap_or("nats");
    let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
    let agent = NatsAgent::new(Agent::new(gateway.clone(), caller, name.into()));
    if listener_info
        .connection_counts
        .user_limit_error(agent.caller())
        .is_some()
    {
        return Err("Maximum Account Active Connections Exceeded");
    }
    Ok((agent, connect))
}
