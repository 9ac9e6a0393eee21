//! Offsets that were committed in transactions which are still open.
//!
//! They count once the transaction is committed, and not at all if it is aborted. If several
//! commits concern the same partition, the one that was written last decides, not the one whose
//! transaction ends last. That is why an entry stays until its transaction ends, even if a later
//! commit made it void.

use crate::effects::record::CoordinatorRecord;
use crate::offsets::offset_tombstone;
use crate::reply::CommittedOffset;
use records::ProducerId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A group, a topic and a partition.
pub(super) type GroupPartition = (Arc<str>, Arc<str>, i32);

/// The commits for each partition, in their order.
type Commits = BTreeMap<(Arc<str>, i32), Vec<Entry>>;

#[derive(Debug, Default)]
pub(crate) struct PendingOffsets {
    /// By group.
    groups: BTreeMap<Arc<str>, Commits>,
    /// What each open transaction has committed.
    producers: BTreeMap<ProducerId, BTreeSet<GroupPartition>>,
}

#[derive(Debug)]
struct Entry {
    producer: ProducerId,
    /// `None` if a later commit or a deletion made it void.
    offset: Option<CommittedOffset>,
}

impl PendingOffsets {
    /// Adds an offset. It replaces what the same transaction has committed for the partition.
    pub(super) fn add(
        &mut self,
        producer: ProducerId,
        group_partition: GroupPartition,
        offset: CommittedOffset,
    ) {
        let (group, topic, partition) = group_partition.clone();
        let entries = self
            .groups
            .entry(group)
            .or_default()
            .entry((topic, partition))
            .or_default();
        entries.retain(|entry| entry.producer != producer);
        entries.push(Entry {
            producer,
            offset: Some(offset),
        });
        self.producers
            .entry(producer)
            .or_default()
            .insert(group_partition);
    }

    /// Whether a transaction that concerns the group is open.
    pub(super) fn has_group(&self, group: &str) -> bool {
        self.groups.contains_key(group)
    }

    /// Whether an open transaction may give the group an offset.
    pub(super) fn has_offsets(&self, group: &str) -> bool {
        let commits = self
            .groups
            .get(group)
            .into_iter()
            .flat_map(BTreeMap::values);
        commits.flatten().any(|entry| entry.offset.is_some())
    }

    /// Whether an open transaction may change the offset of a partition.
    pub(super) fn contains(&self, group: &str, topic: &str, partition: i32) -> bool {
        self.groups
            .get(group)
            .is_some_and(|commits| commits.contains_key(&(topic.into(), partition)))
    }

    /// Makes all earlier commits for a partition void, because its offset was set or removed since.
    pub(super) fn invalidate(&mut self, group: &str, topic: &str, partition: i32) {
        let Some(commits) = self.groups.get_mut(group) else {
            return;
        };
        let entries = commits.get_mut(&(topic.into(), partition));
        entries
            .into_iter()
            .flatten()
            .for_each(|entry| entry.offset = None);
    }

    /// Invalidates a group's pending transactional commits that `should_remove` selects, and adds a
    /// tombstone for each of their partitions.
    pub(super) fn remove_where(
        &mut self,
        group: &str,
        records: &mut Vec<CoordinatorRecord>,
        should_remove: impl Fn(&str, &CommittedOffset) -> bool,
    ) {
        let Some(commits) = self.groups.get_mut(group) else {
            return;
        };
        for ((topic, partition), entries) in commits {
            let mut is_selected = false;
            for entry in entries {
                if entry
                    .offset
                    .take_if(|offset| should_remove(topic, offset))
                    .is_some()
                {
                    is_selected = true;
                }
            }
            if is_selected {
                records.push(offset_tombstone(group, topic, *partition));
            }
        }
    }

    /// Ends a producer's transaction, and forgets its pending offset commits. If it was committed,
    /// returns those offsets that no later commit has superseded.
    pub(super) fn end_transaction(
        &mut self,
        producer: ProducerId,
        is_committed: bool,
    ) -> Vec<(GroupPartition, CommittedOffset)> {
        let mut committed = Vec::new();
        for group_partition in self.producers.remove(&producer).unwrap_or_default() {
            let (group, topic, partition) = &group_partition;
            let Some(commits) = self.groups.get_mut(group) else {
                continue;
            };
            let key = (Arc::clone(topic), *partition);
            let Some(entries) = commits.get_mut(&key) else {
                continue;
            };
            if let Some(position) = entries.iter().position(|entry| entry.producer == producer) {
                let entry = entries.remove(position);
                if is_committed && let Some(offset) = entry.offset {
                    // Earlier commits of transactions that end later do not count any more.
                    entries
                        .iter_mut()
                        .take(position)
                        .for_each(|earlier| earlier.offset = None);
                    committed.push((group_partition.clone(), offset));
                }
            }

            if entries.is_empty() {
                commits.remove(&key);
            }
            if commits.is_empty() {
                self.groups.remove(&group_partition.0);
            }
        }
        committed
    }

    /// How many offsets wait for the end of their transaction.
    pub(super) fn len(&self) -> usize {
        self.producers.values().map(BTreeSet::len).sum()
    }
}
