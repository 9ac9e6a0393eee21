//! Builds one batch for a dead-letter topic, with the headers of KIP-1191.
//!
//! Every dead record gets a dead letter. It has only the record's topic, partition and offset if the record is no longer in the
//! log, or if the dead-letter topic would refuse a copy as too large.

use std::collections::VecDeque;
use std::sync::Arc;

use records::batch::HEADER_LEN;
use records::id::{FIRST_ID, derived_id, full_id, is_id};
use records::stamps::{DEAD_LETTER_SOURCES, dead_letter_sources};
use records::{Batch, BatchBuilder, BatchError, Codec, Offset, Record, Timestamp};

use super::terms::{Cause, DeadRange};
use crate::delay::stored::HIDDEN;

/// A batch takes no further dead letter once it has this size.
const BATCH_BYTES: usize = 512 * 1024;

/// Records of a batch that decompresses to more than this are not copied.
const UNPACKED_BYTES_MAX: usize = 256 << 20;

/// The most that the lengths and deltas of a record take, and the lengths of a header.
const RECORD_OVERHEAD: usize = 32;
const HEADER_OVERHEAD: usize = 10;

/// The prefix of the headers that the broker adds to a dead letter.
const PREFIX: &[u8] = b"__dlq.errors.";

/// Builds one batch of dead letters.
#[derive(Debug)]
pub struct DeadLetterBatch {
    /// The group, the topic and the partition.
    origin: (Arc<str>, Arc<str>, i32),
    topic_id: Option<String>,
    is_stamped: bool,
    left: VecDeque<DeadRange>,
    written: Vec<DeadRange>,
    batch: BatchBuilder,
    now: Timestamp,
    bytes_max: usize,
}

impl DeadLetterBatch {
    /// Starts an empty batch. `origin` is the group, the topic and the partition of the records in `dead`, which are in offset
    /// order.
    #[must_use]
    pub fn new(
        origin: (Arc<str>, Arc<str>, i32),
        dead: Vec<DeadRange>,
        now: Timestamp,
        bytes_max: usize,
    ) -> DeadLetterBatch {
        let batch = BatchBuilder::new(Codec::None);
        DeadLetterBatch {
            origin,
            topic_id: None,
            is_stamped: true,
            left: dead.into(),
            written: Vec::new(),
            batch,
            now,
            bytes_max,
        }
    }

    /// Adds the source topic's id to dead letters without a copy, so that they cannot refer to a later topic with the same name.
    #[must_use]
    pub fn with_topic_id(self, id: String) -> DeadLetterBatch {
        DeadLetterBatch { topic_id: Some(id), ..self }
    }

    /// Leaves out the broker's stamp, because a client has supplied the records.
    #[must_use]
    pub fn without_stamp(self) -> DeadLetterBatch {
        DeadLetterBatch { is_stamped: false, ..self }
    }

    /// The offset of the next record that needs a dead letter. `None` if the batch is complete.
    #[must_use]
    pub fn wanted(&self) -> Option<Offset> {
        self.left.front().map(|range| range.offsets.start)
    }

    /// Adds a dead letter that refers to the next record, without a copy of it.
    pub fn add_reference(&mut self) {
        self.add(None);
    }

    /// Adds dead letters with copies for the next record, and for all other dead records up to the end of the batch in `bytes`.
    /// That must be the first batch that the log has at or after the next record.
    pub fn add_copies(&mut self, bytes: &[u8]) -> Result<(), BatchError> {
        let batch = Batch::parse(bytes)?;
        batch.check_crc()?;
        let unpacked = batch.uncompressed_records(UNPACKED_BYTES_MAX).unwrap_or_default();
        let offset_of =
            |record: &Record<'_>| batch.header.base_offset + i64::from(record.offset_delta);

        let mut records = batch.records(&unpacked).map_while(Result::ok).peekable();
        let mut next = self.wanted();
        while let Some(wanted) = next {
            while records.next_if(|record| offset_of(record) < wanted).is_some() {}
            let record = records.next_if(|record| offset_of(record) == wanted);
            let id = record.as_ref().filter(|original| !{ original.headers }.any(is_id)).map(
                |original| {
                    let time = original.timestamp(&batch.header).0;
                    full_id(
                        &derived_id(&self.origin.1, self.origin.2, wanted.0, time),
                        [original.key, original.value],
                        original.headers,
                    )
                },
            );
            self.add_named(record.as_ref(), id.as_deref());
            next = self.wanted().filter(|wanted| *wanted < batch.header.next_offset());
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
        self.add_named(original, None);
    }

    /// Adds the dead letter for the next record, or completes the batch if it has no room. `id` is the message id that `original`
    /// derives from its topic, partition and offset.
    fn add_named(&mut self, original: Option<&Record<'_>>, id: Option<&str>) {
        let Some(dead) = self.left.front().cloned() else { return };
        let offset = dead.offsets.start;
        let (group, topic, partition) = &self.origin;

        // Applications compare these texts with Kafka's.
        let message = match dead.cause {
            Cause::Rejected => "Offset rejected by client.",
            Cause::Exhausted => "Offset delivery count exceeded the threshold.",
            Cause::Unresolved => "No producer resolved the transaction.",
        };
        let dlq_headers = [
            ("__dlq.errors.topic", topic.to_string()),
            ("__dlq.errors.partition", partition.to_string()),
            ("__dlq.errors.offset", offset.to_string()),
            ("__dlq.errors.group", group.to_string()),
            ("__dlq.errors.delivery.count", dead.deliveries.to_string()),
            ("__dlq.errors.message", message.to_owned()),
        ];

        let copied = original.into_iter().flat_map(|record| record.headers);
        let sources = self.is_stamped.then(|| dead_letter_sources(topic, copied.clone()));
        let copied: Vec<_> = copied
            .filter(|(name, _)| !name.starts_with(PREFIX) && *name != HIDDEN.as_bytes())
            .map(|(name, value)| (String::from_utf8_lossy(name), value))
            .collect();
        let mut headers: Vec<_> = copied.iter().map(|(name, value)| (&**name, *value)).collect();
        headers.extend(id.map(|it| (FIRST_ID, Some(it.as_bytes()))));
        headers.extend(dlq_headers.iter().map(|(name, value)| (*name, Some(value.as_bytes()))));
        headers.extend(sources.as_ref().map(|list| (DEAD_LETTER_SOURCES, Some(list.as_bytes()))));

        let topic_id = if original.is_none() { self.topic_id.as_ref() } else { None };
        headers.extend(topic_id.map(|it| ("__dlq.errors.topic.id", Some(it.as_bytes()))));
        let (key, value) = original.map_or((None, None), |record| (record.key, record.value));
        let len = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let header_sizes =
            headers.iter().map(|(name, value)| HEADER_OVERHEAD + name.len() + len(*value));
        let bytes = RECORD_OVERHEAD + len(key) + len(value) + header_sizes.sum::<usize>();
        if original.is_some() && HEADER_LEN + bytes > self.bytes_max {
            return self.add(None);
        }

        if !self.batch.is_empty()
            && self.batch.size_estimate() + bytes > self.bytes_max.min(BATCH_BYTES)
        {
            return self.left.clear();
        }

        self.batch.push(self.now, key, value, &headers);
        self.left.pop_front();
        if offset.next() < dead.offsets.end {
            self.left.push_front(DeadRange { offsets: offset.next()..dead.offsets.end, ..dead });
        }
        self.written.push(DeadRange { offsets: offset..offset.next(), ..dead });
    }
}
