//! Finds the keyed queues that have work, so that an idle key needs no open queue and reads
//! nothing.
//!
//! The leader of a partition builds a [`KeyIndex`] when a group first reads by key, and drops it
//! when none does. The requests of consumers keep it up to date. Nothing of it is stored.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use coordinators::queue::SharePartition;
use coordinators::queue::keyed::{self};
use metadata::TopicId;
use records::Offset;
use records::delivery::{QueueId, QueueState, StateOperation};
use replication::Partition;

use super::common::{IDLE_SWEEPS_MAX, SWEEP_PERIOD};
use super::key_index::{FINISHED_KEYS_MAX, INDEX_SPANS_MAX, PartitionKeyIndex, queue_id};
use super::table::Queues;
use crate::groups::GroupError;
use replicas::error::PartitionReadError;
use replicas::read::Isolation;

impl Queues {
    /// Finds the `keys` for which a group may have unfinished records in a partition. Such a group
    /// has one queue for each record key, as for RocketMQ's lite topics. Returns the names of those
    /// queues, the one with the oldest record first.
    ///
    /// The first call reads the whole partition. It may be cancelled, and the next one goes on from
    /// there.
    pub async fn keyed_queues_with_backlog(
        &self,
        group: &Arc<str>,
        partition: &Arc<Partition>,
        keys: impl IntoIterator<Item = &Arc<str>>,
    ) -> Result<Vec<Arc<str>>, PartitionReadError> {
        let (index, index_count) = self.update_key_index(group, partition).await?;
        let mut groups = index.groups.lock();
        let key_index = index.keys.lock();
        // All indexes and their groups share the limit on this cache. It has, for each key, the
        // offset below which the group has finished.
        let finished_max = FINISHED_KEYS_MAX / index_count / groups.len().max(1);
        let finished_keys = &mut groups.entry(group.clone()).or_default().finished_keys;
        if finished_keys.len() > finished_max {
            // This is only a cache. Without it, the queues are opened again to find out.
            *finished_keys = HashMap::new();
        }

        let id = queue_id(partition);
        let log_start = partition.log_start();
        let mut unfinished = Vec::new();
        for key in keys {
            let next_record =
                |from: Offset| key_index.next_candidate_offset(key, from.max(log_start));
            if next_record(finished_keys.get(key).copied().unwrap_or_default()).is_none() {
                continue;
            }
            let name = keyed::queue_name(group, key);
            let start = self
                .find_open_queue(&name, id)
                .and_then(|queue| queue.with_machine(SharePartition::start_offset));
            match next_record(start.unwrap_or_default()) {
                Some(offset) => unfinished.push((offset, name)),
                None => _ = finished_keys.insert(key.clone(), key_index.end()),
            }
        }

        unfinished.sort_unstable();
        Ok(unfinished.into_iter().map(|(_, name)| name).collect())
    }

    /// The offset of the first of the last `count` records with this key in a partition. It is the
    /// last stable offset if there are none. `group` is recorded as a user of the partition's key
    /// index, which keeps that index alive.
    #[env::boxed]
    pub async fn offset_of_last_records(
        &self,
        group: &Arc<str>,
        key: &str,
        partition: &Arc<Partition>,
        count: usize,
    ) -> Result<Offset, PartitionReadError> {
        let (index, _) = self.update_key_index(group, partition).await?;
        let mut last_offsets = VecDeque::new();
        let mut cursor = Offset::ZERO;
        let end = partition.last_stable_offset();
        let next_candidate = |from| {
            index
                .keys
                .lock()
                .next_candidate_offset(key, from)
                .filter(|offset| *offset < end)
        };

        while let Some(from) = next_candidate(cursor) {
            let window = self
                .replicas
                .read_entries(partition, from, Isolation::Committed)
                .await?;
            let with_key = window
                .entries
                .iter()
                .filter(|entry| entry.record().key == Some(key.as_bytes()));
            last_offsets.extend(with_key.map(|entry| entry.offset));
            last_offsets.drain(..last_offsets.len().saturating_sub(count));
            cursor = window.offsets.end.max(from.next());
            tokio::task::coop::consume_budget().await;
        }
        Ok(last_offsets.front().copied().unwrap_or(end))
    }

    /// Resets the queue in which a group reads the records of one key: sets its start offset, and
    /// forgets its progress. This node has to lead the partition.
    #[env::boxed]
    pub async fn reset_keyed_queue(
        &self,
        group: &str,
        key: &str,
        partition: &Arc<Partition>,
        start: Offset,
    ) -> Result<(), GroupError> {
        let name = keyed::queue_name(group, key);
        let id = queue_id(partition);
        let outcome = self.reset_start_offset(&name, id, start).await;
        // Closed even after a failure, because the reset may still have been stored.
        if let Some(queue) = self.find_open_queue(&name, id) {
            queue.close();
        }

        let (index, _) = self.key_indexes.get_or_create(partition);
        if let Some(progress) = index.groups.lock().get_mut(group) {
            // Otherwise the cache would still say that the group has finished this key.
            progress.finished_keys.remove(key);
        }
        outcome
    }

