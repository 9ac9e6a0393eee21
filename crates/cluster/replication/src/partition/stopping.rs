//! The end of a replica: its topic is deleted, or it moves to another broker or log directory.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use metadata::{ElectionState, NodeList, PartitionImage};
use records::LeaderEpoch;

use super::Partition;
use super::opening::OpenState;
use crate::throttle::PartitionThrottle;

impl Partition {
    /// Sets whether the partition is being reassigned to other brokers. It has no straggler
    /// meanwhile, so the caller clears this only after it has applied the new replicas.
    pub fn set_reassigning(&self, is_reassigning: bool) {
        let was_reassigning = self.is_reassigning.swap(is_reassigning, Ordering::Relaxed);
        if was_reassigning != is_reassigning {
            self.update_commit_rule();
        }
    }

    /// Sets which replicas replicate at a limited rate.
    pub fn set_throttled(self: &Arc<Partition>, throttled: PartitionThrottle) {
        let new_value = (throttled != PartitionThrottle::default()).then(|| Arc::new(throttled));
        if *self.throttled_replicas.load() != new_value {
            self.throttled_replicas.store(new_value);
            // Followers that wait for the throttle may no longer have to.
            self.requeue_unserved_followers();
            self.update_fetcher();
        }
    }

    /// Whether this follower fetches at a limited rate, even if it did not begin empty.
    pub(crate) fn is_follower_throttled(&self) -> bool {
        self.throttled_replicas
            .load()
            .as_ref()
            .is_some_and(|throttled| throttled.is_follower_throttled)
    }

    /// Whether this follower fetches at a limited rate, given that it began empty and has not
    /// caught up yet.
    pub(crate) fn is_new_follower_throttled(&self) -> bool {
        self.throttled_replicas
            .load()
            .as_ref()
            .is_some_and(|throttled| throttled.is_follower_throttled || throttled.is_out_of_sync)
    }

    /// Whether the partition is being reassigned. Records that only the leader has may be dropped
    /// with its replica.
    #[must_use]
    pub fn is_reassigning(&self) -> bool {
        self.is_reassigning.load(Ordering::Relaxed)
    }

    /// Stops a replica whose partition lives on elsewhere. It first applies a made-up leader epoch
    /// without a leader, so that waiting producers get the same error as after a change of the
    /// leader. Once this returns, nothing is appended or truncated.
    pub fn resign_and_stop(self: &Arc<Partition>) {
        // Only beginning an epoch as the leader can fail.
        let _ = self.apply_metadata(&PartitionImage {
            leader: None,
            leader_epoch: LeaderEpoch(self.leader_epoch().0.saturating_add(1)),
            partition_epoch: i32::MAX,
            replicas: [self.storage.node].into(),
            isr: NodeList::default(),
            election_state: ElectionState::default(),
            remote: self.remote_log(),
            mirror: None,
        });
        self.stop_replica();
    }

    /// Stops this replica for good, as when its topic is deleted. The log is never opened again,
    /// followers get an error, fetching ends, and all waiting tasks are woken.
    pub fn stop_replica(self: &Arc<Partition>) {
        let previous_state = std::mem::replace(&mut *self.open_state.lock(), OpenState::Deleted);
        if !matches!(previous_state, OpenState::Deleted) {
            self.storage.partition_count.fetch_sub(1, Ordering::Relaxed);
        }

        // Set before tasks are woken: a task that registers afterwards checks the flag.
        self.is_stopped.store(true, Ordering::Release);
        let followers = std::mem::take(&mut self.state.lock().followers);
        for follower in followers {
            follower.session.reject_position(follower.position);
        }

        self.update_fetcher();
        self.high_watermark_waiters.wake_all();
        self.leader_ack_waiters.wake_all();
    }

    /// Whether this replica was stopped for good. Records that were not acknowledged by then never
    /// are.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }
}
