//! The partitions that a fetcher copies, and which of their positions have to be named.

use std::collections::VecDeque;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use client::{ReplicaFault, ReplicaFetched, ReplicaPart, ReplicaPlace};
use log::Wait;
use metadata::NodeId;
use records::Offset;
use uuid::Uuid;

use super::Replicator;
use crate::partition::{Copied, Naming, Partition};
use crate::throttle::cost;

/// Answers with more bytes are appended by a thread that may block. Copying and checking a megabyte takes
/// too long for a thread that serves connections.
const INLINE_BYTES_MAX: usize = 64 * 1024;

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
    /// Positions to name when the throttle allows it, in turn.
    throttled: VecDeque<Key>,
    forgotten: Vec<Key>,
    /// Positions that were named while a fetch waited.
    named_meanwhile: BTreeSet<Key>,
    replicator: Arc<Replicator>,
}

#[derive(Debug)]
struct Copy {
    partition: Arc<Partition>,
    /// The position that was named last.
    place: Option<ReplicaPlace>,
    /// It began empty, and has not caught up yet.
    is_new: bool,
    /// While it is throttled: the leader's high watermark in the last answer.
    behind: Option<Offset>,
    /// What the throttle has counted for the next answer.
    paid: u64,
}

/// The size and the high watermark of an answer.
type Piece = (usize, Offset);

impl Copies {
    pub fn new(leader: NodeId, replicator: Arc<Replicator>) -> Copies {
        Copies {
            leader,
            all: HashMap::new(),
            unnamed: BTreeSet::new(),
            syncing: BTreeSet::new(),
            postponed: BTreeSet::new(),
            forgotten: Vec::new(),
            named_meanwhile: BTreeSet::new(),
            throttled: VecDeque::new(),
            replicator,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn is_syncing(&self) -> bool {
        !self.syncing.is_empty()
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
    }

    pub fn name_postponed(&mut self) {
        self.unnamed.append(&mut self.postponed);
    }

    /// Releases the next throttled partitions. Returns the wait until the next release, if any are left.
    pub fn release_throttled(&mut self) -> Option<Duration> {
        let throttle = &self.replicator.receiving;
        while let Some(&key) = self.throttled.front() {
            let now = self.replicator.env.clock.monotonic();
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
    fn must_wait(&mut self, key: Key, (bytes, high_watermark): Piece) -> bool {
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
        let bytes = if is_counted { cost(bytes, end - place.offset, grown) } else { 0 };
        self.replicator.receiving.charge(
            bytes,
            std::mem::take(&mut copy.paid),
            self.replicator.env.clock.monotonic(),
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
            let Some(copy) = self.all.get(&key) else { continue };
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

    /// Keeps positions that were taken for a later fetch.
    pub fn put_back(&mut self, places: Vec<ReplicaPlace>) {
        self.unnamed.extend(places.into_iter().map(|place| (place.topic_id, place.partition)));
    }

    fn note_naming(&mut self, key: Key, naming: Naming, places: &mut Vec<ReplicaPlace>) {
        match naming {
            Naming::At(mut place) => {
                if let Some(copy) = self.all.get_mut(&key) {
                    if copy.behind.is_some() {
                        place.bytes_max = i32::try_from(self.replicator.receiving.piece())
                            .unwrap_or(place.bytes_max);
                    }
                    copy.place = Some(place);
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

    /// Does what the leader's answer demands.
    pub async fn apply(&mut self, answer: ReplicaFetched) {
        let bytes: usize = answer.parts.iter().map(|part| piece_of(part).0).sum();
        let mut from_disk = Vec::new();
        for part in answer.parts {
            let key = (part.topic_id, part.partition);
            let Some(Copy { partition, place: Some(place), .. }) = self.all.get(&key) else {
                continue;
            };
            match &part.outcome {
                Ok(_) if bytes > INLINE_BYTES_MAX => {
                    from_disk.push((key, partition.clone(), *place, part));
                }
                Ok(records) => match partition.copy(place, records, Wait::Never) {
                    Copied::NeedsDisk => from_disk.push((key, partition.clone(), *place, part)),
                    copied => self.note_copied(key, copied, piece_of(&part)),
                },
                Err(fault) => {
                    let (topic, partition) = (&partition.id().topic, partition.id().index);
                    match fault {
                        // One of the two nodes does not have the newest metadata yet.
                        ReplicaFault::NotLeader => {}
                        ReplicaFault::OutOfRange | ReplicaFault::Other(_) => tracing::warn!(
                            %topic, partition, leader = %self.leader, ?fault,
                            "the leader cannot serve this partition; trying again"
                        ),
                    }
                    self.postponed.insert(key);
                }
            }
        }
        if from_disk.is_empty() {
            return;
        }
        let copied = env::blocking(move || {
            let copy = |(key, partition, place, part): (Key, Arc<Partition>, _, ReplicaPart)| {
                let piece = piece_of(&part);
                let copied = part.outcome.map(|it| partition.copy(&place, &it, Wait::ForDisk));
                (key, copied.unwrap_or(Copied::Later), piece)
            };
            from_disk.into_iter().map(copy).collect::<Vec<_>>()
        });

        for (key, copied, piece) in self.results_of(copied).await {
            self.note_copied(key, copied, piece);
        }
    }

    /// Empty if the runtime is stopping, or if the work has panicked, which stops the node.
    async fn results_of<T: 'static>(&self, work: env::Blocking<Vec<T>>) -> Vec<T> {
        work.await.unwrap_or_else(|error| {
            if error.is_panic() {
                self.replicator
                    .env
                    .supervisor
                    .fail(format!("cannot copy from node {}: {error}", self.leader));
            }
            Vec::new()
        })
    }

    fn note_copied(&mut self, key: Key, copied: Copied, piece: Piece) {
        match copied {
            Copied::Moved if self.must_wait(key, piece) => self.throttled.push_back(key),
            Copied::Moved => {
                self.unnamed.insert(key);
            }
            Copied::Later | Copied::NeedsDisk => {
                self.postponed.insert(key);
            }
            Copied::Same | Copied::Stopped => {}
        }
    }
}

fn key_of(partition: &Partition) -> Key {
    (partition.id().topic_id.0, partition.id().index)
}

fn piece_of(part: &ReplicaPart) -> Piece {
    part.outcome
        .as_ref()
        .map_or((0, Offset::ZERO), |records| (records.batches.len(), records.high_watermark))
}
