//! The leader sends batches ahead of what an in-sync follower has stored, and the follower
//! acknowledges them as they become durable. If its sync is late, it also reports what it has only
//! written. Only stored batches reopen the window.
//!
//! Any other follower gets one response for each position that it reports. So does one whose window
//! is used up.
//!
//! Invariant: `stored_end <= written_end <= position.offset` for each attached follower. They
//! differ only after the leader has found that the reported position matches its log. So an
//! acknowledgement between them needs no other comparison.

use std::sync::Arc;

use client::ReplicaPosition;
use log::{Log, LogSlice};
use records::Offset;

use super::leading::LeaderOffsets;
use super::session::FetchSession;
use super::{Partition, log_ends_of};

/// What a follower gets of one partition between two acknowledgements. It limits what a slow disk
/// has to catch up on.
const WINDOW_BYTES: usize = 4 << 20;

/// [`WINDOW_BYTES`]. Simulations may use a tiny window, so that a light load fills it.
pub(super) fn window_bytes() -> usize {
    env::scheduler::limit_or_tiny(WINDOW_BYTES, 1 << 10)
}

/// How much a follower has written and stored of the batches that were streamed after a position.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FollowerAck {
    /// The serial number of the position.
    pub serial: u64,
    /// The follower has stored all records below this offset.
    pub stored_end: Offset,
    /// The follower has written all records below this offset.
    pub written_end: Offset,
    pub log_start: Offset,
}

impl Partition {
    /// Called when the leader sends `slice` from `position`. Moves the follower's position past the
    /// slice, so that the next batches follow without another fetch. Returns whether it did: the
    /// follower has to be in the ISR, and its unacknowledged bytes within the window.
    pub(super) fn advance_send_window(
        self: &Arc<Partition>,
        session: &Arc<FetchSession>,
        position: &ReplicaPosition,
        slice: &LogSlice,
        log: &Log,
    ) -> bool {
        let Some(last_epoch) = log.epoch_for_offset(slice.next_offset - 1) else {
            return false;
        };
        let state = &mut *self.state.lock();
        if !state.is_in_isr(session.node()) {
            return false;
        }
        let session_follower = state
            .followers
            .iter_mut()
            .find(|follower| Arc::ptr_eq(&follower.session, session));
        let Some(follower) = session_follower.filter(|follower| follower.position == *position)
        else {
            return false;
        };

        follower.unacked_bytes += slice.len();
        if follower.unacked_bytes > window_bytes() {
            return false;
        }
        follower.position.offset = slice.next_offset;
        follower.position.last_epoch = last_epoch;

        // An append that this misses finds the follower marked as caught up, and notifies it: it
        // takes the lock after the record is in the log.
        follower.is_caught_up = self
            .log
            .load()
            .as_ref()
            .is_some_and(|open_log| open_log.log_end() <= slice.next_offset);
        if !follower.is_caught_up {
            session.mark_ready(self);
            return true;
        }

        let high_watermark = state.replica.high_watermark();
        if follower.sent_offsets
            != (LeaderOffsets {
                high_watermark,
                log_start: log.log_start(),
            })
        {
            follower.queue_offset_update(state.offset_update_timing);
        }
        true
    }

    /// Records on the leader that a follower has written or stored streamed batches, which may move
    /// the high watermark. Stored ones reopen its send window. Ignores an acknowledgement that is
    /// outdated or exceeds what was sent.
    pub(crate) fn handle_follower_ack(
        self: &Arc<Partition>,
        session: &Arc<FetchSession>,
        ack: FollowerAck,
    ) {
        let mut state = self.state.lock();
        let epoch = state.replica.leader_epoch();
        let mut followers = state.followers.iter_mut().enumerate();
        let Some((index, follower)) =
            followers.find(|(_, follower)| Arc::ptr_eq(&follower.session, session))
        else {
            return;
        };

        let sent_end = follower.position.offset;
        let is_current =
            follower.position.serial == ack.serial && follower.position.leader_epoch == epoch;
        let is_possible = ack.stored_end <= ack.written_end && ack.written_end <= sent_end;
        let has_stored_more = ack.stored_end > follower.stored_end;
        let has_written_more = ack.written_end > follower.written_end;
        if !is_current || !is_possible {
            return;
        }
        follower.stored_log_start = ack.log_start;
        if !has_stored_more && !has_written_more {
            return;
        }

        follower.written_end = follower.written_end.max(ack.written_end);
        follower.position.log_start = ack.log_start;
        if has_stored_more {
            follower.stored_end = ack.stored_end;
            follower.unacked_bytes = 0;
            follower.stalled_since = None;
        }

        let new_high_watermark = self.record_follower_progress(&mut state, index, sent_end);
        if !has_stored_more {
            let now = self.context.env.clock.monotonic();
            Partition::drop_stalled_straggler(&mut state, now, sent_end);
        }
        let wakeups = self.publish_high_watermark(&mut state, new_high_watermark);
        self.schedule_isr_checks(&mut state);
        drop(state);
        wakeups.wake();
    }

    /// This follower's acknowledgement for the batches that it has received up to `position`: how
    /// many of them it has stored. `None` if the log is closed, has changed or has failed, so that
    /// the follower has to report a new fetch position instead.
    pub(crate) fn build_ack(&self, position: &ReplicaPosition) -> Option<FollowerAck> {
        let log = self.log_if_open()?;
        let ends = log_ends_of(&log);

        // The epoch is read last. In a later one, the log may have other records.
        let is_unchanged =
            ends.log_end == position.offset && self.leader_epoch() == position.leader_epoch;
        let ack = FollowerAck {
            serial: position.serial,
            stored_end: ends.stored_end,
            written_end: ends.log_end,
            log_start: log.stored_log_start(),
        };
        (is_unchanged && self.log_dir_failure().is_none()).then_some(ack)
    }
}
