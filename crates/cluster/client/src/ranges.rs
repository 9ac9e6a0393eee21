//! Reads fixed ranges of offsets from many partitions at once.
//!
//! A finished partition leaves the fetches, so no fetch waits for new records.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use env::clock::Deadline;
use records::Offset;

use crate::admin::Admin;
use crate::cluster::Cluster;
use crate::consumer::Consumer;
use crate::consumer::options::ConsumerOptions;
use crate::consumer::partition::ConsumedRecord;
use crate::error::ClientError;
use crate::metadata::TopicPartition;
use crate::offsets::{Isolation, OffsetSpec};

/// The pause after a fetch that found nothing or failed.
const POLL_TIMEOUT: Duration = Duration::from_millis(200);
/// Reading fails after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A range of offsets for each partition.
pub type OffsetRanges = BTreeMap<TopicPartition, Range<Offset>>;

/// Resolves `positions`, such as a start and an end time, to a range of offsets in each partition,
/// clamped to the partition's log start and end.
pub async fn resolve_ranges(
    cluster: &Cluster,
    isolation: Isolation,
    topic_partitions: &[TopicPartition],
    positions: Range<OffsetSpec>,
) -> Result<OffsetRanges, ClientError> {
    let admin = Admin::new(cluster);
    let list_offsets = async |spec| {
        let queries: Vec<_> = topic_partitions
            .iter()
            .map(|topic_partition| (topic_partition.clone(), spec))
            .collect();
        admin.list_offsets(isolation, &queries).await
    };

    let log_bounds = list_offsets(OffsetSpec::Earliest)
        .await?
        .into_iter()
        .zip(list_offsets(OffsetSpec::Latest).await?);
    let requested = list_offsets(positions.start)
        .await?
        .into_iter()
        .zip(list_offsets(positions.end).await?);
    let ranges = log_bounds
        .zip(requested)
        .filter_map(|((start, end), (from, until))| {
            let start = start.offset?;
            let end = end.offset?;
            // A time after the last record means the end.
            let clamp = |offset: Option<Offset>| offset.unwrap_or(end).min(end).max(start);
            Some((
                from.topic_partition,
                clamp(from.offset)..clamp(until.offset),
            ))
        });
    Ok(ranges.collect())
}

/// Why a [`RangeReader`] has failed.
#[derive(Debug, thiserror::Error)]
pub enum RangeReadError {
    /// A request has failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// No partition has advanced for a minute.
    #[error(
        "{topic_partition} gives no records at offset {offset}; 'walser cluster status' may show why"
    )]
    Stalled {
        /// The first partition that is not read to its end.
        topic_partition: TopicPartition,
        /// Its next offset.
        offset: Offset,
    },
}

/// A consumer that reads a fixed range of offsets in each partition, and then ends.
pub struct RangeReader {
    consumer: Consumer,
    /// What is left to read. It has no empty range.
    unread: OffsetRanges,
}

impl RangeReader {
    /// Creates a reader without ranges.
    #[must_use]
    pub fn new(cluster: &Cluster, options: ConsumerOptions) -> RangeReader {
        RangeReader {
            consumer: Consumer::new(cluster, options),
            unread: OffsetRanges::new(),
        }
    }

    /// Reads these ranges from now on, and no others.
    pub async fn assign(&mut self, mut ranges: OffsetRanges) -> Result<(), ClientError> {
        ranges.retain(|_, range| !range.is_empty());
        let starts = ranges.iter().map(|(topic_partition, range)| {
            (topic_partition.clone(), OffsetSpec::Exact(range.start))
        });
        self.consumer.assign(starts).await?;
        self.unread = ranges;
        Ok(())
    }

    /// How many offsets are left.
    #[must_use]
    pub fn remaining_offsets(&self) -> u64 {
        self.unread
            .values()
            .map(|range| (range.end - range.start).unsigned_abs())
            .sum()
    }

    /// Fetches until some partition advances, and returns the records within the assigned ranges,
    /// which may be none. Returns `None` once all ranges are read. Fails after a minute
    /// without progress.
    pub async fn next_records(&mut self) -> Result<Option<Vec<ConsumedRecord>>, RangeReadError> {
        let remaining_before = self.remaining_offsets();
        let deadline = Deadline::after(STALL_TIMEOUT);
        while let Some((topic_partition, range)) = self.unread.first_key_value() {
            if deadline.has_passed() {
                return Err(RangeReadError::Stalled {
                    topic_partition: topic_partition.clone(),
                    offset: range.start,
                });
            }

            let mut records = self.consumer.poll(POLL_TIMEOUT).await?;
            records.retain(|record| {
                let topic_partition = TopicPartition::new(record.topic.clone(), record.partition);
                self.unread
                    .get(&topic_partition)
                    .is_some_and(|range| range.contains(&record.offset))
            });
            // Advances each range to the consumer's position. A finished partition is paused, so
            // that no fetch waits for its new records.
            self.unread.retain(|topic_partition, range| {
                let position = self
                    .consumer
                    .state(topic_partition)
                    .map_or(range.end, |state| state.position);
                range.start = range.start.max(position);
                self.consumer.pause(topic_partition, range.is_empty());
                !range.is_empty()
            });
            if self.remaining_offsets() < remaining_before {
                return Ok(Some(records));
            }
        }
        Ok(None)
    }
}
