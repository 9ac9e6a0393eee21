//! One partition of `__share_group_state`: the queues of all groups that hash to it.
//!
//! The topic is not compacted. From time to time the shard writes a checkpoint, which is a snapshot
//! of every queue, and the driver deletes the records before it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use access::{Resource, share};
use records::delivery::{
    DeadLetterAttempt, QueueId, QueueState, RecordDeliveryState, StateError, StateOperation,
    StateOutcome, StateRange,
};
use records::{LeaderEpoch, Offset, Timestamp};

use super::anchored;
use super::keyed;
use super::limits::{
    DIRECT_RANGES_MAX, KEYED_BYTES_MAX, NAME_BYTES_MAX, RANGES_MAX, SHARD_BYTES_MAX,
};
use super::progress::{ProgressRanges, count_unfinished};
use super::schema::{self, RANGE_BYTES, SNAPSHOT_BYTES, StateRecordType, StateRecordValue};
use crate::accounts::Accounts;
use crate::effects::record::{CoordinatorRecord, records_size};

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
    /// The answer for each queue. It is released once these records and all earlier ones are
    /// committed.
    pub outcomes: Vec<StateOutcome>,
    /// If set, this many records at the end of `records` are a checkpoint. Once they are committed,
    /// the log before them is not needed.
    pub checkpoint: Option<usize>,
    /// A queue was not created, because the shard is full or its group has reached its own limit.
    pub has_met_limit: bool,
}

/// A sweep writes a checkpoint only after this many bytes have been written since the last one.
const SWEPT_BYTES_MIN: usize = 16 << 10;

type QueueKey = (Arc<str>, QueueId);

/// The stored state of all queues in one partition.
#[derive(Debug, Default)]
pub struct ShareStateShard {
    queues: BTreeMap<QueueKey, StoredQueue>,
    /// The size of a checkpoint.
    checkpoint_bytes: usize,
    /// The bytes written since the last checkpoint.
    bytes_since_checkpoint: usize,
    checkpoint_bytes_min: usize,
    /// The last checkpoint shares a log segment with many records that it has replaced. Only
    /// another checkpoint frees that segment.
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
    progress: ProgressRanges,
    /// It ends with the last dead record.
    dead_letter_attempt: Option<DeadLetterAttempt>,
}

impl ShareStateShard {
    /// An empty shard that writes at least so many bytes between two checkpoints.
    #[must_use]
    pub fn new(checkpoint_bytes_min: usize) -> ShareStateShard {
        ShareStateShard {
            checkpoint_bytes_min,
            ..ShareStateShard::default()
        }
    }

    /// Enables limits per ACL: all groups that one ACL allows share one part of the shard's
    /// capacity.
    #[must_use]
    pub fn with_acl_limits(self, accounts: Arc<dyn Accounts>) -> ShareStateShard {
        ShareStateShard {
            accounts: Some(accounts),
            ..self
        }
    }

    /// Applies the next record of `__share_group_state` while the shard loads. A malformed record
    /// is ignored, so the messages that it acknowledged are delivered again.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.sequence += 1;
        self.bytes_since_checkpoint += key.len() + value.map_or(0, <[u8]>::len);
        let Ok((kind, group, id)) = schema::decode_key(key) else {
            return;
        };
        let Ok(value) = value
            .map(|bytes| StateRecordValue::decode(kind, id, bytes))
            .transpose()
        else {
            return;
        };

