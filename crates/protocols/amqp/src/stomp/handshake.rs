//! From an accepted socket to a connection: TLS, WebSocket, CONNECT, the authentication and
//! CONNECTED.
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
use broker::security::{Caller, ConnectionInfo, random_text};
use broker::topology::DEFAULT_HOST;
use env::clock::timeout;
use env::net::{Listener, Stream};
use gateway::Gateway;
use listeners::{
    ConnectionAcceptor, ConnectionCounter, ConnectionLimits, DuplexConnection, HandshakeOutcome,
    InputBuffer, Tls, websocket,
};

use super::codec::{Frame, FrameSplitter, Version, Writer, put_error};
use super::connection::ClientConnection;
use super::error::{Error, error, require};
use super::limits::{HANDSHAKE_TIME, HEAD_BYTES_MAX, HEARTBEAT_MIN};
use crate::driver::clients::HandshakeInfo;

/// Creates the STOMP service, which does not listen yet. `open_files_max` is the limit of the
/// process.
#[must_use]
pub fn service(gateway: Arc<Gateway>, open_files_max: usize) -> ConnectionAcceptor {
    let supervisor = gateway.env().supervisor.clone();
    let connection_table = gateway.connections().clone();
    let limits = move |_| ConnectionLimits::for_amqp_and_stomp(&gateway.config(), open_files_max);
    ConnectionAcceptor::new(
        ConnectionCounter::new("stomp", limits, Some(&crate::metrics::STOMP_CONNECTIONS)),
        &connection_table,
    )
    .supervised_by(supervisor)
}

/// Serves the STOMP connections of a listener until the service stops.
pub fn listen(service: &ConnectionAcceptor, gateway: Arc<Gateway>, listener: Listener, tls: Tls) {
    let connection_counts = service.counts();
    service.listen(listener, move |stream, peer| {
        let gateway = gateway.clone();
        let connection_counts = connection_counts.clone();
        async move {
            // An address may have only so many connections that have not authenticated yet.
            let _unauthenticated_slot = gateway.guard().track_unauthenticated(peer.ip())?;
            let handshake_result = timeout(
                HANDSHAKE_TIME,
                accept_connection(gateway, connection_counts, stream, peer, tls),
            )
            .await?;
            handshake_result
                .inspect_err(|error| tracing::debug!(%peer, %error, "STOMP handshake failed"))
                .ok()
        }
    });
}

/// Makes the TLS and WebSocket handshakes where needed, and handles the client's first STOMP frame.
/// Returns the task that serves the connection. A rejected client gets an ERROR frame.
async fn accept_connection(
    gateway: Arc<Gateway>,
    connection_counts: Arc<ConnectionCounter>,
    stream: Stream,
    peer: SocketAddr,
    tls: Tls,
) -> io::Result<HandshakeOutcome> {
    let security = gateway.guard();
    let mut connection_info = ConnectionInfo::new(FrontEnd::Amqp, peer.ip());
    let mut input = InputBuffer::default();
    let (mut stream, certificate_identity) =
        listeners::secure_with_login(security, stream, &mut connection_info, tls, &[b"http/1.1"])
            .await?;
    poll_fn(|context| input.poll_fill(context, &mut stream)).await?;

    // No STOMP command begins with `G`, so this is the `GET` of a WebSocket upgrade.
    if input.bytes().starts_with(b"G") {
        let config = gateway.config();
        let origins = config.http().allowed_origins;
        let options = websocket::HandshakeOptions {
            subprotocols: &["v12.stomp", "v11.stomp", "v10.stomp"],
            origins: security.is_auth_disabled().then_some(&origins),
            message_bytes_max: config.amqp.message_bytes_max + HEAD_BYTES_MAX,
            is_text: true,
        };
        stream = Box::pin(websocket::accept(stream, input.take_all(), options)).await?;
    }

    let mut duplex = DuplexConnection::new(stream, input);
    let mut splitter = FrameSplitter::default();
    let first_frame = loop {
        match splitter
            .next_frame(&mut duplex.input, HEAD_BYTES_MAX)
            .transpose()
        {
            Some(first_frame) => break first_frame,
            None => duplex.flush_and_read().await?,
        }
    };

    let connection = match first_frame {
        Ok(bytes) => {
            handle_connect(
                &gateway,
                &connection_counts,
                &mut duplex,
                (connection_info, certificate_identity),
                &bytes,
            )
            .await
        }
        Err(error) => Err(error),
    };
    Ok(match connection {
        Ok(client_connection) => {
            let caller = client_connection.connection.agent().caller().clone();
            (Box::pin(client_connection.run(duplex)), Some(caller))
        }
        Err(error) => {
            tracing::debug!(%peer, reason = error.details, "STOMP client refused");
            duplex
                .writer()
                .write(|output| put_error(output, Version::V10, error));
            (Box::pin(duplex.close()), None)
        }
    })
}

