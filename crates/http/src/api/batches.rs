//! Assigns the records of a produce request to partitions and batches, in the same way as an
//! earlier attempt with its idempotency key.

use std::collections::BTreeMap;

use broker::TopicImage;
use forms::record::RecordInput;
use futures_util::future::try_join_all;
use gateway::{Agent, IdempotencyKey};

use crate::error::{Result, invalid, no_such};

/// The most bytes that the format adds to a batch.
const BATCH_OVERHEAD: usize = 61;
/// The most bytes that the format adds to a record.
const RECORD_OVERHEAD: usize = 36;
/// The most bytes that the format adds to a header.
const HEADER_OVERHEAD: usize = 10;
/// Space for the header with which the gateway names the author of a delayed record.
const AUTHOR_OVERHEAD: usize = 512;

/// Where the records of a request go.
pub(super) struct PartitionAssignment {
    /// The request's idempotency key, for this assignment.
    pub key: Option<IdempotencyKey>,
    pub partitions: BTreeMap<i32, PartitionRecords>,
}

/// The records of one partition.
#[derive(Default)]
pub(super) struct PartitionRecords {
    /// Their indexes in the request.
    indexes: Vec<usize>,
    /// The lengths of the batches that an earlier attempt has stored.
    stored_batch_lens: Vec<usize>,
}

impl PartitionAssignment {
    /// Validates the records of a produce request, and assigns them to partitions.
    ///
    /// A retry with the same idempotency key has to use the same partitions to be deduplicated. So
    /// if partitions were added within `dedup_window_ms`, this first looks for an attempt that was
    /// stored with an earlier partition count.
    pub(super) async fn resolve(
        agent: &Agent,
        topic: &TopicImage,
        records: &[RecordInput],
        key: Option<IdempotencyKey>,
        dedup_window_ms: u64,
    ) -> Result<PartitionAssignment> {
        validate_records(topic, records)?;
        let env = agent.gateway().env();
        let Some(key) = key else {
            // The records without a key share one random partition.
            let partitions = assign_partitions(records, &env.random.id(), topic.partitions.len());
            return Ok(PartitionAssignment {
                key: None,
                partitions,
            });
        };

        let assignment_for = |earlier_growths, partition_count| PartitionAssignment {
            key: Some(key.with_expansion_count(earlier_growths)),
            partitions: assign_partitions(records, key.partitioning_seed(), partition_count),
        };
        let window_start_ms = env.clock.wall_ms().saturating_sub_unsigned(dedup_window_ms);
        // A growth is one increase of the topic's partition count.
        for (earlier_growths, growth) in topic.partition_increases.iter().enumerate() {
            if growth.time_ms > window_start_ms {
                let mut earlier = assignment_for(earlier_growths, growth.partitions_before);
                let was_attempted = earlier.load_stored_batches(agent, topic).await?;
                if was_attempted {
                    return Ok(earlier);
                }
            }
        }
        Ok(assignment_for(
            topic.partition_increases.len(),
            topic.partitions.len(),
        ))
    }

    /// Asks the partitions which batches earlier attempts with this idempotency key have stored, so
    /// that a retry can form the same batches. Returns whether there are any.
    pub(super) async fn load_stored_batches(
        &mut self,
        agent: &Agent,
        topic: &TopicImage,
    ) -> Result<bool> {
        let Some(key) = &self.key else {
            return Ok(false);
        };
        let requests = self
            .partitions
            .keys()
            .map(|partition_index| agent.stored_batch_lengths(topic, *partition_index, key));
        let responses = try_join_all(Vec::from_iter(requests)).await?;
        for (records, batch_lens) in self.partitions.values_mut().zip(responses) {
            records.stored_batch_lens = batch_lens;
        }
        Ok(self
            .partitions
            .values()
            .any(|records| !records.stored_batch_lens.is_empty()))
    }
}

impl PartitionRecords {
    /// Splits this partition's records into batches, and returns the indexes into `records` for
    /// each. It first repeats the batches that an earlier attempt has stored, so that they are
    /// deduplicated. New ones have at most `bytes_max`, but at least one record.
    pub(super) fn split_into_batches(
        &self,
        records: &[RecordInput],
        bytes_max: usize,
    ) -> Vec<&[usize]> {
        let mut stored_lens = self.stored_batch_lens.iter().copied();
        let mut rest = self.indexes.as_slice();
        let mut batches = Vec::new();
        while !rest.is_empty() {
            let mut bytes = BATCH_OVERHEAD;
            let fitting = rest.iter().take_while(|index| {
                bytes += max_encoded_size(&records[**index]);
                bytes <= bytes_max
            });
            let len = stored_lens
                .next()
                .unwrap_or_else(|| fitting.count())
                .clamp(1, rest.len());
            let (batch, later) = rest.split_at(len);
            batches.push(batch);
            rest = later;
        }
        batches
    }
}

/// Fails if a record names a partition that the topic lacks, or has a negative timestamp.
fn validate_records(topic: &TopicImage, records: &[RecordInput]) -> Result<()> {
    for record in records {
        if let Some(partition) = record.partition {
            topic
                .partition(partition)
                .ok_or_else(|| no_such("partition", partition))?;
        }
        // A record that was copied from a log may have -1, which stands for no timestamp.
        let timestamp_min = if record.has_offset { -1 } else { 0 };
        if record
            .timestamp
            .is_some_and(|timestamp| timestamp < timestamp_min)
        {
            return Err(invalid("A timestamp cannot be negative."));
        }
    }
    Ok(())
}

/// Groups the indexes of the records by partition: the one that a record names, or else the one for
/// its key. Records with neither go to the partition of `fallback_key`, so they stay in order.
fn assign_partitions(
    records: &[RecordInput],
    fallback_key: &[u8],
    partition_count: usize,
) -> BTreeMap<i32, PartitionRecords> {
    let mut partitions = BTreeMap::<i32, PartitionRecords>::new();
    for (index, record) in records.iter().enumerate() {
        let by_key = || {
            client::partition_for_key(
                record.key.as_deref().unwrap_or(fallback_key),
                partition_count,
            )
        };
        partitions
            .entry(record.partition.unwrap_or_else(by_key))
            .or_default()
            .indexes
            .push(index);
    }
    partitions
}

/// An upper bound on the bytes that a record takes in a batch.
fn max_encoded_size(record: &RecordInput) -> usize {
    let len = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let header_bytes: usize = record
        .headers
        .iter()
        .map(|(name, value)| HEADER_OVERHEAD + name.len() + len(value))
        .sum();
    let is_delayed = record
        .headers
        .iter()
        .any(|(name, _)| name.starts_with("walser-deliver-"));
    let author_bytes = if is_delayed { AUTHOR_OVERHEAD } else { 0 };
    RECORD_OVERHEAD
        + len(record.key.as_deref())
        + len(record.value.as_deref())
        + header_bytes
        + author_bytes
}
