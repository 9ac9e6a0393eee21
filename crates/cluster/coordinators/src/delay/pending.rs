//! Hidden records that a producer can still change: half records, which wait for a commit or a
//! rollback, and recalls of delayed records.
//!
//! Invariant: the state is the result of all [`PendingMessageChange`]s of the log, in order. The
//! leader applies a note when it appends it, so the first end of a half record is its only one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use records::{Cursor, Offset, Timestamp};

use super::key::FiringKey;
use super::limits::{ENDS_REMEMBERED, HALVES_MAX, RECALLS_MAX};
use super::owners::EntryOwners;

/// A change to a half record (a RocketMQ transactional message that awaits its commit or rollback),
/// or the recall of a delayed record. It is stored as a hidden record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PendingMessageChange {
    /// This record is a half record, and is first checked at this time.
    Half(Timestamp),
    /// A producer was asked about a half record. The key has the time of the next check.
    Checked(FiringKey),
    /// The half record at this offset has ended.
    Ended(Offset, HalfOutcome),
    /// A delayed record must not be delivered.
    Recalled(FiringKey),
}

/// How a half record ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HalfOutcome {
    /// Its producer committed it. A visible copy follows in the same batch.
    Committed = 0,
    /// Its producer rolled it back, so no consumer gets it.
    RolledBack = 1,
    /// No producer committed it or rolled it back, so it was moved to a dead-letter topic.
    DeadLettered = 2,
}

/// The open half records and the recalls of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PendingMessages {
    /// For each open half record: the time of its next check, and the number of checks so far.
    half_records: BTreeMap<Offset, (Timestamp, i16)>,
    check_schedule: BTreeSet<FiringKey>,
    recalled: BTreeSet<FiringKey>,
    /// The half records that ended most recently, the newest first. Snapshots leave them out.
    recent_outcomes: VecDeque<(Offset, HalfOutcome)>,
    half_owners: EntryOwners<Offset>,
    recall_owners: EntryOwners<FiringKey>,
}

impl PendingMessages {
    /// Applies the change that is stored at `offset`. It opens or ends a half record (an
    /// uncommitted transactional message), or counts one check-back, in which the broker asks the
    /// producer for its outcome. Or it recalls a delayed record, which cancels the delivery.
    pub fn apply(&mut self, change: PendingMessageChange, offset: Offset) {
        match change {
            PendingMessageChange::Half(due) => {
                self.insert_half_record(
                    FiringKey {
                        due_time: due,
                        original_offset: offset,
                    },
                    0,
                );
            }
            PendingMessageChange::Checked(key) => self.reschedule_check(key, 1),
            PendingMessageChange::Ended(half_offset, outcome) => {
                self.remove_half_record(half_offset);
                self.half_owners.remove(half_offset);
                // Remember the latest outcomes, so that a repeated commit or rollback can be
                // confirmed.
                self.recent_outcomes.truncate(ENDS_REMEMBERED - 1);
                self.recent_outcomes.push_front((half_offset, outcome));
            }
            PendingMessageChange::Recalled(key) => drop(self.recalled.insert(key)),
        }
    }

    /// Whether the partition's limits allow `change`. They cover half records (uncommitted
    /// transactional messages) and recalls (cancelled deliveries of delayed records).
    #[must_use]
    pub fn has_capacity_for(&self, change: PendingMessageChange) -> bool {
        match change {
            PendingMessageChange::Half(_) => self.half_records.len() < HALVES_MAX,
            PendingMessageChange::Recalled(_) => self.recalled.len() < RECALLS_MAX,
            PendingMessageChange::Checked(_) | PendingMessageChange::Ended(..) => true,
        }
    }

    /// Whether `change` keeps the user `owner` within its per-user limit. One limit covers half
    /// records (uncommitted transactional messages), the other recalls (cancelled deliveries of
    /// delayed records).
    ///
    /// A new leader does not know who owns the existing entries. `read_owner` reads the owner of
    /// the record at an offset from the log.
    pub fn is_within_user_limit(
        &mut self,
        change: PendingMessageChange,
        owner: &str,
        mut read_owner: impl FnMut(Offset) -> Option<String>,
    ) -> bool {
        match change {
            PendingMessageChange::Half(_) => {
                let unread_keys = self
                    .half_records
                    .range(self.half_owners.unread_key_range())
                    .map(|(offset, _)| *offset);
                self.half_owners.is_within_user_limit(
                    owner,
                    self.half_records.len(),
                    HALVES_MAX,
                    unread_keys,
                    read_owner,
                )
            }
            PendingMessageChange::Recalled(_) => {
                let unread_keys = self
                    .recalled
                    .range(self.recall_owners.unread_key_range())
                    .copied();
                let used = self.recalled.len();
                self.recall_owners.is_within_user_limit(
                    owner,
                    used,
                    RECALLS_MAX,
                    unread_keys,
                    |key| read_owner(key.original_offset),
                )
            }
            // These add no entry.
            PendingMessageChange::Checked(_) | PendingMessageChange::Ended(..) => true,
        }
    }

