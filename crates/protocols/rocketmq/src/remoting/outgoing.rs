//! Converts any record to a message, whichever protocol wrote it. It also makes the ids and handles
//! that name messages.

use std::borrow::Cow;
use std::net::{Ipv4Addr, SocketAddrV4};

use base64::prelude::{BASE64_URL_SAFE, Engine as _};
use broker::groups::delay::DELIVER_AT;
use gateway::StoredRecord;
use messages::{
    BORN_HEADER, FLAG_HEADER, GZIP_HEADER, HOST_HEADER, ID_HEADER, KEY_HEADER, ORIGINAL_ID_HEADER,
    PRODUCER_GROUP_HEADER, RETRY_HEADER, TAG_HEADER, TRACE_HEADER, TRANSACTION_HEADER, header_text,
    short_message_id,
};
use records::Codec;

use super::call::Call;
use super::frame::Frame;
use super::incoming::{IncomingSend, SendField, SendKind, find_property, is_system_property};
use super::system_headers;
use super::wire::{self, Delivery, MessagePosition, Properties};
use crate::driver::trace::TraceEvent;
use crate::handles::PendingMessageHandle;
use crate::limits::BODY_BYTES_MAX;
use crate::message::encoding::is_reserved_header;
use crate::names::{BROKER_NAME, to_client_name};
use crate::pulling::retries::{RETRY_PREFIX, RetryInfo};

/// The request that asks a producer about a transaction.
const CHECK_TRANSACTION: i16 = 39;

/// Encodes the records of one topic as messages for classic clients.
#[derive(Clone, Copy)]
pub(crate) struct MessageEncoder<'a> {
    /// Walser's name of the topic.
    pub topic: &'a str,
    /// The client's name of it.
    pub client_topic: &'a str,
    pub host: SocketAddrV4,
    /// The topic is a dead-letter topic. A dead letter that a client has sent to another topic is a
    /// new message there.
    pub is_dead_letter_topic: bool,
}

