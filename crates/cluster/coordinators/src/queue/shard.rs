//! One partition of `__share_group_state`: the queues of all groups that hash to it.
//!
//! The topic is not compacted. From time to time the shard writes a checkpoint, which is a snapshot of every
//! queue, and the driver deletes the records before it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use access::{Resource, share};
use records::delivery::{
    Progress, QueueId, QueueState, StateError, StateOperation, StateOutcome, StateRange,
};
use records::{LeaderEpoch, Offset, Timestamp};

use super::anchored;
use super::keyed;
use super::ledger::{Ledger, unfinished};
use super::limits::{
    DIRECT_RANGES_MAX, KEYED_BYTES_MAX, NAME_BYTES_MAX, RANGES_MAX, SHARD_BYTES_MAX,
};
use super::schema::{self, Kind, RANGE_BYTES, SNAPSHOT_BYTES, Value};
use crate::accounts::Accounts;
use crate::effects::record::{CoordinatorRecord, weight};

/// One operation on queues of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateRequest {
    /// The group.
    pub group: Arc<str>,
    /// What to do.
    pub operation: StateOperation,
    /// The queues, each with the number of partitions that its topic has.
    pub queues: Vec<(QueueState, i32)>,
}

/// What the driver has to do after a request.
#[derive(Debug, Default)]
#[must_use = "dropped effects are lost records"]
pub struct StateEffects {
    /// Records to append, in order.
    pub records: Vec<CoordinatorRecord>,
    /// The answer for each queue. It is released once these records and all earlier ones are committed.
    pub outcomes: Vec<StateOutcome>,
    /// If set, this many records at the end of `records` are a checkpoint. Once they are committed, the log before them is not
    /// needed.
    pub checkpoint: Option<usize>,
    /// A queue was not created, because the shard is full or its group has reached its own limit.
    pub has_met_limit: bool,
}

/// A sweep writes a checkpoint only after this many bytes have been written since the last one.
const SWEPT_BYTES_MIN: usize = 16 << 10;

type Key = (Arc<str>, QueueId);

/// The stored state of all queues in one partition.
#[derive(Debug, Default)]
pub struct StateShard {
    queues: BTreeMap<Key, StoredQueue>,
    /// The size of a checkpoint.
    bytes: usize,
    /// The bytes written since the last checkpoint.
    written: usize,
    checkpoint_bytes_min: usize,
    /// The last checkpoint shares a log segment with many records that it has replaced. Only another checkpoint frees that
    /// segment.
    checkpoint_keeps_segment: bool,
    /// Grows with every queue that is created and every record that is replayed.
    sequence: i64,
    /// The source of the ACLs, which say which groups share one limit.
    accounts: Option<Arc<dyn Accounts>>,
    has_met_limit: bool,
}

#[derive(Clone, Debug, Default)]
struct StoredQueue {
    snapshot_epoch: i32,
    state_epoch: i32,
    leader_epoch: LeaderEpoch,
    ledger: Ledger,
}

impl StateShard {
    /// An empty shard that writes at least so many bytes between two checkpoints.
    #[must_use]
    pub fn new(checkpoint_bytes_min: usize) -> StateShard {
        StateShard { checkpoint_bytes_min, ..StateShard::default() }
    }

    /// Enables limits per ACL: all groups that one ACL allows share one part of the shard's capacity.
    #[must_use]
    pub fn with_shares(self, accounts: Arc<dyn Accounts>) -> StateShard {
        StateShard { accounts: Some(accounts), ..self }
    }

    /// Applies the next record of the log. A malformed record is ignored, so the messages that it settled are delivered again.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.sequence += 1;
        self.written += key.len() + value.map_or(0, <[u8]>::len);
        let Ok((kind, group, id)) = schema::decode_key(key) else { return };
        let Ok(value) = value.map(|bytes| Value::decode(kind, id, bytes)).transpose() else {
            return;
        };