        let key = (group.into(), id);
        let previous = self.remove(&key);
        let Some(StateRecordValue {
            snapshot_epoch,
            state,
            ..
        }) = value
        else {
            return;
        };
        let mut stored = match kind {
            StateRecordType::Snapshot => {
                // A snapshot with `RANGES_MAX` ranges is continued by update records. A crash may
                // have lost those, so keep the ranges from the earlier records.
                let is_first_part = state.ranges.len() == RANGES_MAX;
                let retained = previous
                    .filter(|queue| is_first_part && queue.state_epoch == state.state_epoch);
                StoredQueue {
                    snapshot_epoch,
                    state_epoch: state.state_epoch,
                    ..retained.unwrap_or_default()
                }
            }
            // Every update has the start, so a damaged snapshot does not lose the queue.
            StateRecordType::Update => previous.unwrap_or_default(),
        };
        stored.apply_change(&state);
        self.insert(key, stored);
    }

    /// Applies one operation to the stored delivery state of each requested partition of a share
    /// group. Returns an outcome for each, and the records to append, which end with a checkpoint
    /// if one is due.
    pub fn handle(&mut self, wall_time: Timestamp, request: StateRequest) -> StateEffects {
        let mut effects = StateEffects::default();
        for (requested, partition_count) in request.queues {
            let key = (request.group.clone(), requested.id);
            let records = &mut effects.records;
            effects.outcomes.push(match request.operation {
                _ if !(1..=NAME_BYTES_MAX).contains(&key.0.len()) => Err(StateError::Invalid),
                StateOperation::Delete => {
                    self.delete(&key, records);
                    // Also delete the group's per-key queues on this partition.
                    self.delete_keyed_queues(
                        &(keyed::queue_name(&key.0, ""), key.1),
                        Offset::MAX,
                        records,
                    );
                    Ok(QueueState::empty(requested.id))
                }
                _ if !(0..partition_count).contains(&requested.id.partition) => {
                    Err(StateError::UnknownPartition)
                }
                StateOperation::Reset => {
                    self.reset(key, &requested, partition_count, wall_time, records)
                }
                StateOperation::Open => {
                    self.open(&key, &requested, partition_count, wall_time, records)
                }
                StateOperation::Write => self.write(&key, &requested, records),
                StateOperation::Summarize => Ok(match self.queues.get(&key) {
                    Some(stored) => stored.to_state(requested.id, Vec::new()),
                    None => QueueState::empty(requested.id),
                }),
            });
        }

        effects.has_met_limit = std::mem::take(&mut self.has_met_limit);
        self.bytes_since_checkpoint += records_size(&effects.records);
        if !effects.records.is_empty() && self.is_checkpoint_due(self.checkpoint_bytes_min) {
            self.write_checkpoint(wall_time, &mut effects);
        }
        effects
    }

    /// Deletes the share state of topics that no longer exist. May also write a checkpoint: a
    /// snapshot of all state, after which the log before it can be deleted. The threshold is lower
    /// than for requests, so that a quiet log can shrink.
    pub fn sweep(
        &mut self,
        wall_time: Timestamp,
        topic_exists: impl Fn([u8; 16]) -> bool,
    ) -> StateEffects {
        let mut effects = StateEffects::default();
        let deleted: Vec<QueueKey> = self
            .queues
            .keys()
            .filter(|key| !topic_exists(key.1.topic))
            .cloned()
            .collect();
        deleted
            .iter()
            .for_each(|key| self.delete(key, &mut effects.records));

        self.bytes_since_checkpoint += records_size(&effects.records);
        // The last checkpoint may share a segment with many records that it has replaced. Only
        // another checkpoint frees that segment.
        if self.is_checkpoint_due(SWEPT_BYTES_MIN) || self.checkpoint_keeps_segment {
            self.write_checkpoint(wall_time, &mut effects);
        }
        effects
    }

    /// Whether a checkpoint would replace at least `bytes_min`, and four times its own size.
    fn is_checkpoint_due(&self, bytes_min: usize) -> bool {
        self.bytes_since_checkpoint > bytes_min.max(4 * self.checkpoint_bytes)
    }

    /// Each queue (a group's delivery state for one partition) with its name, the leader epoch of
    /// its progress, and the offsets that it has not finished.
    pub fn unfinished_offsets(
        &self,
    ) -> impl Iterator<
        Item = (
            &Arc<str>,
            QueueId,
            LeaderEpoch,
            impl Iterator<Item = Range<Offset>>,
        ),
    > {
        self.queues.iter().map(|((name, id), stored)| {
            (
                name,
                *id,
                stored.leader_epoch,
                stored.progress.unfinished_ranges(),
            )
        })
    }

    /// The first offset that each share group has not finished in each partition. Leaves out
    /// per-key queues and anchored queues, whose names are no group ids.
    pub fn start_offsets(&self) -> impl Iterator<Item = (&str, QueueId, Offset)> {
        let of_groups = self.queues.iter().filter(|((name, _), _)| {
            keyed::is_valid_group_id(name) && anchored::start_offset_of(name).is_none()
        });
        of_groups.filter_map(|((name, id), stored)| {
            Some((&**name, *id, stored.to_state(*id, Vec::new()).start?))
        })
    }

    /// Writes a checkpoint: appends a snapshot of every share partition (queue) to `effects`, so
    /// that the log before them can be deleted.
    fn write_checkpoint(&mut self, wall_time: Timestamp, effects: &mut StateEffects) {
        let records_before = effects.records.len();
        effects.records.extend(
            self.queues
                .iter_mut()
                .flat_map(|(key, queue)| queue.snapshot(key, wall_time)),
        );
        effects.checkpoint = Some(effects.records.len() - records_before);

        // If much was written since the last checkpoint, this one shares its segment with many
        // obsolete records. Then the next sweep writes another.
        self.checkpoint_keeps_segment = self.is_checkpoint_due(SWEPT_BYTES_MIN);
        self.bytes_since_checkpoint = 0;
    }

    /// Lists the queues of a topic as (name, partition, backlog). `log_range` gives the offsets
    /// that the log of a partition has, and the backlog counts those that are not done. A keyed
    /// queue, which reads only the records with one key, counts only the offsets that it has
    /// reached.
    pub fn backlogs(
        &self,
        topic: [u8; 16],
        log_range: impl Fn(i32) -> Option<Range<Offset>>,
    ) -> impl Iterator<Item = (&Arc<str>, i32, i64)> {
        let of_topic = self
            .queues
            .iter()
            .filter(move |(key, _)| key.1.topic == topic);
        of_topic.filter_map(move |((name, id), StoredQueue { progress, .. })| {
            let mut log_range = log_range(id.partition)?;
            if keyed::key_of(name).is_some() {
                log_range.end = log_range.end.min(progress.end());
            }
            Some((
                name,
                id.partition,
                count_unfinished(progress.start()?, &progress.ranges(), log_range),
            ))
        })
    }

    /// Discards the stored delivery state of a queue (a group's share partition), and sets its
    /// start offset to the `requested` one, under a new state epoch. Creates the queue if
    /// necessary. The requested leader epoch says which leader's log the new start refers to.
    fn reset(
        &mut self,
        key: QueueKey,
        requested: &QueueState,
        partition_count: i32,
        wall_time: Timestamp,
        records: &mut Vec<CoordinatorRecord>,
    ) -> StateOutcome {
        // A group can have one queue for each record key. Its queue with the empty key tracks the
        // start of the log. The per-key queues that end before that start are obsolete.
        if keyed::key_of(&key.0) == Some("")
            && let Some(log_start @ Offset(1..)) = requested.start
        {
            self.delete_keyed_queues(&key, log_start, records);
        }

        self.create_if_missing(&key, requested, partition_count, wall_time, records)?;
        let current = self.queues.get(&key).ok_or(StateError::Invalid)?;
        let state_epoch = match requested.state_epoch {
            // A negative epoch asks for the next one.
            ..0 => current.state_epoch.checked_add(1).unwrap_or(0),
            epoch if epoch < current.state_epoch => return Err(StateError::FencedState),
            epoch => epoch,
        };
        let leader_epoch = current.leader_epoch.max(requested.leader_epoch);
        let mut stored = StoredQueue {
            state_epoch,
            leader_epoch,
            progress: ProgressRanges::default(),
            dead_letter_attempt: None,
            ..*current
        };
        stored.progress.merge(requested.start, &[]);
        records.extend(stored.snapshot(&key, wall_time));
        let state = stored.to_state(requested.id, Vec::new());
        self.insert(key, stored);
        Ok(state)
    }

    /// Returns the whole delivery state of a queue (a group's share partition) to the partition's
    /// leader. Fences earlier leaders by storing the new leader epoch. Creates the queue if
    /// necessary.
    fn open(
        &mut self,
        key: &QueueKey,
        requested: &QueueState,
        partition_count: i32,
        wall_time: Timestamp,
        records: &mut Vec<CoordinatorRecord>,
    ) -> StateOutcome {
        self.create_if_missing(key, requested, partition_count, wall_time, records)?;
        let fence = QueueState {
            leader_epoch: requested.leader_epoch,
            ..QueueState::empty(requested.id)
        };
        self.write(key, &fence, records)?;
        let stored = self.queues.get(key).ok_or(StateError::Invalid)?;
        Ok(stored.to_state(requested.id, stored.progress.ranges()))
    }

    /// Merges the `requested` progress into a queue's stored delivery state, unless its leader
    /// epoch or state epoch is fenced. As in Kafka, a negative epoch is not checked. Writes a
    /// record only if there is something new.
    fn write(
        &mut self,
        key: &QueueKey,
        requested: &QueueState,
        records: &mut Vec<CoordinatorRecord>,
    ) -> StateOutcome {
        let stored = self.queues.get_mut(key).ok_or(StateError::FencedState)?;
        if (LeaderEpoch::ZERO..stored.leader_epoch).contains(&requested.leader_epoch) {
            return Err(StateError::FencedLeader);
        }
        if requested.state_epoch >= 0 && requested.state_epoch != stored.state_epoch {
            return Err(StateError::FencedState);
        }

        // A queue whose name contains its start offset (an anchored queue) may have more ranges.
        let is_anchored = anchored::start_offset_of(&key.0).is_some();
        if !stored.has_capacity_for(
            requested,
            if is_anchored {
                DIRECT_RANGES_MAX
            } else {
                RANGES_MAX
            },
        ) {
            return Err(StateError::Invalid);
        }

        let id = requested.id;
        if !requested.ranges.is_empty()
            || requested.start > stored.progress.start()
            || requested.leader_epoch > stored.leader_epoch
            || requested
                .dead_letter_attempt
                .is_some_and(|attempt| Some(attempt) != stored.dead_letter_attempt)
        {
            self.checkpoint_bytes -= stored.snapshot_size(key);
            stored.apply_change(requested);
            self.checkpoint_bytes += stored.snapshot_size(key);
            records.extend(stored.to_records(
                key,
                StateRecordType::Update,
                Timestamp::NONE,
                &requested.ranges,
            ));
        }
        Ok(stored.to_state(id, Vec::new()))
    }

    /// Creates the delivery state of a group for a partition if it is missing, together with the
    /// other partitions of a topic that is new to the group. A partition that the topic gets later
    /// starts at its beginning, so the group misses none of its records. So does a keyed queue,
    /// which reads only the records with one key.
    fn create_if_missing(
        &mut self,
        key: &QueueKey,
        requested: &QueueState,
        partition_count: i32,
        wall_time: Timestamp,
        records: &mut Vec<CoordinatorRecord>,
    ) -> Result<(), StateError> {
        if self.queues.contains_key(key) {
            return Ok(());
        }

        let sibling = |partition| (key.0.clone(), QueueId { partition, ..key.1 });
        let is_keyed = keyed::key_of(&key.0).is_some();
        let (partition_indexes, start) =
            match self.queues.range(sibling(0)..sibling(i32::MAX)).next() {
                None if !is_keyed => (0..partition_count, None),
                _ => (key.1.partition..key.1.partition + 1, Some(Offset::ZERO)),
            };

        // Derive the state epoch from the time. It has to differ from that of a deleted queue of
        // this name, which a leader may still run. The arithmetic only scatters the value over the
        // lower half of the positive `i32`s.
        self.sequence += 1;
        let fresh_epoch = wall_time
            .0
            .wrapping_add(self.sequence)
            .wrapping_mul(1_021)
            .rem_euclid(1 << 30);
        let state_epoch = match requested.state_epoch {
            ..0 => i32::try_from(fresh_epoch).unwrap_or(0),
            epoch => epoch,
        };
        let mut blank = StoredQueue {
            state_epoch,
            ..StoredQueue::default()
        };
        blank.progress.merge(start, &[]);

        // A group deletes old keyed queues through its queue with the empty key. So that one gets
        // the higher limit.
        let has_key = keyed::key_of(&key.0).is_some_and(|key| !key.is_empty());
        let bytes_max = if has_key {
            KEYED_BYTES_MAX
        } else {
            SHARD_BYTES_MAX
        };
        if !self.has_capacity(
            &key.0,
            partition_indexes.len() * blank.snapshot_size(key),
            bytes_max,
        ) {
            self.has_met_limit = true;
            return Err(StateError::Invalid);
        }

        for key in partition_indexes.map(sibling) {
            let mut stored = blank.clone();
            records.extend(stored.snapshot(&key, wall_time));
            self.insert(key, stored);
        }
        Ok(())
    }

    /// Whether the queue `name` (a group's share partition) may add `added_bytes` to the shard,
    /// whose state now takes `checkpoint_bytes`. Near `bytes_max`, the groups that one ACL allows
    /// get only a part of the capacity.
    fn has_capacity(&self, name: &str, added_bytes: usize, bytes_max: usize) -> bool {
        // If even a user that owned the whole shard would be admitted, the ACLs do not matter.
        if share::fits_user_limit((self.checkpoint_bytes, bytes_max), added_bytes, || {
            self.checkpoint_bytes
        }) {
            return true;
        }

        let policy = self.accounts.as_ref().map(|accounts| accounts.policy());
        let group = keyed::group_of(name);
        let resource = Resource::group(group);
        let Some(acls) = policy
            .as_ref()
            .map(|policy| policy.acls())
            .filter(|acls| acls.any_covers(resource))
        else {
            return self.checkpoint_bytes + added_bytes <= bytes_max;
        };

        // Count all groups under the ACL's prefix. Without a prefix, count this group alone,
        // because it can have a queue for each of very many record keys.
        let scope = acls.longest_allowed_prefix(resource);
        let prefix = scope.unwrap_or(group);
        let first_key = (
            Arc::from(prefix),
            QueueId {
                topic: [0; 16],
                partition: i32::MIN,
            },
        );
        let with_prefix = self
            .queues
            .range(first_key..)
            .take_while(|((queue, _), _)| queue.starts_with(prefix));
        let in_scope = with_prefix
            .filter(|((queue, _), _)| scope.is_some() || keyed::group_of(queue) == group);
        share::fits_user_limit((self.checkpoint_bytes, bytes_max), added_bytes, || {
            in_scope.map(|(key, queue)| queue.snapshot_size(key)).sum()
        })
    }

    /// Deletes a group's keyed queues on one partition if their delivery state ends below
    /// `end_offset`. A keyed queue delivers only the records with one key. `marker` is the group's
    /// queue with the empty key, whose name is the prefix of their names.
    fn delete_keyed_queues(
        &mut self,
        marker: &QueueKey,
        end_offset: Offset,
        records: &mut Vec<CoordinatorRecord>,
    ) {
        let of_group = self
            .queues
            .range(marker..)
            .take_while(|(key, _)| key.0.starts_with(&*marker.0));
        let obsolete =
            of_group.filter(|(key, queue)| key.1 == marker.1 && queue.progress.end() < end_offset);
        for key in obsolete.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.delete(&key, records);
        }
    }

    /// Removes a queue, and adds its tombstone to `records` if it existed.
    fn delete(&mut self, key: &QueueKey, records: &mut Vec<CoordinatorRecord>) {
        if self.remove(key).is_some() {
            records.push(CoordinatorRecord {
                key: schema::encode_key(StateRecordType::Snapshot, &key.0, key.1),
                value: None,
            });
        }
    }

    fn insert(&mut self, key: QueueKey, stored: StoredQueue) {
        self.remove(&key);
        self.checkpoint_bytes += stored.snapshot_size(&key);
        self.queues.insert(key, stored);
    }

    fn remove(&mut self, key: &QueueKey) -> Option<StoredQueue> {
        let stored = self.queues.remove(key)?;
        self.checkpoint_bytes -= stored.snapshot_size(key);
        Some(stored)
    }
}

