//! The leader sends batches ahead of what an in-sync follower holds, and the follower acknowledges them as they become durable.
//!
//! Any other follower gets one answer for each position that it reports. So does one whose window is used up.
//!
//! Invariant: `held <= position.offset` for each attached follower. The two differ only after the leader has found that the
//! reported position matches its log. So an acknowledgement between them needs no other comparison.

use std::sync::Arc;

use client::ReplicaPosition;
use log::{Log, Slice};
use records::Offset;

use super::leading::LeaderOffsets;
use super::session::Session;
use super::{Partition, ends_of};

/// What a follower gets of one partition between two acknowledgements. It limits what a slow disk has to catch up on.
const WINDOW_BYTES: usize = 4 << 20;

/// What a follower holds of the batches after a position.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ack {
    /// The serial number of the position.
    pub serial: u64,
    /// The follower holds everything below this offset.
    pub held: Offset,
    pub log_start: Offset,
}

impl Partition {
    /// Called when the leader sends `slice` from `position`. Moves the follower's position past the slice if the window allows, and returns whether it did.
    pub(super) fn send_ahead(
        self: &Arc<Partition>,
        session: &Arc<Session>,
        position: &ReplicaPosition,
        slice: &Slice,
        log: &Log,
    ) -> bool {
        let Some(last_epoch) = log.epoch_of(slice.next - 1) else { return false };
        let state = &mut *self.state.lock();
        if !state.has_in_sync(session.node()) {
            return false;
        }
        let found = state.attached.iter_mut().find(|it| Arc::ptr_eq(&it.session, session));
        let Some(follower) = found.filter(|it| it.position == *position) else { return false };

        follower.sent_bytes += slice.len();
        if follower.sent_bytes > env::scheduler::limit(WINDOW_BYTES, 1 << 10) {
            return false;
        }
        follower.position.offset = slice.next;
        follower.position.last_epoch = last_epoch;

        // An append that this misses finds the follower waiting: it takes the lock after the record is in the log.
        follower.is_waiting =
            self.log.load().as_ref().is_some_and(|open| open.log_end() <= slice.next);
        if !follower.is_waiting {
            session.add_due(self);
            return true;
        }

        let high_watermark = state.replica.high_watermark();
        if follower.told != (LeaderOffsets { high_watermark, log_start: log.log_start() }) {
            follower.note_offsets(state.is_read_elsewhere);
        }
        true
    }

    /// Counts the acknowledgement of a follower, which may move the high watermark. Ignores an outdated one.
    pub(crate) fn count_ack(self: &Arc<Partition>, session: &Arc<Session>, ack: Ack) {
        let mut state = self.state.lock();
        let epoch = state.replica.epoch();
        let mut followers = state.attached.iter_mut().enumerate();
        let Some((index, follower)) = followers.find(|(_, it)| Arc::ptr_eq(&it.session, session))
        else {
            return;
        };

        let sent = follower.position.offset;
        let is_current =
            follower.position.serial == ack.serial && follower.position.leader_epoch == epoch;
        if !is_current || ack.held <= follower.held || ack.held > sent {
            return;
        }

        follower.held = ack.held;
        follower.position.log_start = ack.log_start;
        follower.sent_bytes = 0;

        let moved = self.count_held(&mut state, index, sent);
        let woken = self.publish(&mut state, moved);
        self.review(&mut state);
        drop(state);
        woken.wake();
    }

    /// What this follower holds of the batches up to `position`. `None` if it has to report its position instead.
    pub(crate) fn ack(&self, position: &ReplicaPosition) -> Option<Ack> {
        let log = self.open_log()?;
        let ends = ends_of(&log);

        // The epoch is read last. In a later one, the log may have other records.
        let is_unchanged =
            ends.log_end == position.offset && self.leader_epoch() == position.leader_epoch;
        let ack = Ack { serial: position.serial, held: ends.held, log_start: log.log_start() };
        (is_unchanged && self.fenced().is_none()).then_some(ack)
    }
}
