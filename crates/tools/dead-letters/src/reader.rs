//! Reads partitions one after the other, each up to the end that it had at the start.
//!
//! The fixed end matters: a redriven record that fails again must not keep the command running.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use client::{
    Admin, Cluster, ConsumedRecord, Consumer, ConsumerOptions, Isolation, OffsetSpec,
    TopicPartition,
};
use env::clock::Deadline;
use records::Offset;

use crate::error::Error;

/// How long one fetch may wait.
const POLL_TIMEOUT: Duration = Duration::from_millis(200);

/// How long fetches from a partition may return nothing although it has records.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A partition and a range of its offsets.
pub type PartitionRange = (TopicPartition, Range<Offset>);

/// Requests the log start and end offset of each partition, including uncommitted records. Leaves
/// out a partition for which the broker returns no offset.
pub(crate) async fn list_log_ranges(
    cluster: &Cluster,
    topic_partitions: &[TopicPartition],
) -> Result<Vec<PartitionRange>, Error> {
    let admin = Admin::new(cluster);
    let list_offsets = async |spec| {
        let requests: Vec<_> = topic_partitions
            .iter()
            .map(|topic_partition| (topic_partition.clone(), spec))
            .collect();
        admin
            .list_offsets(Isolation::ReadUncommitted, &requests)
            .await
    };
    let starts = list_offsets(OffsetSpec::Earliest).await?;
    let ends = list_offsets(OffsetSpec::Latest).await?;
    let pairs = starts.into_iter().zip(ends);
    let ranges =
        pairs.filter_map(|(start, end)| Some((start.topic_partition, start.offset?..end.offset?)));
    Ok(ranges.collect())
}

/// Reads the records of fixed offset ranges, one range after the other.
pub(crate) struct RangeReader {
    consumer: Consumer,
    unfetched_ranges: VecDeque<PartitionRange>,
    buffered_records: VecDeque<ConsumedRecord>,
}

impl RangeReader {
    /// Creates a reader for these offset ranges, which also sees uncommitted records.
    pub fn new(cluster: &Cluster, ranges: Vec<PartitionRange>) -> RangeReader {
        let options = ConsumerOptions {
            isolation: Isolation::ReadUncommitted,
            // Small fetches, because the original records of dead letters are looked up one by one.
            partition_max_bytes: 128 << 10,
            ..ConsumerOptions::default()
        };
        let consumer = Consumer::new(cluster, options);
        RangeReader {
            consumer,
            unfetched_ranges: ranges.into(),
            buffered_records: VecDeque::new(),
        }
    }

    /// Discards what is unread, and reads only `range` from now on.
    pub fn seek(&mut self, range: PartitionRange) {
        self.unfetched_ranges = [range].into();
        self.buffered_records = VecDeque::new();
    }

    /// The record at this partition and offset, if it was fetched but not returned yet.
    pub fn buffered_record(
        &self,
        topic_partition: &TopicPartition,
        offset: Offset,
    ) -> Option<&ConsumedRecord> {
        let index = self
            .buffered_records
            .binary_search_by_key(&offset, |record| record.offset)
            .ok()?;
        self.buffered_records.get(index).filter(|record| {
            record.topic == topic_partition.topic && record.partition == topic_partition.partition
        })
    }

    /// The offset ranges of the records that were not returned yet, including those that are
    /// already buffered.
    pub fn unread_ranges(&self) -> Vec<PartitionRange> {
        let mut ranges = Vec::from(self.unfetched_ranges.clone());
        // Buffered records belong to the first range, whose start has already moved past them.
        if let (Some((_, range)), Some(next_record)) =
            (ranges.first_mut(), self.buffered_records.front())
        {
            range.start = next_record.offset;
        }
        ranges.retain(|(_, range)| !range.is_empty());
        ranges
    }

    /// Estimates how many records were not returned yet. Gaps in the offsets count as records.
    pub fn unread_count(&self) -> u64 {
        let range_lengths = self
            .unfetched_ranges
            .iter()
            .map(|(_, range)| (range.end - range.start).max(0));
        range_lengths.sum::<i64>().unsigned_abs() + self.buffered_records.len() as u64
    }

    /// Returns the next record, or `None` after the last offset range. Fails if a partition makes
    /// no progress for [`STALL_TIMEOUT`].
    #[env::boxed]
    pub async fn next_record(&mut self) -> Result<Option<ConsumedRecord>, Error> {
        let mut deadline = Deadline::after(STALL_TIMEOUT);
        while self.buffered_records.is_empty() {
            let Some((topic_partition, range)) = self.unfetched_ranges.front_mut() else {
                break;
            };
            if range.is_empty() {
                self.unfetched_ranges.pop_front();
                continue;
            }
            // `seek` returns false if the partition is not assigned to the consumer yet.
            if !self.consumer.seek(topic_partition, range.start) {
                self.consumer
                    .assign([(topic_partition.clone(), OffsetSpec::Exact(range.start))])
                    .await?;
            }

            let records = self.consumer.poll(POLL_TIMEOUT).await?.into_iter();
            self.buffered_records
                .extend(records.filter(|record| range.contains(&record.offset)));
            match self
                .consumer
                .state(topic_partition)
                .filter(|state| state.position > range.start)
            {
                Some(state) => {
                    range.start = state.position;
                    deadline = Deadline::after(STALL_TIMEOUT);
                }
                None if deadline.has_passed() => {
                    return Err(Error::FetchStalled {
                        topic_partition: topic_partition.clone(),
                        offset: range.start,
                    });
                }
                None => {}
            }
        }
        Ok(self.buffered_records.pop_front())
    }
}
