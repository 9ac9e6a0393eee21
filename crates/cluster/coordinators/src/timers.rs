//! [`Deadlines`] that are cheap to postpone, for the members and transactions of one shard.
//!
//! Every heartbeat postpones a deadline, and few deadlines expire. Postponing therefore only writes
//! the new deadline into its [`DelayTimer`]. The map keeps the earlier entry; when that comes due,
//! it is inserted again at the new deadline. Cancelling removes the entry at once, so the map never
//! has more than one entry per timer.

use deadlines::Deadlines;
use std::sync::Arc;
use std::time::Duration;

type Entry = (Duration, u64);

/// The purpose of a deadline of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TimerKey {
    /// The session of a member, joined or pending, ends.
    Session { group: Arc<str>, member: Arc<str> },
    /// A member of a managed group has not revoked its partitions in time.
    Rebalance { group: Arc<str>, member: Arc<str> },
    /// The join phase or its initial delay ends.
    Join { group: Arc<str> },
    /// All members must have fetched their assignment.
    Sync { group: Arc<str> },
    /// The group's offsets are checked for expiry.
    Offsets { group: Arc<str> },
    /// The group's member list removes expired members and locks.
    MemberList { group: Arc<str> },
}

/// One deadline, kept by its owner. Must be cancelled before it is dropped.
#[derive(Debug, Default)]
pub(crate) struct Timer {
    due: Option<Duration>,
    entry: Option<Entry>,
}

/// All deadlines, earliest first. Equal ones are in the order in which they were set. The key `K`
/// names the owner of a deadline.
#[derive(Debug)]
pub(crate) struct Timers<K = TimerKey> {
    entries: Deadlines<Duration, u64, K>,
    sequence: u64,
}

impl<K> Default for Timers<K> {
    fn default() -> Self {
        Self {
            entries: Deadlines::default(),
            sequence: 0,
        }
    }
}

impl Timer {
    pub(crate) fn is_armed(&self) -> bool {
        self.due.is_some()
    }
}

impl<K> Timers<K> {
    /// Sets `timer` to expire at `due`. If it has an entry for an earlier time, that entry stays
    /// and is moved only when it comes due, which makes postponing cheap.
    pub(crate) fn arm(&mut self, timer: &mut Timer, due: Duration, key: impl FnOnce() -> K) {
        timer.due = Some(due);
        match timer.entry {
            Some((scheduled, _)) if scheduled <= due => {}
            Some((later, sequence)) => {
                self.entries.cancel(later, sequence);
                timer.entry = Some(self.insert(due, key()));
            }
            None => timer.entry = Some(self.insert(due, key())),
        }
    }

    /// Cancels `timer`.
    pub(crate) fn cancel(&mut self, timer: &mut Timer) {
        timer.due = None;
        if let Some((scheduled, sequence)) = timer.entry.take() {
            self.entries.cancel(scheduled, sequence);
        }
    }

    /// The earliest time at which [`Self::pop`] can return an entry.
    pub(crate) fn next(&self) -> Option<Duration> {
        self.entries.first().map(|(scheduled, _)| scheduled)
    }

    /// Takes the earliest entry that is due at `now`. Its timer must go through
    /// [`Self::confirm_due`] next.
    pub(crate) fn pop(&mut self, now: Duration) -> Option<K> {
        self.entries.pop_due(now).map(|(_, key)| key)
    }

    /// Whether `timer`, whose entry was just popped, has really expired. If it was postponed
    /// meanwhile, inserts a new entry and returns false.
    pub(crate) fn confirm_due(&mut self, timer: &mut Timer, now: Duration, key: K) -> bool {
        timer.entry = None;
        match timer.due {
            Some(due) if due <= now => {
                timer.due = None;
                true
            }
            Some(due) => {
                timer.entry = Some(self.insert(due, key));
                false
            }
            None => false,
        }
    }

    /// Removes all entries. The owners must drop their timers.
    pub(crate) fn clear(&mut self) {
        self.entries = Deadlines::default();
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.entries.due(Duration::MAX).count()
    }

    fn insert(&mut self, due: Duration, key: K) -> Entry {
        self.sequence += 1;
        self.entries.set_with(due, self.sequence, key);
        (due, self.sequence)
    }
}

#[cfg(test)]
mod tests;
