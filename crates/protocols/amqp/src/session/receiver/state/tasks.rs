//! What the tasks of subscriptions do to the state: they attach lanes, bring messages, and end.

use std::task::Waker;

use gateway::{Error, Kind};

use super::{Lane, SharedPrefetch, State, Tap};
use crate::driver::rpc::{Dealt, Terms, Tickets};
use crate::session::receiver::events::Subscription;

impl State {
    pub(super) fn wake(&mut self, id: Subscription) {
        self.make_due(id);
        self.channel.take().into_iter().for_each(Waker::wake);
    }

    /// A tap exists as long as its task runs. Also returns the shared prefetch.
    pub fn tap(&mut self, id: Subscription) -> Option<(&mut Tap, SharedPrefetch)> {
        let shared =
            SharedPrefetch { count: self.shared_prefetch, is_full: self.is_prefetch_full() };
        Some((self.taps.get_mut(&id)?, shared))
    }

    /// Prepares a lane for a new member. Returns its terms, and what it claims.
    pub fn begin_member(
        &mut self,
        (id, number): (Subscription, usize),
    ) -> Option<(Terms, Vec<Tickets>)> {
        let tap = self.taps.get_mut(&id)?;
        // The new dispatcher delivers these again.
        tap.mailbox.retain(|it| it.0 != number);
        tap.mailbox_bytes = tap.mailbox.iter().map(|it| it.2.record.len()).sum();

        let old = std::mem::take(&mut tap.lanes[number]);
        let mut settlements =
            old.sending.as_ref().map_or_else(Vec::new, |it| it.settlements.clone());
        settlements.extend(old.settlements);
        if tap.reads_stream() {
            // The position says all. An old release would send the new member back.
            settlements.clear();
        }

        let held = self
            .unsettled
            .values()
            .chain(self.unsent.iter().map(|it| &it.held))
            .filter(|it| (it.tap, it.lane) == (id, number))
            .map(|it| &it.tickets);

        let mut claims = Vec::from_iter(held.chain(settlements.iter().map(|it| &it.0)).cloned());
        claims.dedup_by(|next, last| last.absorb(next));
        let wants_sync = old.wants_sync || old.sending.is_some_and(|it| it.syncs);
        tap.lanes[number] = Lane {
            settlements,
            wants_sync,
            wants_drain: tap.is_draining || tap.is_parked,
            unsettled: old.unsettled,
            position: old.position,
            has_unsynced: true,
            ..Lane::default()
        };
        Some((
            Terms { is_passing: tap.terms.is_passing || tap.is_stopped, ..tap.terms.clone() },
            claims,
        ))
    }

    pub fn attached(&mut self, (id, lane): (Subscription, usize)) {
        self.taps.get_mut(&id).into_iter().for_each(|it| it.lanes[lane].is_attached = true);
        self.wake(id);
    }

    pub fn arrive(&mut self, (id, lane): (Subscription, usize), epoch: i32, messages: Vec<Dealt>) {
        let Some(tap) = self.taps.get_mut(&id) else { return };
        tap.lanes[lane].received += messages.len() as u64;
        tap.lanes[lane].waiting += u32::try_from(messages.len()).unwrap_or(0);
        tap.mailbox_bytes += messages.iter().map(|it| it.record.len()).sum::<usize>();
        tap.mailbox.extend(messages.into_iter().map(|it| (lane, epoch, it)));
        self.has_mail = true;
        if tap.is_stopped || tap.is_parked {
            tap.release_mailbox();
        }
        self.wake(id);
    }

    pub fn updated(&mut self, (id, lane): (Subscription, usize), sent: u64, ready: i64) {
        let Some(tap) = self.taps.get_mut(&id) else { return };
        let lane = &mut tap.lanes[lane];
        let Some(update) = lane.sending.take() else { return };
        if update.cancels
            || (update.drains && (tap.is_draining || tap.is_parked) && !lane.wants_drain)
        {
            lane.last = Some(sent);
            lane.ready = ready;
            lane.wants_drain = false;
        } else if update.drains {
            lane.limit = u64::MAX;
        }
        self.wake(id);
    }

    /// The subscription cannot go on. Its members stay until the client has settled their messages.
    pub fn fail(&mut self, id: Subscription, error: Error) {
        let Some(tap) = self.taps.get(&id).filter(|it| !it.is_stopped) else { return };
        let is_told = !tap.is_getter || tap.is_draining;
        self.stop(id);
        self.ended.extend(is_told.then_some((id, error)));
        self.wake(id);
    }

    /// A lane has lost its dispatcher for good. Unless its queue is deleted, what it has not stored will come again.
    pub fn abandon(&mut self, (id, lane): (Subscription, usize), error: Error) {
        if let Some(tap) = self.taps.get(&id).filter(|_| !error.is(Kind::NotFound)) {
            let lane = &tap.lanes[lane];
            let sending = lane.sending.iter().flat_map(|it| &it.settlements);
            let is_lost = lane.wants_sync
                || lane.sending.as_ref().is_some_and(|it| it.syncs)
                || sending.chain(&lane.settlements).any(|it| it.1.is_final());
            self.lost_settlements += usize::from(is_lost);
            self.abandoned.extend((lane.unsettled > 0).then_some(id));
        }
        self.fail(id, error);
    }

    /// The task of a tap has ended.
    pub fn remove(&mut self, id: Subscription) {
        self.taps.remove(&id);
        self.wake(id);
    }
}
