//! Counts the settled dead letters of all topics from the ledger alone.
//!
//! After an unclean recovery, new dead letters reuse offsets. So the cache keeps each entry under
//! its leader epoch, and the caller moves older entries to the current one.

use std::collections::BTreeMap;
use std::ops::Range;

use client::{Cluster, TopicPartition};
use records::Offset;

use crate::error::Error;
use crate::ledger::{LEDGER_TOPIC, OffsetRanges, parse_leader_epoch, parse_range};
use crate::reader::RangeReader;

/// A partition of a dead-letter topic during one leader epoch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionEpoch {
    /// The id of the topic.
    pub topic_id: String,
    /// The number of the partition.
    pub partition: i32,
    /// `None` for entries that name no epoch.
    pub epoch: Option<i32>,
}

/// An in-memory copy of the ledger topic, which lists the dead letters that were redriven or
/// discarded.
#[derive(Default)]
pub struct LedgerCache {
    settled_offsets: BTreeMap<PartitionEpoch, OffsetRanges>,
    next_offset: Offset,
}

impl LedgerCache {
    /// Whether the ledger has entries below `end` that are not read yet.
    #[must_use]
    pub fn is_behind(&self, end: Offset) -> bool {
        self.next_offset < end
    }

    /// Reads the new records of the ledger topic, each of which names a range of dead letters that
    /// were redriven or discarded. `log_range` has that topic's log start and end offset.
    ///
    /// What was read stays in the cache if this fails or is cancelled.
    #[env::boxed]
    pub async fn catch_up(
        &mut self,
        cluster: &Cluster,
        log_range: Range<Offset>,
    ) -> Result<(), Error> {
        let unread_range = (
            TopicPartition::new(LEDGER_TOPIC, 0),
            self.next_offset.max(log_range.start)..log_range.end,
        );
        let mut reader = RangeReader::new(cluster, vec![unread_range]);
        while let Some(record) = reader.next_record().await? {
            self.next_offset = record.offset.next();
            let key =
                std::str::from_utf8(record.key.as_deref().unwrap_or_default()).unwrap_or_default();
            if let Some((topic_id, range)) = key.split_once(' ')
                && let Some((partition, first, end)) = parse_range(range)
                // A tombstone settles nothing. Its dead letters are deleted.
                && record.value.is_some()
            {
                let partition_epoch = PartitionEpoch {
                    topic_id: topic_id.to_owned(),
                    partition,
                    epoch: parse_leader_epoch(&record.headers),
                };
                self.settled_offsets
                    .entry(partition_epoch)
                    .or_default()
                    .add(partition, first, end);
            }
        }

        self.next_offset = log_range.end;
        Ok(())
    }

    /// The partitions and epochs that have entries.
    #[must_use]
    pub fn epochs(&self) -> Vec<PartitionEpoch> {
        self.settled_offsets.keys().cloned().collect()
    }

    /// Moves the entries of an earlier epoch to `current_epoch`, without the offsets from
    /// `valid_end` on.
    pub fn advance_epoch(&mut self, earlier: PartitionEpoch, current_epoch: i32, valid_end: i64) {
        if let Some(offsets) = self.settled_offsets.remove(&earlier) {
            let current = PartitionEpoch {
                epoch: Some(current_epoch),
                ..earlier
            };
            self.settled_offsets
                .entry(current)
                .or_default()
                .add_below(&offsets, valid_end);
        }
    }

    /// Counts the dead letters at these offsets that were neither redriven nor discarded. Only the
    /// entries of the partition's newest epoch count.
    #[must_use]
    pub fn count_unsettled(&self, topic_id: &str, partition: i32, offsets: Range<i64>) -> i64 {
        let at_epoch = |epoch| PartitionEpoch {
            topic_id: topic_id.to_owned(),
            partition,
            epoch,
        };
        let settled_count = self
            .settled_offsets
            .range(at_epoch(None)..=at_epoch(Some(i32::MAX)))
            .next_back()
            .map_or(0, |(_, ranges)| ranges.count_contained(partition, &offsets));
        offsets.end - offsets.start - settled_count
    }
}
