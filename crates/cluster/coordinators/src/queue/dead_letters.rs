//! Builds one batch for a dead-letter topic, with the headers of KIP-1191.
//!
//! Every dead record gets a dead letter. It has only the record's topic, partition and offset if
//! the record is no longer in the log, or if the dead-letter topic would refuse a copy as too
//! large.

use std::collections::VecDeque;
use std::sync::Arc;

use records::batch::HEADER_LEN;
use records::id::{ORIGINAL_ID_HEADER, derived_id, full_id, is_id_header};
use records::stamps::{DEAD_LETTER_SOURCES, dead_letter_sources};
use records::{Batch, BatchBuilder, BatchError, Codec, Offset, Record, Timestamp};

use super::terms::{DeadLetterCause, DeadRange};
use crate::delay::stored::HIDDEN_HEADER;

/// A batch takes no further dead letter once it has this size.
const BATCH_BYTES: usize = 512 * 1024;

/// Records of a batch that decompresses to more than this are not copied.
const UNPACKED_BYTES_MAX: usize = 256 << 20;

/// The most that the lengths and deltas of a record take, and the lengths of a header.
const RECORD_OVERHEAD: usize = 32;
const HEADER_OVERHEAD: usize = 10;

/// The prefix of the headers that the broker adds to a dead letter.
const DLQ_HEADER_PREFIX: &[u8] = b"__dlq.errors.";

/// Builds one batch of dead letters.
#[derive(Debug)]
pub struct DeadLetterBatch {
    /// The group, the topic and the partition.
    source: (Arc<str>, Arc<str>, i32),
    topic_id: Option<String>,
    adds_source_topics: bool,
    remaining: VecDeque<DeadRange>,
    written: Vec<DeadRange>,
    batch: BatchBuilder,
    now: Timestamp,
    bytes_max: usize,
}

impl DeadLetterBatch {
    /// Starts an empty batch of at most `bytes_max` for a dead-letter topic. `source` is the group,
    /// the topic and the partition of the records to dead-letter. `dead_ranges` has their offsets,
    /// in order.
    #[must_use]
    pub fn new(
        source: (Arc<str>, Arc<str>, i32),
        dead_ranges: Vec<DeadRange>,
        now: Timestamp,
        bytes_max: usize,
    ) -> DeadLetterBatch {
        let batch = BatchBuilder::new(Codec::None);
        DeadLetterBatch {
            source,
            topic_id: None,
            adds_source_topics: true,
            remaining: dead_ranges.into(),
            written: Vec::new(),
            batch,
            now,
            bytes_max,
        }
    }

    /// Adds the source topic's id to dead letters without a copy, so that they cannot refer to a
    /// later topic with the same name.
    #[must_use]
    pub fn with_topic_id(self, id: String) -> DeadLetterBatch {
        DeadLetterBatch {
            topic_id: Some(id),
            ..self
        }
    }

    /// Leaves out the broker's stamp, because a client has supplied the records.
    #[must_use]
    pub fn without_stamp(self) -> DeadLetterBatch {
        DeadLetterBatch {
            adds_source_topics: false,
            ..self
        }
    }

    /// The offset of the next record that needs a dead letter. `None` if the batch is complete.
    #[must_use]
    pub fn next_offset(&self) -> Option<Offset> {
        self.remaining.front().map(|range| range.offsets.start)
    }

    /// Adds a dead letter that refers to the next record, without a copy of it.
    pub fn add_reference(&mut self) {
        self.add(None);
    }

    /// Adds dead letters with copies of the original records, taken from the log batch in `bytes`.
    /// It handles the next record that needs a dead letter, and all further ones up to the end of
    /// that batch.
    ///
    /// The batch must be the first that the log has at or after that record. A record that the
    /// batch lacks gets a dead letter without a copy.
    pub fn add_copies(&mut self, bytes: &[u8]) -> Result<(), BatchError> {
        let batch = Batch::parse(bytes)?;
        batch.check_crc()?;
        // If the batch cannot be decompressed, its records get dead letters without copies.
        let section = batch
            .uncompressed_records(UNPACKED_BYTES_MAX)
            .unwrap_or_default();
        let offset_of =
            |record: &Record<'_>| batch.header.base_offset + i64::from(record.offset_delta);

        let mut records = batch.records(&section).map_while(Result::ok).peekable();
        let mut next = self.next_offset();
        while let Some(dead_offset) = next {
            while records
                .next_if(|record| offset_of(record) < dead_offset)
                .is_some()
            {}
            let record = records.next_if(|record| offset_of(record) == dead_offset);
            // A record without a message id header gets the id that its position in the source log
            // gives it.
            let message_id = record
                .as_ref()
                .filter(|original| !{ original.headers }.any(is_id_header))
                .map(|original| {
                    let time = original.timestamp(&batch.header).0;
                    full_id(
                        &derived_id(&self.source.1, self.source.2, dead_offset.0, time),
                        [original.key, original.value],
                        original.headers,
                    )
                });
            self.add_with_message_id(record.as_ref(), message_id.as_deref());
            next = self
                .next_offset()
                .filter(|dead_offset| *dead_offset < batch.header.next_offset());
        }
        Ok(())
    }