    /// Stores that a group reads a topic by key, with one queue for each record key. That is stored
    /// as the state of a marker queue with an empty key.
    pub async fn mark_keyed(&self, group: &str, topic: TopicId) -> Result<(), GroupError> {
        self.reset_start_offset(
            &keyed::queue_name(group, ""),
            queue_of_first_partition(topic),
            Offset::ZERO,
        )
        .await
    }

    /// Whether a group reads a topic by key, with one queue for each record key. That is stored as
    /// the state of a marker queue with an empty key.
    pub async fn is_keyed(&self, group: &str, topic: TopicId) -> Result<bool, GroupError> {
        let marker_name = keyed::queue_name(group, "");
        let request = [QueueState::empty(queue_of_first_partition(topic))];
        let states = self
            .call_coordinator_with_retries(&marker_name, StateOperation::Summarize, &request)
            .await?;
        Ok(states.iter().any(|state| state.start.is_some()))
    }

    /// Periodically cleans up after groups that read by record key, as long as the broker runs.
    /// Drops the key indexes that no group has used for a while.
    ///
    /// If a log start offset has moved, stores it in the group's marker queue (the one with an
    /// empty key). The coordinator then drops the state of keys whose records are deleted.
    pub(super) async fn sweep_indexes(&self) {
        loop {
            env::clock::sleep(SWEEP_PERIOD).await;
            let indexes = self.key_indexes.0.lock().clone();
            let mut marker_updates = Vec::new();
            for (index_key @ (id, _), index) in indexes {
                let mut groups = index.groups.lock();
                let log_start = index.partition.log_start();
                groups.retain(|group, progress| {
                    let previous_log_start =
                        std::mem::replace(&mut progress.stored_log_start, log_start);
                    if previous_log_start < log_start {
                        marker_updates.push((keyed::queue_name(group, ""), id, log_start));
                    }
                    progress.idle_sweeps += 1;
                    progress.idle_sweeps <= IDLE_SWEEPS_MAX
                });
                if groups.is_empty() {
                    self.key_indexes.0.lock().remove(&index_key);
                }
            }

            for (marker_name, id, log_start) in marker_updates {
                // A failure is ignored: the next deletion of records stores a later start anyway.
                let _ = self.reset_start_offset(&marker_name, id, log_start).await;
            }
        }
    }

    /// Brings a partition's index of record keys up to its high watermark by reading the log, and
    /// records that `group` uses it. Returns the index, and how many indexes share the node's
    /// memory limit.
    async fn update_key_index(
        &self,
        group: &Arc<str>,
        partition: &Arc<Partition>,
    ) -> Result<(Arc<PartitionKeyIndex>, usize), PartitionReadError> {
        let (index, index_count) = self.key_indexes.get_or_create(partition);
        let end = partition.high_watermark();
        index
            .groups
            .lock()
            .entry(group.clone())
            .or_default()
            .idle_sweeps = 0;
        let update_guard = index.update_lock.lock().await;
        let first_unindexed = || Some(index.keys.lock().end()).filter(|from| *from < end);

        while let Some(from) = first_unindexed() {
            let window = self
                .replicas
                .read_entries(partition, from, Isolation::Uncommitted)
                .await?;
            if window.offsets.is_empty() {
                break;
            }
            let records = window
                .entries
                .iter()
                .filter_map(|entry| Some((entry.offset, entry.record().key?)));
            index.keys.lock().extend(records, window.offsets.end);
            index.keys.lock().shrink_to(INDEX_SPANS_MAX / index_count);
            tokio::task::coop::consume_budget().await;
        }

        // Other indexes may have been created since this one last grew, which lowers its part of
        // the limit.
        index.keys.lock().shrink_to(INDEX_SPANS_MAX / index_count);
        drop(update_guard);
        Ok((index, index_count))
    }

    /// Resets the stored state of a queue to a start.
    async fn reset_start_offset(
        &self,
        name: &str,
        id: QueueId,
        start: Offset,
    ) -> Result<(), GroupError> {
        let request = [QueueState {
            start: Some(start),
            ..QueueState::empty(id)
        }];
        // The node with the state may not have heard of a new topic yet.
        let states = self
            .call_coordinator_with_retries(name, StateOperation::Reset, &request)
            .await?;
        if states.is_empty() {
            Err(GroupError::CoordinatorNotAvailable)
        } else {
            Ok(())
        }
    }
}

fn queue_of_first_partition(topic: TopicId) -> QueueId {
    QueueId {
        topic: topic.0.into_bytes(),
        partition: 0,
    }
}
