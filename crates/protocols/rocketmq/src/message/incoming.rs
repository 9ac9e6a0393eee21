//! Checks a producer's message, and converts it to a batch.

use broker::groups::delay::DELIVER_AT;
use broker::groups::delay::limits::DELAY_MS_MAX;
use broker::security::Caller;
use bytes::Bytes;
use messages::{
    BORN_HEADER, GZIP_HEADER, HOST_HEADER, ID_HEADER, KEY_HEADER, LITE_HEADER, OWNER_HEADER,
    PRIORITY_HEADER, TAG_HEADER, TRACE_HEADER, TRANSACTION_HEADER, owner_hash,
};
use records::{BatchBuilder, Codec, Timestamp};

use super::encoding::{GZIP, is_reserved_header};
use crate::limits::{
    BODY_BYTES_MAX, ID_BYTES_MAX, LITE_NAME_BYTES_MAX, PROPERTIES_MAX, PROPERTY_BYTES_MAX,
};
use crate::proto::{Message, SystemProperties, Time, message_type};
use crate::status::{Code, Result};

/// The type of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MessageKind<'a> {
    Normal,
    Ordered(&'a str),
    Lite(&'a str),
    Delayed(i64),
    Transactional,
    Priority(usize),
}

impl MessageKind<'_> {
    /// Derives the type of a message from its system properties. A message for a lite topic (a
    /// sub-topic, stored as the record key) can have no other type.
    fn from_properties(system: &SystemProperties, now_ms: i64) -> Result<MessageKind<'_>> {
        match (
            MessageKind::without_lite_topic(system, now_ms)?,
            system.lite_topic.as_deref(),
        ) {
            (kind, None | Some("")) => Ok(kind),
            (MessageKind::Normal, Some(name)) => {
                check_lite_topic(name).map(|()| MessageKind::Lite(name))
            }
            _ => {
                Err(Code::TypeConflict
                    .with_message("a message of a lite topic can have no other type"))
            }
        }
    }

    /// Derives the type of a RocketMQ message from its system properties: normal, transactional,
    /// ordered, delayed or with a priority. Fails if they ask for more than one type. The caller
    /// handles the remaining type, a message for a lite topic (a sub-topic).
    fn without_lite_topic(system: &SystemProperties, now_ms: i64) -> Result<MessageKind<'_>> {
        let group = system
            .message_group
            .as_deref()
            .filter(|group| !group.is_empty());
        let is_transactional = system.message_type == message_type::TRANSACTION;
        match (
            group,
            system.deliver_at.as_ref().map(Time::ms),
            system.priority,
            is_transactional,
        ) {
            (None, None, None, false) => Ok(MessageKind::Normal),
            (None, None, None, true) => Ok(MessageKind::Transactional),
            (Some(group), None, None, false) if group.len() <= ID_BYTES_MAX => {
                Ok(MessageKind::Ordered(group))
            }
            (Some(_), None, None, false) => {
                Err(Code::BadMessageGroup.with_message("the message group is too long"))
            }
            (None, Some(deliver_at_ms), None, false)
                if deliver_at_ms.saturating_sub(now_ms) <= DELAY_MS_MAX =>
            {
                Ok(MessageKind::Delayed(deliver_at_ms.max(0)))
            }
            (None, Some(_), None, false) => {
                Err(Code::BadDeliveryTime.with_message("the longest delay is 366 days"))
            }
            (None, None, Some(priority), false) => priority
                .try_into()
                .map(MessageKind::Priority)
                .map_err(|_| Code::BadRequest.with_message("the priority is negative")),
            _ => Err(Code::TypeConflict.with_message(
                "a message can have only one of: group, delivery time, priority, transaction",
            )),
        }
    }
}

