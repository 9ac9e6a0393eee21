//! The end of a replica: its topic is deleted, or it moves to another broker or log directory.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use metadata::{NodeList, PartitionImage, Safety};
use records::LeaderEpoch;

use super::Partition;
use super::opening::OpenState;
use crate::throttle::Throttled;

impl Partition {
    /// Sets whether the partition is moving to other brokers.
    pub fn set_moving(&self, is_moving: bool) {
        self.is_moving.store(is_moving, Ordering::Relaxed);
    }

    /// Sets which replicas copy at a limited rate.
    pub fn set_throttled(self: &Arc<Partition>, throttled: Throttled) {
        let now = (throttled != Throttled::default()).then(|| Arc::new(throttled));
        if *self.throttled.load() != now {
            self.throttled.store(now);
            // Followers that wait for the throttle may no longer have to.
            self.remind_followers();
            self.follow_leader();
        }
    }

    /// Whether this follower copies at a limited rate. `is_new` says that it began empty.
    pub(crate) fn receives_throttled(&self, is_new: bool) -> bool {
        self.throttled.load().as_ref().is_some_and(|it| it.is_received || (it.is_behind && is_new))
    }

    /// Whether the partition is moving. Records that only the leader has may be dropped with its replica.
    #[must_use]
    pub fn is_moving(&self) -> bool {
        self.is_moving.load(Ordering::Relaxed)
    }

    /// Retires a replica whose partition lives on. Waits end as after a change of the leader. Once this returns,
    /// nothing is appended or truncated.
    pub fn resign(self: &Arc<Partition>) {
        // Only beginning an epoch as the leader can fail.
        let _ = self.update(&PartitionImage {
            leader: None,
            leader_epoch: LeaderEpoch(self.leader_epoch().0.saturating_add(1)),
            partition_epoch: i32::MAX,
            replicas: [self.storage.node].into(),
            isr: NodeList::default(),
            safety: Safety::default(),
            remote: self.remote(),
            mirror: None,
        });
        self.retire();
    }

    /// Marks the partition as deleted: the log is never opened again, nothing is copied from or to it, and
    /// all waiting tasks are woken.
    pub fn retire(self: &Arc<Partition>) {
        let before = std::mem::replace(&mut *self.opening.lock(), OpenState::Deleted);
        if !matches!(before, OpenState::Deleted) {
            self.storage.partitions.fetch_sub(1, Ordering::Relaxed);
        }

        // Set before tasks are woken: a task that registers afterwards checks the flag.
        self.retired.store(true, Ordering::Release);
        let attached = std::mem::take(&mut self.state.lock().attached);
        for follower in attached {
            follower.session.refuse(follower.position);
        }

        self.follow_leader();
        self.waiters.wake_all();
        self.own_waiters.wake_all();
    }

    /// Whether the partition is deleted. Records that were not acknowledged by then never are.
    #[must_use]
    pub fn is_retired(&self) -> bool {
        self.retired.load(Ordering::Acquire)
    }
}
