//! Appends records at the target, with at most one batch under way for each partition.
//!
//! Invariant: no record is sent before all earlier ones of its partition are stored. So a run that
//! fails leaves no gap.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use client::{Acks, Admin, Cluster, ConsumedRecord, OffsetRanges, TopicPartition};
use env::Backoff;
use futures_util::future::join_all;
use records::id::{ORIGINAL_ID_HEADER, derived_id, full_id, is_id_header};
use records::{BatchBuilder, Codec, ProducerEpoch, ProducerId, sequence};

use crate::error::CopyBackError;
use crate::offset_map::{NO_ORIGIN, ORIGIN_HEADER, OffsetMap};

/// The size of a batch before compression, unless the topic takes less or one record has more.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// What a record needs beside its key, value and headers, with the two headers of a copy.
const RECORD_OVERHEAD_BYTES: usize = 200;
/// A batch is retried for so long. An election at the target ends sooner.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// An idempotent producer for the target cluster, with at most one batch in flight for each
/// partition.
pub(crate) struct CopyProducer {
    target: Cluster,
    producer_id: ProducerId,
    epoch: ProducerEpoch,
    codec: Codec,
    /// `max.message.bytes` by topic, as far as it is known.
    message_bytes_max: BTreeMap<String, String>,
    sequences: BTreeMap<TopicPartition, i32>,
}

impl CopyProducer {
    /// Gets a producer id from `target`, with retries, and reads the batch size limits there of the
    /// topics in `local_ranges`.
    pub(crate) async fn open(
        target: &Cluster,
        local_ranges: &OffsetRanges,
        codec: Codec,
    ) -> Result<CopyProducer, CopyBackError> {
        let topics = Vec::from_iter(BTreeSet::from_iter(
            local_ranges
                .keys()
                .map(|topic_partition| &*topic_partition.topic),
        ));
        // A user who may write need not be allowed to see settings.
        let message_bytes_max = Admin::new(target)
            .topic_setting(&topics, "max.message.bytes")
            .await
            .unwrap_or_default();

        let mut backoff = Backoff::new(target.env(), BACKOFF_MIN, BACKOFF_MAX, RETRY_TIMEOUT);
        let (producer_id, epoch) = loop {
            match target.init_producer_id().await {
                Err(error) if error.is_retriable() && backoff.wait().await => {}
                result => break result?,
            }
        };
        Ok(CopyProducer {
            target: target.clone(),
            producer_id,
            epoch,
            codec,
            message_bytes_max,
            sequences: BTreeMap::new(),
        })
    }

    /// Appends copies of `records` to their partitions in the target cluster, all partitions at
    /// once. Waits for all of them, also after a failure.
    pub(crate) async fn send(
        &mut self,
        records: Vec<ConsumedRecord>,
        offset_maps: &BTreeMap<TopicPartition, OffsetMap>,
    ) -> Result<(), CopyBackError> {
        let mut by_partition = BTreeMap::<TopicPartition, Vec<ConsumedRecord>>::new();
        for record in records {
            by_partition
                .entry(TopicPartition::new(record.topic.clone(), record.partition))
                .or_default()
                .push(record);
        }

        let mut partition_batches = Vec::new();
        for (topic_partition, records) in by_partition {
            let Some(offset_map) = offset_maps.get(&topic_partition) else {
                continue;
            };
            let batches = self.build_batches(&topic_partition, &records, offset_map)?;
            partition_batches.push((topic_partition, batches));
        }
        join_all(
            partition_batches
                .iter()
                .map(|(topic_partition, batches)| self.append(topic_partition, batches)),
        )
        .await
        .into_iter()
        .collect()
    }

