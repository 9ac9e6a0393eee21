//! From an accepted socket to a connection: TLS, WebSocket, CONNECT, the login and CONNECTED.
//!
//! The first bytes tell the transports apart, so one port serves them all.

use crate::agent::AmqpAgent;
use gateway::Agent;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use broker::config::FrontEnd;
use broker::security::{Caller, Entrance, random_text};
use broker::topology::DEFAULT_HOST;
use env::clock::timeout;
use env::net::{Listener, Stream};
use gateway::Gateway;
use listeners::{Counts, Duplex, Input, Limits, Service, Serving, Tls, websocket};

use super::codec::{Frame, FrameSplitter, Version, Writer, put_error};
use super::connection::ClientConnection;
use super::error::{Error, error, require};
use super::limits::{HANDSHAKE_TIME, HEAD_BYTES_MAX, HEARTBEAT_MIN};
use crate::driver::clients::Greeting;

/// A front end that does not listen yet. `open_files_max` is the limit of the process.
#[must_use]
pub fn service(gateway: Arc<Gateway>, open_files_max: usize) -> Service {
    let supervisor = gateway.env().supervisor.clone();
    let table = gateway.connections().clone();
    let limits = move |_| Limits::of_queue_clients(&gateway.config(), open_files_max);
    Service::new(Counts::new("stomp", limits, Some(&crate::metrics::STOMP_CONNECTIONS)), &table)
        .supervised_by(supervisor)
}

/// Serves the connections of a listener until the service stops.
pub fn listen(service: &Service, gateway: Arc<Gateway>, listener: Listener, tls: Tls) {
    let counts = service.counts();
    service.listen(listener, move |stream, peer| {
        let gateway = gateway.clone();
        let counts = counts.clone();
        async move {
            let _stranger = gateway.guard().count_stranger(peer.ip())?;
            let opened = timeout(HANDSHAKE_TIME, open(gateway, counts, stream, peer, tls)).await?;
            opened
                .inspect_err(|error| tracing::debug!(%peer, %error, "STOMP handshake failed"))
                .ok()
        }
    });
}

/// Makes the TLS and WebSocket handshakes where needed, and handles the first frame. A refused client gets an ERROR frame.
async fn open(
    gateway: Arc<Gateway>,
    counts: Arc<Counts>,
    stream: Stream,
    peer: SocketAddr,
    tls: Tls,
) -> io::Result<Serving> {
    let guard = gateway.guard();
    let mut entrance = Entrance::new(FrontEnd::Amqp, peer.ip());
    let mut input = Input::default();
    let (mut stream, certified) =
        listeners::secure_with_login(guard, stream, &mut entrance, tls, &[b"http/1.1"]).await?;
    poll_fn(|context| input.poll_fill(context, &mut stream)).await?;

    if input.bytes().starts_with(b"G") {
        let config = gateway.config();
        let origins = config.http().allowed_origins;
        let terms = websocket::HandshakeOptions {
            subprotocols: &["v12.stomp", "v11.stomp", "v10.stomp"],
            origins: guard.is_open().then_some(&origins),
            message_bytes_max: config.amqp.message_bytes_max + HEAD_BYTES_MAX,
            is_text: true,
        };
        stream = Box::pin(websocket::accept(stream, input.take_all(), terms)).await?;
    }

    let mut duplex = Duplex::new(stream, input);
    let mut splitter = FrameSplitter::default();
    let first = loop {
        match splitter.cut(&mut duplex.input, HEAD_BYTES_MAX).transpose() {
            Some(first) => break first,
            None => duplex.fill().await?,
        }
    };

    let connection = match first {
        Ok(bytes) => connect(&gateway, &counts, &mut duplex, (entrance, certified), &bytes).await,
        Err(error) => Err(error),
    };
    Ok(match connection {
        Ok(it) => {
            let caller = it.connection.agent().caller().clone();
            (Box::pin(it.run(duplex)), Some(caller))
        }
        Err(error) => {
            tracing::debug!(%peer, reason = error.details, "STOMP client refused");
            duplex.outlet().write(|it| put_error(it, Version::V10, error));
            (Box::pin(duplex.close()), None)
        }
    })
}

/// Handles CONNECT: negotiates the version and the heartbeats, authenticates the client, and writes CONNECTED. `proof` says where the
/// client comes from, and what its certificate has proved.
async fn connect(
    gateway: &Arc<Gateway>,
    counts: &Counts,
    duplex: &mut Duplex,
    proof: (Entrance, Option<Caller>),
    bytes: &[u8],
) -> Result<ClientConnection, Error> {
    let frame = Frame::parse(bytes, Version::V10)?;
    require(
        matches!(frame.command, "CONNECT" | "STOMP"),
        "Illegal command",
        "You must log in using CONNECT first.",
    )?;
    let offered = frame.get("accept-version").unwrap_or("1.0");
    let version = Version::ALL
        .into_iter()
        .rfind(|it| offered.split(',').any(|offer| offer.trim() == it.name()));
    let version =
        version.ok_or_else(|| error("Version mismatch", "Supported versions are 1.0,1.1,1.2."))?;

    let period = |text: &str| {
        text.trim().parse::<u32>().ok().map(|ms| {
            if ms == 0 {
                Duration::ZERO
            } else {
                HEARTBEAT_MIN.max(Duration::from_millis(ms.into()))
            }
        })
    };
    let periods = frame
        .get("heart-beat")
        .unwrap_or("0,0")
        .split_once(',')
        .and_then(|(heard, sent)| period(heard).zip(period(sent)));
    let (heard, sent) = periods.ok_or_else(|| {
        error("Bad CONNECT", "heart-beat is two numbers with a comma between them.")
    })?;

    let user = frame.get("login");
    let caller = listeners::log_in(
        gateway.guard(),
        proof,
        user,
        frame.get("passcode").unwrap_or_default().as_bytes(),
    )
    .await;
    let caller = caller.and_then(Result::ok).ok_or_else(|| {
        error(
            "Bad CONNECT",
            format_args!("Access refused for user '{:.100}'", user.unwrap_or_default()),
        )
    })?;
    if let Some(reason) = counts.refusal_of(&caller) {
        return Err(error("Too many connections", reason));
    }

    // Many clients send the address of the server.
    let host = frame
        .get("host")
        .filter(|it| gateway.image().topology().has_host(it))
        .unwrap_or(DEFAULT_HOST);
    let connection =
        AmqpAgent::new(Agent::new(gateway.clone(), caller, "stomp".into())).connect(host)?;
    let session = format!("session-{}", random_text(gateway.env()));
    let admitted = connection.admit(Greeting::new("STOMP", connection.user())).await;
    admitted.map_err(|it| error("Too many connections", it.message))?;

    duplex.outlet().write(|output| {
        let mut frame = Writer::new(output, Version::V10, "CONNECTED");
        frame
            .header("server", concat!("Walser/", env!("CARGO_PKG_VERSION")))
            .header("session", &session)
            .header("version", version.name());
        frame.header("heart-beat", &format!("{},{}", sent.as_millis(), heard.as_millis())).end();
    });
    duplex.beat(b"\n", sent, 2 * heard);
    Ok(ClientConnection::new(connection, duplex.outlet().clone(), version))
}
