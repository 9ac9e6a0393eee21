//! The committed offsets of one group.
//!
//! Owns the map, and returns the record for each change. The group decides who may commit, and the
//! shard how many offsets there may be.

use crate::effects::record::CoordinatorRecord;
use crate::reply::{CommittedOffset, FetchedPartition, FetchedTopic};
use crate::request::TopicPartitions;
use crate::schema::offset_commit;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Debug, Default)]
pub(crate) struct GroupOffsets {
    /// Topics without offsets are not kept.
    topics: BTreeMap<Arc<str>, BTreeMap<i32, CommittedOffset>>,
}

impl GroupOffsets {
    pub(crate) fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.topics.values().map(BTreeMap::len).sum()
    }

    pub(crate) fn contains(&self, topic: &str, partition: i32) -> bool {
        self.get(topic, partition).is_some()
    }

    pub(crate) fn get(&self, topic: &str, partition: i32) -> Option<&CommittedOffset> {
        self.topics.get(topic)?.get(&partition)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, i32, &CommittedOffset)> {
        let topics = self.topics.iter();
        topics.flat_map(|(topic, partitions)| {
            partitions
                .iter()
                .map(|(partition, offset)| (&**topic, *partition, offset))
        })
    }

    /// Stores an offset. Returns whether the partition had none before.
    pub(crate) fn set(&mut self, topic: &str, partition: i32, offset: CommittedOffset) -> bool {
        match self.topics.get_mut(topic) {
            Some(partitions) => partitions.insert(partition, offset).is_none(),
            None => {
                self.topics
                    .insert(topic.into(), BTreeMap::from([(partition, offset)]));
                true
            }
        }
    }

    /// Removes an offset. Returns whether there was one.
    pub(crate) fn remove(&mut self, topic: &str, partition: i32) -> bool {
        let Some(partitions) = self.topics.get_mut(topic) else {
            return false;
        };
        let removed = partitions.remove(&partition).is_some();
        if partitions.is_empty() {
            self.topics.remove(topic);
        }
        removed
    }

    /// The committed offsets of the `requested` partitions, in the same order. Ignores offsets that
    /// were committed under another topic id: that topic was deleted.
    pub(crate) fn fetch_partitions(&self, requested: Vec<TopicPartitions>) -> Vec<FetchedTopic> {
        requested
            .into_iter()
            .map(|requested| {
                let stored = self.topics.get(requested.topic.as_str());
                let fetch = |partition: i32| FetchedPartition {
                    partition,
                    offset: stored
                        .and_then(|partitions| partitions.get(&partition))
                        .filter(|offset| !topic_ids_differ(offset.topic_id, requested.topic_id))
                        .cloned(),
                    is_unstable: false,
                };
                let partitions = requested
                    .partitions
                    .iter()
                    .map(|&partition| fetch(partition))
                    .collect();
                FetchedTopic {
                    topic: requested.topic,
                    topic_id: requested.topic_id,
                    partitions,
                }
            })
            .collect()
    }

    /// Every committed offset of the group, by topic, for an OffsetFetch response.
    pub(crate) fn fetch_all(&self) -> Vec<FetchedTopic> {
        self.topics
            .iter()
            .map(|(topic, partitions)| FetchedTopic {
                topic: topic.to_string(),
                topic_id: partitions.values().find_map(|offset| offset.topic_id),
                partitions: partitions
                    .iter()
                    .map(|(&partition, offset)| FetchedPartition {
                        partition,
                        offset: Some(offset.clone()),
                        is_unstable: false,
                    })
                    .collect(),
            })
            .collect()
    }

    /// Removes the offsets that `should_remove` selects, and adds their tombstones to `records`.
    /// Stops once the tombstones reach `bytes_max`. Returns how many offsets were removed, and
    /// whether the limit was reached.
    pub(crate) fn remove_where(
        &mut self,
        group: &str,
        bytes_max: usize,
        records: &mut Vec<CoordinatorRecord>,
        mut should_remove: impl FnMut(&str, &CommittedOffset) -> bool,
    ) -> (usize, bool) {
        let mut bytes = 0;
        let mut removed = 0;
        self.topics.retain(|topic, partitions| {
            partitions.retain(|&partition, offset| {
                if bytes >= bytes_max || !should_remove(topic, offset) {
                    return true;
                }
                let record = offset_tombstone(group, topic, partition);
                bytes += record.key.len();
                removed += 1;
                records.push(record);
                false
            });
            !partitions.is_empty()
        });
        (removed, bytes >= bytes_max)
    }
}

/// Whether both topic ids are known and differ.
pub(crate) fn topic_ids_differ(a: Option<[u8; 16]>, b: Option<[u8; 16]>) -> bool {
    matches!((a, b), (Some(a), Some(b)) if a != b)
}

/// The record that stores an offset.
pub(crate) fn offset_record(
    group: &str,
    topic: &str,
    partition: i32,
    offset: &CommittedOffset,
) -> CoordinatorRecord {
    CoordinatorRecord {
        key: offset_commit::offset_key(group, topic, partition),
        value: Some(offset_commit::encode_offset(offset)),
    }
}

/// The record that removes an offset.
pub(crate) fn offset_tombstone(group: &str, topic: &str, partition: i32) -> CoordinatorRecord {
    CoordinatorRecord {
        key: offset_commit::offset_key(group, topic, partition),
        value: None,
    }
}
