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

/// Dropping it offers the message to the other members.
#[derive(Debug)]
pub struct Lease {
    ledger: Arc<Ledger>,
    credit: Arc<Credit>,
    /// The offset and the token.
    key: (i64, i64),
    disposition: Disposition,
}

/// How many more messages a member takes.
#[derive(Debug)]
pub(crate) struct Credit {
    pub window: usize,
    pub held: AtomicUsize,
    /// Of the whole share on this node.
    pub freed: Arc<Notify>,
    /// Of the whole share too: a member has joined, or takes messages again.
    has_return: Arc<AtomicBool>,
    /// The member counts as away from then on, unless it has room.
    patience: Mutex<Deadline>,
}

/// The leases of this node in one queue, and what its leader has not been told yet.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    state: Mutex<State>,
    pub changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    open: BTreeSet<(i64, i64)>,
    dispositions: Vec<(i64, i64, Disposition)>,
}

/// Gives a message back without counting its delivery.
pub(crate) const RETURN: Disposition = Disposition::Suspend(Duration::ZERO);

impl Credit {
    pub(crate) fn new(window: usize, freed: Arc<Notify>, has_return: Arc<AtomicBool>) -> Credit {
        let patience = Deadline::after(SHARED_LEASE).into();
        Credit { window, held: 0.into(), freed, has_return, patience }
    }

    /// Whether the member has got or settled a message lately.
    pub(crate) fn has_moved(&self) -> bool {
        !self.patience.lock().has_passed()
    }

    /// Returns the end of the patience before.
    fn note_move(&self) -> Deadline {
        std::mem::replace(&mut self.patience.lock(), Deadline::after(SHARED_LEASE))
    }

    pub(crate) fn left(&self) -> usize {
        self.window.saturating_sub(self.held.load(Ordering::Acquire))
    }
}

impl Ledger {
    pub(crate) fn open(self: &Arc<Ledger>, key: (i64, i64), credit: &Arc<Credit>) -> Lease {
        self.state.lock().open.insert(key);
        credit.held.fetch_add(1, Ordering::AcqRel);
        credit.note_move();
        Lease { ledger: self.clone(), credit: credit.clone(), key, disposition: RETURN }
    }

    pub(crate) fn close(&self, key: (i64, i64), disposition: Disposition) {
        let mut state = self.state.lock();
        state.open.remove(&key);
        state.dispositions.push((key.0, key.1, disposition));
        self.changed.notify_one();
    }

    /// What to tell the leader. With `renews`, that includes all open leases.
    pub(crate) fn take(&self, renews: bool) -> Vec<(i64, i64, Disposition)> {
        let mut state = self.state.lock();
        let mut dispositions = std::mem::take(&mut state.dispositions);
        dispositions.extend(
            state
                .open
                .iter()
                .take_while(|_| renews)
                .map(|it| (it.0, it.1, Disposition::Renew(SHARED_LEASE))),
        );
        dispositions
    }

    pub(crate) fn is_empty(&self) -> bool {
        let state = self.state.lock();
        state.open.is_empty() && state.dispositions.is_empty()
    }
}

impl Lease {
    /// The message is done.
    pub fn accept(mut self) {
        self.disposition = Disposition::Accept;
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.ledger.close(self.key, self.disposition);
        if self.credit.note_move().has_passed() {
            self.credit.has_return.store(true, Ordering::Release);
        }
        if self.credit.held.fetch_sub(1, Ordering::AcqRel) >= self.credit.window {
            self.credit.freed.notify_waiters();
        }
    }
}
