//! Counts the settled dead letters of all topics from the ledger alone.

use std::collections::HashMap;
use std::ops::Range;

use client::{Cluster, TopicPartition};
use records::Offset;

use crate::error::Error;
use crate::ledger::{LEDGER_TOPIC, OffsetRanges, parse_range};
use crate::reader::RangeReader;

/// An in-memory copy of the ledger topic, which lists the dead letters that were redriven or
/// discarded.
#[derive(Default)]
pub struct LedgerCache {
    /// By the id of the dead-letter topic.
    settled_offsets: HashMap<String, OffsetRanges>,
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
            {
                self.settled_offsets
                    .entry(topic_id.to_owned())
                    .or_default()
                    .add(partition, first, end);
            }
        }

        self.next_offset = log_range.end;
        Ok(())
    }

    /// Counts the dead letters at these offsets that were neither redriven nor discarded.
    #[must_use]
    pub fn count_unsettled(&self, topic_id: &str, partition: i32, offsets: Range<i64>) -> i64 {
        let settled_count = self
            .settled_offsets
            .get(topic_id)
            .map_or(0, |ranges| ranges.count_contained(partition, &offsets));
        offsets.end - offsets.start - settled_count
    }
}