impl MessageEncoder<'_> {
    /// Encodes messages for a response until they fill `bytes_max`. Returns the bytes, and the
    /// first message that did not fit.
    pub(crate) fn encode(
        self,
        messages: &[StoredRecord],
        bytes_max: usize,
    ) -> (Vec<u8>, Option<&StoredRecord>) {
        // About 128 bytes of each message are fixed fields and the broker's properties.
        let mut out = Vec::with_capacity(
            messages
                .iter()
                .map(|message| message.record.len() + self.client_topic.len() + 128)
                .sum(),
        );
        for stored in messages {
            if out.len() >= bytes_max {
                return (out, Some(stored));
            }
            self.write_message(stored, None, &mut out);
        }
        (out, None)
    }

    /// Encodes one Kafka record as a RocketMQ message, and appends it to `out`. Known headers
    /// become system properties, and the others user properties. `transaction_id` is set if the
    /// record is the half (uncommitted) message of a transaction check.
    fn write_message(self, stored: &StoredRecord, transaction_id: Option<&str>, out: &mut Vec<u8>) {
        let is_half = transaction_id.is_some();
        let entry = stored.entry();
        let is_retry = self.topic.starts_with(RETRY_PREFIX);
        let record = entry.record();
        let position = MessagePosition {
            is_retry,
            partition: stored.partition,
            offset: stored.offset,
        };
        let mut message = Delivery {
            topic: self.client_topic,
            position,
            flag: 0,
            system_flag: 0,
            born: (
                stored.timestamp,
                SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0),
            ),
            stored: (stored.timestamp, self.host),
            reconsume_times: 0,
            body: record.value.unwrap_or_default(),
            properties: Properties::default(),
        };

        let mut id = None;
        let mut keys = String::new();
        let mut deliver_at = None;
        let mut decompressed = None;

        // The partition and the offset of its first delivery, and what a client has said about
        // that.
        let mut origin_partition = None;
        let mut origin_offset = None;
        let mut origin_id = None;
        let mut producer_timer = None;

        // The broker's properties come first, because those beyond the limit are left out.
        let properties = &mut message.properties;
        let mut user_properties = Vec::new();
        let mut is_transactional = false;

        for (name, value) in messages::protocol_neutral_headers(&record) {
            let name = lossy(name);
            let value = lossy(value.unwrap_or_default());
            match &*name {
                ID_HEADER => id = Some(value),
                ORIGINAL_ID_HEADER => {}
                TAG_HEADER => properties.add("TAGS", &value),
                KEY_HEADER => keys.extend([if keys.is_empty() { "" } else { " " }, &value]),
                BORN_HEADER => message.born.0 = value.parse().unwrap_or(stored.timestamp),
                HOST_HEADER => {
                    message
                        .born
                        .1
                        .set_ip(value.parse().unwrap_or(Ipv4Addr::UNSPECIFIED));
                }
                FLAG_HEADER => message.flag = value.parse().unwrap_or(0),
                TRACE_HEADER => properties.add("TRACE_CONTEXT", &value),
                GZIP_HEADER if decompressed.is_none() => {
                    decompressed = Some(records::codec::decompress(
                        Codec::Gzip,
                        message.body,
                        BODY_BYTES_MAX,
                    ));
                }
                TRANSACTION_HEADER => is_transactional = true,
                PRODUCER_GROUP_HEADER => properties.add("PGROUP", &value),
                DELIVER_AT => deliver_at = Some(value),
                RETRY_HEADER if is_retry => {
                    if let Some(retry) = RetryInfo::parse(&value) {
                        origin_partition = Some(retry.origin.1);
                        origin_offset = Some(retry.offset);
                        message.reconsume_times = retry.failures;
                        properties.add("RETRY_TOPIC", &retry.client_topic);
                    }
                }
                name if is_reserved_header(name) => match system_headers::property_of(name) {
                    Some("ORIGIN_MESSAGE_ID") => origin_id = Some(value),
                    Some("TIMER_DELIVER_MS") => producer_timer = Some(value),
                    Some(name) => properties.add(name, &value),
                    None => {}
                },
                name if is_system_property(name) => {}
                _ => {
                    match &*name {
                        "__dlq.errors.topic" if !is_retry => {
                            properties.add("RETRY_TOPIC", &to_client_name(&value));
                        }
                        "__dlq.errors.delivery.count" if self.is_dead_letter_topic && !is_retry => {
                            message.reconsume_times = value.parse().unwrap_or(0);
                        }
                        "__dlq.errors.partition" if self.is_dead_letter_topic && !is_retry => {
                            origin_partition = value.parse().ok();
                        }
                        "__dlq.errors.offset" if self.is_dead_letter_topic && !is_retry => {
                            origin_offset = value.parse().ok();
                        }
                        _ => {}
                    }
                    user_properties.push((name, value));
                }
            }
        }

        // The key of a RocketMQ message is its sharding key. That of another protocol's record,
        // which has no id, becomes a search key.
        match (&id, record.key.map(lossy)) {
            (Some(_), Some(key)) => properties.add("__SHARDINGKEY", &key),
            (None, Some(key)) => keys.extend([if keys.is_empty() { "" } else { " " }, &key]),
            (_, None) => {}
        }

        let id = id.unwrap_or_else(|| {
            short_message_id(
                &record,
                (self.topic, stored.partition),
                stored.offset,
                stored.timestamp,
            )
        });
        properties.add("UNIQ_KEY", &id);

        // A responder finds the topic for its reply by the cluster.
        properties.add("CLUSTER", BROKER_NAME);
        if let Some(Ok(decompressed)) = &decompressed {
            message.body = decompressed;
        }

        let deliver_at = if is_transactional || is_retry {
            producer_timer
        } else {
            producer_timer.or(deliver_at)
        };
        let origin_id = origin_id.or_else(|| {
            let partition = origin_partition?;
            let offset = origin_offset.filter(|offset| *offset >= 0)?;
            Some(
                MessagePosition {
                    is_retry: false,
                    partition,
                    offset,
                }
                .to_message_id(self.host)
                .into(),
            )
        });
        if is_transactional && !is_half {
            message.system_flag = wire::COMMITTED;
        }

        let system_properties = [
            ("ORIGIN_MESSAGE_ID", origin_id.as_deref()),
            ("TIMER_DELIVER_MS", deliver_at.as_deref()),
            ("TRAN_MSG", (is_half || is_transactional).then_some("true")),
            // Go's client takes the id from here.
            (
                "__transactionId__",
                transaction_id.or(is_transactional.then_some(&*id)),
            ),
            ("KEYS", Some(&*keys).filter(|keys| !keys.is_empty())),
        ];

        system_properties
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
            .for_each(|(name, value)| properties.add(name, value));

        // Java's client fails on a message without a body, but unpacks a compressed one to an empty
        // array.
        if message.body.is_empty() {
            message.body = wire::EMPTY_COMPRESSED;
            message.system_flag |= wire::COMPRESSED;
            properties.add("WALSER_EMPTY", "true");
        }

        user_properties
            .iter()
            .for_each(|(name, value)| properties.add(name, value));
        message.write(out);
    }
}

