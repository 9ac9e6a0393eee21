//! The leader's upkeep of the in-sync set: it notices replicas that lag or have caught up, and queues the changes to ask the
//! controller for.
//!
//! The state machine decides who belongs to the set. The replicator has the timer, and hands out the changes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use metadata::{IsrChange, NodeId, Refusal};

use super::{Partition, State};
use crate::machine::Role;

impl Partition {
    /// Queues a change of the in-sync set if one is due, and lists the partition for the check of lagging
    /// replicas. The caller holds the lock.
    pub(super) fn review(self: &Arc<Partition>, state: &mut State) {
        let Role::Leader(leader) = state.replica.role() else { return };
        if !leader.is_replicated() {
            return;
        }
        self.queue_change_if_due(state);
        if !state.is_watched {
            state.is_watched = true;
            self.context.to_watch.add(self.clone());
        }
    }

    /// Whether records wait for the high watermark, although enough replicas are in sync.
    pub(crate) fn has_waiting_records(&self) -> bool {
        let needed = self.min_in_sync.load(Ordering::Relaxed).min(self.replica_count());
        let takes_records = Partition::admit(*self.leading.read(), needed).is_ok();
        takes_records && self.ends().is_some_and(|ends| ends.log_end > self.high_watermark())
    }

    /// Checks for replicas that fell behind. Returns whether the partition has to be checked again.
    pub(crate) fn check(self: &Arc<Partition>, now: Duration, lag_max: Duration) -> bool {
        // A closed log does not grow.
        let log_end = self.open_log().map(|log| log.log_end());
        let log_end = log_end.or_else(|| Some(self.tail()?.log_end));
        let mut state = self.state.lock();
        state.is_watched = false;
        if !matches!(state.replica.role(), Role::Leader(_)) || self.is_retired() {
            return false;
        }

        let Some(log_end) = log_end else {
            // The log is being opened or closed. One that was never open is watched once a follower asks
            // for it.
            state.is_watched = self.known.load(Ordering::Acquire);
            return state.is_watched;
        };

        let moved = state.replica.tick(now, lag_max, log_end);
        let woken = self.publish(&mut state, moved);
        self.queue_change_if_due(&mut state);

        let Role::Leader(leader) = state.replica.role() else { return false };
        state.is_watched = !leader.is_settled(log_end)
            || (leader.is_replicated() && state.replica.high_watermark() < log_end);
        let is_watched = state.is_watched;
        drop(state);
        woken.wake();
        is_watched
    }

    /// Returns a test of whether a node, in a broker epoch, may join the in-sync set. A demoted one may only if the partition
    /// needs it or is moving.
    pub(super) fn may_join<'a>(&'a self, state: &State) -> impl Fn(NodeId, i64) -> bool + use<'a> {
        let takes_demoted = self.is_moving() || !state.replica.can_spare_demoted();
        move |node, epoch| self.context.is_eligible(node, epoch, takes_demoted)
    }

    /// The change of the in-sync set to ask the controller for, if one is due. It counts as pending from now on.
    pub(crate) fn take_change(&self) -> Option<IsrChange> {
        let mut state = self.state.lock();
        state.is_change_due = false;
        let may_join = self.may_join(&state);
        let members = state.replica.ask(may_join)?;
        let own = (self.context.node, self.context.own_epoch());
        Some(IsrChange {
            topic: self.id.topic_id,
            partition: self.id.index,
            leader_epoch: state.replica.epoch().0,
            partition_epoch: state.replica.partition_epoch(),
            isr: std::iter::once(own).chain(members).collect(),
        })
    }

    /// Notes that the controller refused a change, or did not answer if `refusal` is `None`. Returns whether to ask again.
    pub(crate) fn note_failed_change(&self, change: &IsrChange, refusal: Option<&Refusal>) -> bool {
        let mut state = self.state.lock();
        let current = (state.replica.epoch().0, state.replica.partition_epoch());
        if (change.leader_epoch, change.partition_epoch) != current {
            return true;
        }

        let moved = match refusal {
            None => {
                state.replica.unanswered();
                None
            }
            // The partition has changed, maybe through this very change, and the metadata will say how.
            Some(
                Refusal::InvalidUpdateVersion { .. }
                | Refusal::FencedLeaderEpoch { .. }
                | Refusal::StaleBrokerEpoch { .. }
                | Refusal::UnknownBroker { .. }
                | Refusal::UnknownTopicId { .. }
                | Refusal::UnknownPartition { .. },
            ) => return false,
            Some(_) => state.replica.refused(),
        };

        let woken = self.publish(&mut state, moved);
        drop(state);
        woken.wake();
        true
    }

    /// Queues a change of the in-sync set if one is due.
    pub(crate) fn review_in_sync(self: &Arc<Partition>) {
        self.queue_change_if_due(&mut self.state.lock());
    }

    fn queue_change_if_due(self: &Arc<Partition>, state: &mut State) {
        if !state.is_change_due && state.replica.wants_change(self.may_join(state)) {
            state.is_change_due = true;
            self.context.changes.add(self.clone());
        }
    }
}
