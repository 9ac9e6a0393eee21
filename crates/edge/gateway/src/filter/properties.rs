//! The properties of a message as a filter sees them: those of its producer, and those that Apache's broker adds.

use std::borrow::Cow;

use broker::entries::Entry;
use broker::groups::delay::DELIVER_AT;
use messages::{
    BORN_HEADER, HOST_HEADER, ID_HEADER, KEY_HEADER, LITE_HEADER, TAG_HEADER, TRACE_HEADER, id_of,
    message_group,
};
use records::Record;

use super::condition::{Source, Value};
use crate::limits::HEADERS_MAX;

/// A record with its topic and partition.
pub(crate) struct Properties<'a> {
    pub place: (&'a str, i32),
    pub entry: &'a Entry,
}

impl<'a> Properties<'a> {
    /// The value of a property: the last header with this name, or else a system property derived from the record.
    pub(crate) fn get(&self, name: &str) -> Option<Cow<'a, str>> {
        let record = self.entry.record();
        let last = |name: &str| values(record, name).last();
        if name == "TAGS" {
            return last(TAG_HEADER);
        }

        last(name).or_else(|| match name {
            "KEYS" => {
                let of_kafka =
                    record.key.filter(|_| last(ID_HEADER).is_none()).map(String::from_utf8_lossy);
                values(record, KEY_HEADER)
                    .chain(of_kafka)
                    .reduce(|all, key| format!("{all} {key}").into())
            }
            "UNIQ_KEY" => {
                Some(id_of(&record, self.place, self.entry.offset.0, self.entry.timestamp.0))
            }
            "__SHARDINGKEY" if last(LITE_HEADER).is_some() => None,
            "__SHARDINGKEY" => {
                let all_keys = false;
                message_group(&record, all_keys).map(String::from_utf8_lossy)
            }
            "__BORNHOST" => last(HOST_HEADER),
            "BORN_TIMESTAMP" => last(BORN_HEADER),
            "TIMER_DELIVER_MS" => last(DELIVER_AT),
            "TRACE_CONTEXT" => last(TRACE_HEADER),
            _ => None,
        })
    }
}

impl Source for Properties<'_> {
    fn value(&self, name: &str) -> Option<Value<'_>> {
        self.get(name).map(Value::Text)
    }
}

fn values<'a>(record: Record<'a>, name: &str) -> impl Iterator<Item = Cow<'a, str>> {
    let named = record.headers.take(HEADERS_MAX).filter(move |(it, _)| *it == name.as_bytes());
    named.map(|(_, value)| String::from_utf8_lossy(value.unwrap_or_default()))
}
