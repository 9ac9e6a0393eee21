//! The partitions that a fetcher copies, and which of their positions have to be reported or acknowledged.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use client::{ReplicaFault, ReplicaPart, ReplicaPosition, ReplicaRecords};
use env::clock::Deadline;
use log::Wait;
use metadata::NodeId;
use records::Offset;
use uuid::Uuid;

use super::frames::{PartitionAck, StreamPosition};
use crate::partition::context::Context;
use crate::partition::{CopyOutcome, NextPosition, Partition};
use crate::throttle::cost;

/// Answers with more bytes are appended by a thread that may block. Copying and checking a megabyte takes
/// too long for a thread that serves connections.
const INLINE_BYTES_MAX: usize = 256 * 1024;
/// How long to wait before a position is reported again after something failed.
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(100);

type Key = (Uuid, i32);

/// The partitions that a fetcher copies.
#[derive(Debug)]
pub(super) struct FollowedPartitions {
    leader: NodeId,
    all: HashMap<Key, Copy>,
    /// Positions to report.
    unreported: BTreeSet<Key>,
    /// Positions to report once they are held.
    syncing: BTreeSet<Key>,
    /// Positions to report after a moment, because something failed.
    postponed: BTreeSet<Key>,
    retry_at: Option<Deadline>,
    /// Positions to report when the throttle allows it, first in, first out.
    throttled: VecDeque<Key>,
    /// Partitions that are no longer copied, which the leader has yet to hear.
    forgotten: Vec<Key>,
    /// Partitions with streamed batches that are not acknowledged yet.
    unacknowledged: BTreeSet<Key>,
    /// The serial number of the position that was reported last.
    serial: u64,
    context: Arc<Context>,
}

/// A partition that a fetcher copies, and how far it is.
#[derive(Debug)]
struct Copy {
    partition: Arc<Partition>,
    /// The position that was reported last, moved past the batches that were streamed since.
    position: Option<ReplicaPosition>,
    /// A stream's answers to that position still apply.
    is_receiving: bool,
    /// The leader knows that everything below this offset is held.
    acknowledged: Offset,
    /// The replica began empty, and has not caught up yet.
    is_new: bool,
    /// While the replica is throttled: the leader's high watermark in the last answer.
    behind: Option<Offset>,
    /// What the throttle has counted for the next answer.
    paid: u64,
}

/// What the leader has sent for one partition.
struct Delivery {
    partition: Arc<Partition>,
    position: ReplicaPosition,
    records: ReplicaRecords,
    continues: bool,
}

impl Delivery {
    fn copy(&self, wait: Wait) -> CopyOutcome {
        self.partition.copy(&self.position, &self.records, wait)
    }
}

