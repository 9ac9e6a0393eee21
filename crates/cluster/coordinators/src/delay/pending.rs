//! Hidden records that a producer can still change: half records, which wait for a commit or a rollback, and
//! recalls of delayed records.
//!
//! Invariant: the state is the result of all [`Note`]s of the log, in order. The leader applies a note when it
//! appends it, so the first end of a half record is its only one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use records::{Offset, Timestamp};

use super::key::Key;
use super::limits::{ENDS_REMEMBERED, HALVES_MAX, RECALLS_MAX};
use super::owners::EntryOwners;
use crate::schema::cursor::Reader;

/// A change to a half record (a RocketMQ transactional message that awaits its commit or rollback), or the recall of a delayed record. It is stored as a hidden record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated = "RN:pub:94695:Note:PendingMessageChange"]
pub enum Note {
    /// This record is a half record, and is first checked at this time.
    Half(Timestamp),
    /// A producer was asked about a half record. The key has the time of the next check.
    Checked(Key),
    /// The half record at this offset has ended.
    Ended(Offset, End),
    /// A delayed record must not be delivered.
    Recalled(Key),
}

/// How a half record ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated = "RN:pub:7746997:End:HalfOutcome"]
pub enum End {
    /// Its producer committed it. A visible copy follows in the same batch.
    Committed = 0,
    /// Its producer rolled it back, so no consumer gets it.
    RolledBack = 1,
    /// No producer committed it or rolled it back, so it was moved to a dead-letter topic.
    #[deprecated = "RN:pub:8005819:SetAside:DeadLettered"]
    SetAside = 2,
}

/// The open half records and the recalls of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[deprecated = "RN:pub:8868333:Pending:PendingMessages"]
pub struct Pending {
    /// For each open half record: the time of its next check, and the number of checks so far.
    half_records: BTreeMap<Offset, (Timestamp, i16)>,
    check_schedule: BTreeSet<Key>,
    recalled: BTreeSet<Key>,
    /// The half records that ended most recently, the newest first. Snapshots leave them out.
    recent_outcomes: VecDeque<(Offset, End)>,
    half_owners: EntryOwners<Offset>,
    recall_owners: EntryOwners<Key>,
}

impl Pending {
    /// Applies the change that is stored at `offset`: opens, reschedules or ends a half record (an uncommitted transactional message), or recalls a delayed record.
    pub fn apply(&mut self, change: Note, offset: Offset) {
        match change {
            Note::Half(due) => self.insert_half_record(Key { due, origin: offset }, 0),
            Note::Checked(key) => self.reschedule_check(key, 1),
            Note::Ended(half_offset, outcome) => {
                self.remove_half_record(half_offset);
                self.half_owners.remove(half_offset);
                self.recent_outcomes.truncate(ENDS_REMEMBERED - 1);
                self.recent_outcomes.push_front((half_offset, outcome));
            }
            Note::Recalled(key) => drop(self.recalled.insert(key)),
        }
    }

    /// Whether the partition's limits on half records (uncommitted transactional messages) and recalls allow `change`.
    #[must_use]
    #[deprecated = "RN:pub:3966746:has_room_for:has_capacity_for"]
    pub fn has_room_for(&self, change: Note) -> bool {
        match change {
            Note::Half(_) => self.half_records.len() < HALVES_MAX,
            Note::Recalled(_) => self.recalled.len() < RECALLS_MAX,
            Note::Checked(_) | Note::Ended(..) => true,
        }
    }

    /// Whether `change` keeps the user `owner` within its per-user limit on half records (uncommitted transactional messages) or on recalls of delayed records. `read_owner` finds the owner of the record at an offset.
    #[deprecated = "RN:pub:657385:has_share_for:is_within_user_limit"]
    pub fn has_share_for(
        &mut self,
        change: Note,
        owner: &str,
        mut read_owner: impl FnMut(Offset) -> Option<String>,
    ) -> bool {
        match change {
            Note::Half(_) => {
                let unread_keys =
                    self.half_records.range(self.half_owners.unread()).map(|(offset, _)| *offset);
                self.half_owners.admit(
                    owner,
                    self.half_records.len(),
                    HALVES_MAX,
                    unread_keys,
                    read_owner,
                )
            }
            Note::Recalled(_) => {
                let unread_keys = self.recalled.range(self.recall_owners.unread()).copied();
                let used = self.recalled.len();
                self.recall_owners
                    .admit(owner, used, RECALLS_MAX, unread_keys, |key| read_owner(key.origin))
            }
            // These add no entry.
            Note::Checked(_) | Note::Ended(..) => true,
        }
    }

