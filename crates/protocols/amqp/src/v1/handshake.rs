//! From the protocol header to an open connection: SASL, the second header, and `open`.

use std::io;
use std::time::Duration;

use broker::security::Caller;
use broker::topology::DEFAULT_HOST;
use bytes::Bytes;
use fields::Reader;
use gateway::{Agent, Kind};
use listeners::HandshakeOutcome;

use super::address::encode_for_queue_name;
use super::connection::ClientConnection;
use super::failure::{AmqpError, INVALID_FIELD, LIMIT_EXCEEDED, amqp_error, require};
use super::field_index::{open, sasl_init};
use super::frames::{
    self, CLOSE, ERROR, HEADER, HEARTBEAT, OPEN, SASL_HEADER, SASL_INIT, SASL_MECHANISMS,
    SASL_OUTCOME, put_frame,
};
use super::setup::ConnectionSetup;
use super::types::Value;
use crate::agent::AmqpAgent;
use crate::driver::clients::HandshakeInfo;
use crate::guest::{UnauthenticatedClient, parse_sasl_plain};
use crate::limits::{
    CHANNELS_MAX, FRAME_BYTES_MAX, HANDSHAKE_FRAME_BYTES_MAX, HEARTBEAT_SECONDS,
    MANAGEMENT_BYTES_MAX,
};
use crate::session::connection::{NewQueue, VhostConnection};

/// Only one connection has a container id.
const SOLE_CONNECTION: &str = "sole-connection-for-container";
/// The standard's smallest limit for frames.
const FRAME_BYTES_MIN: usize = 512;

fn send_frame(client: &UnauthenticatedClient, performative: &Value<'_>) {
    client
        .duplex
        .writer()
        .write(|output| put_frame(output, 0, performative, 0));
}

/// Waits for the next frame that is no heartbeat, and returns its body.
async fn read_frame_body(client: &mut UnauthenticatedClient) -> io::Result<Bytes> {
    loop {
        let len = frames::frame_len(client.duplex.input.bytes());
        if len > Some(HANDSHAKE_FRAME_BYTES_MAX) {
            return Err(io::Error::other("a frame is too large"));
        }
        match len.and_then(|len| client.duplex.input.take(len)) {
            Some(frame) => match frames::split_frame(&frame).map_err(io::Error::other)?.1 {
                [] => {}
                body => return Ok(frame.slice_ref(body)),
            },
            None => client.duplex.flush_and_read().await?,
        }
    }
}

/// Decodes the body of a frame. Fails unless its descriptor is `code`.
fn decode_expected(body: &[u8], code: u64) -> io::Result<Value<'_>> {
    let value = Value::read(&mut Reader(body)).map_err(io::Error::other)?;
    Some(value)
        .filter(|value| value.descriptor_code() == Some(code))
        .ok_or_else(|| io::Error::other("an unexpected frame"))
}

/// Runs the SASL exchange, and reads the protocol header that follows it. Returns the authenticated
/// caller, or `None` if the client is rejected.
async fn authenticate_with_sasl(client: &mut UnauthenticatedClient) -> io::Result<Option<Caller>> {
    let mechanisms = [
        ("EXTERNAL", client.certificate_identity.is_some()),
        ("PLAIN", true),
        ("ANONYMOUS", client.gateway.guard().is_auth_disabled()),
    ];
    client
        .duplex
        .writer()
        .write(|output| output.tail().extend(SASL_HEADER));
    send_frame(
        client,
        &Value::composite(
            SASL_MECHANISMS,
            [Value::symbols(&Vec::from_iter(
                mechanisms
                    .iter()
                    .filter(|(_, is_offered)| *is_offered)
                    .map(|(name, _)| *name),
            ))],
        ),
    );

    let body = read_frame_body(client).await?;
    let init = decode_expected(&body, SASL_INIT)?;
    let is_plain = init.field(sasl_init::MECHANISM).contains_symbol("PLAIN");
    let initial_response = if is_plain {
        init.field(sasl_init::INITIAL_RESPONSE).binary()
    } else {
        None
    };
    let (user, password) = initial_response.and_then(parse_sasl_plain).unzip();
    let caller = client
        .authenticate(user, password.unwrap_or_default())
        .await;
    // The outcome code is 0 for success, and 1 for failed authentication.
    send_frame(
        client,
        &Value::composite(SASL_OUTCOME, [Value::Unsigned(caller.is_none().into(), 1)]),
    );
    Ok(
        if caller.is_some() && client.read_protocol_header().await? == HEADER {
            caller
        } else {
            None
        },
    )
}