impl FollowedPartitions {
    pub fn new(leader: NodeId, context: Arc<Context>) -> FollowedPartitions {
        FollowedPartitions {
            leader,
            all: HashMap::new(),
            unreported: BTreeSet::new(),
            syncing: BTreeSet::new(),
            postponed: BTreeSet::new(),
            retry_at: None,
            forgotten: Vec::new(),
            unacknowledged: BTreeSet::new(),
            serial: 0,
            throttled: VecDeque::new(),
            context,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn has_unreported(&self) -> bool {
        !self.unreported.is_empty()
    }

    pub fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Begins to copy the changed partitions that follow this leader, and forgets the other changed ones.
    pub fn notice(&mut self, changed: Vec<Arc<Partition>>) {
        for partition in changed {
            let key = key_of(&partition);
            if partition.follows(self.leader) {
                self.unreported.insert(key);
                self.all.entry(key).or_insert(Copy {
                    partition,
                    position: None,
                    is_receiving: false,
                    acknowledged: Offset::ZERO,
                    is_new: false,
                    behind: None,
                    paid: 0,
                });
            } else {
                self.forget(key);
            }
        }
    }

    fn forget(&mut self, key: Key) {
        for list in [&mut self.unreported, &mut self.syncing, &mut self.postponed] {
            list.remove(&key);
        }
        if self.all.remove(&key).is_some_and(|copy| copy.position.is_some()) {
            self.forgotten.push(key);
        }
    }

    /// Makes the positions of all partitions due, for a new session.
    pub fn report_all(&mut self) {
        self.unreported = self.all.keys().copied().collect();
        self.syncing.clear();
        self.postponed.clear();
        self.forgotten.clear();
        self.throttled.clear();
        self.unacknowledged.clear();
    }

    /// Releases the postponed positions once their time has come.
    pub fn release_postponed(&mut self) {
        if self.postponed.is_empty() {
            self.retry_at = None;
        } else if self.retry_at.get_or_insert_with(|| Deadline::after(RETRY_AFTER)).has_passed() {
            self.unreported.append(&mut self.postponed);
            self.retry_at = None;
        }
    }

    /// Releases the next throttled partitions. Returns the wait until the next release, if any are left.
    pub fn release_throttled(&mut self) -> Option<Duration> {
        let throttle = &self.context.receiving;
        while let Some(&key) = self.throttled.front() {
            let now = self.context.env.clock.monotonic();
            let wait = throttle.wait(now);
            if !wait.is_zero() {
                return Some(wait);
            }

            self.throttled.pop_front();
            if let Some(copy) = self.all.get_mut(&key) {
                // Charges the throttle in advance, or it would release all partitions at once.
                let piece = throttle.piece();
                throttle.charge(piece, std::mem::replace(&mut copy.paid, piece), now);
                self.unreported.insert(key);
            }
        }
        None
    }

    /// Charges the throttle for an answer that was appended. Returns whether the partition's next position has to wait for the
    /// throttle, because the replica is throttled and still behind.
    fn must_wait(&mut self, key: Key, records: &ReplicaRecords) -> bool {
        let high_watermark = records.high_watermark;
        let Some(copy) = self.all.get_mut(&key) else { return false };
        let Some(position) = copy.position else { return false };

        copy.is_new |= position.offset == position.log_start;
        if !copy.is_new && copy.paid == 0 && !copy.partition.receives_throttled(false) {
            return false;
        }

        let end = copy.partition.open_log().map_or(position.offset, |log| log.log_end());
        let is_throttled = copy.partition.receives_throttled(copy.is_new);
        let is_behind = end < high_watermark;
        let grown = copy.behind.map_or(0, |known| high_watermark - known);
        let is_counted = is_throttled && (copy.behind.is_some() || is_behind);
        let bytes =
            if is_counted { cost(records.batches.len(), end - position.offset, grown) } else { 0 };
        let paid = std::mem::take(&mut copy.paid);
        self.context.receiving.charge(bytes, paid, self.context.env.clock.monotonic());

        copy.is_new &= is_behind;
        copy.behind = (is_throttled && is_behind).then_some(high_watermark);
        copy.behind.is_some()
    }

    /// Takes the positions to report now, and the partitions that are no longer copied.
    pub async fn take_positions(&mut self) -> (Vec<ReplicaPosition>, Vec<Key>) {
        self.unreported.append(&mut self.syncing);
        let mut positions = Vec::new();
        let mut from_disk = Vec::new();
        for key in std::mem::take(&mut self.unreported) {
            let Some(copy) = self.all.get_mut(&key) else { continue };
            copy.is_receiving = false;
            match copy.partition.next_position(self.leader, Wait::Never) {
                NextPosition::NeedsDisk => from_disk.push((key, copy.partition.clone())),
                next => self.note_position(key, next, &mut positions),
            }
        }

        if !from_disk.is_empty() {
            let leader = self.leader;
            let read = env::blocking(move || {
                from_disk
                    .into_iter()
                    .map(|(key, partition)| (key, partition.next_position(leader, Wait::ForDisk)))
                    .collect::<Vec<_>>()
            });

            for (key, next) in self.results_of(read).await {
                self.note_position(key, next, &mut positions);
            }
        }
        (positions, std::mem::take(&mut self.forgotten))
    }

    /// Takes the acknowledgements for the streamed batches that have become durable since the last call.
    pub fn take_acks(&mut self) -> Vec<PartitionAck> {
        let mut acks = Vec::new();
        self.unacknowledged.retain(|key| {
            let Some(copy) = self.all.get_mut(key).filter(|it| it.is_receiving) else {
                return false;
            };
            let Some(position) = copy.position else { return false };
            let Some(ack) = copy.partition.ack(&position) else {
                self.unreported.insert(*key);
                return false;
            };

            if ack.held > copy.acknowledged {
                copy.acknowledged = ack.held;
                acks.push(PartitionAck::new(&position, ack));
            }
            ack.held < position.offset
        });
        acks
    }

    /// Requests a sync of the unacknowledged batches. None was requested if their topic was relaxed when they arrived.
    pub fn flush_unacknowledged(&self) {
        for copy in self.unacknowledged.iter().filter_map(|key| self.all.get(key)) {
            copy.partition.flush();
        }
    }

    /// Numbers a partition's position and adds it to `positions`. A partition without one goes to the list that it has to wait on.
    fn note_position(
        &mut self,
        key: Key,
        next: NextPosition,
        positions: &mut Vec<ReplicaPosition>,
    ) {
        match next {
            NextPosition::At(mut position) => {
                if let Some(copy) = self.all.get_mut(&key) {
                    if copy.behind.is_some() {
                        position.bytes_max = i32::try_from(self.context.receiving.piece())
                            .unwrap_or(position.bytes_max);
                    }
                    self.serial += 1;
                    position.serial = self.serial;
                    copy.position = Some(position);
                    copy.is_receiving = true;
                    copy.acknowledged = position.offset;
                }
                positions.push(position);
            }
            NextPosition::Syncing => {
                self.syncing.insert(key);
            }
            NextPosition::Later | NextPosition::NeedsDisk => {
                self.postponed.insert(key);
            }
            NextPosition::Gone => self.forget(key),
        }
    }

    /// Appends, truncates or retries for each part of an answer. The appends share a commit.
    pub async fn apply_parts(&mut self, parts: Vec<(ReplicaPart, StreamPosition)>) {
        let bytes: usize =
            parts.iter().flat_map(|(part, _)| &part.outcome).map(|it| it.batches.len()).sum();
        let mut inline: Vec<Arc<Partition>> = Vec::new();
        let mut blocking = BTreeMap::new();

        for (part, streamed) in parts {
            let key = (part.topic_id, part.partition);
            if blocking.contains_key(&key) {
                // An earlier part of this partition has to be copied first.
                for partition in inline.drain(..) {
                    partition.sync_copied();
                }
                self.copy_blocking(std::mem::take(&mut blocking)).await;
            }
            let Some(delivery) = self.admit(part, streamed) else { continue };

            let copied = if bytes > INLINE_BYTES_MAX {
                CopyOutcome::NeedsDisk
            } else {
                delivery.copy(Wait::Never)
            };
            match copied {
                CopyOutcome::NeedsDisk => _ = blocking.insert(key, delivery),
                CopyOutcome::Same => {}
                copied => {
                    self.note_copied(&delivery, copied);
                    inline.push(delivery.partition);
                }
            }
        }

        for partition in &inline {
            partition.sync_copied();
        }
        if !blocking.is_empty() {
            self.copy_blocking(blocking).await;
        }
    }

    /// Pairs a part of an answer with its partition and position. `None` if the part is outdated or carries a fault.
    fn admit(&mut self, part: ReplicaPart, streamed: StreamPosition) -> Option<Delivery> {
        let key = (part.topic_id, part.partition);
        let copy = self.all.get_mut(&key)?;
        let position = copy.position?;
        if !copy.is_receiving || streamed.serial != position.serial {
            return None;
        }

        match part.outcome {
            Ok(records) if streamed.from == position.offset => {
                return Some(Delivery {
                    partition: copy.partition.clone(),
                    position,
                    records,
                    continues: streamed.continues,
                });
            }
            Ok(_) => _ = self.unreported.insert(key),
            // One of the two nodes does not have the newest metadata yet.
            Err(ReplicaFault::NotLeader) => _ = self.postponed.insert(key),
            Err(fault) => {
                tracing::warn!(
                    topic = %copy.partition.id().topic, partition = part.partition, leader = %self.leader, ?fault,
                    "the leader cannot serve this partition; trying again"
                );
                self.postponed.insert(key);
            }
        }
        copy.is_receiving = false;
        None
    }

    /// Copies on a thread that may wait for the disk.
    async fn copy_blocking(&mut self, deliveries: BTreeMap<Key, Delivery>) {
        let copying = env::blocking(move || {
            let done =
                Vec::from_iter(deliveries.into_values().map(|it| (it.copy(Wait::ForDisk), it)));
            for (_, delivery) in &done {
                delivery.partition.sync_copied();
            }
            done
        });
        for (copied, delivery) in self.results_of(copying).await {
            self.note_copied(&delivery, copied);
        }
    }

    /// Waits for blocking work. The result is empty if the runtime is stopping, or if the work has panicked, which stops the node.
    async fn results_of<T: 'static>(&self, work: env::Blocking<Vec<T>>) -> Vec<T> {
        work.await.unwrap_or_else(|error| {
            if error.is_panic() {
                self.context
                    .env
                    .supervisor
                    .fail(format!("cannot copy from node {}: {error}", self.leader));
            }
            Vec::new()
        })
    }

    /// Decides from the result of a copy when the partition reports its next position.
    fn note_copied(&mut self, delivery: &Delivery, copied: CopyOutcome) {
        let key = key_of(&delivery.partition);
        let has_moved = matches!(copied, CopyOutcome::Appended { .. } | CopyOutcome::Moved);
        let is_throttled = has_moved && self.must_wait(key, &delivery.records);
        let Some(copy) = self.all.get_mut(&key) else { return };

        match copied {
            _ if is_throttled => self.throttled.push_back(key),
            CopyOutcome::Appended { end, last_epoch } if delivery.continues => {
                copy.position =
                    Some(ReplicaPosition { offset: end, last_epoch, ..delivery.position });
                self.unacknowledged.insert(key);
                return;
            }
            CopyOutcome::Same => return,
            CopyOutcome::Appended { .. } | CopyOutcome::Moved => _ = self.unreported.insert(key),
            CopyOutcome::Later | CopyOutcome::NeedsDisk => _ = self.postponed.insert(key),
            CopyOutcome::Stopped => {}
        }
        copy.is_receiving = false;
    }
}

fn key_of(partition: &Partition) -> Key {
    (partition.id().topic_id.0, partition.id().index)
}
