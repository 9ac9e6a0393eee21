//! Converts any record to a message, whichever protocol wrote it. It also makes the ids and handles that name messages.

use std::borrow::Cow;
use std::net::{Ipv4Addr, SocketAddrV4};

use base64::prelude::{BASE64_URL_SAFE, Engine as _};
use broker::groups::delay::DELIVER_AT;
use gateway::Stored;
use messages::{
    BORN_HEADER, FIRST_ID, FLAG_HEADER, GZIP_HEADER, HOST_HEADER, ID_HEADER, KEY_HEADER,
    PRODUCER_GROUP_HEADER, RETRY_HEADER, TAG_HEADER, TRACE_HEADER, TRANSACTION_HEADER, id_of, text,
};
use records::Codec;

use super::call::Call;
use super::frame::Frame;
use super::incoming::{Field, IncomingSend, Kind, is_system, property};
use super::kept;
use super::wire::{self, Delivery, Position, Properties};
use crate::driver::trace::Event;
use crate::handles::HiddenHandle;
use crate::limits::BODY_BYTES_MAX;
use crate::message::encoding::is_reserved;
use crate::names::{BROKER, spelled};
use crate::pulling::retries::{RETRY_PREFIX, Retry};

/// The request that asks a producer about a transaction.
const CHECK_TRANSACTION: i16 = 39;

/// Where messages come from.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    /// Walser's name of the topic.
    pub topic: &'a str,
    /// The client's name of it.
    pub asked: &'a str,
    pub host: SocketAddrV4,
    /// The topic is a dead-letter topic. A dead letter that a client has sent to another topic is a new message there.
    pub is_dead_letter_topic: bool,
}

impl Source<'_> {
    /// Encodes messages until they fill `bytes_max`. Returns the bytes, and the first message that is left.
    pub(crate) fn encode(
        self,
        messages: &[Stored],
        bytes_max: usize,
    ) -> (Vec<u8>, Option<&Stored>) {
        let mut out = Vec::with_capacity(
            messages.iter().map(|it| it.record.len() + self.asked.len() + 128).sum(),
        );
        for stored in messages {
            if out.len() >= bytes_max {
                return (out, Some(stored));
            }
            self.write(stored, None, &mut out);
        }
        (out, None)
    }

    /// Encodes one record as a message, and appends it to `out`. `transaction` is the transaction id if the record is a half message.
    fn write(self, stored: &Stored, transaction: Option<&str>, out: &mut Vec<u8>) {
        let is_half = transaction.is_some();
        let entry = stored.entry();
        let is_retry = self.topic.starts_with(RETRY_PREFIX);
        let record = entry.record();
        let position = Position { is_retry, partition: stored.partition, offset: stored.offset };
        let mut message = Delivery {
            topic: self.asked,
            position,
            flag: 0,
            system_flag: 0,
            born: (stored.timestamp, SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0)),
            stored: (stored.timestamp, self.host),
            failures: 0,
            body: record.value.unwrap_or_default(),
            properties: Properties::default(),
        };

        let mut id = None;
        let mut keys = String::new();
        let mut due = None;
        let mut decompressed = None;

        // The partition and the offset of its first delivery, and what a client has said about that.
        let mut first_partition = None;
        let mut first_offset = None;
        let mut origin = None;
        let mut timer = None;

        // The broker's properties come first, because those beyond the limit are left out.
        let properties = &mut message.properties;
        let mut user_properties = Vec::new();
        let mut is_transactional = false;

        for (name, value) in messages::shared_headers(&record) {
            let name = lossy(name);
            let value = lossy(value.unwrap_or_default());
            match &*name {
                ID_HEADER => id = Some(value),
                FIRST_ID => {}
                TAG_HEADER => properties.add("TAGS", &value),
                KEY_HEADER => keys.extend([if keys.is_empty() { "" } else { " " }, &value]),
                BORN_HEADER => message.born.0 = value.parse().unwrap_or(stored.timestamp),
                HOST_HEADER => {
                    message.born.1.set_ip(value.parse().unwrap_or(Ipv4Addr::UNSPECIFIED));
                }
                FLAG_HEADER => message.flag = value.parse().unwrap_or(0),
                TRACE_HEADER => properties.add("TRACE_CONTEXT", &value),
                GZIP_HEADER if decompressed.is_none() => {
                    decompressed =
                        Some(records::codec::decompress(Codec::Gzip, message.body, BODY_BYTES_MAX));
                }
                TRANSACTION_HEADER => is_transactional = true,
                PRODUCER_GROUP_HEADER => properties.add("PGROUP", &value),
                DELIVER_AT => due = Some(value),
                RETRY_HEADER if is_retry => {
                    if let Some(retry) = Retry::parse(&value) {
                        first_partition = Some(retry.place.1);
                        first_offset = Some(retry.offset);
                        message.failures = retry.failures;
                        properties.add("RETRY_TOPIC", &retry.asked);
                    }
                }
                name if is_reserved(name) => match kept::property_of(name) {
                    Some("ORIGIN_MESSAGE_ID") => origin = Some(value),
                    Some("TIMER_DELIVER_MS") => timer = Some(value),
                    Some(name) => properties.add(name, &value),
                    None => {}
                },
                name if is_system(name) => {}
                _ => {
                    match &*name {
                        "__dlq.errors.topic" if !is_retry => {
                            properties.add("RETRY_TOPIC", &spelled(&value));
                        }
                        "__dlq.errors.delivery.count" if self.is_dead_letter_topic && !is_retry => {
                            message.failures = value.parse().unwrap_or(0);
                        }
                        "__dlq.errors.partition" if self.is_dead_letter_topic && !is_retry => {
                            first_partition = value.parse().ok();
                        }
                        "__dlq.errors.offset" if self.is_dead_letter_topic && !is_retry => {
                            first_offset = value.parse().ok();
                        }
                        _ => {}
                    }
                    user_properties.push((name, value));
                }
            }
        }

        match (&id, record.key.map(lossy)) {
            (Some(_), Some(key)) => properties.add("__SHARDINGKEY", &key),
            (None, Some(key)) => keys.extend([if keys.is_empty() { "" } else { " " }, &key]),
            (_, None) => {}
        }

        let id = id.unwrap_or_else(|| {
            id_of(&record, (self.topic, stored.partition), stored.offset, stored.timestamp)
        });
        properties.add("UNIQ_KEY", &id);

        // A responder finds the topic for its reply by the cluster.
        properties.add("CLUSTER", BROKER);
        if let Some(Ok(decompressed)) = &decompressed {
            message.body = decompressed;
        }

        let due = if is_transactional || is_retry { timer } else { timer.or(due) };
        let origin = origin.or_else(|| {
            let partition = first_partition?;
            let offset = first_offset.filter(|it| *it >= 0)?;
            Some(Position { is_retry: false, partition, offset }.id(self.host).into())
        });
        if is_transactional && !is_half {
            message.system_flag = wire::COMMITTED;
        }

        let marks = [
            ("ORIGIN_MESSAGE_ID", origin.as_deref()),
            ("TIMER_DELIVER_MS", due.as_deref()),
            ("TRAN_MSG", (is_half || is_transactional).then_some("true")),
            // Go's client takes the id from here.
            ("__transactionId__", transaction.or(is_transactional.then_some(&*id))),
            ("KEYS", Some(&*keys).filter(|it| !it.is_empty())),
        ];

        marks
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
            .for_each(|(name, value)| properties.add(name, value));

        // Java's client fails on a message without a body, but unpacks a compressed one to an empty array.
        if message.body.is_empty() {
            message.body = wire::EMPTY_COMPRESSED;
            message.system_flag |= wire::COMPRESSED;
            properties.add("WALSER_EMPTY", "true");
        }

        user_properties.iter().for_each(|(name, value)| properties.add(name, value));
        message.write(out);
    }
}

