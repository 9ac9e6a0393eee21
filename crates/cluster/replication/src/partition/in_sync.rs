//! The leader's upkeep of the ISR: it notices replicas that lag or have caught up, and queues the
//! changes to propose to the controller.
//!
//! The state machine decides who belongs to the ISR. The replicator has the timer, and hands out
//! the changes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use metadata::{ControllerError, IsrChange, NodeId};

use super::context::DemotedBrokers;
use super::{Partition, PartitionState};
use crate::machine::Role;

impl Partition {
    /// On a leader with followers, queues an ISR change if one is needed, and has the replicator
    /// check the partition for lagging followers. The caller holds the lock on `state`.
    pub(super) fn schedule_isr_checks(self: &Arc<Partition>, state: &mut PartitionState) {
        let Role::Leader(leader) = state.replica.role() else {
            return;
        };
        if !leader.is_replicated() {
            return;
        }
        self.queue_isr_change_if_needed(state);
        if !state.is_lag_watched {
            state.is_lag_watched = true;
            self.context.lag_watch_queue.push(self.clone());
        }
    }

    /// Whether records wait for the high watermark, although enough replicas are in sync.
    pub(crate) fn has_uncommitted_records(&self) -> bool {
        let min_isr_size = self
            .min_in_sync
            .load(Ordering::Relaxed)
            .min(self.replica_count());
        let can_commit =
            Partition::ensure_leader_with_isr(*self.leader_info.read(), min_isr_size).is_ok();
        can_commit
            && self
                .log_ends()
                .is_some_and(|ends| ends.log_end > self.high_watermark())
    }

    /// On a leader, marks the followers that have been behind for longer than `max_lag`, and queues
    /// an ISR change if one is needed. Returns whether the partition has to be checked again.
    pub(crate) fn check_follower_lag(
        self: &Arc<Partition>,
        now: Duration,
        max_lag: Duration,
    ) -> bool {
        // A closed log does not grow.
        let log_end = self.log_if_open().map(|log| log.log_end());
        let log_end = log_end.or_else(|| Some(self.closed_log_bounds()?.log_end));
        let mut state = self.state.lock();
        state.is_lag_watched = false;
        if !matches!(state.replica.role(), Role::Leader(_)) || self.is_stopped() {
            return false;
        }

        let Some(log_end) = log_end else {
            // The log is being opened or closed. One that was never open is watched once a follower
            // fetches from it.
            state.is_lag_watched = self.are_offsets_known.load(Ordering::Acquire);
            return state.is_lag_watched;
        };

        Partition::drop_stalled_straggler(&mut state, now, log_end);
        let new_high_watermark = state.replica.check_follower_lag(now, max_lag, log_end);
        let wakeups = self.publish_high_watermark(&mut state, new_high_watermark);
        self.queue_isr_change_if_needed(&mut state);

        let Role::Leader(leader) = state.replica.role() else {
            return false;
        };
        state.is_lag_watched = !leader.are_followers_caught_up(log_end)
            || (leader.is_replicated() && state.replica.high_watermark() < log_end);
        let needs_another_check = state.is_lag_watched;
        drop(state);
        wakeups.wake();
        needs_another_check
    }

    /// Returns a predicate for whether a node, in a broker epoch, may join the ISR. A broker that
    /// was demoted for being slow may only if the ISR is too small without it, or the partition is
    /// being reassigned.
    pub(super) fn isr_eligibility<'a>(
        &'a self,
        state: &PartitionState,
    ) -> impl Fn(NodeId, i64) -> bool + use<'a> {
        let demoted = if self.is_reassigning() || !state.replica.can_exclude_demoted() {
            DemotedBrokers::Allowed
        } else {
            DemotedBrokers::Excluded
        };
        move |node, broker_epoch| self.context.is_isr_eligible(node, broker_epoch, demoted)
    }

    /// The ISR change to propose to the controller, if one is needed. It is pending from now on.
    pub(crate) fn take_isr_change(&self) -> Option<IsrChange> {
        let mut state = self.state.lock();
        state.is_isr_change_queued = false;
        let is_eligible = self.isr_eligibility(&state);
        let followers = state.replica.propose_isr(is_eligible)?;
        let leader = (self.context.node, self.context.local_broker_epoch());
        Some(IsrChange {
            topic: self.id.topic_id,
            partition: self.id.index,
            leader_epoch: state.replica.leader_epoch().0,
            partition_epoch: state.replica.partition_epoch(),
            isr: std::iter::once(leader).chain(followers).collect(),
        })
    }

    /// Records that the controller rejected an ISR change, or did not respond if `error` is `None`.
    /// Returns whether to check the ISR again after a moment.
    pub(crate) fn on_isr_change_failed(
        &self,
        change: &IsrChange,
        error: Option<&ControllerError>,
    ) -> bool {
        let mut state = self.state.lock();
        let current_epochs = (
            state.replica.leader_epoch().0,
            state.replica.partition_epoch(),
        );
        // Newer metadata has already replaced the proposal.
        if (change.leader_epoch, change.partition_epoch) != current_epochs {
            return true;
        }

        let new_high_watermark = match error {
            None => {
                state.replica.on_isr_change_unanswered();
                None
            }
            // The partition has changed, maybe through this very change, and the metadata will say
            // how.
            Some(
                ControllerError::InvalidUpdateVersion { .. }
                | ControllerError::FencedLeaderEpoch { .. }
                | ControllerError::StaleBrokerEpoch { .. }
                | ControllerError::UnknownBroker { .. }
                | ControllerError::UnknownTopicId { .. }
                | ControllerError::UnknownPartition { .. },
            ) => return false,
            Some(_) => state.replica.on_isr_change_rejected(),
        };

        let wakeups = self.publish_high_watermark(&mut state, new_high_watermark);
        drop(state);
        wakeups.wake();
        true
    }

    /// Queues an ISR change if one is needed.
    pub(crate) fn recheck_isr(self: &Arc<Partition>) {
        self.queue_isr_change_if_needed(&mut self.state.lock());
    }

    fn queue_isr_change_if_needed(self: &Arc<Partition>, state: &mut PartitionState) {
        if !state.is_isr_change_queued
            && state.replica.needs_isr_change(self.isr_eligibility(state))
        {
            state.is_isr_change_queued = true;
            self.context.isr_change_queue.push(self.clone());
        }
    }
}
