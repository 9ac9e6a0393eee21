//! A follower takes over its leader's log start.
//!
//! Storing a log start waits for a sync. So a task of the replicator does it, and the stream goes
//! on copying and acknowledging all its partitions meanwhile.

use std::sync::Arc;

use log::LogError;
use records::{LeaderEpoch, Offset};

use super::{Partition, log_ends_of};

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
        log.advance_log_start(offset.min(self.high_watermark()))
    }
}
