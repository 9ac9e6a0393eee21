//! The *straggler*: the one in-sync replica whose sync a commit does not wait for.
//!
//! A follower can straggle only as far as its [window](super::window) reaches. After that, commits
//! wait for it again. So the leader takes a straggler out of the ISR if its disk has stalled and
//! its window is filling.

use std::time::Duration;

use metadata::SyncReplicas;
use records::Offset;

use super::{Partition, PartitionState};

/// How long a straggler with a filling window may store nothing. A shorter time would take a disk
/// that is only busy for one that has stalled, and the ISR would change again and again.
const STALL_MAX: Duration = Duration::from_millis(500);

impl Partition {
    /// Sets the topic's `sync.replicas`. Until this is called, all in-sync replicas have to sync a
    /// record.
    pub fn set_sync_replicas(&self, sync_replicas: SyncReplicas) {
        self.state.lock().sync_replicas = sync_replicas;
        self.update_commit_rule();
    }

    /// Tells the state machine whether there may be a straggler. A reassignment allows none,
    /// because it changes which replicas are a majority.
    pub(super) fn update_commit_rule(&self) {
        let mut state = self.state.lock();
        let sync_replicas = if self.is_reassigning() {
            SyncReplicas::All
        } else {
            state.sync_replicas
        };
        let new_high_watermark = state.replica.set_sync_replicas(sync_replicas);
        let wakeups = self.publish_high_watermark(&mut state, new_high_watermark);
        drop(state);
        wakeups.wake();
    }

    /// The end of the committed records that all in-sync replicas have stored. `None` unless this
    /// node leads the partition.
    #[must_use]
    pub fn fully_stored_end(&self) -> Option<Offset> {
        self.state.lock().replica.fully_stored_end()
    }

    /// Whether this node leads the partition during a reassignment, and all in-sync replicas have
    /// stored all committed records. That then holds until the leader epoch ends.
    #[must_use]
    pub fn has_no_straggler(&self) -> bool {
        self.is_reassigning() && self.state.lock().replica.has_no_straggler()
    }

    /// On a leader, marks the straggler as lagging if it has stored nothing for [`STALL_MAX`] and
    /// half of its window is used. The caller queues the ISR change.
    pub(super) fn drop_stalled_straggler(
        state: &mut PartitionState,
        now: Duration,
        log_end: Offset,
    ) {
        for follower in &mut state.followers {
            if follower.unacked_bytes == 0 {
                continue;
            }
            let stalled_for = now.saturating_sub(*follower.stalled_since.get_or_insert(now));
            if stalled_for >= STALL_MAX
                && follower.unacked_bytes > super::window::window_bytes() / 2
            {
                let node = follower.session.node();
                state.replica.drop_straggler(node, now, log_end);
            }
        }
    }
}
