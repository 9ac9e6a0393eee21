//! From the protocol header to an open connection: SASL, the second header, and `open`.

use std::io;
use std::time::Duration;

use broker::security::Caller;
use broker::topology::DEFAULT_HOST;
use bytes::Bytes;
use fields::Reader;
use gateway::{Agent, Kind};
use listeners::Serving;

use super::address::encoded;
use super::connection::ClientConnection;
use super::failure::{Failure, INVALID_FIELD, LIMIT_EXCEEDED, failure, require};
use super::frames::{
    self, CLOSE, ERROR, HEADER, HEARTBEAT, OPEN, SASL_HEADER, SASL_INIT, SASL_MECHANISMS,
    SASL_OUTCOME, put_frame,
};
use super::terms::ConnectionSetup;
use super::types::Value;
use crate::agent::AmqpAgent;
use crate::driver::clients::Greeting;
use crate::guest::{UnauthenticatedClient, plain};
use crate::limits::{
    CHANNELS_MAX, FRAME_BYTES_MAX, HANDSHAKE_FRAME_BYTES_MAX, HEARTBEAT_SECONDS,
    MANAGEMENT_BYTES_MAX,
};
use crate::session::connection::{HostConnection, NewQueue};

/// Only one connection has a container id.
const SOLE: &str = "sole-connection-for-container";
/// The standard's smallest limit for frames.
const FRAME_BYTES_MIN: usize = 512;

fn send(guest: &UnauthenticatedClient, performative: &Value<'_>) {
    guest.duplex.outlet().write(|it| put_frame(it, 0, performative, 0));
}

/// The body of the next frame that has one.
async fn next(guest: &mut UnauthenticatedClient) -> io::Result<Bytes> {
    loop {
        let len = frames::frame_len(guest.duplex.input.bytes());
        if len > Some(HANDSHAKE_FRAME_BYTES_MAX) {
            return Err(io::Error::other("a frame is too large"));
        }
        match len.and_then(|it| guest.duplex.input.take(it)) {
            Some(frame) => match frames::frame(&frame).map_err(io::Error::other)?.1 {
                [] => {}
                body => return Ok(frame.slice_ref(body)),
            },
            None => guest.duplex.fill().await?,
        }
    }
}

fn read(body: &[u8], code: u64) -> io::Result<Value<'_>> {
    let value = Value::read(&mut Reader(body)).map_err(io::Error::other)?;
    Some(value)
        .filter(|it| it.code() == Some(code))
        .ok_or_else(|| io::Error::other("an unexpected frame"))
}

/// Runs the SASL exchange, and reads the protocol header that follows it. Returns the authenticated caller, or `None` if the client is
/// refused.
async fn sasl(guest: &mut UnauthenticatedClient) -> io::Result<Option<Caller>> {
    let offered = [
        ("EXTERNAL", guest.certified.is_some()),
        ("PLAIN", true),
        ("ANONYMOUS", guest.gateway.guard().is_open()),
    ];
    guest.duplex.outlet().write(|it| it.tail().extend(SASL_HEADER));
    send(
        guest,
        &Value::composite(
            SASL_MECHANISMS,
            [Value::symbols(&Vec::from_iter(offered.iter().filter(|it| it.1).map(|it| it.0)))],
        ),
    );

    let body = next(guest).await?;
    let init = read(&body, SASL_INIT)?;
    let is_plain = init.at(0).has("PLAIN");
    let initial_response = if is_plain { init.at(1).binary() } else { None };
    let (user, password) = initial_response.and_then(plain).unzip();
    let caller = guest.log_in(user, password.unwrap_or_default()).await;
    send(guest, &Value::composite(SASL_OUTCOME, [Value::Unsigned(caller.is_none().into(), 1)]));
    Ok(if caller.is_some() && guest.header().await? == HEADER { caller } else { None })
}

