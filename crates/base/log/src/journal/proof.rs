//! Proof entries, which show that the entries before them were durable.
//!
//! A loss of power may tear the last entry. So an invalid entry counts as damaged only if a later
//! entry of the same process proves that it was durable. Under load, there soon is one. When
//! nothing more is committed for a while, the journal writes a proof entry that nobody waits for,
//! and no further one until something is committed again.
//!
//! A proof entry also has the marks of the partitions that were written since the last one. They tell
//! recovery where records are missing that only a damaged entry had, and which records it need not
//! check. For the sake of these marks, a busy journal writes proof entries too: now and then, and in
//! each round after a segment was synced without it.
//! A proof entry defines the partitions that it names, and no other entry relies on these
//! definitions. So it can be read without the entries before it, and damage to it costs nothing.
//!
//! Locks: `state` (held while a proof entry is written), then those of logs and of the journal.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use super::member::Member;

/// While the journal is busy, a proof entry is written once in this many rounds, unless it is urgent.
const BUSY_ROUNDS: u32 = 10;

/// Tracks what is not proven yet.
#[derive(Debug, Default)]
pub(super) struct Proof {
    /// Counts the commits and segment syncs that need a proof, once they are durable.
    done: AtomicU64,
    /// The part of `done` that the last proof entry covers.
    proven: AtomicU64,
    /// The partitions that became durable further since they were last marked. Their `unmarked`
    /// flag is set.
    unmarked: Mutex<Vec<Arc<Member>>>,
    /// A segment was synced without the journal. Until a proof entry has the new marks, a restart has to write that data again.
    pub is_urgent: AtomicBool,
    pub state: Mutex<State>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// The value of `done` in the last round, and the number of rounds since everything was proven.
    seen: u64,
    rounds: u32,
    /// The log directory is being closed.
    pub ended: bool,
}

impl Proof {
    /// Notes that something became durable.
    pub fn add(&self) {
        self.done.fetch_add(1, Ordering::AcqRel);
    }

    /// Notes that a partition is durable further than before.
    pub fn add_member(&self, member: &Arc<Member>) {
        let is_known =
            |flag: &AtomicBool| flag.load(Ordering::Relaxed) || flag.swap(true, Ordering::AcqRel);
        if !is_known(&member.unmarked) {
            self.unmarked.lock().push(member.clone());
        }
    }

    pub fn is_missing(&self) -> bool {
        self.done.load(Ordering::Acquire) != self.proven.load(Ordering::Acquire)
    }

    /// Called once per round. If a proof entry is due, returns the value of `done` that an entry
    /// written from now on covers.
    pub fn due(&self, state: &mut State) -> Option<u64> {
        let done = self.done.load(Ordering::Acquire);
        let is_idle = std::mem::replace(&mut state.seen, done) == done;
        if done == self.proven.load(Ordering::Acquire) {
            state.rounds = 0;
            return None;
        }
        state.rounds += 1;
        let is_urgent = self.is_urgent.swap(false, Ordering::AcqRel);
        (is_idle || is_urgent || state.rounds >= BUSY_ROUNDS).then_some(done)
    }

    /// Takes the partitions that need marks.
    pub fn take_unmarked(&self) -> Vec<Arc<Member>> {
        let members = std::mem::take(&mut *self.unmarked.lock());
        // If a partition becomes durable further after this, it is marked again.
        for member in &members {
            member.unmarked.store(false, Ordering::Release);
        }
        members
    }

    /// Records that a proof entry was written which covers `done` up to the value `proven`.
    pub fn is_done(&self, state: &mut State, proven: u64) {
        self.proven.store(proven, Ordering::Release);
        state.rounds = 0;
    }
}
