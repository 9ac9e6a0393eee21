//! From an accepted socket to a connection: `INFO`, TLS or WebSocket, `CONNECT` and the login.
//!
//! The server speaks first, so the first bytes cannot tell the transports apart. Each has its own listener.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use broker::config::FrontEnd;
use broker::security::{Caller, Entrance, random_text};
use env::clock::timeout;
use env::net::{Listener, Stream};
use gateway::{Agent, Gateway};
use listeners::{BEARER, Counts, Input, Limits, Output, Service, Serving, Tls, linger, websocket};
use subjects::codec::{self, Op, ParseOutcome};
use tokio::io::AsyncWriteExt;

use super::ClientConnection;
use super::greeting::{Connect, ListenerInfo};
use super::outbox::{Outbox, put_error};
use super::session::{ClientOptions, Session};
use crate::agent::NatsAgent;
use crate::driver::router::SubjectRouter;
use crate::driver::sink::{Notice, Sink};
use crate::limits::{HANDSHAKE_TIME, NAME_BYTES_MAX, OPEN_HANDSHAKE_TIME, WEBSOCKET_BYTES_MAX};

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
    service: Service,
    id: String,
}

/// How a client has connected, and the user that its certificate authenticates.
type Proof = (Entrance, Option<Caller>);

impl Server {
    /// A front end that does not listen yet. `open_files_max` is the limit of the process.
    #[must_use]
    pub fn new(gateway: Arc<Gateway>, open_files_max: usize) -> Server {
        let id = random_text(gateway.env());
        let of_limits = gateway.clone();
        let limits = move |_| {
            let config = of_limits.config();
            Limits::of_many(
                &config,
                (config.nats.connections_max, "nats.max.connections"),
                open_files_max,
            )
        };

        Server {
            service: Service::new(
                Counts::new("nats", limits, Some(&crate::metrics::CONNECTIONS)),
                gateway.connections(),
            )
            .supervised_by(gateway.env().supervisor.clone()),
            gateway,
            id,
        }
    }

    /// Tells the cluster where clients reach this node.
    pub fn advertise(&self, address: String) {
        self.gateway.part::<SubjectRouter>().advertise(address);
    }

    /// Serves the connections of a listener until the server stops.
    pub fn listen(&self, listener: Listener, tls: Tls, transport: Transport) {
        let listener_info = Arc::new(ListenerInfo {
            gateway: self.gateway.clone(),
            counts: self.service.counts(),
            server_id: self.id.clone(),
            address: listener.local_address().unwrap_or_else(|_| ([0; 4], 0).into()),
            // Some clients use TLS wherever it is offered, so it cannot be optional.
            has_tls: tls == Tls::Required,
            is_websocket: transport == Transport::WebSocket,
        });
        self.service.listen(listener, move |stream, peer| {
            let listener_info = listener_info.clone();
            async move {
                let _stranger = listener_info.gateway.guard().count_stranger(peer.ip())?;
                let opened = open(listener_info, stream, tls, peer).await;
                opened
                    .inspect_err(|error| tracing::debug!(%peer, %error, "NATS handshake failed"))
                    .ok()
            }
        });
    }

    /// Sends the server's clients to other nodes, and stops serving.
    pub async fn stop(self) {
        self.service.close();
        self.gateway
            .part::<SubjectRouter>()
            .send_clients_away(self.gateway.obstacle().is_none())
            .await;
        self.service.stop().await;
    }
}

/// Greets and authenticates a client. Returns the future that serves it, or that tells it why it is refused.
async fn open(
    listener_info: Arc<ListenerInfo>,
    stream: Stream,
    tls: Tls,
    peer: SocketAddr,
) -> io::Result<Serving> {
    let gateway = &listener_info.gateway;
    let address = peer.ip().to_canonical();
    // The socket is just closed, because an `-ERR` would make clients give the whole cluster up.
    if let Some(obstacle) = gateway.obstacle() {
        return Err(io::Error::other(obstacle));
    }

    let config = gateway.config();
    let is_open = gateway.guard().is_open();
    let info = listener_info.info(address, config.nats.payload_bytes_max, is_open);
    let greeted = timeout(HANDSHAKE_TIME, greet(&listener_info, stream, tls, peer, &info)).await;
    let (mut stream, proof) = greeted.ok_or(io::ErrorKind::TimedOut)??;

    let mut input = Input::default();
    let admitting = async {
        io::Result::Ok(match read_connect(&mut stream, &mut input).await? {
            Ok(connect) => admit(&listener_info, proof, connect).await,
            Err(text) => Err(text),
        })
    };
    let login_time = if is_open { OPEN_HANDSHAKE_TIME } else { HANDSHAKE_TIME };
    let admitted = timeout(login_time, admitting).await;
    let (agent, connect) = match admitted.transpose()?.unwrap_or(Err("Authentication Timeout")) {
        Ok(admitted) => admitted,
        Err(text) => {
            tracing::debug!(%peer, reason = text, "NATS client refused");
            let mut output = Output::default();
            put_error(&mut output, text);
            return Ok((Box::pin(linger(stream, output)), None));
        }
    };

    let pending_bytes_max = config.nats.pending_bytes_max.max(2 * config.nats.payload_bytes_max);
    let outbox = Arc::new(Outbox::new(&connect, pending_bytes_max));
    let client = agent
        .join(outbox.clone(), connect.echo.unwrap_or(true))
        .await
        .map_err(|it| io::Error::other(it.message))?;
    let options = ClientOptions {
        is_verbose: connect.verbose.unwrap_or(true),
        is_pedantic: connect.pedantic.unwrap_or(true),
        takes_info: connect.protocol >= Some(1),
        payload_max: config.nats.payload_bytes_max,
    };

    // The client gets `INFO` again if the first was incomplete, or came before TLS and so could be forged.
    let is_admitted = true;
    if listener_info.has_tls
        || info != listener_info.info(address, options.payload_max, is_admitted)
    {
        outbox.notify(Notice::Changed);
    }

    let caller = client.agent().caller().clone();
    let session = Session::new(client, outbox, options);
    let connection = ClientConnection::new(stream, input, session, listener_info);
    Ok((Box::pin(connection.run()), Some(caller)))
}