/// Validates a producer's message, and encodes it as a Kafka batch of one record, with its
/// properties as headers. Also returns its type. `sender` is `None` on a broker without
/// authentication.
pub(crate) fn to_batch<'a>(
    message: &'a Message,
    sender: Option<&Caller>,
    now_ms: i64,
) -> Result<(Bytes, MessageKind<'a>)> {
    validate_message(message)?;
    let system = &message.system;
    let kind = MessageKind::from_properties(&message.system, now_ms)?;
    let born_at_ms = system.born_at.ms().to_string();
    let kind_header = match kind {
        MessageKind::Normal | MessageKind::Ordered(_) => None,
        MessageKind::Delayed(deliver_at_ms) => Some((DELIVER_AT, deliver_at_ms.to_string())),
        MessageKind::Lite(_) => Some((LITE_HEADER, String::new())),
        MessageKind::Transactional => Some((TRANSACTION_HEADER, String::new())),
        MessageKind::Priority(priority) => Some((PRIORITY_HEADER, priority.to_string())),
    };

    // The owner header says which user may later end the transaction or recall the message.
    let needs_owner = matches!(kind, MessageKind::Transactional | MessageKind::Delayed(_));
    let owner = if needs_owner {
        sender.map(owner_hash)
    } else {
        None
    };
    let system_headers = [
        (OWNER_HEADER, owner.as_deref()),
        (ID_HEADER, Some(&*system.message_id)),
        (TAG_HEADER, system.tag.as_deref()),
        (BORN_HEADER, Some(&*born_at_ms)),
        (HOST_HEADER, Some(&*system.born_host)),
        (TRACE_HEADER, system.trace_context.as_deref()),
    ];

    let mut headers: Vec<(&str, &str)> = system_headers
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .filter(|(_, value)| !value.is_empty())
        .collect();
    headers.extend(system.keys.iter().map(|key| (KEY_HEADER, &**key)));
    if system.body_encoding == GZIP {
        headers.push((GZIP_HEADER, ""));
    }
    headers.extend(kind_header.iter().map(|(name, value)| (*name, &**value)));
    headers.extend(
        message
            .properties
            .iter()
            .map(|(name, value)| (&**name, &**value)),
    );

    let headers: Vec<_> = headers
        .into_iter()
        .map(|(name, value)| (name, Some(value.as_bytes())))
        .collect();
    let key = if let MessageKind::Ordered(key) | MessageKind::Lite(key) = kind {
        Some(key.as_bytes())
    } else {
        None
    };
    let batch = BatchBuilder::new(Codec::None)
        .push(Timestamp(now_ms), key, Some(&message.body), &headers)
        .build();
    Ok((
        batch.map_err(|error| Code::BadRequest.with_message(error))?,
        kind,
    ))
}

/// Validates the name of a lite topic, RocketMQ's sub-topic, which is stored as the record key.
pub(crate) fn check_lite_topic(name: &str) -> Result<()> {
    Code::BadLiteTopic.ensure(
        (1..=LITE_NAME_BYTES_MAX.into()).contains(&name.len())
            && !name.contains(|character: char| character.is_control() || character == '*'),
        format_args!(
            "a lite topic has 1 to {LITE_NAME_BYTES_MAX} bytes, without * and control characters"
        ),
    )
}

/// Fails if the body, the id, the tag or the properties of a message are invalid or too large.
fn validate_message(
    Message {
        system,
        properties,
        body,
        ..
    }: &Message,
) -> Result<()> {
    Code::BodyEmpty.ensure(!body.is_empty(), "the body is empty")?;
    Code::BodyTooLarge.ensure(
        body.len() <= BODY_BYTES_MAX,
        "a body can have at most 4 MiB",
    )?;
    Code::BadMessageId.ensure(
        (1..=ID_BYTES_MAX).contains(&system.message_id.len()),
        "the message id is missing or too long",
    )?;
    Code::BadTag.ensure(
        !system.tag.as_ref().is_some_and(|tag| tag.contains('|')),
        "a tag cannot contain |",
    )?;
    Code::BadProperty.ensure(
        !properties.keys().any(|name| is_reserved_header(name)),
        "names that begin with rocketmq. or walser- belong to the broker",
    )?;

    let texts = properties
        .keys()
        .chain(properties.values())
        .chain(&system.keys);
    let bytes: usize = texts
        .chain(&system.tag)
        .chain(&system.trace_context)
        .map(String::len)
        .sum();
    Code::PropertiesTooLarge.ensure(
        bytes <= PROPERTY_BYTES_MAX && properties.len().max(system.keys.len()) <= PROPERTIES_MAX,
        format_args!("a message can have {PROPERTIES_MAX} properties and as many keys, with {PROPERTY_BYTES_MAX} bytes in all"),
    )
}
