//! Appends records at the target, with at most one batch under way for each partition.
//!
//! Invariant: no record is sent before all earlier ones of its partition are stored. So a run that fails leaves no gap.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use client::{Acks, Cluster, ConsumedRecord, TopicPartition};
use env::Backoff;
use futures_util::future::join_all;
use records::id::{FIRST_ID, derived_id, full_id, is_id};
use records::{BatchBuilder, Codec, ProducerEpoch, ProducerId, sequence};

use super::origins::{HEADER, NO_ORIGIN, Origins};
use crate::failure::Failure;
use crate::verbs::config;
use crate::verbs::ranges::Ranges;

/// The size of a batch before compression, unless the topic takes less or one record has more.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// What a record needs beside its key, value and headers, with the two headers of a copy.
const RECORD_OVERHEAD_BYTES: usize = 200;
/// A batch is repeated for so long. An election at the target ends sooner.
const RETRIES_FOR: Duration = Duration::from_secs(120);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

pub(super) struct Sender {
    target: Cluster,
    producer: ProducerId,
    epoch: ProducerEpoch,
    codec: Codec,
    /// `max.message.bytes` by topic, as far as it is known.
    limits: BTreeMap<String, String>,
    sequences: BTreeMap<TopicPartition, i32>,
}

impl Sender {
    /// Gets a producer id from `target`, with retries, and reads the batch size limits there of the topics in `local_ranges`.
    pub(super) async fn open(
        target: &Cluster,
        local_ranges: &Ranges,
        codec: Codec,
    ) -> Result<Sender, Failure> {
        let topics = Vec::from_iter(BTreeSet::from_iter(
            local_ranges.keys().map(|topic_partition| &*topic_partition.topic),
        ));
        // A user who may write need not be allowed to see settings.
        let limits =
            config::topic_values(target, &topics, "max.message.bytes").await.unwrap_or_default();

        let mut backoff = Backoff::new(target.env(), PAUSE_MIN, PAUSE_MAX, RETRIES_FOR);
        let (producer, epoch) = loop {
            match target.new_producer().await {
                Err(error) if error.is_retriable() && backoff.wait().await => {}
                outcome => break outcome?,
            }
        };
        Ok(Sender {
            target: target.clone(),
            producer,
            epoch,
            codec,
            limits,
            sequences: BTreeMap::new(),
        })
    }

    /// Appends copies of `records` to their partitions at the target, all partitions at once. Waits for all of them, also after a
    /// failure.
    pub(super) async fn send(
        &mut self,
        records: Vec<ConsumedRecord>,
        partitions: &BTreeMap<TopicPartition, Origins>,
    ) -> Result<(), Failure> {
        let mut by_partition = BTreeMap::<TopicPartition, Vec<ConsumedRecord>>::new();
        for record in records {
            by_partition
                .entry(TopicPartition::new(record.topic.clone(), record.partition))
                .or_default()
                .push(record);
        }

        let mut work = Vec::new();
        for (topic_partition, records) in by_partition {
            let Some(origins) = partitions.get(&topic_partition) else { continue };
            let batches = self.encode(&topic_partition, &records, origins)?;
            work.push((topic_partition, batches));
        }
        join_all(
            work.iter().map(|(topic_partition, batches)| self.append(topic_partition, batches)),
        )
        .await
        .into_iter()
        .collect()
    }

    /// Builds the batches with copies of `records` for one partition, and advances its sequence number.
    fn encode(
        &mut self,
        topic_partition: &TopicPartition,
        records: &[ConsumedRecord],
        origins: &Origins,
    ) -> Result<Vec<Bytes>, Failure> {
        let limit =
            self.limits.get(&*topic_partition.topic).and_then(|it| it.parse::<usize>().ok());
        let bytes_max = limit.map_or(BATCH_BYTES_MAX, |limit| BATCH_BYTES_MAX.min(limit / 2));
        let next = self.sequences.entry(topic_partition.clone()).or_default();

        let mut batches = Vec::new();
        let mut records = records.iter().peekable();
        while records.peek().is_some() {
            let mut batch =
                BatchBuilder::new(self.codec).producer(self.producer, self.epoch, *next);
            while let Some(record) = records
                .next_if(|it| batch.is_empty() || batch.size_estimate() + size(it) <= bytes_max)
            {
                push_copy(&mut batch, record, origins);
            }

            *next = sequence::add(*next, batch.record_count());
            batches.push(
                batch
                    .build()
                    .map_err(|error| Failure::failed(format!("{topic_partition}: {error}")))?,
            );
        }
        Ok(batches)
    }

    /// Appends the batches to one partition, each after the one before is acknowledged. Retries each for up to [`RETRIES_FOR`].
    async fn append(
        &self,
        topic_partition: &TopicPartition,
        batches: &[Bytes],
    ) -> Result<(), Failure> {
        for batch in batches {
            let mut backoff = Backoff::new(self.target.env(), PAUSE_MIN, PAUSE_MAX, RETRIES_FOR);
            while let Err(failure) =
                self.target.append(topic_partition, None, batch.clone(), Acks::All).await
            {
                self.target.forget_topic(&topic_partition.topic);
                if !failure.error.is_retriable() || !backoff.wait().await {
                    return Err(failure.error.into());
                }
            }
        }
        Ok(())
    }
}

/// Estimates the bytes that the copy of a record takes in a batch.
fn size(record: &ConsumedRecord) -> usize {
    let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers: usize = record.headers.iter().map(|it| it.name.len() + len(&it.value)).sum();
    len(&record.key) + len(&record.value) + headers + RECORD_OVERHEAD_BYTES
}

/// Adds a copy of `record` to `batch`, with a header that names its origin. The copy also keeps the record's id, so that a consumer's
/// inbox recognizes it at its new offset.
fn push_copy(batch: &mut BatchBuilder, record: &ConsumedRecord, origins: &Origins) {
    let as_bytes = || record.headers.iter().map(|it| (it.name.as_bytes(), it.value.as_deref()));
    let first_id = (record.offset != NO_ORIGIN && !as_bytes().any(is_id)).then(|| {
        let derived =
            derived_id(&record.topic, record.partition, record.offset.0, record.timestamp.0);
        full_id(&derived, [record.key.as_deref(), record.value.as_deref()], as_bytes())
    });
    let origin = origins.header(record.offset);

    let kept = record.headers.iter().filter(|it| it.name != HEADER);
    let mut headers = Vec::from_iter(kept.map(|it| (it.name.as_str(), it.value.as_deref())));
    headers.extend(first_id.as_ref().map(|id| (FIRST_ID, Some(id.as_bytes()))));
    headers.push((HEADER, Some(origin.as_bytes())));
    batch.push(record.timestamp, record.key.as_deref(), record.value.as_deref(), &headers);
}
