//! The properties of a message as a filter sees them: those of its producer, and those that
//! Apache's broker adds.

use std::borrow::Cow;

use broker::entries::Entry;
use broker::groups::delay::DELIVER_AT;
use messages::{
    BORN_HEADER, HOST_HEADER, ID_HEADER, KEY_HEADER, LITE_HEADER, TAG_HEADER, TRACE_HEADER,
    message_group, short_message_id,
};
use records::Record;

use super::condition::{Source, Value};
use crate::limits::HEADERS_MAX;

/// A record with its topic and partition.
pub(crate) struct Properties<'a> {
    pub topic_partition: (&'a str, i32),
    pub entry: &'a Entry,
}

impl<'a> Properties<'a> {
    /// The value of a RocketMQ message property: the last header with this name, or else a system
    /// property derived from the record.
    pub(crate) fn get(&self, name: &str) -> Option<Cow<'a, str>> {
        let record = self.entry.record();
        let last_header = |name: &str| header_values(record, name).last();
        if name == "TAGS" {
            return last_header(TAG_HEADER);
        }

        last_header(name).or_else(|| match name {
            "KEYS" => {
                // A record without RocketMQ's id header comes from another protocol, and its record
                // key counts as one of its keys.
                let kafka_key = record
                    .key
                    .filter(|_| last_header(ID_HEADER).is_none())
                    .map(String::from_utf8_lossy);
                header_values(record, KEY_HEADER)
                    .chain(kafka_key)
                    .reduce(|joined_keys, key| format!("{joined_keys} {key}").into())
            }
            "UNIQ_KEY" => Some(short_message_id(
                &record,
                self.topic_partition,
                self.entry.offset.0,
                self.entry.timestamp.0,
            )),
            // The sharding key is RocketMQ's message group. A message of a lite topic reports none.
            "__SHARDINGKEY" if last_header(LITE_HEADER).is_some() => None,
            "__SHARDINGKEY" => message_group(&record).map(String::from_utf8_lossy),
            "__BORNHOST" => last_header(HOST_HEADER),
            "BORN_TIMESTAMP" => last_header(BORN_HEADER),
            "TIMER_DELIVER_MS" => last_header(DELIVER_AT),
            "TRACE_CONTEXT" => last_header(TRACE_HEADER),
            _ => None,
        })
    }
}

impl Source for Properties<'_> {
    fn value(&self, name: &str) -> Option<Value<'_>> {
        self.get(name).map(Value::Text)
    }
}

fn header_values<'a>(record: Record<'a>, name: &str) -> impl Iterator<Item = Cow<'a, str>> {
    let matching_headers = record
        .headers
        .take(HEADERS_MAX)
        .filter(move |(header_name, _)| *header_name == name.as_bytes());
    matching_headers.map(|(_, value)| String::from_utf8_lossy(value.unwrap_or_default()))
}