/// Authenticates the client, exchanges `open` frames, and returns the future that serves the
/// connection. `header` is the protocol header that the client has sent.
pub(crate) async fn run_handshake(
    mut client: UnauthenticatedClient,
    header: [u8; 8],
) -> io::Result<HandshakeOutcome> {
    let caller = if header == SASL_HEADER {
        authenticate_with_sasl(&mut client).await?
    } else {
        client.authenticate(None, &[]).await
    };
    let Some(caller) = caller else {
        // This header tells a client without SASL that it needs that.
        client.duplex.writer().write(|output| {
            if header == HEADER {
                output.tail().extend(SASL_HEADER);
            }
        });
        return Ok(client.close());
    };

    client
        .duplex
        .writer()
        .write(|output| output.tail().extend(HEADER));
    let body = read_frame_body(&mut client).await?;
    let client_open = decode_expected(&body, OPEN)?;
    let connection = connect_to_vhost(&client, caller, &client_open).await;
    // With a later version, RabbitMQ's clients would use filters that Walser does not apply.
    let (product, version) = if client.gateway.config().amqp.announces_rabbitmq {
        ("RabbitMQ", "4.0.0")
    } else {
        ("Walser", env!("CARGO_PKG_VERSION"))
    };
    // RabbitMQ's Java client fails without the name of the node.
    let node = crate::naming::node_name(client.gateway.node_id());
    let mut properties = vec![
        Value::Symbol("node"),
        Value::Text(&node),
        Value::Symbol("product"),
        Value::Text(product),
        Value::Symbol("version"),
        Value::Text(version),
    ];

    if connection.is_err() {
        properties.extend([
            Value::Symbol("amqp:connection-establishment-failed"),
            Value::Bool(true),
        ]);
    }

    let container = format!("walser-{}", client.gateway.node_id());
    let idle_timeout = Duration::from_secs(HEARTBEAT_SECONDS.into());
    // The container id, the host name, the largest frame, the highest channel, the idle timeout,
    // two lists of locales, the offered and the desired capabilities, and the properties.
    let broker_open = [
        Value::Text(&container),
        Value::Null,
        Value::uint(FRAME_BYTES_MAX),
        Value::Unsigned(CHANNELS_MAX.into(), 2),
        Value::uint(u32::from(HEARTBEAT_SECONDS) * 1_000),
        Value::Null,
        Value::Null,
        Value::symbols(&[
            "ANONYMOUS-RELAY",
            "DELAYED_DELIVERY",
            "SHARED-SUBS",
            SOLE_CONNECTION,
        ]),
        Value::Null,
        Value::Map(properties),
    ];

    send_frame(&client, &Value::composite(OPEN, broker_open));
    match connection {
        Ok(connection) => {
            client.duplex.enable_heartbeats(
                HEARTBEAT,
                Duration::from_millis(
                    client_open
                        .field(open::IDLE_TIME_OUT)
                        .number::<u64>()
                        .unwrap_or(0)
                        / 2,
                ),
                2 * idle_timeout,
            );

            let frame_bytes_max = client_open
                .field(open::MAX_FRAME_SIZE)
                .number()
                .unwrap_or(usize::MAX)
                .clamp(FRAME_BYTES_MIN, FRAME_BYTES_MAX as usize);
            let setup = ConnectionSetup {
                connection,
                writer: client.duplex.writer().clone(),
                frame_bytes_max,
                is_jms: client_open
                    .field(open::PROPERTIES)
                    .get("product")
                    .contains_symbol("QpidJMS"),
                management_memory: std::sync::Arc::new(tokio::sync::Semaphore::new(
                    MANAGEMENT_BYTES_MAX,
                )),
            };
            let caller = setup.connection.agent().caller().clone();
            Ok((
                Box::pin(ClientConnection::new(setup).run(client.duplex)),
                Some(caller),
            ))
        }
        Err(rejection) => {
            let error_info = [
                Value::Symbol("invalid-field"),
                Value::Symbol("container-id"),
            ]
            .into_iter()
            .filter(|_| rejection.condition == INVALID_FIELD);
            let error = Value::composite(
                ERROR,
                [
                    Value::Symbol(rejection.condition),
                    Value::Text(&rejection.description),
                    Value::Map(error_info.collect()),
                ],
            );
            send_frame(&client, &Value::composite(CLOSE, [error]));
            Ok(client.close())
        }
    }
}

/// Enters the virtual host that the client's `open` names, within the connection limits. If the
/// client asks to be the only connection with its container id, as JMS does for a client id, this
/// locks that id.
async fn connect_to_vhost(
    client: &UnauthenticatedClient,
    caller: Caller,
    client_open: &Value<'_>,
) -> Result<VhostConnection, AmqpError> {
    let container = client_open
        .field(open::CONTAINER_ID)
        .text()
        .unwrap_or_default();
    require(
        container.len() <= gateway::limits::ID_BYTES_MAX,
        INVALID_FIELD,
        "a container id has at most 256 bytes",
    )?;
    if let Some(reason) = client.connection_counts.user_limit_error(&caller) {
        return Err(amqp_error(LIMIT_EXCEEDED, reason));
    }

    let vhost = client_open
        .field(open::HOSTNAME)
        .text()
        .and_then(|hostname| hostname.strip_prefix("vhost:"))
        .unwrap_or(DEFAULT_HOST);
    let connection = AmqpAgent::new(Agent::new(client.gateway.clone(), caller, container.into()))
        .connect(vhost)?;
    let limit_check = connection
        .complete_handshake(HandshakeInfo::new("AMQP 1-0", connection.user()))
        .await;
    limit_check.map_err(|error| amqp_error(LIMIT_EXCEEDED, error.message))?;

    // An exclusive queue is a lock across the cluster. The ids that Qpid JMS makes up need none.
    if client_open
        .field(open::DESIRED_CAPABILITIES)
        .contains_symbol(SOLE_CONNECTION)
        && !container.starts_with("ID:")
    {
        let name = format!("jms.client.{}", encode_for_queue_name(container));
        connection
            .declare_queue(NewQueue {
                name: &name,
                is_exclusive: true,
                ..NewQueue::default()
            })
            .await
            .map_err(|error| match error.kind {
                Kind::NotHeld => amqp_error(INVALID_FIELD, "another connection has this client id"),
                _ => error.into(),
            })?;
    }
    Ok(connection)
}