        let key = (group.into(), id);
        let before = self.remove(&key);
        let Some(Value { snapshot_epoch, state, .. }) = value else { return };
        let mut stored = match kind {
            Kind::Snapshot => {
                // Updates continue a full snapshot. If a crash has cut those off, the earlier records still have their ranges.
                let is_first_part = state.ranges.len() == RANGES_MAX;
                let kept = before.filter(|it| is_first_part && it.state_epoch == state.state_epoch);
                StoredQueue {
                    snapshot_epoch,
                    state_epoch: state.state_epoch,
                    ..kept.unwrap_or_default()
                }
            }
            // Every update has the start, so a damaged snapshot does not lose the queue.
            Kind::Update => before.unwrap_or_default(),
        };
        stored.absorb(&state);
        self.insert(key, stored);
    }

    /// Carries out a request.
    pub fn handle(&mut self, wall: Timestamp, request: StateRequest) -> StateEffects {
        let mut effects = StateEffects::default();
        for (asked, partitions) in request.queues {
            let key = (request.group.clone(), asked.id);
            let out = &mut effects.records;
            effects.outcomes.push(match request.operation {
                _ if !(1..=NAME_BYTES_MAX).contains(&key.0.len()) => Err(StateError::Invalid),
                StateOperation::Delete => {
                    self.delete(&key, out);
                    self.delete_keyed(&(keyed::name(&key.0, ""), key.1), Offset::MAX, out);
                    Ok(QueueState::of(asked.id))
                }
                _ if !(0..partitions).contains(&asked.id.partition) => {
                    Err(StateError::UnknownPartition)
                }
                StateOperation::Reset => self.reset(key, &asked, partitions, wall, out),
                StateOperation::Open => self.open(&key, &asked, partitions, wall, out),
                StateOperation::Write => self.write(&key, &asked, out),
                StateOperation::Summarize => Ok(match self.queues.get(&key) {
                    Some(stored) => stored.state(asked.id, Vec::new()),
                    None => QueueState::of(asked.id),
                }),
            });
        }

        effects.has_met_limit = std::mem::take(&mut self.has_met_limit);
        self.written += weight(&effects.records);
        if !effects.records.is_empty() && self.has_written(self.checkpoint_bytes_min) {
            self.checkpoint(wall, &mut effects);
        }
        effects
    }

    /// Deletes the queues of topics that do not exist any more, and lets a quiet log shrink.
    pub fn sweep(&mut self, wall: Timestamp, exists: impl Fn([u8; 16]) -> bool) -> StateEffects {
        let mut effects = StateEffects::default();
        let gone: Vec<Key> =
            self.queues.keys().filter(|key| !exists(key.1.topic)).cloned().collect();
        gone.iter().for_each(|key| self.delete(key, &mut effects.records));

        self.written += weight(&effects.records);
        if self.has_written(SWEPT_BYTES_MIN) || self.checkpoint_keeps_segment {
            self.checkpoint(wall, &mut effects);
        }
        effects
    }

    /// Whether a checkpoint would replace at least `bytes_min`, and four times its own size.
    fn has_written(&self, bytes_min: usize) -> bool {
        self.written > bytes_min.max(4 * self.bytes)
    }

    /// Each queue with its name, the leader epoch of its progress, and the offsets that it has not finished.
    pub fn claims(
        &self,
    ) -> impl Iterator<Item = (&Arc<str>, QueueId, LeaderEpoch, impl Iterator<Item = Range<Offset>>)>
    {
        self.queues.iter().map(|((name, id), stored)| {
            (name, *id, stored.leader_epoch, stored.ledger.unfinished())
        })
    }

    /// The first offset that each share group has not finished in each partition.
    pub fn starts(&self) -> impl Iterator<Item = (&str, QueueId, Offset)> {
        let of_groups = self.queues.iter().filter(|((name, _), _)| {
            keyed::may_name_group(name) && anchored::start_of(name).is_none()
        });
        of_groups.filter_map(|((name, id), stored)| {
            Some((&**name, *id, stored.state(*id, Vec::new()).start?))
        })
    }

    fn checkpoint(&mut self, wall: Timestamp, effects: &mut StateEffects) {
        let before = effects.records.len();
        effects.records.extend(self.queues.iter_mut().flat_map(|(key, it)| it.snapshot(key, wall)));
        effects.checkpoint = Some(effects.records.len() - before);

        self.checkpoint_keeps_segment = self.has_written(SWEPT_BYTES_MIN);
        self.written = 0;
    }

    /// Lists the queues of a topic as (name, partition, backlog). `held` gives an offset range for each partition, and the
    /// backlog counts the offsets in it that are not done. A keyed queue counts only the offsets that it has reached, because
    /// most others have other keys.
    pub fn waiting_in(
        &self,
        topic: [u8; 16],
        held: impl Fn(i32) -> Option<Range<Offset>>,
    ) -> impl Iterator<Item = (&Arc<str>, i32, i64)> {
        let of_topic = self.queues.iter().filter(move |(key, _)| key.1.topic == topic);
        of_topic.filter_map(move |((name, id), StoredQueue { ledger, .. })| {
            let mut held = held(id.partition)?;
            if keyed::key_of(name).is_some() {
                held.end = held.end.min(ledger.end());
            }
            Some((name, id.partition, unfinished(ledger.start()?, &ledger.ranges(), held)))
        })
    }

    /// Discards a queue's progress and sets its start to that of `asked`, under a new state epoch. Creates the queue if
    /// necessary. The leader epoch of `asked` says which leader's log the new start refers to.
    fn reset(
        &mut self,
        key: Key,
        asked: &QueueState,
        partitions: i32,
        wall: Timestamp,
        out: &mut Vec<CoordinatorRecord>,
    ) -> StateOutcome {
        if keyed::key_of(&key.0) == Some("")
            && let Some(log_start @ Offset(1..)) = asked.start
        {
            self.delete_keyed(&key, log_start, out);
        }

        self.create(&key, asked, partitions, wall, out)?;
        let before = self.queues.get(&key).ok_or(StateError::Invalid)?;
        let state_epoch = match asked.state_epoch {
            ..0 => before.state_epoch.checked_add(1).unwrap_or(0),
            epoch if epoch < before.state_epoch => return Err(StateError::FencedState),
            epoch => epoch,
        };
        let leader_epoch = before.leader_epoch.max(asked.leader_epoch);
        let mut stored =
            StoredQueue { state_epoch, leader_epoch, ledger: Ledger::default(), ..*before };
        stored.ledger.merge(asked.start, &[]);
        out.extend(stored.snapshot(&key, wall));
        let state = stored.state(asked.id, Vec::new());
        self.insert(key, stored);
        Ok(state)
    }

    /// Returns a queue's whole state to the partition's leader, and fences earlier leaders. Creates the queue if necessary.
    fn open(
        &mut self,
        key: &Key,
        asked: &QueueState,
        partitions: i32,
        wall: Timestamp,
        out: &mut Vec<CoordinatorRecord>,
    ) -> StateOutcome {
        self.create(key, asked, partitions, wall, out)?;
        let fence = QueueState { leader_epoch: asked.leader_epoch, ..QueueState::of(asked.id) };
        self.write(key, &fence, out)?;
        let stored = self.queues.get(key).ok_or(StateError::Invalid)?;
        Ok(stored.state(asked.id, stored.ledger.ranges()))
    }

    /// Merges the progress in `asked` into a stored queue, unless its leader epoch or state epoch is fenced. As in Kafka, a
    /// negative epoch is not checked.
    fn write(
        &mut self,
        key: &Key,
        asked: &QueueState,
        out: &mut Vec<CoordinatorRecord>,
    ) -> StateOutcome {
        let stored = self.queues.get_mut(key).ok_or(StateError::FencedState)?;
        if (LeaderEpoch::ZERO..stored.leader_epoch).contains(&asked.leader_epoch) {
            return Err(StateError::FencedLeader);
        }
        if asked.state_epoch >= 0 && asked.state_epoch != stored.state_epoch {
            return Err(StateError::FencedState);
        }

        let is_anchored = anchored::start_of(&key.0).is_some();
        if !stored.has_room_for(asked, if is_anchored { DIRECT_RANGES_MAX } else { RANGES_MAX }) {
            return Err(StateError::Invalid);
        }

        let id = asked.id;
        if !asked.ranges.is_empty()
            || asked.start > stored.ledger.start()
            || asked.leader_epoch > stored.leader_epoch
        {
            self.bytes -= stored.bytes(key);
            stored.absorb(asked);
            self.bytes += stored.bytes(key);
            out.extend(stored.records(key, Kind::Update, Timestamp::NONE, &asked.ranges));
        }
        Ok(stored.state(id, Vec::new()))
    }

    /// Creates a missing queue, together with the other partitions of a topic that is new to the group. A
    /// partition that the topic gets later starts at its beginning, so the group misses none of its records.
    /// So does a keyed queue.
    fn create(
        &mut self,
        key: &Key,
        asked: &QueueState,
        partitions: i32,
        wall: Timestamp,
        out: &mut Vec<CoordinatorRecord>,
    ) -> Result<(), StateError> {
        if self.queues.contains_key(key) {
            return Ok(());
        }

        let sibling = |partition| (key.0.clone(), QueueId { partition, ..key.1 });
        let is_keyed = keyed::key_of(&key.0).is_some();
        let (numbers, start) = match self.queues.range(sibling(0)..sibling(i32::MAX)).next() {
            None if !is_keyed => (0..partitions, None),
            _ => (key.1.partition..key.1.partition + 1, Some(Offset::ZERO)),
        };

        // The epoch differs from those of a deleted queue of this name, which a leader may still run.
        self.sequence += 1;
        let unused = wall.0.wrapping_add(self.sequence).wrapping_mul(1_021).rem_euclid(1 << 30);
        let state_epoch = match asked.state_epoch {
            ..0 => i32::try_from(unused).unwrap_or(0),
            epoch => epoch,
        };
        let mut blank = StoredQueue { state_epoch, ..StoredQueue::default() };
        blank.ledger.merge(start, &[]);

        // A group deletes old keyed queues through its mark, the queue with the empty key. So a mark gets the higher limit.
        let has_key = keyed::key_of(&key.0).is_some_and(|key| !key.is_empty());
        let bytes_max = if has_key { KEYED_BYTES_MAX } else { SHARD_BYTES_MAX };
        if !self.has_room(&key.0, numbers.len() * blank.bytes(key), bytes_max) {
            self.has_met_limit = true;
            return Err(StateError::Invalid);
        }

        for key in numbers.map(sibling) {
            let mut stored = blank.clone();
            out.extend(stored.snapshot(&key, wall));
            self.insert(key, stored);
        }
        Ok(())
    }

    /// Whether the queue `name` may add `more` bytes to the shard. Near `bytes_max`, the groups that one ACL allows get only a
    /// part of the capacity.
    fn has_room(&self, name: &str, more: usize, bytes_max: usize) -> bool {
        if share::admits((self.bytes, bytes_max), more, || self.bytes) {
            return true;
        }

        let policy = self.accounts.as_ref().map(|it| it.policy());
        let group = keyed::group_of(name);
        let resource = Resource::group(group);
        let Some(acls) = policy.as_ref().map(|it| it.acls()).filter(|it| it.cover(resource)) else {
            return self.bytes + more <= bytes_max;
        };

        // The limit also applies to a group that has an ACL of its own, because it can have very many keyed queues.
        let scope = acls.scope(resource);
        let prefix = scope.unwrap_or(group);
        let first = (Arc::from(prefix), QueueId { topic: [0; 16], partition: i32::MIN });
        let with_prefix =
            self.queues.range(first..).take_while(|((queue, _), _)| queue.starts_with(prefix));
        let in_scope = with_prefix
            .filter(|((queue, _), _)| scope.is_some() || keyed::group_of(queue) == group);
        share::admits((self.bytes, bytes_max), more, || {
            in_scope.map(|(key, it)| it.bytes(key)).sum()
        })
    }

    /// Deletes a group's keyed queues on one partition whose progress ends below `below`. `mark` is its queue with the empty key.
    fn delete_keyed(&mut self, mark: &Key, below: Offset, out: &mut Vec<CoordinatorRecord>) {
        let of_group = self.queues.range(mark..).take_while(|(key, _)| key.0.starts_with(&*mark.0));
        let gone = of_group.filter(|(key, it)| key.1 == mark.1 && it.ledger.end() < below);
        for key in gone.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.delete(&key, out);
        }
    }

    fn delete(&mut self, key: &Key, out: &mut Vec<CoordinatorRecord>) {
        if self.remove(key).is_some() {
            out.push(CoordinatorRecord {
                key: schema::key(Kind::Snapshot, &key.0, key.1),
                value: None,
            });
        }
    }

    fn insert(&mut self, key: Key, stored: StoredQueue) {
        self.remove(&key);
        self.bytes += stored.bytes(&key);
        self.queues.insert(key, stored);
    }

    fn remove(&mut self, key: &Key) -> Option<StoredQueue> {
        let stored = self.queues.remove(key)?;
        self.bytes -= stored.bytes(key);
        Some(stored)
    }
}

