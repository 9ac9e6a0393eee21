//! A follower takes over its leader's log start.
//!
//! Storing a log start waits for a sync. So a task of the replicator does it, and the stream goes
//! on copying and acknowledging all its partitions meanwhile. The follower then acknowledges the
//! log start, and a request to delete records waits for that.

use std::sync::Arc;
use std::time::Duration;

use log::LogError;
use records::{LeaderEpoch, Offset};

use super::context::FetcherTask;
use super::leading::OffsetUpdateTiming;
use super::{Partition, log_ends_of};
use crate::machine::Role;

/// The shortest and the longest pause between two looks at the followers' log starts. Few requests
/// wait for those, so a partition keeps no list of waiters.
const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(50);

/// The replica does not lead its partition any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeadershipLost;

/// A log start that a follower has heard of and not stored yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderLogStart {
    epoch: LeaderEpoch,
    offset: Offset,
}

impl Partition {
    /// Queues the log start that the leader of `epoch` has sent, if it is later than this
    /// replica's.
    pub(super) fn follow_log_start(self: &Arc<Partition>, epoch: LeaderEpoch, offset: Offset) {
        if offset <= self.local_start() {
            return;
        }
        let log_start = LeaderLogStart { epoch, offset };
        let was_queued = self
            .state
            .lock()
            .leader_log_start
            .replace(log_start)
            .is_some();
        if !was_queued {
            self.context.log_start_queue.push(self.clone());
        }
    }

    /// Deletes the committed records below the queued log start. It blocks.
    pub(crate) fn store_leader_log_start(self: &Arc<Partition>) -> Result<(), LogError> {
        let Some(LeaderLogStart { epoch, offset }) = self.state.lock().leader_log_start.take()
        else {
            return Ok(());
        };
        // The lock order demands that the log is opened first.
        let log = self.log()?;
        if self.high_watermark() < offset {
            // A straggler's high watermark ends at what it has stored.
            log.commit()?;
            self.record_stored(|| log_ends_of(&log).stored_end);
        }

        let _no_truncation = self.truncation_lock.lock();
        // In a later epoch, the log may have other records at these offsets.
        if self.leader_epoch() != epoch {
            return Ok(());
        }
        log.advance_log_start(offset.min(self.high_watermark()))?;

        let fetcher_queue = self.state.lock().fetcher_queue.clone();
        if let Some(fetcher_queue) = fetcher_queue {
            fetcher_queue.push(FetcherTask::AcknowledgeLogStart(self.clone()));
        }
        Ok(())
    }

    /// Waits until all in-sync followers have stored the log start that this leader has now. Until
    /// then, the next leader could still have the records before it.
    pub async fn wait_until_log_start_is_replicated(&self) -> Result<(), LeadershipLost> {
        let log_start = self.local_start();
        let mut pause = POLL_MIN;
        while !self.push_log_start(log_start)? {
            env::clock::sleep(pause).await;
            pause = env::exponential_backoff(pause, POLL_MAX, 1);
        }
        Ok(())
    }

    /// Sends this leader's offsets at once to the followers that have not stored `log_start`.
    /// Returns whether all in-sync followers have.
    fn push_log_start(&self, log_start: Offset) -> Result<bool, LeadershipLost> {
        let state = &mut *self.state.lock();
        let (Role::Leader(leader), false) = (state.replica.role(), self.is_stopped()) else {
            return Err(LeadershipLost);
        };
        let mut confirmed = Vec::new();
        for follower in &mut state.followers {
            if follower.stored_log_start < self.log_start_to_send(&follower.position, log_start) {
                follower.queue_offset_update(OffsetUpdateTiming::Immediately);
            } else {
                confirmed.push(follower.session.node());
            }
        }
        Ok(leader
            .possibly_in_sync_followers()
            .all(|node| confirmed.contains(&node)))
    }
}
