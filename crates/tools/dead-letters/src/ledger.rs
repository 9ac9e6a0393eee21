//! Remembers which dead letters are settled (redriven or discarded), because a log cannot delete single records.
//!
//! The ledger is a compacted topic with one partition. A key is `TOPIC_ID PARTITION FIRST END` and names a
//! range of offsets in a dead-letter topic. The value says what happened to them. A header has the leader epoch of their
//! partition, because a recovery gives the offsets after the end of that epoch to other letters.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use client::{
    Admin, ClientError, Cluster, NewRecord, NewTopic, RecordHeader, Topic, TopicPartition,
};
use wire::ErrorCode;

use crate::epochs::Epochs;
use crate::error::Error;
use crate::reader::{Extent, Reader, extents};

/// The name of the topic that records which dead letters were redriven or discarded.
pub const LEDGER: &str = "walser-dlq-settled";

const EPOCH_HEADER: &str = "leader-epoch";

/// Offset ranges that neither overlap nor touch: the exclusive end for each partition and first offset.
#[derive(Default)]
pub(crate) struct Ranges(BTreeMap<(i32, i64), i64>);

impl Ranges {
    /// Adds the offsets `first..end`, and merges them with the ranges that they overlap or touch.
    pub fn add(&mut self, partition: i32, mut first: i64, mut end: i64) {
        while let Some((from, to)) = self.before(partition, end).filter(|(_, to)| *to >= first) {
            self.0.remove(&(partition, from));
            first = first.min(from);
            end = end.max(to);
        }
        self.0.insert((partition, first), end);
    }

    pub fn contains(&self, partition: i32, offset: i64) -> bool {
        self.before(partition, offset).is_some_and(|(_, end)| offset < end)
    }

    /// How many of the offsets are in a range.
    pub fn count(&self, partition: i32, offsets: &Range<i64>) -> i64 {
        let all = self.0.range((partition, i64::MIN)..(partition, offsets.end));
        all.map(|((_, first), end)| {
            offsets.end.min(*end).saturating_sub(offsets.start.max(*first)).max(0)
        })
        .sum()
    }

    /// The last range that begins at or before an offset.
    fn before(&self, partition: i32, offset: i64) -> Option<(i64, i64)> {
        let last = self.0.range((partition, i64::MIN)..=(partition, offset)).next_back();
        last.map(|((_, first), end)| (*first, *end))
    }
}

/// Parses `PARTITION FIRST END`, the part of a ledger key after the topic id.
pub(crate) fn parse_range(text: &str) -> Option<(i32, i64, i64)> {
    let mut words = text.split(' ');
    Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?, words.next()?.parse().ok()?))
}

/// What the ledger says about one dead-letter topic.
pub(crate) struct Ledger {
    /// The beginning of its keys.
    prefix: String,
    pub settled: Ranges,
    epochs: Epochs,
    /// The keys of dead letters that retention has deleted, and whether each key is still in the ledger.
    outdated: BTreeMap<Bytes, bool>,
}

impl Ledger {
    /// Reads the ledger's entries about `topic`. `held` has the offsets that the topic's partitions still hold.
    #[env::boxed]
    pub async fn read(cluster: &Cluster, topic: &Topic, held: &[Extent]) -> Result<Ledger, Error> {
        let prefix = topic.id.map_or_else(|| topic.name.to_string(), |id| id.to_string()) + " ";
        let epochs = Epochs::now(cluster, held).await?;
        let mut ledger =
            Ledger { prefix, settled: Ranges::default(), epochs, outdated: BTreeMap::new() };
        match cluster.topic(LEDGER).await {
            Err(ClientError::UnknownTopic { .. }) => return Ok(ledger),
            found => found?,
        };

        let whole = extents(cluster, &[TopicPartition::new(LEDGER, 0)]).await?;
        let mut reader = Reader::new(cluster, whole);
        while let Some(record) = reader.next().await? {
            let key = record.key.unwrap_or_default();
            let Some((partition, first, end)) = ledger.parse(&key) else { continue };
            if held.iter().any(|(place, held)| place.partition == partition && end <= held.start.0)
            {
                ledger.outdated.insert(Bytes::copy_from_slice(&key), record.value.is_some());
            } else if record.value.is_some() {
                let epoch = record.headers.iter().find(|it| it.name == EPOCH_HEADER);
                let epoch = epoch
                    .and_then(|it| std::str::from_utf8(it.value.as_deref()?).ok()?.parse().ok());
                let end =
                    end.min(ledger.epochs.end_of(cluster, &topic.name, partition, epoch).await?);
                if first < end {
                    ledger.settled.add(partition, first, end);
                }
            }
        }
        Ok(ledger)
    }

    fn parse(&self, key: &[u8]) -> Option<(i32, i64, i64)> {
        parse_range(std::str::from_utf8(key).ok()?.strip_prefix(&self.prefix)?)
    }

    /// Creates the topic unless it exists.
    #[env::boxed]
    pub async fn create(cluster: &Cluster) -> Result<(), Error> {
        // Only the first caller needs the permission to create it.
        if cluster.topic(LEDGER).await.is_ok() {
            return Ok(());
        }

        let configs = vec![("cleanup.policy".to_owned(), "compact".to_owned())];
        let topic = NewTopic {
            name: LEDGER.to_owned(),
            partitions: Some(1),
            configs,
            ..NewTopic::default()
        };
        let validate_only = false;
        match Admin::new(cluster).create_topic(&topic, validate_only).await {
            Err(error) if error.code() != Some(ErrorCode::TopicAlreadyExists) => Err(error.into()),
            // Waits until the node that answers knows the topic.
            _ => Ok(cluster.topic_or_create(LEDGER).await.map(drop)?),
        }
    }

    /// Builds the ledger records that mark `letters` as settled with `outcome`, and tombstones for the outdated keys.
    pub fn entries(&mut self, letters: &Ranges, outcome: &'static str) -> Vec<NewRecord> {
        let entry = |key: Bytes| NewRecord::new(LEDGER, outcome).with_key(key).to_partition(0);
        let outdated =
            std::mem::take(&mut self.outdated).into_iter().filter(|(_, is_there)| *is_there);
        let removals = outdated.map(|(key, _)| NewRecord { value: None, ..entry(key) });
        let added = letters.0.iter().map(|((partition, first), end)| {
            let header = |epoch: i32| RecordHeader {
                name: EPOCH_HEADER.to_owned(),
                value: Some(epoch.to_string().into()),
            };
            let headers = Vec::from_iter(self.epochs.of(*partition).map(header));
            NewRecord {
                headers,
                ..entry(format!("{}{partition} {first} {end}", self.prefix).into())
            }
        });
        removals.chain(added).collect()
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
                let mut ranges = Ranges::default();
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
                    assert_eq!(ranges.count(1, asked), settled, "{one:?} {other:?} in {asked:?}");
                }
            }
        }
    }

    #[test]
    fn ranges_that_touch_become_one() {
        let mut ranges = Ranges::default();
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
