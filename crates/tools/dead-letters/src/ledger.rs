//! Remembers which dead letters are settled (redriven or discarded), because a log cannot delete
//! single records.
//!
//! The ledger is a compacted topic with one partition. A key is `TOPIC_ID PARTITION FIRST END` and
//! names a range of offsets in a dead-letter topic. The value says what happened to them. A header
//! has the leader epoch of their partition, because after an unclean recovery, other dead letters
//! reuse the offsets after the end of that epoch.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use client::{
    Admin, ClientError, Cluster, NewRecord, NewTopic, RecordHeader, Topic, TopicPartition,
};
use wire::ErrorCode;

use crate::epochs::LeaderEpochs;
use crate::error::Error;
use crate::reader::{PartitionRange, RangeReader, list_log_ranges};

/// The name of the topic that records which dead letters were redriven or discarded.
pub const LEDGER_TOPIC: &str = "walser-dlq-settled";

const LEADER_EPOCH_HEADER: &str = "leader-epoch";

/// A set of offsets in the partitions of one topic, as ranges that neither overlap nor touch. Maps
/// a range's partition and first offset to its exclusive end.
#[derive(Default)]
pub(crate) struct OffsetRanges(BTreeMap<(i32, i64), i64>);

impl OffsetRanges {
    /// Adds the offsets `first..end`, and merges them with the ranges that they overlap or touch.
    pub fn add(&mut self, partition: i32, mut first: i64, mut end: i64) {
        while let Some((other_first, other_end)) = self.last_range_at_or_before(partition, end)
            && other_end >= first
        {
            self.0.remove(&(partition, other_first));
            first = first.min(other_first);
            end = end.max(other_end);
        }
        self.0.insert((partition, first), end);
    }

    /// Adds the offsets of `other` that are below `limit`.
    pub fn add_below(&mut self, other: &OffsetRanges, limit: i64) {
        for (&(partition, first), end) in other.0.iter().filter(|((_, first), _)| *first < limit) {
            self.add(partition, first, limit.min(*end));
        }
    }

    pub fn contains(&self, partition: i32, offset: i64) -> bool {
        self.last_range_at_or_before(partition, offset)
            .is_some_and(|(_, end)| offset < end)
    }

    /// Counts how many of `offsets` the set contains for this partition.
    pub fn count_contained(&self, partition: i32, offsets: &Range<i64>) -> i64 {
        let ranges = self
            .0
            .range((partition, i64::MIN)..(partition, offsets.end));
        let overlaps = ranges.map(|((_, first), end)| {
            offsets
                .end
                .min(*end)
                .saturating_sub(offsets.start.max(*first))
                .max(0)
        });
        overlaps.sum()
    }

    /// Returns the first offset and the end of the last range that begins at or before `offset`.
    fn last_range_at_or_before(&self, partition: i32, offset: i64) -> Option<(i64, i64)> {
        let last = self
            .0
            .range((partition, i64::MIN)..=(partition, offset))
            .next_back();
        last.map(|((_, first), end)| (*first, *end))
    }
}

/// Parses `PARTITION FIRST END`, the part of a ledger key after the topic id.
pub(crate) fn parse_range(text: &str) -> Option<(i32, i64, i64)> {
    let mut words = text.split(' ');
    Some((
        words.next()?.parse().ok()?,
        words.next()?.parse().ok()?,
        words.next()?.parse().ok()?,
    ))
}

/// The leader epoch in which the offsets of a ledger entry are valid. `None` if it names none.
pub(crate) fn parse_leader_epoch(headers: &[RecordHeader]) -> Option<i32> {
    let header = headers
        .iter()
        .find(|header| header.name == LEADER_EPOCH_HEADER)?;
    std::str::from_utf8(header.value.as_deref()?)
        .ok()?
        .parse()
        .ok()
}

/// Which dead letters of one topic are settled (redriven or discarded), as read from the compacted
/// ledger topic.
pub(crate) struct Ledger {
    /// How the ledger's keys for this dead-letter topic begin: with its id and a space.
    key_prefix: String,
    pub settled_offsets: OffsetRanges,
    leader_epochs: LeaderEpochs,
    /// The keys of dead letters that retention has deleted, and whether each key is still in the
    /// ledger.
    obsolete_keys: BTreeMap<Bytes, bool>,
}

