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
    pub leased_count: AtomicUsize,
    /// Notified when a member has capacity again. All members of the shared subscription on this
    /// node have the same one.
    pub freed: Arc<Notify>,
    /// All members of the shared subscription on this node have the same one.
    member_changes: Arc<MemberChanges>,
    /// After this deadline, the member counts as idle unless it has credit.
    idle_deadline: Mutex<Deadline>,
}

/// What has happened to the members of a shared subscription on this node.
#[derive(Debug, Default)]
pub(crate) struct MemberChanges {
    /// A member has joined or takes messages again, and the nodes do not know that yet.
    pub has_returning_member: AtomicBool,
    /// Wakes the task of the shared subscription when a member has returned or left.
    pub changed: Notify,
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
pub(crate) const REQUEUE: Disposition = Disposition::Suspend(Duration::ZERO);

impl MemberChanges {
    pub(crate) fn record_return(&self) {
        self.has_returning_member.store(true, Ordering::Release);
        self.changed.notify_one();
    }
}

impl Credit {
    pub(crate) fn new(
        window: usize,
        freed: Arc<Notify>,
        member_changes: Arc<MemberChanges>,
    ) -> Credit {
        let idle_deadline = Deadline::after(SHARED_LEASE).into();
        Credit {
            window,
            leased_count: 0.into(),
            freed,
            member_changes,
            idle_deadline,
        }
    }

    /// Whether the member has got or settled a message lately.
    pub(crate) fn was_recently_active(&self) -> bool {
        !self.idle_deadline.lock().has_passed()
    }

    /// Records that the member has received or settled a message, which postpones `idle_deadline`.
    /// Returns the previous deadline.
    fn record_activity(&self) -> Deadline {
        std::mem::replace(
            &mut self.idle_deadline.lock(),
            Deadline::after(SHARED_LEASE),
        )
    }

    pub(crate) fn remaining(&self) -> usize {
        self.window
            .saturating_sub(self.leased_count.load(Ordering::Acquire))
    }
}

impl OpenLeases {
    pub(crate) fn open(self: &Arc<OpenLeases>, key: LeaseKey, credit: &Arc<Credit>) -> Lease {
        let mut state = self.state.lock();
        state.open.insert(key);
        if state.open.len() == 1 {
            // The task that renews the leases sleeps while there are none.
            self.changed.notify_one();
        }
        drop(state);

        credit.leased_count.fetch_add(1, Ordering::AcqRel);
        credit.record_activity();
        Lease {
            leases: self.clone(),
            credit: credit.clone(),
            key,
            disposition: REQUEUE,
        }
    }

    pub(crate) fn close(&self, key: LeaseKey, disposition: Disposition) {
        let mut state = self.state.lock();
        state.open.remove(&key);
        state
            .dispositions
            .push((key.offset, key.token, disposition));
        self.changed.notify_one();
    }

    /// Takes the pending dispositions for the queue's leader, each after its offset and token.
    pub(crate) fn take_dispositions(&self) -> Vec<(i64, i64, Disposition)> {
        std::mem::take(&mut self.state.lock().dispositions)
    }

    /// Takes the pending dispositions for the queue's leader, and adds a renewal of each open
    /// lease.
    pub(crate) fn take_dispositions_and_renew(&self) -> Vec<(i64, i64, Disposition)> {
        let mut state = self.state.lock();
        let mut dispositions = std::mem::take(&mut state.dispositions);
        let renewal = |key: &LeaseKey| (key.offset, key.token, Disposition::Renew(SHARED_LEASE));
        dispositions.extend(state.open.iter().map(renewal));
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
    /// Settles the lease, and gives the member its credit back.
    fn drop(&mut self) {
        self.leases.close(self.key, self.disposition);
        let was_idle = self.credit.record_activity().has_passed();
        if was_idle {
            // This makes all nodes offer the messages again that they have suspended while this
            // member was idle.
            self.credit.member_changes.record_return();
        }
        let previous_count = self.credit.leased_count.fetch_sub(1, Ordering::AcqRel);
        // The member had no credit left, so wake the tasks that wait for some.
        if previous_count >= self.credit.window {
            self.credit.freed.notify_waiters();
        }
    }
}