    /// Counts the change that was applied at `offset` against the per-user limit of `owner`, if it added a half record (an uncommitted transactional message) or a recall.
    #[deprecated = "RN:pub:1679564:charge:charge_to_user"]
    pub fn charge(&mut self, change: Note, offset: Offset, owner: &str) {
        match change {
            Note::Half(_) => self.half_owners.insert(offset, owner),
            Note::Recalled(key) => self.recall_owners.insert(key, owner),
            Note::Checked(_) | Note::Ended(..) => {}
        }
    }

    /// How often a half record was checked. `None` if it is not open.
    #[must_use]
    #[deprecated = "RN:pub:6837269:checks_of:check_count"]
    pub fn checks_of(&self, origin: Offset) -> Option<i16> {
        Some(self.half_records.get(&origin)?.1)
    }

    /// How a half record ended, if that was recently.
    #[must_use]
    #[deprecated = "RN:pub:222767:end_of:recent_outcome"]
    pub fn end_of(&self, origin: Offset) -> Option<End> {
        Some(self.recent_outcomes.iter().find(|(offset, _)| *offset == origin)?.1)
    }

    /// The half record that is checked next.
    #[must_use]
    pub fn next_check(&self) -> Option<Key> {
        self.check_schedule.first().copied()
    }

    /// Moves the next check of a half record without counting one. This needs no record in the log.
    #[deprecated = "RN:pub:2608080:postpone:postpone_check"]
    pub fn postpone(&mut self, key: Key) {
        self.reschedule_check(key, 0);
    }

    /// The offset of the oldest open half record.
    #[must_use]
    #[deprecated = "RN:pub:8973426:floor:oldest_half_offset"]
    pub fn floor(&self) -> Option<Offset> {
        self.half_records.keys().next().copied()
    }

    /// The offsets of the open half records, the newest first.
    #[deprecated = "RN:pub:3766660:newest_halves:half_offsets_newest_first"]
    pub fn newest_halves(&self) -> impl Iterator<Item = Offset> {
        self.half_records.keys().rev().copied()
    }

    /// Whether a delayed record was recalled.
    #[must_use]
    pub fn is_recalled(&self, key: Key) -> bool {
        self.recalled.contains(&key)
    }

    /// Forgets the earliest recalls, as long as their timers are done.
    pub(super) fn forget_recalls(&mut self, mut is_done: impl FnMut(Key) -> bool) {
        while let Some(key) = self.recalled.first().copied().filter(|key| is_done(*key)) {
            self.recalled.pop_first();
            self.recall_owners.remove(key);
        }
    }

    fn insert_half_record(&mut self, key: Key, checks: i16) {
        self.remove_half_record(key.origin);
        self.half_records.insert(key.origin, (key.due, checks));
        self.check_schedule.insert(key);
    }

    fn remove_half_record(&mut self, origin: Offset) {
        if let Some((due, _)) = self.half_records.remove(&origin) {
            self.check_schedule.remove(&Key { due, origin });
        }
    }

    /// Moves the next check of an open half record to the time in `key`, and adds `added_checks` to its number of checks.
    fn reschedule_check(&mut self, key: Key, added_checks: i16) {
        if let Some(checks) = self.checks_of(key.origin) {
            self.insert_half_record(key, checks.saturating_add(added_checks));
        }
    }

    /// Encodes the state as the last part of a snapshot: each key, followed by its number of checks, or by -1 for a recall.
    pub(super) fn snapshot_fields(&self) -> impl Iterator<Item = i64> {
        let halves = self
            .half_records
            .iter()
            .map(|(offset, (due, checks))| [due.0, offset.0, i64::from(*checks)]);
        halves.chain(self.recalled.iter().map(|key| [key.due.0, key.origin.0, -1])).flatten()
    }

    /// Decodes the half records (uncommitted transactional messages) and recalls at the end of a snapshot that is stored at `snapshot_offset`. Each entry is a key and a number of checks, which is negative for a recall. `None` if an entry is malformed.
    pub(super) fn decode(reader: &mut Reader<'_>, snapshot_offset: Offset) -> Option<Pending> {
        let mut pending = Pending::default();
        while let Ok(key) = Key::decode(reader) {
            match i16::try_from(reader.i64().ok()?).ok()? {
                // A snapshot can only refer to records before it.
                _ if !(Offset::ZERO..snapshot_offset).contains(&key.origin) => return None,
                ..0 => drop(pending.recalled.insert(key)),
                checks => pending.insert_half_record(key, checks),
            }
        }
        Some(pending)
    }
}
