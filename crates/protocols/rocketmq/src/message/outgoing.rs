//! Converts any record to a message, whichever protocol wrote it.

use std::collections::BTreeMap;

use broker::groups::delay::DELIVER_AT;
use gateway::StoredRecord;
use md5::{Digest as _, Md5};
use messages::{
    BORN_HEADER, GZIP_HEADER, HOST_HEADER, ID_HEADER, KEY_HEADER, LITE_HEADER, ORIGINAL_ID_HEADER,
    PRIORITY_HEADER, TAG_HEADER, TRACE_HEADER, TRANSACTION_HEADER, message_group, short_message_id,
};

use super::encoding::{GZIP, IDENTITY, is_reserved_header};
use crate::names::to_client_name;
use crate::proto::{DeadLetterOrigin, Digest, Message, Name, SystemProperties, Time, message_type};

/// Clients disagree on the text of a CRC-32, and log an error for each message without a digest.
const MD5: i32 = 2;

/// Which record keys a consumer sees as the message group, RocketMQ's ordering key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MessageGroupKeys {
    /// Only the keys of RocketMQ's producers, since most Kafka producers ask for no order.
    RocketMqOnly,
    /// The keys of all records.
    All,
}

/// Converts a stored Kafka record to a RocketMQ gRPC message for a consumer. Known headers become
/// system properties, and the others user properties. `client_topic` is the client's name of
/// `topic`.
pub(crate) fn to_message(
    stored: &StoredRecord,
    topic: &str,
    client_topic: &Name,
    group_keys: MessageGroupKeys,
) -> Message {
    let entry = stored.entry();
    let lossy = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let record = entry.record();
    let body = entry.bytes.slice_ref(record.value.unwrap_or_default());
    let checksum = format!("{:032X}", u128::from_be_bytes(Md5::digest(&body).into()));
    let mut system = SystemProperties {
        body_digest: Digest {
            kind: MD5,
            checksum,
        },
        body_encoding: IDENTITY,
        born_at: Time::from_ms(stored.timestamp),
        stored_at: Some(Time::from_ms(stored.timestamp)),
        queue_id: stored.partition,
        queue_offset: Some(stored.offset),
        delivery_attempt: Some(stored.count.into()),
        message_group: match group_keys {
            MessageGroupKeys::RocketMqOnly => message_group(&record).map(lossy),
            MessageGroupKeys::All => record.key.map(lossy),
        },
        ..SystemProperties::default()
    };

    let mut properties = BTreeMap::new();
    let mut is_transactional = false;
    for (name, value) in messages::protocol_neutral_headers(&record) {
        let value = lossy(value.unwrap_or_default());
        match &*String::from_utf8_lossy(name) {
            ID_HEADER => system.message_id = value,
            ORIGINAL_ID_HEADER => {}
            TAG_HEADER => system.tag = Some(value),
            KEY_HEADER => system.keys.push(value),
            BORN_HEADER => {
                system.born_at = Time::from_ms(value.parse().unwrap_or(stored.timestamp));
            }
            HOST_HEADER => system.born_host = value,
            TRACE_HEADER => system.trace_context = Some(value),
            PRIORITY_HEADER => system.priority = value.parse().ok(),
            LITE_HEADER => system.lite_topic = record.key.map(lossy),
            GZIP_HEADER => system.body_encoding = GZIP,
            TRANSACTION_HEADER => is_transactional = true,
            DELIVER_AT => system.deliver_at = value.parse().ok().map(Time::from_ms),
            name if is_reserved_header(name) => {}
            name => drop(properties.insert(name.to_owned(), value)),
        }
    }

    // A record of another protocol has no message id, so derive one.
    if system.message_id.is_empty() {
        system.message_id = short_message_id(
            &record,
            (topic, stored.partition),
            stored.offset,
            stored.timestamp,
        )
        .into_owned();
        system.keys.extend(record.key.map(lossy));
    }

    if is_transactional {
        system.deliver_at = None;
    }
    // Both are stored as the record key, and a message has only one of them.
    if system.lite_topic.is_some() {
        system.message_group = None;
    }
    system.message_type = match system {
        SystemProperties {
            lite_topic: Some(_),
            ..
        } => message_type::LITE,
        _ if is_transactional => message_type::TRANSACTION,
        SystemProperties {
            deliver_at: Some(_),
            ..
        } => message_type::DELAY,
        SystemProperties {
            message_group: Some(_),
            ..
        } => message_type::FIFO,
        SystemProperties {
            priority: Some(_), ..
        } => message_type::PRIORITY,
        _ => message_type::NORMAL,
    };
    system.dead_letter_origin =
        properties
            .get("__dlq.errors.topic")
            .map(|topic| DeadLetterOrigin {
                topic: to_client_name(topic),
                message_id: system.message_id.clone(),
            });
    Message {
        topic: client_topic.clone(),
        properties,
        system,
        body,
    }
}
