//! The requests and results of a search by key or message id.

use crate::stored::Response;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use broker::TopicId;
use messages::{
    APPLICATION_ID_HEADERS, ID_HEADER, KEY_HEADER, ORIGINAL_ID_HEADER, derived_id, without_checksum,
};
use records::Record;
use serde::{Deserialize, Serialize};

use crate::stored::StoredRecord;

/// The hexadecimal digits of the offset at the end of a derived id.
const OFFSET_DIGITS: usize = 12;
/// The index of the first hexadecimal digit of the timestamp in a derived id.
const TIMESTAMP_START: usize = 8;

/// The key or id that a search matches.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SearchTerm {
    /// A record key, or one of the keys of a RocketMQ message.
    Key(Vec<u8>),
    /// A message id.
    Id(String),
    /// A key, a message id, or an id that an application has set. The key index lacks the last of
    /// these.
    Any(String),
}

/// A search in one topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SearchQuery {
    /// The key or id to match.
    pub term: SearchTerm,
    /// The range of timestamps to match.
    pub times: RangeInclusive<i64>,
    /// The most records to return.
    pub count: usize,
}

/// The outcome of a search.
#[derive(Debug)]
pub struct SearchResult {
    /// The newest matching records, newest first.
    pub messages: Vec<StoredRecord>,
    /// False if the time ran out before all was searched, a partition failed, or the records were
    /// too large for one response.
    pub is_complete: bool,
}

/// The offsets of a partition that a search has yet to read, and how it reads them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SearchRange {
    /// The partition.
    pub partition: i32,
    /// The offsets. Those that the partition does not have are passed over.
    pub offsets: Range<i64>,
    /// Whether the newest records come first.
    pub is_backward: bool,
    /// Whether records of open and aborted transactions count.
    pub is_uncommitted: bool,
}

/// The result of some steps through partitions.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SearchPage {
    /// The matches of each partition, in the order of its search.
    pub messages: Vec<StoredRecord>,
    /// The ranges that are still to be searched.
    pub rest: Vec<SearchRange>,
}

/// The request of the command line. Its response is a [`SearchPage`], or `None` if the topic has no
/// index.
#[derive(Debug, Serialize, Deserialize)]
pub struct FindRequest {
    /// The topic.
    pub topic: String,
    /// What to search for. Its `count` applies to each partition.
    pub sought: SearchQuery,
    /// Where to search.
    pub stretches: Vec<SearchRange>,
}

/// One step of a search, at the leader of a partition.
///
/// The response's `offset` is the new bound of the range: its end in a backward search, and
/// otherwise its start. The response has `is_early` set if the step has reached its byte limit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SearchStep {
    /// The topic's name and id. The name alone could refer to a topic that was deleted and created
    /// again.
    pub topic: (Arc<str>, TopicId),
    pub range: SearchRange,
    pub query: SearchQuery,
}

impl SearchQuery {
    /// A search for up to `count` records with any timestamp.
    #[must_use]
    pub fn for_all_time(term: SearchTerm, count: usize) -> SearchQuery {
        SearchQuery {
            term,
            times: i64::MIN..=i64::MAX,
            count,
        }
    }
}

impl SearchTerm {
    /// The bytes to look up in the key index. `None` if the index may lack some matches.
    pub(crate) fn index_key(&self) -> Option<&[u8]> {
        match self {
            SearchTerm::Key(key) => Some(key),
            SearchTerm::Id(id) => Some(id.as_bytes()),
            SearchTerm::Any(_) => None,
        }
    }

    /// The offset that this term encodes, if it is a message id that the broker derived from a
    /// record in this topic and partition.
    ///
    /// Such an id ends with the record's timestamp, partition and offset in hexadecimal.
    pub(crate) fn encoded_offset(&self, topic: &str, partition: i32) -> Option<i64> {
        let (SearchTerm::Id(id) | SearchTerm::Any(id)) = self else {
            return None;
        };
        let id = without_checksum(id);
        let (prefix, offset_digits) = id.split_at_checked(id.len().checked_sub(OFFSET_DIGITS)?)?;
        let offset = i64::from_str_radix(offset_digits, 16)
            .ok()
            .filter(|offset| *offset >= 0)?;
        let timestamp = prefix
            .strip_suffix(&format!("{partition:04X}"))?
            .get(TIMESTAMP_START..)?;
        let timestamp = u64::from_str_radix(timestamp, 16).ok()?.cast_signed();
        (derived_id(topic, partition, offset, timestamp) == id).then_some(offset)
    }

    /// Whether a record has this key or id. `derive_id` computes the id of a record that has no id
    /// header.
    pub(crate) fn matches_record(
        &self,
        record: &Record<'_>,
        derive_id: impl FnOnce() -> Option<String>,
    ) -> bool {
        let header_values = |name: &'static str| {
            record
                .headers
                .filter(move |(header_name, _)| *header_name == name.as_bytes())
                .filter_map(|(_, value)| value)
        };
        let has_key =
            |key| record.key == Some(key) || header_values(KEY_HEADER).any(|value| value == key);
        let has_id = |id| match header_values(ID_HEADER)
            .filter_map(|value| str::from_utf8(value).ok())
            .last()
        {
            Some(header_id) => header_id == id,
            // Without an id header, the record has the id that is derived from its position. A copy
            // also matches the id of its original.
            None => {
                let id = without_checksum(id);
                let original_ids = header_values(ORIGINAL_ID_HEADER)
                    .filter_map(|value| str::from_utf8(value).ok());
                original_ids
                    .map(without_checksum)
                    .any(|original_id| original_id == id)
                    || derive_id().is_some_and(|derive_id| derive_id == id)
            }
        };

        match self {
            SearchTerm::Key(key) => has_key(key),
            SearchTerm::Id(id) => has_id(id.as_str()),
            SearchTerm::Any(text) => {
                let header_equals_text =
                    |name| header_values(name).any(|value| value == text.as_bytes());
                has_key(text.as_bytes())
                    || APPLICATION_ID_HEADERS.into_iter().any(header_equals_text)
                    || has_id(text)
            }
        }
    }
}

link::request!(SearchStep, "gateway.search", Read, Background => crate::error::Result<Response>);

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use broker::config::{BrokerConfig, TopicConfig};

    use super::*;

    #[test]
    fn a_derived_id_names_its_place_and_no_other() {
        for (partition, offset, time) in [(0, 0, 0), (7, 99, 1 << 41), (70_000, 1 << 40, -1)] {
            let term = SearchTerm::Id(derived_id("t", partition, offset, time));
            assert_eq!(term.encoded_offset("t", partition), Some(offset));
            assert_eq!(term.encoded_offset("t", partition + 1), None);
            assert_eq!(term.encoded_offset("u", partition), None);
        }
        for id in [
            "",
            "7",
            "ääääääääääääääääää7",
            "000000000000000000000000-00000000001",
        ] {
            assert_eq!(SearchTerm::Id(id.to_owned()).encoded_offset("t", 0), None);
        }
    }

    #[test]
    fn the_index_has_the_headers_that_a_search_compares() {
        let on = BTreeMap::from([("key.index.enable".to_owned(), "true".to_owned())]);
        let config = TopicConfig::resolve(&BrokerConfig::default(), &on).unwrap();
        assert_eq!(config.log.key_index, Some(&[ID_HEADER, KEY_HEADER][..]));
    }
}
