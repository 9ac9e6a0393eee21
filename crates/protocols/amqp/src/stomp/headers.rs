//! The headers of a frame as the properties of a message or the arguments of a queue, and the way
//! back.

use fields::{Properties, TableBuilder, Value};

use super::codec::{Frame, Writer};
use super::destination::REPLY_QUEUE_PREFIX;
use super::error::{Error, require};

/// The headers that concern only their frame, and do not travel with a message.
const FRAME_HEADERS: [&str; 8] = [
    "ack",
    "content-length",
    "destination",
    "message-id",
    "receipt",
    "redelivered",
    "subscription",
    "transaction",
];
const PROPERTY_HEADERS: [&str; 12] = [
    "amqp-message-id",
    "app-id",
    "content-encoding",
    "content-type",
    "correlation-id",
    "expiration",
    "persistent",
    "priority",
    "reply-to",
    "timestamp",
    "type",
    "user-id",
];
/// The prefix for the name of a message's header that would collide with a header of STOMP itself.
const COLLISION_PREFIX: &str = "x-header-";
const NUMBER_ARGUMENTS: [&str; 8] = [
    "x-consumer-timeout",
    "x-delivery-limit",
    "x-expires",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-priority",
    "x-message-ttl",
    "x-stream-max-segment-size-bytes",
];
const TEXT_ARGUMENTS: [&str; 6] = [
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
    "x-max-age",
    "x-overflow",
    "x-queue-type",
];

fn is_stomp_header(name: &str) -> bool {
    FRAME_HEADERS.contains(&name) || PROPERTY_HEADERS.contains(&name)
}

/// Encodes the headers of a STOMP SEND as AMQP message properties. `reply_queue` replaces a
/// `reply-to` that names a temporary destination.
pub(crate) fn properties_of(
    frame: &Frame<'_>,
    reply_queue: Option<&str>,
) -> Result<Vec<u8>, Error> {
    for (name, value) in &frame.headers {
        // AMQP limits the value of a property, and the name of any other header, to 255 bytes.
        let limited_text = if PROPERTY_HEADERS.contains(&&**name) {
            value
        } else {
            name
        };
        require(
            limited_text.len() <= u8::MAX.into(),
            "Invalid header",
            format_args!("'{name:.40}' has more than 255 bytes."),
        )?;
    }

    let user_headers = frame
        .headers
        .iter()
        .filter(|(name, _)| !is_stomp_header(name))
        .map(|(name, value)| (name.as_bytes(), Value::text(value)));
    let table: TableBuilder = user_headers.collect();
    let header_bytes = |name| frame.header(name).map(str::as_bytes);
    let properties = Properties {
        content_type: header_bytes("content-type"),
        content_encoding: header_bytes("content-encoding"),
        headers: Some(table.table()).filter(|table| !table.encoded().is_empty()),
        delivery_mode: frame
            .bool_header("persistent")
            .map(|is_persistent| if is_persistent { 2 } else { 1 }),
        priority: frame.number_header("priority")?,
        correlation_id: header_bytes("correlation-id"),
        reply_to: reply_queue
            .or(frame
                .header("reply-to")
                .map(|address| address.strip_prefix(REPLY_QUEUE_PREFIX).unwrap_or(address)))
            .map(str::as_bytes),
        expiration: header_bytes("expiration"),
        message_id: header_bytes("amqp-message-id"),
        timestamp: frame.number_header("timestamp")?,
        kind: header_bytes("type"),
        user_id: header_bytes("user-id"),
        app_id: header_bytes("app-id"),
        cluster_id: None,
    };
    Ok(properties.encode())
}

/// Writes the AMQP properties and headers of a message as headers of a STOMP frame. Values that are
/// not text are left out.
pub(crate) fn put_properties(frame: &mut Writer<'_>, properties: &Properties<'_>) {
    let mut put = |name: &str, value: Option<&[u8]>| {
        if let Some(text) = value.and_then(|bytes| str::from_utf8(bytes).ok()) {
            frame.header(name, text);
        }
    };

    let reply_to = properties.reply_to.map(|address| {
        if address.starts_with(b"/") {
            address.to_vec()
        } else {
            [REPLY_QUEUE_PREFIX.as_bytes(), address].concat()
        }
    });

    put("amqp-message-id", properties.message_id);
    put("app-id", properties.app_id);
    put("content-encoding", properties.content_encoding);
    put("content-type", properties.content_type);
    put("correlation-id", properties.correlation_id);
    put("expiration", properties.expiration);
    put(
        "persistent",
        properties
            .delivery_mode
            .filter(|mode| *mode == 2)
            .map(|_| &b"true"[..]),
    );
    put(
        "priority",
        properties
            .priority
            .map(|priority| priority.to_string())
            .as_deref()
            .map(str::as_bytes),
    );
    put("reply-to", reply_to.as_deref());
    put(
        "timestamp",
        properties
            .timestamp
            .map(|timestamp| timestamp.to_string())
            .as_deref()
            .map(str::as_bytes),
    );
    put("type", properties.kind);
    put("user-id", properties.user_id);

    for (name, value) in properties.headers.into_iter().flatten() {
        let Ok(name) = str::from_utf8(name) else {
            continue;
        };
        // A header whose name STOMP uses itself gets a prefix, unless the message has that prefixed
        // name too.
        match is_stomp_header(name) {
            true if properties
                .header(&format!("{COLLISION_PREFIX}{name}"))
                .is_some() => {}
            true => put(
                &format!("{COLLISION_PREFIX}{name}"),
                value.to_untyped_bytes().as_deref(),
            ),
            false => put(name, value.to_untyped_bytes().as_deref()),
        }
    }
}

/// Collects the queue arguments among the headers of a STOMP frame, such as `x-message-ttl`, as an
/// AMQP field table.
pub(crate) fn arguments_of(frame: &Frame<'_>) -> Result<TableBuilder, Error> {
    let mut table = TableBuilder::default();
    for name in NUMBER_ARGUMENTS {
        if let Some(number) = frame.number_header(name)? {
            table.put(name, Value::long(number));
        }
    }

    for name in TEXT_ARGUMENTS {
        if let Some(text) = frame.header(name) {
            table.put(name, Value::text(text));
        }
    }

    if let Some(is_single) = frame.bool_header("x-single-active-consumer") {
        table.put("x-single-active-consumer", Value::Bool(is_single));
    }
    Ok(table)
}
