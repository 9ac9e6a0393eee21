//! From the protocol header to an open connection: start, login, tune and open.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use fields::{Reader, Table, TableBuilder, Value};
use gateway::{Agent, Kind};
use listeners::Serving;

use super::codec::{self, Field, Frame, Id, put_close, put_method};
use super::connection::ClientConnection;
use super::exception::{Code, Exception};
use super::terms::ConnectionSetup;
use crate::agent::AmqpAgent;
use crate::driver::clients::{Greeting, Tuning};
use crate::guest::{UnauthenticatedClient, plain};
use crate::limits::{CHANNELS_MAX, FRAME_BYTES_MAX, HANDSHAKE_FRAME_BYTES_MAX, HEARTBEAT_SECONDS};

/// The standard's smallest limit for frames.
const FRAME_BYTES_MIN: u32 = 4_096;
const CAPABILITIES: [&str; 9] = [
    "authentication_failure_close",
    "basic.nack",
    "connection.blocked",
    "consumer_cancel_notify",
    "consumer_priorities",
    "direct_reply_to",
    "exchange_exchange_bindings",
    "per_consumer_qos",
    "publisher_confirms",
];

enum Failure {
    Gone(io::Error),
    Refused(Exception),
}

impl<T: Into<Exception>> From<T> for Failure {
    fn from(exception: T) -> Failure {
        Failure::Refused(exception.into())
    }
}

/// Runs the handshake, and returns the future that serves the connection. A refused client gets `connection.close`.
pub(crate) async fn open(mut guest: UnauthenticatedClient) -> io::Result<Serving> {
    match negotiate(&mut guest).await {
        Ok(setup) => {
            let caller = setup.connection.agent().caller().clone();
            Ok((Box::pin(ClientConnection::new(setup).run(guest.duplex)), Some(caller)))
        }
        Err(Failure::Gone(error)) => Err(error),
        Err(Failure::Refused(exception)) => {
            tracing::debug!(reason = exception.text, "AMQP client refused");
            guest.duplex.outlet().write(|it| put_close(it, 0, &exception));
            Ok(guest.leave())
        }
    }
}

/// Waits for the next method, and returns its arguments. Fails unless it is the `expected` one.
async fn expect(guest: &mut UnauthenticatedClient, expected: Id) -> Result<Bytes, Failure> {
    loop {
        let input = &mut guest.duplex.input;
        let len = codec::frame_len(input.bytes());
        Code::FRAME_ERROR.unless(len <= Some(HANDSHAKE_FRAME_BYTES_MAX), "frame_too_large")?;
        match len.and_then(|it| input.take(it)).map(|it| codec::frame(&it)).transpose()? {
            None => guest.duplex.fill().await.map_err(Failure::Gone)?,
            Some((0, Frame::Method(id, arguments))) if id == expected => return Ok(arguments),
            Some((0, Frame::Heartbeat)) => {}
            Some(_) => {
                return Err(Code::COMMAND_INVALID
                    .because(format_args!("expected method {} of class 10", expected.1))
                    .into());
            }
        }
    }
}

/// Sends `connection.start`, with the broker's capabilities and SASL mechanisms.
fn start(guest: &UnauthenticatedClient) {
    let capabilities: TableBuilder =
        CAPABILITIES.into_iter().map(|it| (it.as_bytes(), Value::Bool(true))).collect();
    let mut server = TableBuilder::default();
    server
        .put("capabilities", Value::Table(capabilities.table()))
        .put("product", Value::text("Walser"));
    server
        .put("version", Value::text(env!("CARGO_PKG_VERSION")))
        .put("platform", Value::text("Rust"));

    let mechanisms: &[u8] =
        if guest.certified.is_some() { b"PLAIN AMQPLAIN EXTERNAL" } else { b"PLAIN AMQPLAIN" };
    let fields = [
        Field::Byte(0),
        Field::Byte(9),
        Field::Bytes(server.table().encoded()),
        Field::Bytes(mechanisms),
        Field::Bytes(b"en_US"),
    ];
    guest.duplex.outlet().write(|it| put_method(it, 0, (10, 10), &fields));
}

fn credentials<'a>(mechanism: &str, response: &'a [u8]) -> Option<(&'a str, &'a [u8])> {
    match mechanism {
        "PLAIN" => plain(response),
        "AMQPLAIN" => {
            let table = Table::parse(response).ok()?;
            Some((table.get("LOGIN")?.as_text()?, table.get("PASSWORD")?.as_text()?.as_bytes()))
        }
        _ => None,
    }
}

fn shortened(name: &str) -> &str {
    &name[..name.floor_char_boundary(gateway::limits::ID_BYTES_MAX)]
}

