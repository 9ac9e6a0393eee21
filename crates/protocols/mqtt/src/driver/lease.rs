//! A message of a shared subscription, while one member has it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use env::clock::Deadline;
use gateway::Disposition;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::limits::SHARED_LEASE;

/// A member's hold on one message. Dropping it offers the message to the other members.
#[derive(Debug)]
pub struct Lease {
    leases: Arc<OpenLeases>,
    credit: Arc<Credit>,
    key: LeaseKey,
    disposition: Disposition,
}

/// Identifies the lease of one message in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LeaseKey {
    pub offset: i64,
    pub token: i64,
}

/// How many more messages a member takes.
#[derive(Debug)]
pub(crate) struct Credit {
    pub window: usize,
    pub held: AtomicUsize,
    /// Notified when a member has room again. All members of the share on this node have the same one.
    pub freed: Arc<Notify>,
    /// Set when a member has joined, or takes messages again. All members of the shared subscription on this node share the flag.
    has_return: Arc<AtomicBool>,
    /// After this deadline, the member counts as away unless it has room.
    away_after: Mutex<Deadline>,
}

/// The leases of this node in one queue, and what its leader has not been told yet.
#[derive(Debug, Default)]
pub(crate) struct OpenLeases {
    state: Mutex<State>,
    pub changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    open: BTreeSet<LeaseKey>,
    dispositions: Vec<(i64, i64, Disposition)>,
}

/// Gives a message back without counting its delivery.
pub(crate) const RETURN: Disposition = Disposition::Suspend(Duration::ZERO);

impl Credit {
    pub(crate) fn new(window: usize, freed: Arc<Notify>, has_return: Arc<AtomicBool>) -> Credit {
        let away_after = Deadline::after(SHARED_LEASE).into();
        Credit { window, held: 0.into(), freed, has_return, away_after }
    }

    /// Whether the member has got or settled a message lately.
    pub(crate) fn has_moved(&self) -> bool {
        !self.away_after.lock().has_passed()
    }

    /// Notes that the member has got or settled a message, which postpones `away_after`. Returns the previous deadline.
    fn note_move(&self) -> Deadline {
        std::mem::replace(&mut self.away_after.lock(), Deadline::after(SHARED_LEASE))
    }

    pub(crate) fn left(&self) -> usize {
        self.window.saturating_sub(self.held.load(Ordering::Acquire))
    }
}

impl OpenLeases {
    pub(crate) fn open(self: &Arc<OpenLeases>, key: LeaseKey, credit: &Arc<Credit>) -> Lease {
        self.state.lock().open.insert(key);
        credit.held.fetch_add(1, Ordering::AcqRel);
        credit.note_move();
        Lease { leases: self.clone(), credit: credit.clone(), key, disposition: RETURN }
    }

    pub(crate) fn close(&self, key: LeaseKey, disposition: Disposition) {
        let mut state = self.state.lock();
        state.open.remove(&key);
        state.dispositions.push((key.offset, key.token, disposition));
        self.changed.notify_one();
    }

    /// Takes the dispositions for the queue's leader, each after its offset and token. With `renews`, it adds a renewal of each open
    /// lease.
    pub(crate) fn take(&self, renews: bool) -> Vec<(i64, i64, Disposition)> {
        let mut state = self.state.lock();
        let mut dispositions = std::mem::take(&mut state.dispositions);
        if renews {
            let renewal =
                |key: &LeaseKey| (key.offset, key.token, Disposition::Renew(SHARED_LEASE));
            dispositions.extend(state.open.iter().map(renewal));
        }
        dispositions
    }

    pub(crate) fn is_empty(&self) -> bool {
        let state = self.state.lock();
        state.open.is_empty() && state.dispositions.is_empty()
    }
}

impl Lease {
    /// Acknowledges the message, so that no other member gets it.
    pub fn accept(mut self) {
        self.disposition = Disposition::Accept;
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.leases.close(self.key, self.disposition);
        if self.credit.note_move().has_passed() {
            self.credit.has_return.store(true, Ordering::Release);
        }
        if self.credit.held.fetch_sub(1, Ordering::AcqRel) >= self.credit.window {
            self.credit.freed.notify_waiters();
        }
    }
}