    /// Counts the change at `offset` against the per-user limit of `owner`, if it added a half
    /// record (an uncommitted transactional message) or a recall (the cancelled delivery of a
    /// delayed record).
    pub fn charge_to_user(&mut self, change: PendingMessageChange, offset: Offset, owner: &str) {
        match change {
            PendingMessageChange::Half(_) => self.half_owners.insert(offset, owner),
            PendingMessageChange::Recalled(key) => self.recall_owners.insert(key, owner),
            PendingMessageChange::Checked(_) | PendingMessageChange::Ended(..) => {}
        }
    }

    /// How often a half record was checked. `None` if it is not open.
    #[must_use]
    pub fn check_count(&self, origin: Offset) -> Option<i16> {
        Some(self.half_records.get(&origin)?.1)
    }

    /// How a half record ended, if that was recently.
    #[must_use]
    pub fn recent_outcome(&self, origin: Offset) -> Option<HalfOutcome> {
        Some(
            self.recent_outcomes
                .iter()
                .find(|(offset, _)| *offset == origin)?
                .1,
        )
    }

    /// The half record that is checked next.
    #[must_use]
    pub fn next_check(&self) -> Option<FiringKey> {
        self.check_schedule.first().copied()
    }

    /// Moves the next check of a half record without counting one. This needs no record in the log.
    pub fn postpone_check(&mut self, key: FiringKey) {
        self.reschedule_check(key, 0);
    }

    /// The offset of the oldest open half record.
    #[must_use]
    pub fn oldest_half_offset(&self) -> Option<Offset> {
        self.half_records.keys().next().copied()
    }

    /// The offsets of the open half records, the newest first.
    pub fn half_offsets_newest_first(&self) -> impl Iterator<Item = Offset> {
        self.half_records.keys().rev().copied()
    }

    /// Whether a delayed record was recalled.
    #[must_use]
    pub fn is_recalled(&self, key: FiringKey) -> bool {
        self.recalled.contains(&key)
    }

    /// Forgets the earliest recalls, as long as their timers are done.
    pub(super) fn forget_recalls(&mut self, mut is_done: impl FnMut(FiringKey) -> bool) {
        while let Some(key) = self.recalled.first().copied().filter(|key| is_done(*key)) {
            self.recalled.pop_first();
            self.recall_owners.remove(key);
        }
    }

    fn insert_half_record(&mut self, key: FiringKey, checks: i16) {
        self.remove_half_record(key.original_offset);
        self.half_records
            .insert(key.original_offset, (key.due_time, checks));
        self.check_schedule.insert(key);
    }

    fn remove_half_record(&mut self, origin: Offset) {
        if let Some((due, _)) = self.half_records.remove(&origin) {
            self.check_schedule.remove(&FiringKey {
                due_time: due,
                original_offset: origin,
            });
        }
    }

    /// Moves the next check of an open half record to the time in `key`, and adds `added_checks` to
    /// its number of checks.
    fn reschedule_check(&mut self, key: FiringKey, added_checks: i16) {
        if let Some(checks) = self.check_count(key.original_offset) {
            self.insert_half_record(key, checks.saturating_add(added_checks));
        }
    }

    /// Encodes the half records (uncommitted transactional messages) and the recalls (cancelled
    /// deliveries of delayed records) for a snapshot.
    ///
    /// Each entry has a due time, an offset, and how often the broker has asked the producer for
    /// the outcome. A count of -1 marks a recall.
    pub(super) fn snapshot_fields(&self) -> impl Iterator<Item = i64> {
        let halves = self
            .half_records
            .iter()
            .map(|(offset, (due, checks))| [due.0, offset.0, i64::from(*checks)]);
        halves
            .chain(
                self.recalled
                    .iter()
                    .map(|key| [key.due_time.0, key.original_offset.0, -1]),
            )
            .flatten()
    }

    /// Decodes the half records (uncommitted transactional messages) and the recalls (cancelled
    /// deliveries of delayed records) at the end of the snapshot at `snapshot_offset`. `None` if an
    /// entry is malformed.
    ///
    /// Each entry has a due time, an offset, and how often the broker has asked the producer for
    /// the outcome. A negative count marks a recall.
    pub(super) fn decode(
        reader: &mut Cursor<'_>,
        snapshot_offset: Offset,
    ) -> Option<PendingMessages> {
        let mut pending = PendingMessages::default();
        while let Some(key) = FiringKey::decode(reader) {
            match i16::try_from(reader.i64()?).ok()? {
                // A snapshot can only refer to records before it.
                _ if !(Offset::ZERO..snapshot_offset).contains(&key.original_offset) => {
                    return None;
                }
                ..0 => drop(pending.recalled.insert(key)),
                checks => pending.insert_half_record(key, checks),
            }
        }
        Some(pending)
    }
}
