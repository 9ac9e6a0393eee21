//! The headers of a frame as the properties of a message or the arguments of a queue, and the way back.

use fields::{Properties, TableBuilder, Value};

use super::codec::{Frame, Writer};
use super::destination::REPLY;
use super::error::{Error, require};

/// The headers that concern only their frame, and do not travel with a message.
const OF_FRAMES: [&str; 8] = [
    "ack",
    "content-length",
    "destination",
    "message-id",
    "receipt",
    "redelivered",
    "subscription",
    "transaction",
];
const OF_PROPERTIES: [&str; 12] = [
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
const ESCAPE: &str = "x-header-";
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
    OF_FRAMES.contains(&name) || OF_PROPERTIES.contains(&name)
}

/// Encodes the headers of a SEND as message properties. `reply_queue` replaces a `reply-to` that names a temporary destination.
pub(crate) fn properties_of(
    frame: &Frame<'_>,
    reply_queue: Option<&str>,
) -> Result<Vec<u8>, Error> {
    for (name, value) in &frame.headers {
        let short = if OF_PROPERTIES.contains(&&**name) { value } else { name };
        require(
            short.len() <= u8::MAX.into(),
            "Invalid header",
            format_args!("'{name:.40}' has more than 255 bytes."),
        )?;
    }

    let others = frame
        .headers
        .iter()
        .filter(|it| !is_stomp_header(&it.0))
        .map(|(name, value)| (name.as_bytes(), Value::text(value)));
    let table: TableBuilder = others.collect();
    let text = |name| frame.get(name).map(str::as_bytes);
    let properties = Properties {
        content_type: text("content-type"),
        content_encoding: text("content-encoding"),
        headers: Some(table.table()).filter(|it| !it.encoded().is_empty()),
        delivery_mode: frame.flag("persistent").map(|it| 1 + u8::from(it)),
        priority: frame.number("priority")?,
        correlation_id: text("correlation-id"),
        reply_to: reply_queue
            .or(frame.get("reply-to").map(|it| it.strip_prefix(REPLY).unwrap_or(it)))
            .map(str::as_bytes),
        expiration: text("expiration"),
        message_id: text("amqp-message-id"),
        timestamp: frame.number("timestamp")?,
        kind: text("type"),
        user_id: text("user-id"),
        app_id: text("app-id"),
        cluster_id: None,
    };
    Ok(properties.encode())
}

/// Writes the properties and the headers of a message as headers of a frame. Values that are not text are left out.
pub(crate) fn put_properties(frame: &mut Writer<'_>, properties: &Properties<'_>) {
    let mut put = |name: &str, value: Option<&[u8]>| {
        if let Some(text) = value.and_then(|it| str::from_utf8(it).ok()) {
            frame.header(name, text);
        }
    };

    let reply_to = properties
        .reply_to
        .map(|it| if it.starts_with(b"/") { it.to_vec() } else { [REPLY.as_bytes(), it].concat() });

    put("amqp-message-id", properties.message_id);
    put("app-id", properties.app_id);
    put("content-encoding", properties.content_encoding);
    put("content-type", properties.content_type);
    put("correlation-id", properties.correlation_id);
    put("expiration", properties.expiration);
    put("persistent", properties.delivery_mode.filter(|it| *it == 2).map(|_| &b"true"[..]));
    put("priority", properties.priority.map(|it| it.to_string()).as_deref().map(str::as_bytes));
    put("reply-to", reply_to.as_deref());
    put("timestamp", properties.timestamp.map(|it| it.to_string()).as_deref().map(str::as_bytes));
    put("type", properties.kind);
    put("user-id", properties.user_id);

    for (name, value) in properties.headers.into_iter().flatten() {
        let Ok(name) = str::from_utf8(name) else { continue };
        match is_stomp_header(name) {
            true if properties.header(&format!("{ESCAPE}{name}")).is_some() => {}
            true => put(&format!("{ESCAPE}{name}"), value.plain().as_deref()),
            false => put(name, value.plain().as_deref()),
        }
    }
}

/// The arguments for the queue of a frame.
pub(crate) fn arguments_of(frame: &Frame<'_>) -> Result<TableBuilder, Error> {
    let mut table = TableBuilder::default();
    for name in NUMBER_ARGUMENTS {
        if let Some(number) = frame.number(name)? {
            table.put(name, Value::long(number));
        }
    }

    for name in TEXT_ARGUMENTS {
        if let Some(text) = frame.get(name) {
            table.put(name, Value::text(text));
        }
    }

    if let Some(is_single) = frame.flag("x-single-active-consumer") {
        table.put("x-single-active-consumer", Value::Bool(is_single));
    }
    Ok(table)
}
