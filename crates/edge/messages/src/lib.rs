//! The headers that make a record a message, whichever protocol reads it.

use std::borrow::Cow;

use broker::access::{ScramHash, Secret};
use broker::security::Caller;
use records::Record;
pub use records::id::{ORIGINAL_ID_HEADER, derived_id, full_id, without_checksum};

/// The most headers of a record that are looked at. A Kafka producer can send any number.
pub const HEADERS_MAX: usize = 1_024;

/// The header with the media type of a value.
pub const CONTENT_TYPE: &str = "content-type";
/// The header that names the request that a message responds to.
pub const CORRELATION_ID: &str = "correlation-id";
/// The header that says where the response goes.
pub const REPLY_TO: &str = "reply-to";
/// The header with the application's name for a message.
pub const MESSAGE_ID: &str = "message-id";
/// The first header of a W3C trace context.
pub const TRACE_PARENT: &str = "traceparent";
/// The second one.
pub const TRACE_STATE: &str = "tracestate";
/// The headers in which applications name their messages, for a person who looks for one.
pub const APPLICATION_ID_HEADERS: [&str; 4] =
    [MESSAGE_ID, CORRELATION_ID, "Nats-Msg-Id", TRACE_PARENT];
/// The headers that only AMQP and STOMP read begin with this.
pub const AMQP_HEADER_PREFIX: &str = "amqp.";
/// Precedes a header of an AMQP or STOMP message whose name [is reserved](is_reserved).
pub const AMQP_ESCAPE_PREFIX: &str = "amqp.user.";
/// The header with the exchange that a message was published to. Without it, that is the default
/// exchange.
pub const EXCHANGE_HEADER: &str = "amqp.exchange";

/// The header with the id of a message.
pub const ID_HEADER: &str = records::id::ROCKETMQ_ID_HEADER;
/// The header with the tag of a message.
pub const TAG_HEADER: &str = "rocketmq.tag";
/// The header with one key of a message. It may be repeated.
pub const KEY_HEADER: &str = "rocketmq.key";

/// When the producer made the message.
pub const BORN_HEADER: &str = "rocketmq.born";
/// The producer's host.
pub const HOST_HEADER: &str = "rocketmq.host";
/// The trace context.
pub const TRACE_HEADER: &str = "rocketmq.trace";
/// The priority.
pub const PRIORITY_HEADER: &str = "rocketmq.priority";
/// The sender of a half or delayed message, on a broker that requires authentication; see
/// [`owner_hash`].
pub const OWNER_HEADER: &str = records::stamps::ROCKETMQ_OWNER;
/// Marks a message of a lite topic. It has no value.
pub const LITE_HEADER: &str = "rocketmq.lite";
/// Marks a compressed body. It has no value.
pub const GZIP_HEADER: &str = "rocketmq.gzip";
/// Marks a transactional message. It has no value.
pub const TRANSACTION_HEADER: &str = "rocketmq.transaction";

/// The group of the producers that are asked about a half message. Only the Remoting protocol has
/// one.
pub const PRODUCER_GROUP_HEADER: &str = "rocketmq.producer.group";
/// A number of the application, which the Remoting protocol calls the flag.
pub const FLAG_HEADER: &str = "rocketmq.flag";
/// In a retry topic: the failures and the original position of a message.
pub const RETRY_HEADER: &str = records::stamps::ROCKETMQ_RETRY;

/// This prefix and a topic name form the name of a pseudo-group, whose dead letters are that
/// topic's unresolved transactions.
pub const UNRESOLVED_GROUP_PREFIX: &str = "unresolved.";

/// Returns the message id of a record. That is the id in its headers, which the broker sets on a
/// copy such as a dead letter and a RocketMQ producer sets itself. Otherwise it is derived from the
/// record's position and a checksum of its content.
#[must_use]
pub fn full_message_id<'a>(
    record: &Record<'a>,
    (topic, partition): (&str, i32),
    offset: i64,
    timestamp: i64,
) -> Cow<'a, str> {
    let derive = || {
        full_id(
            &derived_id(topic, partition, offset, timestamp),
            [record.key, record.value],
            record.headers,
        )
    };
    stored_id(record, ORIGINAL_ID_HEADER)
        .or_else(|| stored_id(record, ID_HEADER))
        .map_or_else(|| derive().into(), Cow::Borrowed)
}

