//! The partitions that a fetcher copies, and which of their positions have to be named or acknowledged.

use std::collections::VecDeque;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use client::{ReplicaFault, ReplicaFetched, ReplicaPart, ReplicaPlace, ReplicaRecords};
use env::clock::Deadline;
use log::Wait;
use metadata::NodeId;
use records::Offset;
use uuid::Uuid;

use super::frames::{PartitionAck, Streamed};
use crate::partition::context::Context;
use crate::partition::{Copied, Naming, Partition};
use crate::throttle::cost;

/// Answers with more bytes are appended by a thread that may block. Copying and checking a megabyte takes
/// too long for a thread that serves connections.
const INLINE_BYTES_MAX: usize = 256 * 1024;
/// How long to wait before a position is named again after something failed.
pub(super) const RETRY_AFTER: Duration = Duration::from_millis(100);

type Key = (Uuid, i32);

/// The partitions that a fetcher copies.
#[derive(Debug)]
pub(super) struct Copies {
    leader: NodeId,
    all: HashMap<Key, Copy>,
    /// Positions to name.
    unnamed: BTreeSet<Key>,
    /// Positions to name once they are held.
    syncing: BTreeSet<Key>,
    /// Positions to name after a moment, because something failed.
    postponed: BTreeSet<Key>,
    retry_at: Option<Deadline>,
    /// Positions to name when the throttle allows it, in turn.
    throttled: VecDeque<Key>,
    forgotten: Vec<Key>,
    /// Positions that were named while a fetch waited.
    named_meanwhile: BTreeSet<Key>,
    /// Partitions with streamed batches that are not acknowledged yet.
    unacknowledged: BTreeSet<Key>,
    /// That of the position that was named last.
    serial: u64,
    context: Arc<Context>,
}

#[derive(Debug)]
struct Copy {
    partition: Arc<Partition>,
    /// The position that was named last, moved past the batches that were streamed since.
    place: Option<ReplicaPlace>,
    /// A stream's answers to that position still apply.
    is_receiving: bool,
    /// The leader knows that everything below this offset is held.
    acknowledged: Offset,
    /// It began empty, and has not caught up yet.
    is_new: bool,
    /// While it is throttled: the leader's high watermark in the last answer.
    behind: Option<Offset>,
    /// What the throttle has counted for the next answer.
    paid: u64,
}

/// What the leader has sent for one partition.
struct Delivery {
    partition: Arc<Partition>,
    place: ReplicaPlace,
    records: ReplicaRecords,
    continues: bool,
}

impl Delivery {
    fn copy(&self, wait: Wait) -> Copied {
        self.partition.copy(&self.place, &self.records, wait)
    }
}