impl Ledger {
    /// Loads which dead letters of `topic` are settled (redriven or discarded), by reading the
    /// whole ledger topic. Each of its records names one range of settled offsets.
    ///
    /// `log_ranges` has the log start and end offset of `topic`'s partitions.
    #[env::boxed]
    pub async fn load(
        cluster: &Cluster,
        topic: &Topic,
        log_ranges: &[PartitionRange],
    ) -> Result<Ledger, Error> {
        let key_prefix = topic
            .id
            .map_or_else(|| topic.name.to_string(), |id| id.to_string())
            + " ";
        let leader_epochs = LeaderEpochs::fetch(cluster, log_ranges).await?;
        let mut ledger = Ledger {
            key_prefix,
            settled_offsets: OffsetRanges::default(),
            leader_epochs,
            obsolete_keys: BTreeMap::new(),
        };
        match cluster.topic(LEDGER_TOPIC).await {
            // The first redrive or discard creates the ledger topic, so nothing is settled yet.
            Err(ClientError::UnknownTopic { .. }) => return Ok(ledger),
            metadata => metadata?,
        };

        let ledger_range =
            list_log_ranges(cluster, &[TopicPartition::new(LEDGER_TOPIC, 0)]).await?;
        let mut reader = RangeReader::new(cluster, ledger_range);
        while let Some(record) = reader.next_record().await? {
            let key = record.key.unwrap_or_default();
            let Some((partition, first, end)) = ledger.parse_key(&key) else {
                continue;
            };
            let is_below_log_start = log_ranges.iter().any(|(topic_partition, offsets)| {
                topic_partition.partition == partition && end <= offsets.start.0
            });
            if is_below_log_start {
                ledger
                    .obsolete_keys
                    .insert(Bytes::copy_from_slice(&key), record.value.is_some());
            } else if record.value.is_some() {
                let epoch = parse_leader_epoch(&record.headers);
                // After a log truncation, other dead letters reuse the offsets past the epoch's
                // end.
                let epoch_end = ledger
                    .leader_epochs
                    .end_offset_for_epoch(cluster, &topic.name, partition, epoch)
                    .await?;
                let end = end.min(epoch_end);
                if first < end {
                    ledger.settled_offsets.add(partition, first, end);
                }
            }
        }
        Ok(ledger)
    }

    /// Returns the partition, first offset and end offset that a key names. `None` if the key is
    /// malformed, or for another topic.
    fn parse_key(&self, key: &[u8]) -> Option<(i32, i64, i64)> {
        parse_range(
            std::str::from_utf8(key)
                .ok()?
                .strip_prefix(&self.key_prefix)?,
        )
    }

    /// Creates the ledger topic, which records the dead letters that were redriven or discarded,
    /// unless it exists.
    #[env::boxed]
    pub async fn create_topic(cluster: &Cluster) -> Result<(), Error> {
        // The lookup comes first, so that only the first caller needs the permission to create the
        // topic.
        if cluster.topic(LEDGER_TOPIC).await.is_ok() {
            return Ok(());
        }

        let configs = vec![("cleanup.policy".to_owned(), "compact".to_owned())];
        let topic = NewTopic {
            name: LEDGER_TOPIC.to_owned(),
            partitions: Some(1),
            configs,
            ..NewTopic::default()
        };
        match Admin::new(cluster).create_topic(&topic).await {
            Err(error) if error.code() != Some(ErrorCode::TopicAlreadyExists) => Err(error.into()),
            // Waits until the topic is in the metadata of the node that serves this client.
            _ => Ok(cluster.topic_or_create(LEDGER_TOPIC).await.map(drop)?),
        }
    }

    /// Builds the records for the ledger topic that mark `offsets` as settled, one for each range.
    /// `outcome` is "redriven" or "discarded".
    ///
    /// Tombstones come first, for the keys of dead letters that retention has deleted.
    pub fn build_records(
        &mut self,
        offsets: &OffsetRanges,
        outcome: &'static str,
    ) -> Vec<NewRecord> {
        let ledger_record = |key: Bytes| {
            NewRecord::new(LEDGER_TOPIC, outcome)
                .with_key(key)
                .to_partition(0)
        };
        let obsolete_keys = std::mem::take(&mut self.obsolete_keys).into_iter();
        let tombstones = obsolete_keys
            .filter(|(_, is_in_ledger)| *is_in_ledger)
            .map(|(key, _)| NewRecord {
                value: None,
                ..ledger_record(key)
            });
        let additions = offsets.0.iter().map(|((partition, first), end)| {
            let epoch_header = |epoch: i32| RecordHeader {
                name: LEADER_EPOCH_HEADER.to_owned(),
                value: Some(epoch.to_string().into()),
            };
            let headers = Vec::from_iter(
                self.leader_epochs
                    .current_epoch(*partition)
                    .map(epoch_header),
            );
            NewRecord {
                headers,
                ..ledger_record(format!("{}{partition} {first} {end}", self.key_prefix).into())
            }
        });
        tombstones.chain(additions).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_agree_with_a_set_of_offsets() {
        let all =
            Vec::from_iter((0..6).flat_map(|first| (first + 1..7).map(move |end| first..end)));
        for one in &all {
            for other in &all {
                let mut ranges = OffsetRanges::default();
                ranges.add(0, 0, 9);
                ranges.add(1, one.start, one.end);
                ranges.add(1, other.start, other.end);
                let is_settled = |offset: &i64| one.contains(offset) || other.contains(offset);

                for offset in 0..8 {
                    assert_eq!(
                        ranges.contains(1, offset),
                        is_settled(&offset),
                        "{one:?} {other:?}"
                    );
                }
                for asked in &all {
                    let settled: i64 = asked.clone().filter(is_settled).map(|_| 1).sum();
                    assert_eq!(
                        ranges.count_contained(1, asked),
                        settled,
                        "{one:?} {other:?} in {asked:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn ranges_that_touch_become_one() {
        let mut ranges = OffsetRanges::default();
        ranges.add(0, 0, 2);
        ranges.add(0, 4, 6);
        ranges.add(0, 2, 4);

        assert_eq!(ranges.0, BTreeMap::from([((0, 0), 6)]));
    }

    #[test]
    fn a_key_needs_three_numbers() {
        assert_eq!(parse_range("2 10 15"), Some((2, 10, 15)));
        for broken in ["", "2 10", "2 ten 15"] {
            assert_eq!(parse_range(broken), None, "{broken:?}");
        }
    }
}