/// Handles STOMP's CONNECT: negotiates the version and the heartbeats, authenticates the client,
/// and writes CONNECTED. `peer_identity` says where the client comes from, and whom its TLS
/// certificate authenticates, if anybody.
async fn handle_connect(
    gateway: &Arc<Gateway>,
    connection_counts: &ConnectionCounter,
    duplex: &mut DuplexConnection,
    peer_identity: (ConnectionInfo, Option<Caller>),
    bytes: &[u8],
) -> Result<ClientConnection, Error> {
    let frame = Frame::parse(bytes, Version::V10)?;
    require(
        matches!(frame.command, "CONNECT" | "STOMP"),
        "Illegal command",
        "You must log in using CONNECT first.",
    )?;
    let offered = frame.header("accept-version").unwrap_or("1.0");
    let version = Version::ALL.into_iter().rfind(|version| {
        offered
            .split(',')
            .any(|offer| offer.trim() == version.name())
    });
    let version =
        version.ok_or_else(|| error("Version mismatch", "Supported versions are 1.0,1.1,1.2."))?;

    let parse_interval = |text: &str| {
        text.trim().parse::<u32>().ok().map(|ms| {
            if ms == 0 {
                Duration::ZERO
            } else {
                HEARTBEAT_MIN.max(Duration::from_millis(ms.into()))
            }
        })
    };
    let intervals = frame
        .header("heart-beat")
        .unwrap_or("0,0")
        .split_once(',')
        .and_then(|(client_interval, server_interval)| {
            parse_interval(client_interval).zip(parse_interval(server_interval))
        });
    let (client_interval, server_interval) = intervals.ok_or_else(|| {
        error(
            "Bad CONNECT",
            "heart-beat is two numbers with a comma between them.",
        )
    })?;

    let user = frame.header("login");
    let caller = listeners::log_in(
        gateway.guard(),
        peer_identity,
        user,
        frame.header("passcode").unwrap_or_default().as_bytes(),
    )
    .await;
    let caller = caller.and_then(Result::ok).ok_or_else(|| {
        error(
            "Bad CONNECT",
            format_args!(
                "Access refused for user '{:.100}'",
                user.unwrap_or_default()
            ),
        )
    })?;
    if let Some(reason) = connection_counts.user_limit_error(&caller) {
        return Err(error("Too many connections", reason));
    }

    // Many clients send the address of the server as `host`, so an unknown name means the default
    // virtual host.
    let vhost = frame
        .header("host")
        .filter(|name| gateway.image().topology().has_host(name))
        .unwrap_or(DEFAULT_HOST);
    let connection =
        AmqpAgent::new(Agent::new(gateway.clone(), caller, "stomp".into())).connect(vhost)?;
    let session_id = format!("session-{}", random_text(gateway.env()));
    let limit_check = connection
        .complete_handshake(HandshakeInfo::new("STOMP", connection.user()))
        .await;
    limit_check.map_err(|rejection| error("Too many connections", rejection.message))?;

    duplex.writer().write(|output| {
        let mut frame = Writer::new(output, Version::V10, "CONNECTED");
        frame
            .header("server", concat!("Walser/", env!("CARGO_PKG_VERSION")))
            .header("session", &session_id)
            .header("version", version.name());
        frame
            .header(
                "heart-beat",
                &format!(
                    "{},{}",
                    server_interval.as_millis(),
                    client_interval.as_millis()
                ),
            )
            .end();
    });
    duplex.enable_heartbeats(b"\n", server_interval, 2 * client_interval);
    Ok(ClientConnection::new(
        connection,
        duplex.writer().clone(),
        version,
    ))
}