impl Copies {
    pub fn new(leader: NodeId, context: Arc<Context>) -> Copies {
        Copies {
            leader,
            all: HashMap::new(),
            unnamed: BTreeSet::new(),
            syncing: BTreeSet::new(),
            postponed: BTreeSet::new(),
            retry_at: None,
            forgotten: Vec::new(),
            named_meanwhile: BTreeSet::new(),
            unacknowledged: BTreeSet::new(),
            serial: 0,
            throttled: VecDeque::new(),
            context,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn is_syncing(&self) -> bool {
        !self.syncing.is_empty()
    }

    pub fn has_unnamed(&self) -> bool {
        !self.unnamed.is_empty()
    }

    pub fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Takes over partitions that changed.
    pub fn notice(&mut self, changed: Vec<Arc<Partition>>) {
        for partition in changed {
            let key = key_of(&partition);
            if partition.follows(self.leader) {
                self.unnamed.insert(key);
                self.all.entry(key).or_insert(Copy {
                    partition,
                    place: None,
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
        for list in [&mut self.unnamed, &mut self.syncing, &mut self.postponed] {
            list.remove(&key);
        }
        if self.all.remove(&key).is_some_and(|copy| copy.place.is_some()) {
            self.forgotten.push(key);
        }
    }

    /// A new session begins.
    pub fn name_all(&mut self) {
        self.unnamed = self.all.keys().copied().collect();
        self.syncing.clear();
        self.postponed.clear();
        self.forgotten.clear();
        self.named_meanwhile.clear();
        self.throttled.clear();
        self.unacknowledged.clear();
    }

    /// Releases the postponed positions once their time has come.
    pub fn release_postponed(&mut self) {
        if self.postponed.is_empty() {
            self.retry_at = None;
        } else if self.retry_at.get_or_insert_with(|| Deadline::after(RETRY_AFTER)).has_passed() {
            self.unnamed.append(&mut self.postponed);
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
                // In advance, or all would go on at once.
                let piece = throttle.piece();
                throttle.charge(piece, std::mem::replace(&mut copy.paid, piece), now);
                self.unnamed.insert(key);
            }
        }
        None
    }

    /// Counts an answer that was appended. Returns whether the next one has to wait for the throttle.
    fn must_wait(&mut self, key: Key, records: &ReplicaRecords) -> bool {
        let high_watermark = records.high_watermark;
        let Some(copy @ &mut Copy { place: Some(place), .. }) = self.all.get_mut(&key) else {
            return false;
        };

        copy.is_new |= place.offset == place.log_start;
        if !copy.is_new && copy.paid == 0 && !copy.partition.receives_throttled(false) {
            return false;
        }

        let end = copy.partition.open_log().map_or(place.offset, |log| log.log_end());
        let is_throttled = copy.partition.receives_throttled(copy.is_new);
        let grown = copy.behind.map_or(0, |known| high_watermark - known);
        let is_counted = is_throttled && (copy.behind.is_some() || end < high_watermark);
        let bytes =
            if is_counted { cost(records.batches.len(), end - place.offset, grown) } else { 0 };
        self.context.receiving.charge(
            bytes,
            std::mem::take(&mut copy.paid),
            self.context.env.clock.monotonic(),
        );
        copy.is_new &= end < high_watermark;
        copy.behind = Some(high_watermark).filter(|_| is_throttled && end < high_watermark);
        copy.behind.is_some()
    }

    /// The positions to name now, and the partitions that left.
    pub async fn take_places(&mut self) -> (Vec<ReplicaPlace>, Vec<Key>) {
        self.unnamed.append(&mut self.syncing);
        let mut places = Vec::new();
        let mut from_disk = Vec::new();
        for key in std::mem::take(&mut self.unnamed) {
            let Some(copy) = self.all.get_mut(&key) else { continue };
            copy.is_receiving = false;
            match copy.partition.name_place(self.leader, Wait::Never) {
                Naming::NeedsDisk => from_disk.push((key, copy.partition.clone())),
                naming => self.note_naming(key, naming, &mut places),
            }
        }

        if !from_disk.is_empty() {
            let leader = self.leader;
            let read = env::blocking(move || {
                let name = |(key, partition): (Key, Arc<Partition>)| {
                    (key, partition.name_place(leader, Wait::ForDisk))
                };
                from_disk.into_iter().map(name).collect::<Vec<_>>()
            });

            for (key, naming) in self.results_of(read).await {
                self.note_naming(key, naming, &mut places);
            }
        }
        (places, std::mem::take(&mut self.forgotten))
    }

    /// What has become durable of the streamed batches.
    pub fn take_acks(&mut self) -> Vec<PartitionAck> {
        let mut acks = Vec::new();
        self.unacknowledged.retain(|key| {
            let Some(copy) = self.all.get_mut(key).filter(|it| it.is_receiving) else {
                return false;
            };
            let Some(place) = copy.place else { return false };
            let Some(ack) = copy.partition.ack(&place) else {
                self.unnamed.insert(*key);
                return false;
            };

            if ack.held > copy.acknowledged {
                copy.acknowledged = ack.held;
                acks.push(PartitionAck::new(&place, ack));
            }
            ack.held < place.offset
        });
        acks
    }

    /// Requests a sync of those batches. Nobody has if their topic was relaxed when they arrived.
    pub fn flush_unacknowledged(&self) {
        self.unacknowledged
            .iter()
            .filter_map(|key| self.all.get(key))
            .for_each(|copy| copy.partition.flush());
    }

    /// Keeps positions that were taken for a later fetch.
    pub fn put_back(&mut self, places: Vec<ReplicaPlace>) {
        self.unnamed.extend(places.into_iter().map(|place| (place.topic_id, place.partition)));
    }

    fn note_naming(&mut self, key: Key, naming: Naming, places: &mut Vec<ReplicaPlace>) {
        match naming {
            Naming::At(mut place) => {
                if let Some(copy) = self.all.get_mut(&key) {
                    if copy.behind.is_some() {
                        place.bytes_max = i32::try_from(self.context.receiving.piece())
                            .unwrap_or(place.bytes_max);
                    }
                    self.serial += 1;
                    place.serial = self.serial;
                    copy.place = Some(place);
                    copy.is_receiving = true;
                    copy.acknowledged = place.offset;
                }
                places.push(place);
            }
            Naming::Syncing => {
                self.syncing.insert(key);
            }
            Naming::Later | Naming::NeedsDisk => {
                self.postponed.insert(key);
            }
            Naming::Gone => self.forget(key),
        }
    }

    /// Notes positions that go over the second connection.
    pub fn name_meanwhile(&mut self, places: &[ReplicaPlace]) {
        self.named_meanwhile.extend(places.iter().map(|place| (place.topic_id, place.partition)));
    }

    /// Applies the answer to the fetch that has waited. If a position was named meanwhile, a divergence may be that of
    /// the earlier one. The leader is then asked again.
    pub async fn apply_awaited(&mut self, mut answer: ReplicaFetched) {
        let named_meanwhile = std::mem::take(&mut self.named_meanwhile);
        let outdated = answer.parts.extract_if(.., |part| {
            part.outcome.as_ref().is_ok_and(|records| records.diverging.is_some())
                && named_meanwhile.contains(&(part.topic_id, part.partition))
        });
        self.unnamed.extend(outdated.map(|part| (part.topic_id, part.partition)));

        self.apply(answer).await;
    }

    /// Applies the answer to a fetch.
    pub async fn apply(&mut self, answer: ReplicaFetched) {
        self.apply_parts(answer.parts.into_iter().map(|part| (part, None)).collect()).await;
    }

    /// Appends, truncates or retries for each part of an answer. The appends share a commit.
    pub async fn apply_parts(&mut self, parts: Vec<(ReplicaPart, Option<Streamed>)>) {
        let bytes: usize =
            parts.iter().flat_map(|(part, _)| &part.outcome).map(|it| it.batches.len()).sum();
        let mut inline: Vec<Arc<Partition>> = Vec::new();
        let mut blocking = BTreeMap::new();

        for (part, streamed) in parts {
            let key = (part.topic_id, part.partition);
            if blocking.contains_key(&key) {
                inline.drain(..).for_each(|partition| partition.sync_copied());
                self.copy_blocking(std::mem::take(&mut blocking)).await;
            }
            let Some(delivery) = self.admit(part, streamed) else { continue };

            match if bytes > INLINE_BYTES_MAX {
                Copied::NeedsDisk
            } else {
                delivery.copy(Wait::Never)
            } {
                Copied::NeedsDisk => _ = blocking.insert(key, delivery),
                Copied::Same => {}
                copied => {
                    self.note_copied(&delivery, copied);
                    inline.push(delivery.partition);
                }
            }
        }

        inline.iter().for_each(|partition| partition.sync_copied());
        if !blocking.is_empty() {
            self.copy_blocking(blocking).await;
        }
    }

    /// Returns `None` for a part that is outdated, or reports a fault.
    fn admit(&mut self, part: ReplicaPart, streamed: Option<Streamed>) -> Option<Delivery> {
        let key = (part.topic_id, part.partition);
        let copy = self.all.get_mut(&key)?;
        let place = copy.place?;
        if streamed.is_some_and(|it| !copy.is_receiving || it.serial != place.serial) {
            return None;
        }

        match part.outcome {
            Ok(records) if streamed.is_none_or(|it| it.from == place.offset) => {
                let continues = streamed.is_some_and(|it| it.continues);
                return Some(Delivery {
                    partition: copy.partition.clone(),
                    place,
                    records,
                    continues,
                });
            }
            Ok(_) => _ = self.unnamed.insert(key),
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

    async fn copy_blocking(&mut self, deliveries: BTreeMap<Key, Delivery>) {
        let copying = env::blocking(move || {
            let done =
                Vec::from_iter(deliveries.into_values().map(|it| (it.copy(Wait::ForDisk), it)));
            done.iter().for_each(|(_, delivery)| delivery.partition.sync_copied());
            done
        });
        for (copied, delivery) in self.results_of(copying).await {
            self.note_copied(&delivery, copied);
        }
    }

    /// Empty if the runtime is stopping, or if the work has panicked, which stops the node.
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

    fn note_copied(&mut self, delivery: &Delivery, copied: Copied) {
        let key = key_of(&delivery.partition);
        let has_moved = matches!(copied, Copied::Appended { .. } | Copied::Moved);
        let is_throttled = has_moved && self.must_wait(key, &delivery.records);
        let Some(copy) = self.all.get_mut(&key) else { return };

        match copied {
            _ if is_throttled => self.throttled.push_back(key),
            Copied::Appended { end, last_epoch } if delivery.continues => {
                copy.place = Some(ReplicaPlace { offset: end, last_epoch, ..delivery.place });
                self.unacknowledged.insert(key);
                return;
            }
            Copied::Same => return,
            Copied::Appended { .. } | Copied::Moved => _ = self.unnamed.insert(key),
            Copied::Later | Copied::NeedsDisk => _ = self.postponed.insert(key),
            Copied::Stopped => {}
        }
        copy.is_receiving = false;
    }
}

fn key_of(partition: &Partition) -> Key {
    (partition.id().topic_id.0, partition.id().index)
}
