//! Reads fixed ranges of offsets from many partitions at once.
//!
//! A finished partition leaves the fetches, so no fetch waits for new records.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use client::{
    Admin, Cluster, ConsumedRecord, Consumer, ConsumerOptions, Isolation, OffsetSpec,
    TopicPartition,
};
use env::clock::Deadline;
use records::{Offset, Timestamp};

use crate::cli::Position;
use crate::failure::Failure;

/// The pause after a fetch that found nothing or failed.
const WAIT: Duration = Duration::from_millis(200);
/// Reading fails after this long without progress.
const STUCK_AFTER: Duration = Duration::from_secs(60);

/// A range of offsets for each partition.
pub(super) type Ranges = BTreeMap<TopicPartition, Range<Offset>>;

/// Resolves the positions `span` to a range of offsets in each partition, clamped to the offsets that the partition has.
pub(super) async fn between(
    cluster: &Cluster,
    isolation: Isolation,
    topic_partitions: &[TopicPartition],
    span: Range<Position>,
) -> Result<Ranges, Failure> {
    let admin = Admin::new(cluster);
    let now = cluster.env().clock.wall_ms();
    let find = async |position| {
        let spec = match position {
            Position::Start => OffsetSpec::Earliest,
            Position::End => OffsetSpec::Latest,
            Position::Offset(offset) => OffsetSpec::Exact(Offset(offset)),
            time => OffsetSpec::At(Timestamp(time.timestamp_ms(now).unwrap_or(0).max(0))),
        };
        let wanted: Vec<_> = topic_partitions
            .iter()
            .map(|topic_partition| (topic_partition.clone(), spec))
            .collect();
        admin.list_offsets(isolation, &wanted).await
    };

    let held = find(Position::Start).await?.into_iter().zip(find(Position::End).await?);
    let wanted = find(span.start).await?.into_iter().zip(find(span.end).await?);
    let ranges = held.zip(wanted).filter_map(|((start, end), (from, before))| {
        let start = start.offset?;
        let end = end.offset?;
        // A time after the last record means the end.
        let inside = |offset: Option<Offset>| offset.unwrap_or(end).min(end).max(start);
        Some((from.place, inside(from.offset)..inside(before.offset)))
    });
    Ok(ranges.collect())
}

/// A consumer that reads a fixed range of offsets in each partition, and then ends.
pub(super) struct RangeReader {
    consumer: Consumer,
    /// What is left to read. It has no empty range.
    unread: Ranges,
}

impl RangeReader {
    pub(super) fn new(cluster: &Cluster, options: ConsumerOptions) -> RangeReader {
        RangeReader { consumer: Consumer::new(cluster, options), unread: Ranges::new() }
    }

    /// Reads these ranges from now on, and no others.
    pub(super) async fn assign(&mut self, mut ranges: Ranges) -> Result<(), Failure> {
        ranges.retain(|_, range| !range.is_empty());
        let starts = ranges
            .iter()
            .map(|(topic_partition, it)| (topic_partition.clone(), OffsetSpec::Exact(it.start)));
        self.consumer.assign(starts).await?;
        self.unread = ranges;
        Ok(())
    }

    /// How many offsets are left.
    pub(super) fn left(&self) -> u64 {
        self.unread.values().map(|range| (range.end - range.start).unsigned_abs()).sum()
    }

    /// Fetches until some partition advances, and returns the records, which may be none. `None` once all ranges are read. Fails after
    /// [`STUCK_AFTER`] without progress.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<ConsumedRecord>>, Failure> {
        let left = self.left();
        let deadline = Deadline::after(STUCK_AFTER);
        while let Some((topic_partition, range)) = self.unread.first_key_value() {
            if deadline.has_passed() {
                return Err(Failure::failed(format!(
                    "{topic_partition} gives no records at offset {}; 'walser cluster status' may show why",
                    range.start
                )));
            }

            let mut records = self.consumer.poll(WAIT).await?;
            records.retain(|record| {
                let topic_partition = TopicPartition::new(record.topic.clone(), record.partition);
                self.unread
                    .get(&topic_partition)
                    .is_some_and(|range| range.contains(&record.offset))
            });
            self.unread.retain(|topic_partition, range| {
                let position =
                    self.consumer.state(topic_partition).map_or(range.end, |it| it.position);
                range.start = range.start.max(position);
                self.consumer.pause(topic_partition, range.is_empty());
                !range.is_empty()
            });
            if self.left() < left {
                return Ok(Some(records));
            }
        }
        Ok(None)
    }
}
