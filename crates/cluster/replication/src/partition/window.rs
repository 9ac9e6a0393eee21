//! The leader sends batches ahead of what an in-sync follower holds, and the follower acknowledges them as they become durable.
//!
//! Any other follower gets one answer for each position that it names. So does one whose window is used up.
//!
//! Invariant: `held <= place.offset` for each attached follower. The two differ only after the leader has found that the
//! named position matches its log. So an acknowledgement between them needs no other comparison.

use std::sync::Arc;

use client::ReplicaPlace;
use log::{Log, Slice};
use records::Offset;

use super::session::{Session, Transport};
use super::{Partition, ends_of};

/// What a follower gets of one partition between two acknowledgements. It limits what a slow disk has to catch up on.
const WINDOW_BYTES: usize = 4 << 20;

/// What a follower holds of the batches after a position.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ack {
    /// That of the position.
    pub serial: u64,
    pub held: Offset,
    pub log_start: Offset,
}

impl Partition {
    /// The leader sends `slice` from `place`. Moves the follower's position past it if the window allows, and returns whether it did.
    pub(super) fn send_ahead(
        self: &Arc<Partition>,
        session: &Arc<Session>,
        place: &ReplicaPlace,
        slice: &Slice,
        log: &Log,
    ) -> bool {
        let Some(last_epoch) = log.epoch_of(slice.next - 1) else { return false };
        let state = &mut *self.state.lock();
        if session.transport != Transport::Stream || !state.has_in_sync(session.node()) {
            return false;
        }
        let found = state.attached.iter_mut().find(|it| Arc::ptr_eq(&it.session, session));
        let Some(follower) = found.filter(|it| it.place == *place) else { return false };

        follower.sent_bytes += slice.len();
        if follower.sent_bytes > env::scheduler::limit(WINDOW_BYTES, 1 << 10) {
            return false;
        }
        follower.place.offset = slice.next;
        follower.place.last_epoch = last_epoch;

        // An append that this misses finds the follower waiting: it takes the lock after the record is in the log.
        follower.is_waiting =
            self.log.load().as_ref().is_some_and(|open| open.log_end() <= slice.next);
        if !follower.is_waiting {
            session.add_due(self);
        } else if follower.told != (state.replica.high_watermark(), log.log_start()) {
            follower.note_offsets(state.is_read_elsewhere);
        }
        true
    }

    /// The leader counts the acknowledgement of a follower.
    pub(crate) fn count_ack(self: &Arc<Partition>, session: &Arc<Session>, ack: Ack) {
        let mut state = self.state.lock();
        let epoch = state.replica.epoch();
        let mut followers = state.attached.iter_mut().enumerate();
        let Some((index, follower)) = followers.find(|(_, it)| Arc::ptr_eq(&it.session, session))
        else {
            return;
        };

        let sent = follower.place.offset;
        let is_current =
            follower.place.serial == ack.serial && follower.place.leader_epoch == epoch;
        if !is_current || ack.held <= follower.held || ack.held > sent {
            return;
        }
        follower.held = ack.held;
        follower.place.log_start = ack.log_start;
        follower.sent_bytes = 0;

        let moved = self.count_held(&mut state, index, sent);
        let woken = self.publish(&mut state, moved);
        self.review(&mut state);
        drop(state);
        woken.wake();
    }

    /// What this follower holds of the batches up to `place`. `None` if it has to name its position instead.
    pub(crate) fn ack(&self, place: &ReplicaPlace) -> Option<Ack> {
        let log = self.open_log()?;
        let ends = ends_of(&log);

        // The epoch is read last. In a later one, the log may have other records.
        let is_unchanged =
            ends.log_end == place.offset && self.leader_epoch() == place.leader_epoch;
        let ack = Ack { serial: place.serial, held: ends.held, log_start: log.log_start() };
        (is_unchanged && self.fenced().is_none()).then_some(ack)
    }
}