/// Encodes as many client properties as fit in 1 KiB. They are retained for operators to see.
fn kept_properties(client: Table<'_>) -> Vec<u8> {
    const BYTES_MAX: usize = 1_024;

    let mut kept = Vec::new();
    for property in client {
        let encoded: TableBuilder = [property].into_iter().collect();
        if kept.len() + encoded.table().encoded().len() <= BYTES_MAX {
            kept.extend_from_slice(encoded.table().encoded());
        }
    }
    kept.shrink_to_fit();
    kept
}

/// Exchanges `start`, `tune` and `open` with the client: authenticates it, agrees on the limits, and enters its virtual host.
async fn negotiate(guest: &mut UnauthenticatedClient) -> Result<ConnectionSetup, Failure> {
    start(guest);
    let outlet = guest.duplex.outlet().clone();
    let start_ok = expect(guest, (10, 11)).await?;
    let reader = &mut Reader(&start_ok);
    let client_properties = Table::read(reader)?;
    let mechanism = reader.text()?;
    let response = reader.long()?;
    let (user, password) = credentials(mechanism, response).unzip();
    let refusal = || {
        Code::ACCESS_REFUSED.because(format_args!("Login was refused using authentication mechanism {mechanism}. For details see the broker logfile."))
    };
    let caller = guest.log_in(user, password.unwrap_or_default()).await.ok_or_else(refusal)?;

    outlet.write(|it| {
        put_method(
            it,
            0,
            (10, 30),
            &[
                Field::Short(CHANNELS_MAX),
                Field::Long(FRAME_BYTES_MAX),
                Field::Short(HEARTBEAT_SECONDS),
            ],
        );
    });

    let tune_ok = expect(guest, (10, 31)).await?;
    let reader = &mut Reader(&tune_ok);
    let channels_max = reader.u16()?;
    let frame_bytes_max = reader.u32()?;
    let heartbeat_seconds = reader.u16()?;
    let heartbeat = Duration::from_secs(heartbeat_seconds.into());

    // Zero asks for no limit of the client's own.
    let frame_bytes_max = if frame_bytes_max == 0 { FRAME_BYTES_MAX } else { frame_bytes_max };
    let is_agreed = channels_max <= CHANNELS_MAX
        && (FRAME_BYTES_MIN..=FRAME_BYTES_MAX).contains(&frame_bytes_max);
    Code::NOT_ALLOWED.unless(is_agreed, format_args!("channel_max is at most {CHANNELS_MAX}, and frame_max is {FRAME_BYTES_MIN} to {FRAME_BYTES_MAX}"))?;

    let opening = expect(guest, (10, 40)).await?;
    let name = client_properties.get("connection_name").and_then(Value::as_text).unwrap_or("amqp");
    if let Some(reason) = guest.counts.refusal_of(&caller) {
        return Err(Code::NOT_ALLOWED.because(reason).caused_by((10, 40)).into());
    }
    let agent = AmqpAgent::new(Agent::new(guest.gateway.clone(), caller, shortened(name).into()));
    let connection = agent.connect(Reader(&opening).text()?).map_err(|error| match error.kind {
        Kind::NotFound => Code::NOT_ALLOWED.because(error.message).caused_by((10, 40)),
        _ => error.into(),
    })?;

    // A broker without authentication takes the client's word for its user name.
    let claimed_user = if guest.gateway.guard().is_open() { user } else { None };
    let greeting = Greeting {
        protocol: "AMQP 0-9-1".to_owned(),
        user: claimed_user.map_or(connection.user(), shortened).into(),
        properties: kept_properties(client_properties),
        tuning: Some(Tuning {
            listener: guest.listener,
            has_tls: guest.has_tls,
            mechanism: shortened(mechanism).into(),
            channels_max,
            frame_bytes_max,
            heartbeat_seconds,
        }),
    };

    let admitted = connection.admit(greeting).await;
    admitted.map_err(|it| Code::NOT_ALLOWED.because(it.message).caused_by((10, 40)))?;

    outlet.write(|it| put_method(it, 0, (10, 41), &[Field::Text("")]));
    guest.duplex.beat(codec::HEARTBEAT, heartbeat / 2, 2 * heartbeat);

    let capabilities = client_properties.get("capabilities");
    let has_capability = |name| matches!(&capabilities, Some(Value::Table(it)) if it.get(name) == Some(Value::Bool(true)));
    Ok(ConnectionSetup {
        connection,
        outlet,
        user: claimed_user.map(Into::into),
        bearer: (user == Some(listeners::BEARER) && !guest.gateway.guard().is_open())
            .then_some(guest.entrance),
        channels_max: if channels_max == 0 { CHANNELS_MAX } else { channels_max },
        frame_bytes_max: frame_bytes_max as usize,
        knows_blocked: has_capability("connection.blocked"),
        knows_cancel: has_capability("consumer_cancel_notify"),
        changes_prefetch: client_properties.get("product") == Some(Value::text("py-amqp")),
    })
}