/// Returns the message id of a record as RocketMQ's consumers get it: the producer's own id, or
/// else one derived from the original record's topic, partition, offset and timestamp.
#[must_use]
pub fn short_message_id<'a>(
    record: &Record<'a>,
    (topic, partition): (&str, i32),
    offset: i64,
    timestamp: i64,
) -> Cow<'a, str> {
    if let Some(producer_id_header) = stored_id(record, ID_HEADER) {
        return producer_id_header.into();
    }
    // An earlier record had the same position, so the id needs the checksum of the content too.
    if has_reused_offset(record) {
        return full_message_id(record, (topic, partition), offset, timestamp);
    }
    let original_id = stored_id(record, ORIGINAL_ID_HEADER).map(without_checksum);
    original_id.map_or_else(
        || derived_id(topic, partition, offset, timestamp).into(),
        Cow::Borrowed,
    )
}

/// A record's full id without its checksum, unless only that tells it from an earlier record.
#[must_use]
pub fn short_id<'a>(record: &Record<'_>, full_id: &'a str) -> &'a str {
    if has_reused_offset(record) {
        full_id
    } else {
        without_checksum(full_id)
    }
}

fn has_reused_offset(record: &Record<'_>) -> bool {
    header_text(record, records::id::OFFSET_REUSE_HEADER).is_some()
}

fn stored_id<'a>(record: &Record<'a>, header: &str) -> Option<&'a str> {
    header_text(record, header).filter(|id| !id.is_empty())
}

/// An opaque hash of the caller's principal. It marks the owner of a message without showing the
/// user's name to consumers.
#[must_use]
pub fn owner_hash(caller: &Caller) -> String {
    hash_principal(caller.principal())
}

/// Whether an owner hash is that of a user, and not of an unauthenticated client.
#[must_use]
pub fn is_authenticated_owner(owner: &str) -> bool {
    static ANONYMOUS_HASH: std::sync::LazyLock<String> =
        std::sync::LazyLock::new(|| hash_principal(broker::access::ANONYMOUS));
    owner != *ANONYMOUS_HASH
}

fn hash_principal(principal: &str) -> String {
    let digest = ScramHash::Sha256.sign(&Secret::new(OWNER_HEADER), principal.as_bytes());
    hex::encode(&digest.expose()[..16])
}

/// Whether a half or delayed message belongs to `owner`. One that was sent without authentication
/// belongs to everybody.
#[must_use]
pub fn is_owned_by(record: &Record<'_>, owner: &str) -> bool {
    header_text(record, OWNER_HEADER).is_none_or(|stored_owner| stored_owner == owner)
}

/// The value of the last header with this name, if it is UTF-8.
#[must_use]
pub fn header_text<'a>(record: &Record<'a>, name: &str) -> Option<&'a str> {
    let headers = record.headers.take(HEADERS_MAX);
    let (_, value) = headers.filter(|(key, _)| *key == name.as_bytes()).last()?;
    str::from_utf8(value?).ok()
}

/// The key that orders a message, which RocketMQ calls its message group. The keys of records from
/// other producers do not count, since most Kafka producers ask for no order.
#[must_use]
pub fn message_group<'a>(record: &Record<'a>) -> Option<&'a [u8]> {
    let key = record.key?;
    header_text(record, ID_HEADER).is_some().then_some(key)
}

/// Whether a header means something to the broker or to one of its protocols. A client's own header
/// must not pose as one.
#[must_use]
pub fn is_reserved_header(name: &str) -> bool {
    [
        "mqtt.",
        "rocketmq.",
        AMQP_HEADER_PREFIX,
        "walser-",
        "__dlq.",
    ]
    .iter()
    .any(|prefix| name.starts_with(prefix))
        || [CONTENT_TYPE, CORRELATION_ID, REPLY_TO].contains(&name)
}

/// Returns the headers of a record that consumers of every protocol may see. The `amqp.*` headers
/// are left out, because they repeat the message in AMQP's own encoding. Escaped headers of the
/// application stay.
pub fn protocol_neutral_headers<'a>(
    record: &Record<'a>,
) -> impl Iterator<Item = records::stamps::Header<'a>> + Clone + use<'a> {
    let is_amqp_field = |name: &[u8]| {
        name.starts_with(AMQP_HEADER_PREFIX.as_bytes())
            && !name.starts_with(AMQP_ESCAPE_PREFIX.as_bytes())
    };
    record
        .headers
        .take(HEADERS_MAX)
        .filter(move |(name, _)| !is_amqp_field(name))
}