    /// Builds the batches with copies of `records` for one partition, and advances its sequence
    /// number. A batch stays within half of the topic's `max.message.bytes`, unless one record is
    /// larger.
    fn build_batches(
        &mut self,
        topic_partition: &TopicPartition,
        records: &[ConsumedRecord],
        offset_map: &OffsetMap,
    ) -> Result<Vec<Bytes>, CopyBackError> {
        let limit = self
            .message_bytes_max
            .get(&*topic_partition.topic)
            .and_then(|limit| limit.parse::<usize>().ok());
        let bytes_max = limit.map_or(BATCH_BYTES_MAX, |limit| BATCH_BYTES_MAX.min(limit / 2));
        let next_sequence = self.sequences.entry(topic_partition.clone()).or_default();

        let mut batches = Vec::new();
        let mut records = records.iter().peekable();
        while records.peek().is_some() {
            let mut batch = BatchBuilder::new(self.codec).producer(
                self.producer_id,
                self.epoch,
                *next_sequence,
            );
            while let Some(record) = records.next_if(|record| {
                batch.is_empty() || batch.size_estimate() + estimated_size(record) <= bytes_max
            }) {
                push_copy(&mut batch, record, offset_map);
            }

            *next_sequence = sequence::add(*next_sequence, batch.record_count());
            batches.push(
                batch.build().map_err(|error| {
                    CopyBackError::failed(format!("{topic_partition}: {error}"))
                })?,
            );
        }
        Ok(batches)
    }

    /// Appends the batches to one partition, each after the one before is acknowledged, so that a
    /// failure leaves no gap. Retries each for up to [`RETRY_TIMEOUT`].
    async fn append(
        &self,
        topic_partition: &TopicPartition,
        batches: &[Bytes],
    ) -> Result<(), CopyBackError> {
        for batch in batches {
            let mut backoff =
                Backoff::new(self.target.env(), BACKOFF_MIN, BACKOFF_MAX, RETRY_TIMEOUT);
            while let Err(failure) = self
                .target
                .produce_batch(topic_partition, None, batch.clone(), Acks::All)
                .await
            {
                // Drops the cached metadata, because the leader may have moved.
                self.target.invalidate_topic(&topic_partition.topic);
                if !failure.error.is_retriable() || !backoff.wait().await {
                    return Err(failure.error.into());
                }
            }
        }
        Ok(())
    }
}

/// Estimates the bytes that the copy of a record takes in a batch.
fn estimated_size(record: &ConsumedRecord) -> usize {
    let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers: usize = record
        .headers
        .iter()
        .map(|header| header.name.len() + len(&header.value))
        .sum();
    len(&record.key) + len(&record.value) + headers + RECORD_OVERHEAD_BYTES
}

/// Adds a copy of `record` to `batch`, with a header that names its local offset. The copy also
/// gets the original's message id in a header, so that a consumer that deduplicates by id
/// recognizes it at its new offset. A rebuilt tombstone has no original, and gets no id.
fn push_copy(batch: &mut BatchBuilder, record: &ConsumedRecord, offset_map: &OffsetMap) {
    let raw_headers = || {
        record
            .headers
            .iter()
            .map(|header| (header.name.as_bytes(), header.value.as_deref()))
    };
    let original_id = (record.offset != NO_ORIGIN && !raw_headers().any(is_id_header)).then(|| {
        let derived = derived_id(
            &record.topic,
            record.partition,
            record.offset.0,
            record.timestamp.0,
        );
        full_id(
            &derived,
            [record.key.as_deref(), record.value.as_deref()],
            raw_headers(),
        )
    });
    let origin = offset_map.origin_header(record.offset);

    let other_headers = record
        .headers
        .iter()
        .filter(|header| header.name != ORIGIN_HEADER);
    let mut headers =
        Vec::from_iter(other_headers.map(|header| (header.name.as_str(), header.value.as_deref())));
    headers.extend(
        original_id
            .as_ref()
            .map(|id| (ORIGINAL_ID_HEADER, Some(id.as_bytes()))),
    );
    headers.push((ORIGIN_HEADER, Some(origin.as_bytes())));
    batch.push(
        record.timestamp,
        record.key.as_deref(),
        record.value.as_deref(),
        &headers,
    );
}
