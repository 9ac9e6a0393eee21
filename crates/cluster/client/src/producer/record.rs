//! A record that a caller wants to send.

use std::sync::Arc;

use bytes::Bytes;
use records::Timestamp;

/// A header of a record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordHeader {
    /// Name. It may repeat within a record.
    pub name: String,
    /// Value, if the header has one.
    pub value: Option<Bytes>,
}

/// A record to send.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewRecord {
    /// Topic to send to.
    pub topic: Arc<str>,
    /// Partition to send to. `None` chooses by key, or at random for a while if there is no key.
    pub partition: Option<i32>,
    /// Timestamp. `None` uses the current time.
    pub timestamp: Option<Timestamp>,
    /// Key, if the record has one.
    pub key: Option<Bytes>,
    /// Value. `None` marks a deletion in a compacted topic.
    pub value: Option<Bytes>,
    /// Headers, in their order.
    pub headers: Vec<RecordHeader>,
}

impl NewRecord {
    /// A record without a key and headers.
    #[must_use]
    pub fn new(topic: impl Into<Arc<str>>, value: impl Into<Bytes>) -> Self {
        NewRecord {
            topic: topic.into(),
            partition: None,
            timestamp: None,
            key: None,
            value: Some(value.into()),
            headers: Vec::new(),
        }
    }

    /// Sets the key.
    #[must_use]
    pub fn with_key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Sets the partition.
    #[must_use]
    pub fn to_partition(mut self, partition: i32) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Upper limit on the record's size within a batch.
    pub(super) fn size_max(&self) -> usize {
        /// Length, attributes, deltas, lengths of key and value, number of headers.
        const FIELDS: usize = 5 + 1 + 10 + 5 + 5 + 5 + 5;
        /// Lengths of a header's name and value.
        const HEADER_FIELDS: usize = 5 + 5;
        let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let headers = self.headers.iter();
        let headers = headers
            .map(|header| HEADER_FIELDS + header.name.len() + len(&header.value))
            .sum::<usize>();
        FIELDS + len(&self.key) + len(&self.value) + headers
    }
}