impl StoredQueue {
    fn apply_change(&mut self, change: &QueueState) {
        self.leader_epoch = self.leader_epoch.max(change.leader_epoch);
        self.progress.merge(change.start, &change.ranges);
        self.dead_letter_attempt = change
            .dead_letter_attempt
            .or(self.dead_letter_attempt)
            .filter(|_| self.progress.has_dead_records());
    }

    /// Whether the queue's state has at most `entries_max` entries after `change`. Each range is an
    /// entry, and so is each hold: the lease or the retry delay of a range. Also refuses ranges
    /// that are out of order, because each of them could touch every stored range.
    fn has_capacity_for(&self, change: &QueueState, entries_max: usize) -> bool {
        let ranges = &change.ranges;
        let has_hold = |progress: &RecordDeliveryState| {
            matches!(progress, RecordDeliveryState::Failed(_, Some(_hold)))
        };
        let holds = ranges.iter().filter(|range| has_hold(&range.progress));
        if ranges.len() + holds.count() > entries_max
            || !ranges.is_sorted_by(|a, b| a.offsets.end <= b.offsets.start)
        {
            return false;
        }

        // Every range of the result begins at one of the two ends of these ranges, and may have a
        // hold. If even that many entries fit, no trial merge is needed.
        let entries_per_range_max = 4;
        if entries_per_range_max * (self.progress.len() + ranges.len()) <= entries_max {
            return true;
        }

        let mut merged = self.progress.clone();
        merged.merge(change.start, ranges);
        merged.len() <= entries_max
    }

