//! Counts the settled dead letters of all topics from the ledger alone.

use std::collections::HashMap;
use std::ops::Range;

use client::{Cluster, TopicPartition};
use records::Offset;

use crate::error::Error;
use crate::ledger::{LEDGER, Ranges, parse_range};
use crate::reader::Reader;

/// A copy of the ledger that is kept up to date.
#[derive(Default)]
pub struct Tally {
    /// By the id of the dead-letter topic.
    settled: HashMap<String, Ranges>,
    next: Offset,
}

impl Tally {
    /// Whether the ledger has entries below `end` that are not read yet.
    #[must_use]
    pub fn is_behind(&self, end: Offset) -> bool {
        self.next < end
    }

    /// Reads the ledger's new entries. `held` has the ledger's start and end offset. What was read stays if this fails or is cancelled.
    #[env::boxed]
    pub async fn catch_up(&mut self, cluster: &Cluster, held: Range<Offset>) -> Result<(), Error> {
        let unread = (TopicPartition::new(LEDGER, 0), self.next.max(held.start)..held.end);
        let mut reader = Reader::new(cluster, vec![unread]);
        while let Some(record) = reader.next().await? {
            self.next = record.offset.next();
            let key =
                std::str::from_utf8(record.key.as_deref().unwrap_or_default()).unwrap_or_default();
            if let Some((topic, range)) = key.split_once(' ')
                && let Some((partition, first, end)) = parse_range(range)
            {
                self.settled.entry(topic.to_owned()).or_default().add(partition, first, end);
            }
        }

        self.next = held.end;
        Ok(())
    }

    /// How many of these offsets are not settled.
    #[must_use]
    pub fn open(&self, topic_id: &str, partition: i32, held: Range<i64>) -> i64 {
        let settled = self.settled.get(topic_id).map_or(0, |it| it.count(partition, &held));
        held.end - held.start - settled
    }
}
