//! Finds the keyed queues that have work, so that an idle key needs no open queue and reads nothing.
//!
//! The leader of a partition builds a [`KeyIndex`] when a group first reads by key, and drops it when none does.
//! The requests of consumers keep it up to date. Nothing of it is stored.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use coordinators::queue::Queue;
use coordinators::queue::keyed::{self};
use metadata::TopicId;
use records::Offset;
use records::delivery::{QueueId, QueueState, StateOperation};
use replication::Partition;

use super::index::{FINISHED_MAX, Index, SPANS_MAX, queue_id};
use super::table::Queues;
use super::terms::{IDLE_SWEEPS_MAX, SWEEP_PERIOD};
use crate::groups::GroupError;
use replicas::error::ReadRefusal;
use replicas::read::Isolation;

impl Queues {
    /// The names of the keyed queues that may have unfinished records in a partition, the oldest first.
    ///
    /// The first call reads the whole partition. It may be cancelled, and the next one goes on from there.
    pub async fn unfinished_queues(
        &self,
        group: &Arc<str>,
        partition: &Arc<Partition>,
        keys: impl IntoIterator<Item = &Arc<str>>,
    ) -> Result<Vec<Arc<str>>, ReadRefusal> {
        let (index, index_count) = self.index(group, partition).await?;
        let mut readers = index.readers.lock();
        let key_index = index.keys.lock();
        let finished_max = FINISHED_MAX / index_count / readers.len().max(1);
        let finished = &mut readers.entry(group.clone()).or_default().finished;
        if finished.len() > finished_max {
            *finished = HashMap::new();
        }

        let id = queue_id(partition);
        let log_start = partition.log_start();
        let mut unfinished = Vec::new();
        for key in keys {
            let next = |from: Offset| key_index.next(key, from.max(log_start));
            if next(finished.get(key).copied().unwrap_or_default()).is_none() {
                continue;
            }
            let name = keyed::name(group, key);
            let start = self.find(&name, id).and_then(|queue| queue.look(Queue::start));
            match next(start.unwrap_or_default()) {
                Some(offset) => unfinished.push((offset, name)),
                None => drop(finished.insert(key.clone(), key_index.end())),
            }
        }

        unfinished.sort_unstable();
        Ok(unfinished.into_iter().map(|(_, name)| name).collect())
    }

    /// The offset at which the last `count` records with this key begin. It is the last stable offset if there are none.
    #[env::boxed]
    pub async fn tail_of_key(
        &self,
        group: &Arc<str>,
        key: &str,
        partition: &Arc<Partition>,
        count: usize,
    ) -> Result<Offset, ReadRefusal> {
        let (index, _) = self.index(group, partition).await?;
        let mut last = VecDeque::new();
        let mut at = Offset::ZERO;
        let end = partition.last_stable();
        let next = |from| index.keys.lock().next(key, from).filter(|it| *it < end);

        while let Some(from) = next(at) {
            let window = self.replicas.read_entries(partition, from, Isolation::Committed).await?;
            let with_key =
                window.entries.iter().filter(|it| it.record().key == Some(key.as_bytes()));
            last.extend(with_key.map(|entry| entry.offset));
            last.drain(..last.len().saturating_sub(count));
            at = window.offsets.end.max(from.next());
            tokio::task::coop::consume_budget().await;
        }
        Ok(last.front().copied().unwrap_or(end))
    }

    /// Sets the start of a keyed queue and forgets its progress. This node leads the partition.
    #[env::boxed]
    pub async fn reset_key(
        &self,
        group: &str,
        key: &str,
        partition: &Arc<Partition>,
        start: Offset,
    ) -> Result<(), GroupError> {
        let name = keyed::name(group, key);
        let id = queue_id(partition);
        let outcome = self.set_start(&name, id, start).await;
        // A reset that has failed may still be stored.
        if let Some(queue) = self.find(&name, id) {
            queue.close();
        }

        let (index, _) = self.indexes.of(partition);
        if let Some(reader) = index.readers.lock().get_mut(group) {
            reader.finished.remove(key);
        }
        outcome
    }

    /// Stores that a group reads a topic by key. The marker is the state of a queue with an empty key.
    pub async fn mark_keyed(&self, group: &str, topic: TopicId) -> Result<(), GroupError> {
        self.set_start(&keyed::name(group, ""), first_queue(topic), Offset::ZERO).await
    }

    /// Whether a group reads a topic by key.
    pub async fn is_keyed(&self, group: &str, topic: TopicId) -> Result<bool, GroupError> {
        let mark = keyed::name(group, "");
        let asked = [QueueState::of(first_queue(topic))];
        let states =
            self.queue_state_with_retries(&mark, StateOperation::Summarize, &asked).await?;
        Ok(states.iter().any(|state| state.start.is_some()))
    }

    /// Drops unused indexes, and the state of keys whose records are deleted, as long as the broker runs.
    pub(super) async fn sweep_indexes(&self) {
        loop {
            env::clock::sleep(SWEEP_PERIOD).await;
            let all = self.indexes.0.lock().clone();
            let mut marks = Vec::new();
            for (index_key @ (id, _), index) in all {
                let mut readers = index.readers.lock();
                let log_start = index.partition.log_start();
                readers.retain(|group, reader| {
                    if std::mem::replace(&mut reader.marked, log_start) < log_start {
                        marks.push((keyed::name(group, ""), id, log_start));
                    }
                    reader.idle_sweeps += 1;
                    reader.idle_sweeps <= IDLE_SWEEPS_MAX
                });
                if readers.is_empty() {
                    self.indexes.0.lock().remove(&index_key);
                }
            }

            for (mark, id, log_start) in marks {
                // A failure is ignored: the next deletion of records stores a later start anyway.
                let _ = self.set_start(&mark, id, log_start).await;
            }
        }
    }

    /// Brings a partition's index of keys up to its high watermark. Also returns how many indexes share the memory limit.
    async fn index(
        &self,
        group: &Arc<str>,
        partition: &Arc<Partition>,
    ) -> Result<(Arc<Index>, usize), ReadRefusal> {
        let (index, index_count) = self.indexes.of(partition);
        let end = partition.high_watermark();
        index.readers.lock().entry(group.clone()).or_default().idle_sweeps = 0;
        let reading = index.reading.lock().await;
        let unread = || Some(index.keys.lock().end()).filter(|from| *from < end);

        while let Some(from) = unread() {
            let window =
                self.replicas.read_entries(partition, from, Isolation::Uncommitted).await?;
            if window.offsets.is_empty() {
                break;
            }
            let records =
                window.entries.iter().filter_map(|it| Some((it.offset, it.record().key?)));
            index.keys.lock().extend(records, window.offsets.end);
            index.keys.lock().limit(SPANS_MAX / index_count);
            tokio::task::coop::consume_budget().await;
        }

        // Other indexes may have been created since this one last grew, which lowers its part of the limit.
        index.keys.lock().limit(SPANS_MAX / index_count);
        drop(reading);
        Ok((index, index_count))
    }

    /// Resets the stored state of a queue to a start.
    async fn set_start(&self, name: &str, id: QueueId, start: Offset) -> Result<(), GroupError> {
        let asked = [QueueState { start: Some(start), ..QueueState::of(id) }];
        // The node with the state may not have heard of a new topic yet.
        let states = self.queue_state_with_retries(name, StateOperation::Reset, &asked).await?;
        if states.is_empty() { Err(GroupError::CoordinatorNotAvailable) } else { Ok(()) }
    }
}

fn first_queue(topic: TopicId) -> QueueId {
    QueueId { topic: topic.0.into_bytes(), partition: 0 }
}
