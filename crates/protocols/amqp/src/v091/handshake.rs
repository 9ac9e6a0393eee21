//! From the protocol header to an open connection: start, authentication, tune and open.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use fields::{Reader, Table, TableBuilder, Value};
use gateway::{Agent, Kind};
use listeners::HandshakeOutcome;

use super::codec::{self, Field, Frame, MethodId, put_close, put_method};
use super::connection::ClientConnection;
use super::exception::{Exception, ReplyCode};
use super::setup::ConnectionSetup;
use crate::agent::AmqpAgent;
use crate::driver::clients::{HandshakeInfo, Tuning};
use crate::guest::{UnauthenticatedClient, parse_sasl_plain};
use crate::limits::{CHANNELS_MAX, FRAME_BYTES_MAX, HANDSHAKE_FRAME_BYTES_MAX, HEARTBEAT_SECONDS};

const CONNECTION_START: MethodId = (10, 10);
const CONNECTION_START_OK: MethodId = (10, 11);
const CONNECTION_TUNE: MethodId = (10, 30);
const CONNECTION_TUNE_OK: MethodId = (10, 31);
const CONNECTION_OPEN: MethodId = (10, 40);
const CONNECTION_OPEN_OK: MethodId = (10, 41);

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

enum HandshakeError {
    Io(io::Error),
    Rejected(Exception),
}

impl<T: Into<Exception>> From<T> for HandshakeError {
    fn from(exception: T) -> HandshakeError {
        HandshakeError::Rejected(exception.into())
    }
}

/// Runs the AMQP 0-9-1 handshake, and returns the task that serves the connection, with its caller.
/// A rejected client gets `connection.close`.
pub(crate) async fn run_handshake(
    mut client: UnauthenticatedClient,
) -> io::Result<HandshakeOutcome> {
    match negotiate(&mut client).await {
        Ok(setup) => {
            let caller = setup.connection.agent().caller().clone();
            Ok((
                Box::pin(ClientConnection::new(setup).run(client.duplex)),
                Some(caller),
            ))
        }
        Err(HandshakeError::Io(error)) => Err(error),
        Err(HandshakeError::Rejected(exception)) => {
            tracing::debug!(reason = exception.text, "AMQP client refused");
            client
                .duplex
                .writer()
                .write(|output| put_close(output, 0, &exception));
            Ok(client.close())
        }
    }
}

/// Waits for the next method, and returns its arguments. Fails unless it is the `expected` one.
async fn expect_method(
    client: &mut UnauthenticatedClient,
    expected: MethodId,
) -> Result<Bytes, HandshakeError> {
    loop {
        let input = &mut client.duplex.input;
        let len = codec::frame_len(input.bytes());
        ReplyCode::FRAME_ERROR.ensure(len <= Some(HANDSHAKE_FRAME_BYTES_MAX), "frame_too_large")?;
        match len
            .and_then(|len| input.take(len))
            .map(|frame| codec::decode_frame(&frame))
            .transpose()?
        {
            None => client
                .duplex
                .flush_and_read()
                .await
                .map_err(HandshakeError::Io)?,
            Some((0, Frame::Method(id, arguments))) if id == expected => return Ok(arguments),
            Some((0, Frame::Heartbeat)) => {}
            Some(_) => {
                return Err(ReplyCode::COMMAND_INVALID
                    .exception(format_args!("expected method {} of class 10", expected.1))
                    .into());
            }
        }
    }
}

/// Sends `connection.start`, with the broker's capabilities and SASL mechanisms.
fn send_start(client: &UnauthenticatedClient) {
    let capabilities: TableBuilder = CAPABILITIES
        .into_iter()
        .map(|name| (name.as_bytes(), Value::Bool(true)))
        .collect();
    let mut server_properties = TableBuilder::default();
    server_properties
        .put("capabilities", Value::Table(capabilities.table()))
        .put("product", Value::text("Walser"));
    server_properties
        .put("version", Value::text(env!("CARGO_PKG_VERSION")))
        .put("platform", Value::text("Rust"));

    let mechanisms: &[u8] = if client.certificate_identity.is_some() {
        b"PLAIN AMQPLAIN EXTERNAL"
    } else {
        b"PLAIN AMQPLAIN"
    };
    let fields = [
        // The protocol's major and minor version.
        Field::Byte(0),
        Field::Byte(9),
        Field::Bytes(server_properties.table().encoded()),
        Field::Bytes(mechanisms),
        Field::Bytes(b"en_US"),
    ];
    client
        .duplex
        .writer()
        .write(|output| put_method(output, 0, CONNECTION_START, &fields));
}

/// Returns the user and the password in a SASL response. `None` for a mechanism without them, or a
/// malformed response.
fn parse_credentials<'a>(mechanism: &str, response: &'a [u8]) -> Option<(&'a str, &'a [u8])> {
    match mechanism {
        "PLAIN" => parse_sasl_plain(response),
        "AMQPLAIN" => {
            let table = Table::parse(response).ok()?;
            Some((
                table.get("LOGIN")?.as_text()?,
                table.get("PASSWORD")?.as_text()?.as_bytes(),
            ))
        }
        _ => None,
    }
}

fn truncate_name(name: &str) -> &str {
    &name[..name.floor_char_boundary(gateway::limits::ID_BYTES_MAX)]
}