impl StoredQueue {
    fn absorb(&mut self, change: &QueueState) {
        self.leader_epoch = self.leader_epoch.max(change.leader_epoch);
        self.ledger.merge(change.start, &change.ranges);
    }

    /// Whether the queue's state has at most `entries_max` entries after `change`. Each range is an entry, and so is each hold: the lease
    /// or the retry delay of a range. Also refuses ranges that are out of order, because each of them could touch every stored range.
    fn has_room_for(&self, change: &QueueState, entries_max: usize) -> bool {
        let ranges = &change.ranges;
        let has_hold = |progress: &Progress| matches!(progress, Progress::Failed(_, Some(_hold)));
        let holds = ranges.iter().filter(|range| has_hold(&range.progress));
        if ranges.len() + holds.count() > entries_max
            || !ranges.is_sorted_by(|a, b| a.offsets.end <= b.offsets.start)
        {
            return false;
        }

        // Every range of the result begins at one of the two ends of these ranges, and may have a hold. If even that many entries fit, no
        // trial merge is needed.
        let entries_per_range_max = 4;
        if entries_per_range_max * (self.ledger.len() + ranges.len()) <= entries_max {
            return true;
        }

        let mut merged = self.ledger.clone();
        merged.merge(change.start, ranges);
        merged.len() <= entries_max
    }