fn lossy(bytes: &[u8]) -> Cow<'_, str> {
    str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed)
}

/// The id of a transaction. Clients repeat it when they end one, and not all of them name the topic.
pub(crate) fn transaction_id(topic: &str, partition: i32, offset: i64, message_id: &str) -> String {
    format!("{}:{}", spelled(topic), HiddenHandle { partition, offset, due: 0, message_id })
}

/// The request that asks a producer about a half message.
pub(crate) fn check_of(half: &Stored, topic: &str, host: SocketAddrV4) -> Frame {
    let entry = half.entry();
    let mut body = Vec::new();
    let asked = spelled(topic);
    let id = text(&entry.record(), ID_HEADER).unwrap_or_default();
    let position = Position { is_retry: false, partition: half.partition, offset: half.offset };
    let transaction = transaction_id(topic, half.partition, half.offset, id);
    Source { topic, asked: &asked, host, is_dead_letter_topic: false }.write(
        half,
        Some(&transaction),
        &mut body,
    );
    Frame { body, ..Frame::new(CHECK_TRANSACTION) }
        .with("topic", &asked)
        .with("commitLogOffset", position.number())
        .with("tranStateTableOffset", half.offset)
        .with("msgId", id)
        .with("offsetMsgId", position.id(host))
        .with("transactionId", transaction)
}

/// The answer to a send whose first message is at this partition and offset.
pub(crate) fn sent(call: &Call, message: &IncomingSend, partition: i32, first: i64) -> Frame {
    let id_at = |offset| {
        Position { is_retry: message.topic.is_retry, partition, offset }
            .id(call.client.endpoint.host)
    };
    let mut ids = id_at(first);
    (first + 1..).take(message.count - 1).for_each(|offset| ids.extend([",", &id_at(offset)]));

    let mut frame = Frame { fields: vec![("msgId", ids)], ..Frame::default() }
        .with("queueId", partition)
        .with("queueOffset", first);
    if message.count != 1 {
        return frame;
    }
    let Some(id) = property(Field::PROPERTIES.text(call), "UNIQ_KEY") else {
        return frame;
    };

    if let Kind::Delayed(due) = message.kind {
        frame = frame.with(
            "recallHandle",
            recall_handle(
                Field::TOPIC.text(call),
                &HiddenHandle { partition, offset: first, due, message_id: id },
            ),
        );
    }

    call.agent.record(&Event::new("stored", id, &message.topic.name, partition, first));
    frame
}

/// Encodes a recall handle. The client parses it, so it has Apache RocketMQ's form, with Walser's handle in place of the message id.
fn recall_handle(topic: &str, hidden: &HiddenHandle<'_>) -> String {
    BASE64_URL_SAFE.encode(format!("v1 {topic} {BROKER} {} {hidden}", hidden.due))
}