    /// Returns the batch, and the records that have a dead letter in it.
    #[must_use]
    pub fn finish(self) -> (BatchBuilder, Vec<DeadRange>) {
        (self.batch, self.written)
    }

    /// Adds the dead letter for the next record, with a copy of `original` if there is one.
    pub fn add(&mut self, original: Option<&Record<'_>>) {
        self.add_with_message_id(original, None);
    }

    /// Adds the dead letter for the next dead record, with the headers of KIP-1191, or completes
    /// the batch if it is full. The dead letter has a copy of `original` unless that would be too
    /// large. `message_id` is the id that `original` derives from its topic, partition and offset.
    fn add_with_message_id(&mut self, original: Option<&Record<'_>>, message_id: Option<&str>) {
        let Some(dead_range) = self.remaining.front().cloned() else {
            return;
        };
        let offset = dead_range.offsets.start;
        let (group, topic, partition) = &self.source;

        // Applications compare these texts with Kafka's.
        let message = match dead_range.cause {
            DeadLetterCause::Rejected => "Offset rejected by client.",
            DeadLetterCause::Exhausted => "Offset delivery count exceeded the threshold.",
            DeadLetterCause::Unresolved => "No producer resolved the transaction.",
        };
        let dlq_headers = [
            ("__dlq.errors.topic", topic.to_string()),
            ("__dlq.errors.partition", partition.to_string()),
            ("__dlq.errors.offset", offset.to_string()),
            ("__dlq.errors.group", group.to_string()),
            (
                "__dlq.errors.delivery.count",
                dead_range.deliveries.to_string(),
            ),
            ("__dlq.errors.message", message.to_owned()),
        ];

        let copied = original.into_iter().flat_map(|record| record.headers);
        // One header lists the topics from which the record was dead-lettered.
        let sources = self
            .adds_source_topics
            .then(|| dead_letter_sources(topic, copied.clone()));
        let copied: Vec<_> = copied
            .filter(|(name, _)| {
                !name.starts_with(DLQ_HEADER_PREFIX) && *name != HIDDEN_HEADER.as_bytes()
            })
            .map(|(name, value)| (String::from_utf8_lossy(name), value))
            .collect();
        let mut headers: Vec<_> = copied
            .iter()
            .map(|(name, value)| (&**name, *value))
            .collect();
        headers.extend(message_id.map(|id| (ORIGINAL_ID_HEADER, Some(id.as_bytes()))));
        headers.extend(
            dlq_headers
                .iter()
                .map(|(name, value)| (*name, Some(value.as_bytes()))),
        );
        headers.extend(
            sources
                .as_ref()
                .map(|list| (DEAD_LETTER_SOURCES, Some(list.as_bytes()))),
        );

        let topic_id = if original.is_none() {
            self.topic_id.as_ref()
        } else {
            None
        };
        headers.extend(topic_id.map(|id| ("__dlq.errors.topic.id", Some(id.as_bytes()))));
        let (key, value) = original.map_or((None, None), |record| (record.key, record.value));
        let len = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let header_sizes = headers
            .iter()
            .map(|(name, value)| HEADER_OVERHEAD + name.len() + len(*value));
        let bytes = RECORD_OVERHEAD + len(key) + len(value) + header_sizes.sum::<usize>();
        if original.is_some() && HEADER_LEN + bytes > self.bytes_max {
            return self.add(None);
        }

        if !self.batch.is_empty()
            && self.batch.size_estimate() + bytes > self.bytes_max.min(BATCH_BYTES)
        {
            // The batch is full. The remaining records are left to a later batch.
            return self.remaining.clear();
        }

        self.batch.push(self.now, key, value, &headers);
        self.remaining.pop_front();
        if offset.next() < dead_range.offsets.end {
            self.remaining.push_front(DeadRange {
                offsets: offset.next()..dead_range.offsets.end,
                ..dead_range
            });
        }
        self.written.push(DeadRange {
            offsets: offset..offset.next(),
            ..dead_range
        });
    }
}
