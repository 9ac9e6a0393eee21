//! Checks a producer's message, and converts it to a batch.

use broker::groups::delay::DELIVER_AT;
use broker::groups::delay::limits::DELAY_MS_MAX;
use broker::security::Caller;
use bytes::Bytes;
use messages::{
    BORN_HEADER, GZIP_HEADER, HOST_HEADER, ID_HEADER, KEY_HEADER, LITE_HEADER, OWNER_HEADER,
    PRIORITY_HEADER, TAG_HEADER, TRACE_HEADER, TRANSACTION_HEADER, owner_of,
};
use records::{BatchBuilder, Codec, Timestamp};

use super::encoding::{GZIP, is_reserved};
use crate::limits::{
    BODY_BYTES_MAX, ID_BYTES_MAX, LITE_NAME_BYTES_MAX, PROPERTIES_MAX, PROPERTY_BYTES_MAX,
};
use crate::proto::{Message, SystemProperties, Time, message_type};
use crate::status::{Code, Result};

/// The type of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind<'a> {
    Normal,
    Ordered(&'a str),
    Lite(&'a str),
    Delayed(i64),
    Half,
    Priority(usize),
}

impl Kind<'_> {
    fn of(system: &SystemProperties, now: i64) -> Result<Kind<'_>> {
        match (Kind::classic(system, now)?, system.lite_topic.as_deref()) {
            (kind, None | Some("")) => Ok(kind),
            (Kind::Normal, Some(name)) => check_lite_topic(name).map(|()| Kind::Lite(name)),
            _ => {
                Err(Code::TypeConflict.because("a message of a lite topic can have no other type"))
            }
        }
    }

    /// The type of a message, apart from its lite topic. Fails if its properties ask for more than one type.
    fn classic(system: &SystemProperties, now: i64) -> Result<Kind<'_>> {
        let group = system.message_group.as_deref().filter(|group| !group.is_empty());
        let is_half = system.message_type == message_type::TRANSACTION;
        match (group, system.deliver_at.as_ref().map(Time::ms), system.priority, is_half) {
            (None, None, None, false) => Ok(Kind::Normal),
            (None, None, None, true) => Ok(Kind::Half),
            (Some(group), None, None, false) if group.len() <= ID_BYTES_MAX => {
                Ok(Kind::Ordered(group))
            }
            (Some(_), None, None, false) => {
                Err(Code::BadMessageGroup.because("the message group is too long"))
            }
            (None, Some(due), None, false) if due.saturating_sub(now) <= DELAY_MS_MAX => {
                Ok(Kind::Delayed(due.max(0)))
            }
            (None, Some(_), None, false) => {
                Err(Code::BadDeliveryTime.because("the longest delay is 366 days"))
            }
            (None, None, Some(priority), false) => priority
                .try_into()
                .map(Kind::Priority)
                .map_err(|_| Code::BadRequest.because("the priority is negative")),
            _ => Err(Code::TypeConflict.because(
                "a message can have only one of: group, delivery time, priority, transaction",
            )),
        }
    }
}

/// Validates a producer's message, and encodes it as a batch of one record. Also returns its type. `sender` is `None` on a broker without
/// authentication.
pub(crate) fn to_batch<'a>(
    message: &'a Message,
    sender: Option<&Caller>,
    now: i64,
) -> Result<(Bytes, Kind<'a>)> {
    check(message)?;
    let system = &message.system;
    let kind = Kind::of(&message.system, now)?;
    let born = system.born_at.ms().to_string();
    let of_kind = match kind {
        Kind::Normal | Kind::Ordered(_) => None,
        Kind::Delayed(due) => Some((DELIVER_AT, due.to_string())),
        Kind::Lite(_) => Some((LITE_HEADER, String::new())),
        Kind::Half => Some((TRANSACTION_HEADER, String::new())),
        Kind::Priority(priority) => Some((PRIORITY_HEADER, priority.to_string())),
    };

    let needs_owner = matches!(kind, Kind::Half | Kind::Delayed(_));
    let owner = if needs_owner { sender.map(owner_of) } else { None };
    let own = [
        (OWNER_HEADER, owner.as_deref()),
        (ID_HEADER, Some(&*system.message_id)),
        (TAG_HEADER, system.tag.as_deref()),
        (BORN_HEADER, Some(&*born)),
        (HOST_HEADER, Some(&*system.born_host)),
        (TRACE_HEADER, system.trace_context.as_deref()),
    ];

    let mut headers: Vec<(&str, &str)> = own
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .filter(|(_, value)| !value.is_empty())
        .collect();
    headers.extend(system.keys.iter().map(|key| (KEY_HEADER, &**key)));
    if system.body_encoding == GZIP {
        headers.push((GZIP_HEADER, ""));
    }
    headers.extend(of_kind.iter().map(|(name, value)| (*name, &**value)));
    headers.extend(message.properties.iter().map(|(name, value)| (&**name, &**value)));

    let headers: Vec<_> =
        headers.into_iter().map(|(name, value)| (name, Some(value.as_bytes()))).collect();
    let key =
        if let Kind::Ordered(key) | Kind::Lite(key) = kind { Some(key.as_bytes()) } else { None };
    let batch = BatchBuilder::new(Codec::None)
        .push(Timestamp(now), key, Some(&message.body), &headers)
        .build();
    Ok((batch.map_err(|error| Code::BadRequest.because(error))?, kind))
}

pub(crate) fn check_lite_topic(name: &str) -> Result<()> {
    Code::BadLiteTopic.unless(
        (1..=LITE_NAME_BYTES_MAX.into()).contains(&name.len())
            && !name.contains(|it: char| it.is_control() || it == '*'),
        format_args!(
            "a lite topic has 1 to {LITE_NAME_BYTES_MAX} bytes, without * and control characters"
        ),
    )
}

/// Fails if the body, the id, the tag or the properties of a message are invalid or too large.
fn check(Message { system, properties, body, .. }: &Message) -> Result<()> {
    Code::BodyEmpty.unless(!body.is_empty(), "the body is empty")?;
    Code::BodyTooLarge.unless(body.len() <= BODY_BYTES_MAX, "a body can have at most 4 MiB")?;
    Code::BadMessageId.unless(
        (1..=ID_BYTES_MAX).contains(&system.message_id.len()),
        "the message id is missing or too long",
    )?;
    Code::BadTag.unless(
        !system.tag.as_ref().is_some_and(|tag| tag.contains('|')),
        "a tag cannot contain |",
    )?;
    Code::BadProperty.unless(
        !properties.keys().any(|name| is_reserved(name)),
        "names that begin with rocketmq. or walser- belong to the broker",
    )?;

    let texts = properties.keys().chain(properties.values()).chain(&system.keys);
    let bytes: usize = texts.chain(&system.tag).chain(&system.trace_context).map(String::len).sum();
    Code::PropertiesTooLarge.unless(
        bytes <= PROPERTY_BYTES_MAX && properties.len().max(system.keys.len()) <= PROPERTIES_MAX,
        format_args!("a message can have {PROPERTIES_MAX} properties and as many keys, with {PROPERTY_BYTES_MAX} bytes in all"),
    )
}