/// Encodes as many client properties as fit in 1 KiB. They are retained for operators to see.
fn retained_client_properties(client_properties: Table<'_>) -> Vec<u8> {
    const BYTES_MAX: usize = 1_024;

    let mut retained = Vec::new();
    for property in client_properties {
        let encoded: TableBuilder = [property].into_iter().collect();
        if retained.len() + encoded.table().encoded().len() <= BYTES_MAX {
            retained.extend_from_slice(encoded.table().encoded());
        }
    }
    retained.shrink_to_fit();
    retained
}

/// Exchanges `start`, `tune` and `open` with the client: authenticates it, agrees on the limits,
/// and enters its virtual host.
async fn negotiate(client: &mut UnauthenticatedClient) -> Result<ConnectionSetup, HandshakeError> {
    send_start(client);
    let writer = client.duplex.writer().clone();
    let start_ok = expect_method(client, CONNECTION_START_OK).await?;
    let reader = &mut Reader(&start_ok);
    let client_properties = Table::read(reader)?;
    let mechanism = reader.text()?;
    let response = reader.long_string()?;
    let (user, password) = parse_credentials(mechanism, response).unzip();
    let login_error = || {
        ReplyCode::ACCESS_REFUSED.exception(format_args!("Login was refused using authentication mechanism {mechanism}. For details see the broker logfile."))
    };
    let caller = client
        .authenticate(user, password.unwrap_or_default())
        .await
        .ok_or_else(login_error)?;

    writer.write(|output| {
        put_method(
            output,
            0,
            CONNECTION_TUNE,
            &[
                Field::Short(CHANNELS_MAX),
                Field::Long(FRAME_BYTES_MAX),
                Field::Short(HEARTBEAT_SECONDS),
            ],
        );
    });

    let tune_ok = expect_method(client, CONNECTION_TUNE_OK).await?;
    let reader = &mut Reader(&tune_ok);
    let channels_max = reader.u16()?;
    let frame_bytes_max = reader.u32()?;
    let heartbeat_seconds = reader.u16()?;
    let heartbeat = Duration::from_secs(heartbeat_seconds.into());

    // Zero asks for no limit of the client's own.
    let frame_bytes_max = if frame_bytes_max == 0 {
        FRAME_BYTES_MAX
    } else {
        frame_bytes_max
    };
    let is_within_limits = channels_max <= CHANNELS_MAX
        && (FRAME_BYTES_MIN..=FRAME_BYTES_MAX).contains(&frame_bytes_max);
    ReplyCode::NOT_ALLOWED.ensure(is_within_limits, format_args!("channel_max is at most {CHANNELS_MAX}, and frame_max is {FRAME_BYTES_MIN} to {FRAME_BYTES_MAX}"))?;

    let open_arguments = expect_method(client, CONNECTION_OPEN).await?;
    let client_name = client_properties
        .get("connection_name")
        .and_then(Value::as_text)
        .unwrap_or("amqp");
    if let Some(reason) = client.connection_counts.user_limit_error(&caller) {
        return Err(ReplyCode::NOT_ALLOWED
            .exception(reason)
            .caused_by(CONNECTION_OPEN)
            .into());
    }
    let agent = AmqpAgent::new(Agent::new(
        client.gateway.clone(),
        caller,
        truncate_name(client_name).into(),
    ));
    let connection = agent
        .connect(Reader(&open_arguments).text()?)
        .map_err(|error| match error.kind {
            Kind::NotFound => ReplyCode::NOT_ALLOWED
                .exception(error.message)
                .caused_by(CONNECTION_OPEN),
            _ => error.into(),
        })?;

    // A broker without authentication takes the client's word for its user name.
    let claimed_user = if client.gateway.guard().is_auth_disabled() {
        user
    } else {
        None
    };
    let handshake = HandshakeInfo {
        protocol: "AMQP 0-9-1".to_owned(),
        user: claimed_user.map_or(connection.user(), truncate_name).into(),
        properties: retained_client_properties(client_properties),
        tuning: Some(Tuning {
            listener: client.listener,
            has_tls: client.has_tls,
            mechanism: truncate_name(mechanism).into(),
            channels_max,
            frame_bytes_max,
            heartbeat_seconds,
        }),
    };

    let limit_check = connection.complete_handshake(handshake).await;
    limit_check.map_err(|error| {
        ReplyCode::NOT_ALLOWED
            .exception(error.message)
            .caused_by(CONNECTION_OPEN)
    })?;

    writer.write(|output| put_method(output, 0, CONNECTION_OPEN_OK, &[Field::ShortString("")]));
    client
        .duplex
        .enable_heartbeats(codec::HEARTBEAT, heartbeat / 2, 2 * heartbeat);

    let capabilities = client_properties.get("capabilities");
    let has_capability = |client_name| matches!(&capabilities, Some(Value::Table(table)) if table.get(client_name) == Some(Value::Bool(true)));
    Ok(ConnectionSetup {
        connection,
        writer,
        claimed_user: claimed_user.map(Into::into),
        bearer_connection_info: (user == Some(listeners::BEARER_USER)
            && !client.gateway.guard().is_auth_disabled())
        .then_some(client.connection_info),
        channels_max: if channels_max == 0 {
            CHANNELS_MAX
        } else {
            channels_max
        },
        frame_bytes_max: frame_bytes_max as usize,
        supports_blocked: has_capability("connection.blocked"),
        supports_cancel_notify: has_capability("consumer_cancel_notify"),
        qos_applies_to_running_consumers: client_properties.get("product")
            == Some(Value::text("py-amqp")),
    })
}