fn lossy(bytes: &[u8]) -> Cow<'_, str> {
    str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed)
}

/// Builds the id of a transaction. It includes the topic, because clients repeat the id when they
/// end a transaction, and not all of them name the topic.
pub(crate) fn transaction_id(topic: &str, partition: i32, offset: i64, message_id: &str) -> String {
    format!(
        "{}:{}",
        to_client_name(topic),
        PendingMessageHandle {
            partition,
            offset,
            deliver_at_ms: 0,
            message_id
        }
    )
}

/// Builds the request that asks a producer whether to commit `half_message`, the message of an open
/// transaction.
pub(crate) fn transaction_check_request(
    half_message: &StoredRecord,
    topic: &str,
    host: SocketAddrV4,
) -> Frame {
    let entry = half_message.entry();
    let mut body = Vec::new();
    let client_topic = to_client_name(topic);
    let id = header_text(&entry.record(), ID_HEADER).unwrap_or_default();
    let position = MessagePosition {
        is_retry: false,
        partition: half_message.partition,
        offset: half_message.offset,
    };
    let transaction = transaction_id(topic, half_message.partition, half_message.offset, id);
    MessageEncoder {
        topic,
        client_topic: &client_topic,
        host,
        is_dead_letter_topic: false,
    }
    .write_message(half_message, Some(&transaction), &mut body);
    Frame {
        body,
        ..Frame::new(CHECK_TRANSACTION)
    }
    .with("topic", &client_topic)
    .with("commitLogOffset", position.to_commit_log_offset())
    .with("tranStateTableOffset", half_message.offset)
    .with("msgId", id)
    .with("offsetMsgId", position.to_message_id(host))
    .with("transactionId", transaction)
}

/// Builds the response to a send whose first message was stored at this partition and offset. For a
/// single message with an id, it also records a trace event, and adds a recall handle if the
/// message is delayed.
pub(crate) fn send_response(
    call: &Call,
    message: &IncomingSend,
    partition: i32,
    first_offset: i64,
) -> Frame {
    let id_at = |offset| {
        MessagePosition {
            is_retry: message.topic.is_retry,
            partition,
            offset,
        }
        .to_message_id(call.client.listener_address.host)
    };
    let mut ids = id_at(first_offset);
    (first_offset + 1..)
        .take(message.count - 1)
        .for_each(|offset| ids.extend([",", &id_at(offset)]));

    let mut frame = Frame {
        fields: vec![("msgId", ids)],
        ..Frame::default()
    }
    .with("queueId", partition)
    .with("queueOffset", first_offset);
    if message.count != 1 {
        return frame;
    }
    let Some(id) = find_property(SendField::PROPERTIES.value(call), "UNIQ_KEY") else {
        return frame;
    };

    if let SendKind::Delayed(deliver_at_ms) = message.kind {
        frame = frame.with(
            "recallHandle",
            recall_handle(
                SendField::TOPIC.value(call),
                &PendingMessageHandle {
                    partition,
                    offset: first_offset,
                    deliver_at_ms,
                    message_id: id,
                },
            ),
        );
    }

    call.agent.record_trace(&TraceEvent::new(
        "stored",
        id,
        &message.topic.name,
        partition,
        first_offset,
    ));
    frame
}

/// Encodes a recall handle. The client parses it, so it has Apache RocketMQ's form, with Walser's
/// handle in place of the message id.
fn recall_handle(topic: &str, handle: &PendingMessageHandle<'_>) -> String {
    BASE64_URL_SAFE.encode(format!(
        "v1 {topic} {BROKER_NAME} {} {handle}",
        handle.deliver_at_ms
    ))
}