/// Authenticates the client, exchanges `open` frames, and returns the future that serves the connection. `header` is the protocol header
/// that the client has sent.
pub(crate) async fn open(mut guest: UnauthenticatedClient, header: [u8; 8]) -> io::Result<Serving> {
    let caller =
        if header == SASL_HEADER { sasl(&mut guest).await? } else { guest.log_in(None, &[]).await };
    let Some(caller) = caller else {
        // This header tells a client without SASL that it needs that.
        guest
            .duplex
            .outlet()
            .write(|it| it.tail().extend(SASL_HEADER.iter().filter(|_| header == HEADER)));
        return Ok(guest.leave());
    };

    guest.duplex.outlet().write(|it| it.tail().extend(HEADER));
    let body = next(&mut guest).await?;
    let client_open = read(&body, OPEN)?;
    let connection = connect(&guest, caller, &client_open).await;
    // With a later version, RabbitMQ's clients would use filters that Walser does not apply.
    let (product, version) = if guest.gateway.config().amqp.announces_rabbitmq {
        ("RabbitMQ", "4.0.0")
    } else {
        ("Walser", env!("CARGO_PKG_VERSION"))
    };
    // RabbitMQ's Java client fails without the name of the node.
    let node = crate::naming::node_name(guest.gateway.node());
    let mut properties = vec![
        Value::Symbol("node"),
        Value::Text(&node),
        Value::Symbol("product"),
        Value::Text(product),
        Value::Symbol("version"),
        Value::Text(version),
    ];

    if connection.is_err() {
        properties
            .extend([Value::Symbol("amqp:connection-establishment-failed"), Value::Bool(true)]);
    }

    let container = format!("walser-{}", guest.gateway.node());
    let idle = Duration::from_secs(HEARTBEAT_SECONDS.into());
    let broker_open = [
        Value::Text(&container),
        Value::Null,
        Value::uint(FRAME_BYTES_MAX),
        Value::Unsigned(CHANNELS_MAX.into(), 2),
        Value::uint(u32::from(HEARTBEAT_SECONDS) * 1_000),
        Value::Null,
        Value::Null,
        Value::symbols(&["ANONYMOUS-RELAY", "DELAYED_DELIVERY", "SHARED-SUBS", SOLE]),
        Value::Null,
        Value::Map(properties),
    ];

    send(&guest, &Value::composite(OPEN, broker_open));
    match connection {
        Ok(connection) => {
            guest.duplex.beat(
                HEARTBEAT,
                Duration::from_millis(client_open.at(4).number::<u64>().unwrap_or(0) / 2),
                2 * idle,
            );

            let frame_bytes_max = client_open
                .at(2)
                .number()
                .unwrap_or(usize::MAX)
                .clamp(FRAME_BYTES_MIN, FRAME_BYTES_MAX as usize);
            let setup = ConnectionSetup {
                connection,
                outlet: guest.duplex.outlet().clone(),
                frame_bytes_max,
                is_jms: client_open.at(9).get("product").has("QpidJMS"),
                management_memory: std::sync::Arc::new(tokio::sync::Semaphore::new(
                    MANAGEMENT_BYTES_MAX,
                )),
            };
            let caller = setup.connection.agent().caller().clone();
            Ok((Box::pin(ClientConnection::new(setup).run(guest.duplex)), Some(caller)))
        }
        Err(refusal) => {
            let field = [Value::Symbol("invalid-field"), Value::Symbol("container-id")]
                .into_iter()
                .filter(|_| refusal.condition == INVALID_FIELD);
            let error = Value::composite(
                ERROR,
                [
                    Value::Symbol(refusal.condition),
                    Value::Text(&refusal.text),
                    Value::Map(field.collect()),
                ],
            );
            send(&guest, &Value::composite(CLOSE, [error]));
            Ok(guest.leave())
        }
    }
}

/// Enters the virtual host that the client's `open` names, within the connection limits. Locks the container id if the client asks for
/// that.
async fn connect(
    guest: &UnauthenticatedClient,
    caller: Caller,
    open: &Value<'_>,
) -> Result<HostConnection, Failure> {
    let container = open.at(0).text().unwrap_or_default();
    require(
        container.len() <= gateway::limits::ID_BYTES_MAX,
        INVALID_FIELD,
        "a container id has at most 256 bytes",
    )?;
    if let Some(reason) = guest.counts.refusal_of(&caller) {
        return Err(failure(LIMIT_EXCEEDED, reason));
    }

    let host = open.at(1).text().and_then(|it| it.strip_prefix("vhost:")).unwrap_or(DEFAULT_HOST);
    let connection = AmqpAgent::new(Agent::new(guest.gateway.clone(), caller, container.into()))
        .connect(host)?;
    let admitted = connection.admit(Greeting::new("AMQP 1-0", connection.user())).await;
    admitted.map_err(|it| failure(LIMIT_EXCEEDED, it.message))?;

    // An exclusive queue is a lock across the cluster. The ids that Qpid JMS makes up need none.
    if open.at(8).has(SOLE) && !container.starts_with("ID:") {
        let name = format!("jms.client.{}", encoded(container));
        connection
            .declare_queue(NewQueue { name: &name, is_exclusive: true, ..NewQueue::default() })
            .await
            .map_err(|error| match error.kind {
                Kind::NotHeld => failure(INVALID_FIELD, "another connection has this client id"),
                _ => error.into(),
            })?;
    }
    Ok(connection)
}
