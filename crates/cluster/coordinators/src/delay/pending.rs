//! Hidden records that a producer can still change: half records, which wait for a commit or a rollback, and
//! recalls of delayed records.
//!
//! Invariant: the state is the result of all [`Note`]s of the log, in order. The leader applies a note when it
//! appends it, so the first end of a half record is its only one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use records::{Offset, Timestamp};

use super::key::Key;
use super::limits::{ENDS_REMEMBERED, HALVES_MAX, RECALLS_MAX};
use super::owners::Owners;
use crate::schema::cursor::Reader;

/// A change, stored as a hidden record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
pub enum End {
    /// Its producer committed it. A visible copy follows in the same batch.
    Committed = 0,
    /// Its producer rolled it back, so no consumer gets it.
    RolledBack = 1,
    /// No producer committed it or rolled it back, so it was moved to a dead-letter topic.
    SetAside = 2,
}

/// The open half records and the recalls of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pending {
    /// For each open half record: the time of its next check, and the number of checks so far.
    halves: BTreeMap<Offset, (Timestamp, i16)>,
    checks: BTreeSet<Key>,
    recalled: BTreeSet<Key>,
    /// The half records that ended most recently, the newest first. Snapshots leave them out.
    ends: VecDeque<(Offset, End)>,
    half_owners: Owners<Offset>,
    recall_owners: Owners<Key>,
}

impl Pending {
    /// Applies the note that is stored at `offset`.
    pub fn apply(&mut self, note: Note, offset: Offset) {
        match note {
            Note::Half(due) => self.open(Key { due, origin: offset }, 0),
            Note::Checked(key) => self.reschedule(key, 1),
            Note::Ended(origin, end) => {
                self.close(origin);
                self.half_owners.remove(origin);
                self.ends.truncate(ENDS_REMEMBERED - 1);
                self.ends.push_front((origin, end));
            }
            Note::Recalled(key) => drop(self.recalled.insert(key)),
        }
    }

    /// Whether the partition's limits on half records and recalls allow one more note of this kind.
    #[must_use]
    pub fn has_room_for(&self, note: Note) -> bool {
        match note {
            Note::Half(_) => self.halves.len() < HALVES_MAX,
            Note::Recalled(_) => self.recalled.len() < RECALLS_MAX,
            Note::Checked(_) | Note::Ended(..) => true,
        }
    }

    /// Whether the per-user limit of `owner` allows one more note of this kind. `read` finds the owner of the record at an
    /// offset.
    pub fn has_share_for(
        &mut self,
        note: Note,
        owner: &str,
        mut read: impl FnMut(Offset) -> Option<String>,
    ) -> bool {
        match note {
            Note::Half(_) => {
                let unread =
                    self.halves.range(self.half_owners.unread()).map(|(offset, _)| *offset);
                self.half_owners.admit(owner, self.halves.len(), HALVES_MAX, unread, read)
            }
            Note::Recalled(_) => {
                let unread = self.recalled.range(self.recall_owners.unread()).copied();
                let used = self.recalled.len();
                self.recall_owners.admit(owner, used, RECALLS_MAX, unread, |key| read(key.origin))
            }
            Note::Checked(_) | Note::Ended(..) => true,
        }
    }

    /// Counts the note that was applied at `offset` against the per-user limit of `owner`.
    pub fn charge(&mut self, note: Note, offset: Offset, owner: &str) {
        match note {
            Note::Half(_) => self.half_owners.insert(offset, owner),
            Note::Recalled(key) => self.recall_owners.insert(key, owner),
            Note::Checked(_) | Note::Ended(..) => {}
        }
    }

    /// How often a half record was checked. `None` if it is not open.
    #[must_use]
    pub fn checks_of(&self, origin: Offset) -> Option<i16> {
        Some(self.halves.get(&origin)?.1)
    }

    /// How a half record ended, if that was recently.
    #[must_use]
    pub fn end_of(&self, origin: Offset) -> Option<End> {
        Some(self.ends.iter().find(|(offset, _)| *offset == origin)?.1)
    }

    /// The half record that is checked next.
    #[must_use]
    pub fn next_check(&self) -> Option<Key> {
        self.checks.first().copied()
    }

    /// Moves the next check of a half record without counting one. This needs no note.
    pub fn postpone(&mut self, key: Key) {
        self.reschedule(key, 0);
    }

    /// The offset of the oldest open half record.
    #[must_use]
    pub fn floor(&self) -> Option<Offset> {
        self.halves.keys().next().copied()
    }

    /// The offsets of the open half records, the newest first.
    pub fn newest_halves(&self) -> impl Iterator<Item = Offset> {
        self.halves.keys().rev().copied()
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

    fn open(&mut self, key: Key, checks: i16) {
        self.close(key.origin);
        self.halves.insert(key.origin, (key.due, checks));
        self.checks.insert(key);
    }

    fn close(&mut self, origin: Offset) {
        if let Some((due, _)) = self.halves.remove(&origin) {
            self.checks.remove(&Key { due, origin });
        }
    }

    /// Moves the next check of an open half record to `key.due`, and adds `counted` to its number of checks.
    fn reschedule(&mut self, key: Key, counted: i16) {
        if let Some(checks) = self.checks_of(key.origin) {
            self.open(key, checks.saturating_add(counted));
        }
    }

    /// Encodes the state as the last part of a snapshot: each key, followed by its number of checks, or by -1 for a recall.
    pub(super) fn numbers(&self) -> impl Iterator<Item = i64> {
        let halves =
            self.halves.iter().map(|(at, (due, checks))| [due.0, at.0, i64::from(*checks)]);
        halves.chain(self.recalled.iter().map(|key| [key.due.0, key.origin.0, -1])).flatten()
    }

    /// Reads the end of a snapshot that is stored at `offset`.
    pub(super) fn decode(reader: &mut Reader<'_>, offset: Offset) -> Option<Pending> {
        let mut pending = Pending::default();
        while let Ok(key) = Key::decode(reader) {
            match i16::try_from(reader.i64().ok()?).ok()? {
                _ if !(Offset::ZERO..offset).contains(&key.origin) => return None,
                ..0 => drop(pending.recalled.insert(key)),
                checks => pending.open(key, checks),
            }
        }
        Some(pending)
    }
}