/// Sets up TLS or WebSocket, and sends the first `INFO`: before TLS on plain TCP, and after the handshake on WebSocket.
async fn greet(
    listener_info: &ListenerInfo,
    mut stream: Stream,
    tls: Tls,
    peer: SocketAddr,
    info: &[u8],
) -> io::Result<(Stream, Proof)> {
    let guard = listener_info.gateway.guard();
    let mut entrance = Entrance::new(FrontEnd::Nats, peer.ip());
    if !listener_info.is_websocket {
        stream.write_all(info).await?;
        let tls = if listener_info.has_tls { Tls::Required } else { Tls::Off };
        let (stream, certified) =
            listeners::secure_with_login(guard, stream, &mut entrance, tls, &[]).await?;
        return Ok((stream, (entrance, certified)));
    }

    let (stream, certified) =
        listeners::secure_with_login(guard, stream, &mut entrance, tls, &[b"http/1.1"]).await?;
    let origins = listener_info.gateway.config().http().allowed_origins;
    let terms = websocket::HandshakeOptions {
        subprotocols: &[],
        origins: guard.is_open().then_some(&origins),
        message_bytes_max: WEBSOCKET_BYTES_MAX,
        is_text: false,
    };

    let mut stream = Box::pin(websocket::accept(stream, bytes::Bytes::new(), terms)).await?;
    stream.write_all(info).await?;
    stream.flush().await?;
    Ok((stream, (entrance, certified)))
}

/// Reads the options of the `CONNECT` in the first line, which stays in the input. As in nats-server, a client that begins without one
/// gets the defaults. The inner error is the text for `-ERR`.
async fn read_connect(
    stream: &mut Stream,
    input: &mut Input,
) -> io::Result<Result<Connect, &'static str>> {
    loop {
        match codec::parse(input.bytes(), 0) {
            Ok(ParseOutcome::Part(_)) => {
                poll_fn(|context| input.poll_fill(context, stream)).await?;
            }
            Ok(ParseOutcome::Whole(Op::Connect(json), _)) => {
                return Ok(serde_json::from_slice(json).map_err(|_| "Parser Error"));
            }
            Ok(_) | Err(_) => return Ok(Ok(Connect::default())),
        }
    }
}

/// Authenticates a client, and checks its options and its user's connection limit. An error is the text for `-ERR`.
async fn admit(
    listener_info: &ListenerInfo,
    proof: Proof,
    connect: Connect,
) -> Result<(NatsAgent, Connect), &'static str> {
    let gateway = &listener_info.gateway;
    let (user, secret) = match &connect.auth_token {
        Some(token) if connect.user.is_none() => (Some(BEARER), token.as_str()),
        _ => (connect.user.as_deref(), connect.pass.as_deref().unwrap_or_default()),
    };
    let caller = listeners::log_in(gateway.guard(), proof, user, secret.as_bytes()).await;
    let caller = caller.and_then(Result::ok).ok_or("Authorization Violation")?;
    if connect.no_responders == Some(true) && connect.headers != Some(true) {
        return Err("no responders requires headers support");
    }

    let name = connect.name.as_deref().filter(|it| !it.is_empty()).unwrap_or("nats");
    let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
    let agent = NatsAgent::new(Agent::new(gateway.clone(), caller, name.into()));
    if listener_info.counts.refusal_of(agent.caller()).is_some() {
        return Err("Maximum Account Active Connections Exceeded");
    }
    Ok((agent, connect))
}
