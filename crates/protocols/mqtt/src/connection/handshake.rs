//! From an accepted socket to a connection with a session: TLS, WebSocket, CONNECT, the login and CONNACK.
//!
//! The first bytes tell the transports apart, so one port serves them all.

use std::future::{pending, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use broker::config::FrontEnd;
use broker::security::{Caller, Entrance, TurnedAway, random_text};
use env::clock::{sleep, timeout};
use env::net::Stream;
use gateway::{Agent, Gateway, Kind};
use listeners::{Input, Output, Place, READ_BYTES, Tls, linger, websocket};

use super::framing::{next_frame, note_limit};
use super::{Client, Terms};
use crate::agent::MqttAgent;
use crate::codec;
use crate::codec::encode::{self, Welcome};
use crate::codec::packets::{Connect, Reason, Version};
use crate::limits::{ADMISSION_TIME, CLIENT_ID_BYTES_MAX, CONNECT_BYTES_MAX, HANDSHAKE_TIME};
use crate::machine::Progress;
use crate::session::{Arrival, Session};

/// A client that has closed its socket and waited this long gets no session.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);

struct Guest {
    stream: Stream,
    input: Input,
    entrance: Entrance,
    /// Its login, if its certificate is one.
    certified: Option<Caller>,
}

/// Without a reason, the socket is just closed. Some clients never come back after a CONNACK that refuses them.
struct Refusal(Option<Reason>, String);

impl From<gateway::Error> for Refusal {
    fn from(error: gateway::Error) -> Refusal {
        let reason = match error.kind {
            Kind::Denied => Some(Reason::NOT_AUTHORIZED),
            Kind::Busy => Some(Reason::QUOTA_EXCEEDED),
            Kind::Invalid => Some(Reason::TOPIC_NAME_INVALID),
            _ => None,
        };
        Refusal(reason, error.message)
    }
}

/// `None` if the connection is over.
pub(crate) async fn open(
    gateway: Arc<Gateway>,
    stream: Stream,
    peer: SocketAddr,
    mut place: Place,
    tls: Tls,
) -> Option<(Box<Client>, Place)> {
    let stranger = gateway.guard().count_stranger(peer.ip())?;
    let greeting = timeout(HANDSHAKE_TIME, greet(&gateway, stream, peer, tls)).await;
    let (mut guest, frame) = greeting?
        .inspect_err(|error| tracing::debug!(%peer, %error, "MQTT handshake failed"))
        .ok()?;
    let (limits, Refusal(reason, text)) = match codec::connect(&frame) {
        Err((version, fault)) => {
            ((version?, 0), Refusal(Some(fault.reason), fault.text.to_owned()))
        }
        Ok(mut connect) => {
            let entrance = guest.entrance;
            let certified = guest.certified.take();
            let admitting = async {
                let caller = log_in(&gateway, &connect, (entrance, certified)).await?;
                drop(stranger);
                if !place.assign(&caller) {
                    return Err(Refusal(
                        Some(Reason::SERVER_UNAVAILABLE),
                        "The user has its share of mqtt.max.connections.".to_owned(),
                    ));
                }
                attach(&gateway, &mut connect, caller).await
            };

            let admitted = tokio::select! {
                admitted = timeout(ADMISSION_TIME, Box::pin(admitting)) => admitted?,
                () = guest.abandoned() => return None,
            };
            match admitted {
                Ok((session, resumed)) => {
                    return Some((welcome(guest, &connect, session, resumed), place));
                }
                Err(refusal) => ((connect.version, connect.packet_bytes_max as usize), refusal),
            }
        }
    };

    tracing::debug!(%peer, reason = text, "MQTT client refused");
    note_limit(reason?, &text);
    let mut output = Output::default();
    encode::refusal(output.tail(), limits, reason?, &text);
    linger(guest.stream, output).await;
    None
}

/// Sets the transport up, and reads the first packet.
async fn greet(
    gateway: &Gateway,
    stream: Stream,
    peer: SocketAddr,
    tls: Tls,
) -> io::Result<(Guest, bytes::Bytes)> {
    let guard = gateway.guard();
    let mut entrance = Entrance::new(FrontEnd::Mqtt, peer.ip());
    let (stream, certified) =
        listeners::secure_with_login(guard, stream, &mut entrance, tls, &[b"mqtt", b"http/1.1"])
            .await?;
    let mut guest = Guest { stream, input: Input::default(), entrance, certified };
    guest.fill().await?;

    if guest.input.bytes().starts_with(b"G") {
        let config = gateway.config();
        let origins = config.http().allowed_origins;
        let terms = websocket::Terms {
            subprotocols: &["mqtt", "mqttv3.1"],
            origins: guard.is_open().then_some(&origins),
            message_bytes_max: config.mqtt.packet_bytes_max as usize + READ_BYTES,
            is_text: false,
        };
        guest.stream =
            Box::pin(websocket::accept(guest.stream, guest.input.take_all(), terms)).await?;
        guest.fill().await?;
    }

    if !guest.input.bytes().starts_with(&[0x10]) {
        return Err(io::Error::other("the first packet is not CONNECT"));
    }

    loop {
        match next_frame(&mut guest.input, CONNECT_BYTES_MAX, "a CONNECT has at most 128 KiB")
            .inspect_err(|it| note_limit(it.reason, it.text))
            .map_err(|fault| io::Error::other(fault.text))?
        {
            Some(frame) => return Ok((guest, frame)),
            None => guest.fill().await?,
        }
    }
}

impl Guest {
    async fn fill(&mut self) -> io::Result<()> {
        poll_fn(|context| self.input.poll_fill(context, &mut self.stream)).await
    }

    /// In a storm of reconnects, the turn of a client may come after it has given up.
    async fn abandoned(&mut self) {
        sleep(ABANDONED_AFTER).await;
        if !self.input.bytes().is_empty() || self.fill().await.is_ok() {
            pending::<()>().await;
        }
    }
}

async fn log_in(
    gateway: &Gateway,
    connect: &Connect,
    proof: (Entrance, Option<Caller>),
) -> Result<Caller, Refusal> {
    let password = connect.password.as_deref().unwrap_or_default();
    let outcome =
        listeners::log_in(gateway.guard(), proof, connect.user.as_deref(), password).await;
    let outcome = outcome.ok_or_else(|| {
        Refusal(Some(Reason::NOT_AUTHORIZED), "This broker needs a login.".to_owned())
    })?;
    outcome.map_err(|error| match error {
        TurnedAway::TooWeak(_) => Refusal(Some(Reason::NOT_AUTHORIZED), error.to_string()),
        TurnedAway::Failed(_) => {
            Refusal(Some(Reason::BAD_USER_NAME_OR_PASSWORD), error.to_string())
        }
    })
}

type Resumed = Option<(Progress, bool)>;

async fn attach(
    gateway: &Arc<Gateway>,
    connect: &mut Connect,
    caller: Caller,
) -> Result<(Session, Resumed), Refusal> {
    let may_be_empty =
        connect.version == Version::V5 || (connect.version == Version::V311 && connect.is_clean);
    let client = match connect.client.len() {
        0 if may_be_empty => format!("auto-{}", random_text(gateway.env())),
        1..=CLIENT_ID_BYTES_MAX => connect.client.clone(),
        _ => {
            return Err(Refusal(
                Some(Reason::CLIENT_IDENTIFIER_NOT_VALID),
                "A client id has 1 to 1,024 bytes.".to_owned(),
            ));
        }
    };

    let config = gateway.config();
    let arrival = Arrival {
        level: 3 + connect.version as u8,
        is_clean: connect.is_clean,
        expiry_seconds: connect.expiry_seconds.min(config.mqtt.expiry_seconds_max),
        will: connect.will.take(),
        window: connect.receive_max.min(config.mqtt.in_flight_max),
    };
    Ok(MqttAgent::new(Agent::new(gateway.clone(), caller, client.into())).attach(arrival).await?)
}

fn welcome(mut guest: Guest, connect: &Connect, session: Session, resumed: Resumed) -> Box<Client> {
    let config = session.agent().gateway().config();
    let mut output = Output::default();
    let expiry_seconds = connect.expiry_seconds.min(config.mqtt.expiry_seconds_max);
    encode::welcome(
        output.tail(),
        connect.version,
        &Welcome {
            has_session: resumed.is_some(),
            assigned_id: connect.client.is_empty().then(|| &**session.agent().client()),
            expiry_seconds: Some(expiry_seconds).filter(|it| *it < connect.expiry_seconds),
            packet_bytes_max: config.mqtt.packet_bytes_max,
        },
    );

    let terms = Terms {
        version: connect.version,
        is_bridge: connect.is_bridge,
        keep_alive_seconds: connect.keep_alive_seconds,
        window: session.window(),
        expiry_seconds,
        sent_bytes_max: connect.packet_bytes_max,
        received_bytes_max: config.mqtt.packet_bytes_max,
    };
    let agent = session.agent();
    guest.input.charge_to(agent.gateway().budget().payer(agent.caller(), "mqtt"));
    Client::new((guest.stream, guest.input, output), terms, session, resumed)
}