    fn bytes(&self, key: &Key) -> usize {
        SNAPSHOT_BYTES + key.0.len() + RANGE_BYTES * self.ledger.len()
    }

    fn state(&self, id: QueueId, ranges: Vec<StateRange>) -> QueueState {
        let StoredQueue { state_epoch, leader_epoch, .. } = *self;
        let done = i32::try_from(self.ledger.done()).unwrap_or(i32::MAX);
        QueueState { id, state_epoch, leader_epoch, start: self.ledger.start(), done, ranges }
    }

    fn snapshot(&mut self, key: &Key, written: Timestamp) -> Vec<CoordinatorRecord> {
        self.snapshot_epoch = self.snapshot_epoch.wrapping_add(1);
        self.records(key, Kind::Snapshot, written, &self.ledger.ranges())
    }

    /// Encodes `ranges` as one record of kind `first`, followed by updates for the ranges that do not fit into it.
    fn records(
        &self,
        key: &Key,
        first: Kind,
        written: Timestamp,
        ranges: &[StateRange],
    ) -> Vec<CoordinatorRecord> {
        let parts = ranges.chunks(RANGES_MAX).chain(ranges.is_empty().then_some(ranges));
        let record = |(part, kind): (&[StateRange], Kind)| {
            let state = self.state(key.1, part.to_vec());
            Value { snapshot_epoch: self.snapshot_epoch, written, state }.record(kind, &key.0)
        };
        parts.zip([first].into_iter().chain(std::iter::repeat(Kind::Update))).map(record).collect()
    }
}