    fn snapshot_size(&self, key: &QueueKey) -> usize {
        SNAPSHOT_BYTES + key.0.len() + RANGE_BYTES * self.progress.len()
    }

    fn to_state(&self, id: QueueId, ranges: Vec<StateRange>) -> QueueState {
        let StoredQueue {
            state_epoch,
            leader_epoch,
            ..
        } = *self;
        let done = i32::try_from(self.progress.done_count()).unwrap_or(i32::MAX);
        QueueState {
            id,
            state_epoch,
            leader_epoch,
            start: self.progress.start(),
            done,
            ranges,
            dead_letter_attempt: self.dead_letter_attempt,
        }
    }

    fn snapshot(&mut self, key: &QueueKey, written: Timestamp) -> Vec<CoordinatorRecord> {
        self.snapshot_epoch = self.snapshot_epoch.wrapping_add(1);
        self.to_records(
            key,
            StateRecordType::Snapshot,
            written,
            &self.progress.ranges(),
        )
    }

    /// Encodes the delivery state `ranges` as records for `__share_group_state`. The first record
    /// has `first_type`. Updates follow for the ranges that do not fit into it. Without ranges,
    /// there is still one record.
    fn to_records(
        &self,
        key: &QueueKey,
        first_type: StateRecordType,
        write_timestamp: Timestamp,
        ranges: &[StateRange],
    ) -> Vec<CoordinatorRecord> {
        let parts = ranges
            .chunks(RANGES_MAX)
            .chain(ranges.is_empty().then_some(ranges));
        let record = |(part, kind): (&[StateRange], StateRecordType)| {
            let state = self.to_state(key.1, part.to_vec());
            StateRecordValue {
                snapshot_epoch: self.snapshot_epoch,
                write_timestamp,
                state,
            }
            .to_record(kind, &key.0)
        };
        parts
            .zip(
                [first_type]
                    .into_iter()
                    .chain(std::iter::repeat(StateRecordType::Update)),
            )
            .map(record)
            .collect()
    }
}
