//! From an accepted socket to a connection with a session: TLS, WebSocket, CONNECT, the login and
//! CONNACK.
//!
//! The first bytes tell the transports apart, so one port serves them all.

use std::future::{pending, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use broker::config::FrontEnd;
use broker::security::{Caller, ConnectionInfo, LoginError, random_text};
use env::clock::{sleep, timeout};
use env::net::Stream;
use gateway::{Agent, Gateway, Kind};
use listeners::{
    ConnectionPermit, InputBuffer, OutputBuffer, SOCKET_READ_BYTES_MAX, Tls, linger, websocket,
};

use super::framing::{next_frame, record_limit_error};
use super::{ClientConnection, Negotiated};
use crate::agent::MqttAgent;
use crate::codec;
use crate::codec::encode::{self, Connack, Recipient};
use crate::codec::packets::{Connect, Reason, Version};
use crate::limits::{ADMISSION_TIME, CLIENT_ID_BYTES_MAX, CONNECT_BYTES_MAX, HANDSHAKE_TIME};
use crate::session::{AttachRequest, ResumedProgress, Session};

/// A client that has closed its socket and waited this long gets no session.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);

/// A connection before its CONNACK.
struct NewConnection {
    stream: Stream,
    input: InputBuffer,
    connection_info: ConnectionInfo,
    /// The user, if the client's certificate authenticates one.
    certificate_user: Option<Caller>,
}

/// Why a CONNECT is refused.
struct ConnectError {
    /// Without a reason, the socket is just closed. Some clients never come back after a CONNACK
    /// that refuses them.
    reason: Option<Reason>,
    text: String,
}

impl ConnectError {
    fn new(reason: Reason, text: impl Into<String>) -> ConnectError {
        ConnectError {
            reason: Some(reason),
            text: text.into(),
        }
    }
}

impl From<gateway::Error> for ConnectError {
    fn from(error: gateway::Error) -> ConnectError {
        let reason = match error.kind {
            Kind::Denied => Some(Reason::NOT_AUTHORIZED),
            Kind::Busy => Some(Reason::QUOTA_EXCEEDED),
            Kind::Invalid => Some(Reason::TOPIC_NAME_INVALID),
            _ => None,
        };
        ConnectError {
            reason,
            text: error.message,
        }
    }
}

/// Runs the handshake of an accepted socket, up to its CONNACK. Returns `None` if the client is
/// rejected or has disconnected.
pub(crate) async fn open(
    gateway: Arc<Gateway>,
    stream: Stream,
    peer: SocketAddr,
    mut permit: ConnectionPermit,
    tls: Tls,
) -> Option<(Box<ClientConnection>, ConnectionPermit)> {
    let unauthenticated_permit = gateway.guard().track_unauthenticated(peer.ip())?;
    let handshake = timeout(
        HANDSHAKE_TIME,
        read_connect_frame(&gateway, stream, peer, tls),
    )
    .await;
    let (mut connection, frame) = handshake?
        .inspect_err(|error| tracing::debug!(%peer, %error, "MQTT handshake failed"))
        .ok()?;

    let (recipient, ConnectError { reason, text }) = match codec::connect(&frame) {
        Err((version, decode_error)) => {
            let recipient = Recipient {
                version: version?,
                packet_bytes_max: 0,
            };
            (
                recipient,
                ConnectError::new(decode_error.reason, decode_error.text),
            )
        }
        Ok(mut connect) => {
            let connection_info = connection.connection_info;
            let certificate_user = connection.certificate_user.take();
            let admitting = async {
                let caller =
                    authenticate(&gateway, &connect, connection_info, certificate_user).await?;
                drop(unauthenticated_permit);
                if !permit.assign_user(&caller) {
                    let text = "The user has its share of mqtt.max.connections.";
                    return Err(ConnectError::new(Reason::SERVER_UNAVAILABLE, text));
                }
                attach_session(&gateway, &mut connect, caller).await
            };

            let admitted = tokio::select! {
                admitted = timeout(ADMISSION_TIME, Box::pin(admitting)) => admitted?,
                () = connection.closed_by_client() => return None,
            };
            match admitted {
                Ok((session, resumed)) => {
                    return Some((accept(connection, &connect, session, resumed), permit));
                }
                Err(rejection) => {
                    let bytes_max = connect.packet_bytes_max as usize;
                    (
                        Recipient {
                            version: connect.version,
                            packet_bytes_max: bytes_max,
                        },
                        rejection,
                    )
                }
            }
        }
    };

    tracing::debug!(%peer, reason = text, "MQTT client refused");
    let reason = reason?;
    record_limit_error(reason, &text);
    let mut output = OutputBuffer::default();
    encode::connack_error(output.tail(), recipient, reason, &text);
    linger(connection.stream, output).await;
    None
}

/// Sets up TLS and WebSocket, if the client uses them, and reads the first packet.
async fn read_connect_frame(
    gateway: &Gateway,
    stream: Stream,
    peer: SocketAddr,
    tls: Tls,
) -> io::Result<(NewConnection, bytes::Bytes)> {
    let guard = gateway.guard();
    let mut connection_info = ConnectionInfo::new(FrontEnd::Mqtt, peer.ip());
    let (stream, certificate_user) = listeners::secure_with_login(
        guard,
        stream,
        &mut connection_info,
        tls,
        &[b"mqtt", b"http/1.1"],
    )
    .await?;
    let mut connection = NewConnection {
        stream,
        input: InputBuffer::default(),
        connection_info,
        certificate_user,
    };
    connection.fill().await?;

    // A WebSocket begins with an HTTP GET.
    if connection.input.bytes().starts_with(b"G") {
        let config = gateway.config();
        let origins = config.http().allowed_origins;
        let options = websocket::HandshakeOptions {
            subprotocols: &["mqtt", "mqttv3.1"],
            // Without authentication, only the origin check keeps foreign web pages out.
            origins: guard.is_auth_disabled().then_some(&origins),
            message_bytes_max: config.mqtt.packet_bytes_max as usize + SOCKET_READ_BYTES_MAX,
            is_text: false,
        };
        connection.stream = Box::pin(websocket::accept(
            connection.stream,
            connection.input.take_all(),
            options,
        ))
        .await?;
        connection.fill().await?;
    }

    if !connection.input.bytes().starts_with(&[0x10]) {
        return Err(io::Error::other("the first packet is not CONNECT"));
    }

    loop {
        match next_frame(
            &mut connection.input,
            CONNECT_BYTES_MAX,
            "a CONNECT has at most 128 KiB",
        )
        .inspect_err(|error| record_limit_error(error.reason, error.text))
        .map_err(|frame_error| io::Error::other(frame_error.text))?
        {
            Some(frame) => return Ok((connection, frame)),
            None => connection.fill().await?,
        }
    }
}

impl NewConnection {
    async fn fill(&mut self) -> io::Result<()> {
        poll_fn(|context| self.input.poll_fill(context, &mut self.stream)).await
    }

    /// Completes only if the client closes its socket while it waits for its CONNACK. In a
    /// reconnect storm, a client may time out before the broker gets to it.
    async fn closed_by_client(&mut self) {
        sleep(ABANDONED_AFTER).await;
        // Any further bytes from the client show that it is still there.
        if !self.input.bytes().is_empty() || self.fill().await.is_ok() {
            pending::<()>().await;
        }
    }
}

/// Authenticates a client by its certificate, or by the credentials in its CONNECT.
async fn authenticate(
    gateway: &Gateway,
    connect: &Connect,
    connection_info: ConnectionInfo,
    certificate_user: Option<Caller>,
) -> Result<Caller, ConnectError> {
    let password = connect.password.as_deref().unwrap_or_default();
    let transport_identity = (connection_info, certificate_user);
    let outcome = listeners::log_in(
        gateway.guard(),
        transport_identity,
        connect.user.as_deref(),
        password,
    )
    .await;
    let Some(outcome) = outcome else {
        return Err(ConnectError::new(
            Reason::NOT_AUTHORIZED,
            "This broker needs authentication.",
        ));
    };

    outcome.map_err(|error| {
        let reason = match error {
            LoginError::TooWeak(_) => Reason::NOT_AUTHORIZED,
            LoginError::Failed(_) => Reason::BAD_USER_NAME_OR_PASSWORD,
        };
        ConnectError::new(reason, error.to_string())
    })
}

/// Checks or assigns the client id, and claims its session.
async fn attach_session(
    gateway: &Arc<Gateway>,
    connect: &mut Connect,
    caller: Caller,
) -> Result<(Session, Option<ResumedProgress>), ConnectError> {
    let may_be_empty = connect.version == Version::V5
        || (connect.version == Version::V311 && connect.is_clean_start);
    let client_id = match connect.client_id.len() {
        0 if may_be_empty => format!("auto-{}", random_text(gateway.env())),
        1..=CLIENT_ID_BYTES_MAX => connect.client_id.clone(),
        _ => {
            let text = "A client id has 1 to 1,024 bytes.";
            return Err(ConnectError::new(Reason::CLIENT_IDENTIFIER_NOT_VALID, text));
        }
    };

    let config = gateway.config();
    let request = AttachRequest {
        // The versions are declared in the order of their protocol levels: 3, 4 and 5.
        protocol_level: 3 + connect.version as u8,
        is_clean: connect.is_clean_start,
        expiry_seconds: connect.expiry_seconds.min(config.mqtt.expiry_seconds_max),
        will: connect.will.take(),
        in_flight_max: connect.receive_max.min(config.mqtt.in_flight_max),
    };
    let agent = MqttAgent::new(Agent::new(gateway.clone(), caller, client_id.into()));
    Ok(agent.attach(request).await?)
}

/// Queues the CONNACK, and makes the connection that serves the session.
fn accept(
    mut connection: NewConnection,
    connect: &Connect,
    session: Session,
    resumed: Option<ResumedProgress>,
) -> Box<ClientConnection> {
    let config = session.agent().gateway().config();
    let mut output = OutputBuffer::default();
    let expiry_seconds = connect.expiry_seconds.min(config.mqtt.expiry_seconds_max);
    encode::connack(
        output.tail(),
        connect.version,
        &Connack {
            is_session_present: resumed.is_some(),
            assigned_id: connect
                .client_id
                .is_empty()
                .then(|| &**session.agent().client_id()),
            expiry_seconds: Some(expiry_seconds)
                .filter(|seconds| *seconds < connect.expiry_seconds),
            packet_bytes_max: config.mqtt.packet_bytes_max,
        },
    );

    let negotiated = Negotiated {
        version: connect.version,
        is_bridge: connect.is_bridge,
        keep_alive_seconds: connect.keep_alive_seconds,
        in_flight_max: session.in_flight_max(),
        expiry_seconds,
        sent_bytes_max: connect.packet_bytes_max,
        received_bytes_max: config.mqtt.packet_bytes_max,
    };
    let agent = session.agent();
    connection
        .input
        .charge_to(agent.gateway().budget().quota_owner(agent.caller(), "mqtt"));
    ClientConnection::new(
        connection.stream,
        connection.input,
        output,
        negotiated,
        session,
        resumed,
    )
}
