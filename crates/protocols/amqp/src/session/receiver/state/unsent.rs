//! Messages that their client does not acknowledge. Each is done once the socket has its last byte, and goes back if the
//! connection is cut before that. Its tap stays until then, even if it is stopped.

use listeners::Handed;

use super::{Held, Outcome, State, UNWRITTEN, Unsent};

impl State {
    /// Makes an unsettled message one of these.
    pub(crate) fn settle_once_sent(&mut self, tag: u64) {
        let Some(held) = self.unsettled.extract(tag..=tag, |_| true).next() else { return };
        let Some(tap) = self.taps.get_mut(&held.tap) else { return };
        tap.unsettled -= 1;
        tap.lanes[held.lane].unsettled -= 1;
        tap.unsent += 1;
        self.unsent.push_back(Unsent { held, end: UNWRITTEN });
    }

    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// `mark` gives the position at which the last delivery ends. It is called only for one of these.
    pub(crate) fn note_written(&mut self, mark: impl FnOnce() -> u64) {
        if let Some(last) = self.unsent.back_mut().filter(|it| it.end == UNWRITTEN) {
            last.end = mark();
        }
    }

    pub(crate) fn follow_output(&mut self, handed: Handed) {
        while let Some(Unsent { held, end }) =
            self.unsent.pop_front_if(|it| it.end <= handed.end || handed.is_cut)
        {
            // The client has not seen the others, so they keep their count of deliveries.
            self.conclude(held, if end <= handed.end { Outcome::Accept } else { Outcome::Release });
        }
        if self.unsent.is_empty() {
            self.unsent.shrink_to(4);
        }
    }

    /// Puts back one whose last frame will not be written.
    pub(crate) fn drop_unfinished(&mut self) {
        if let Some(last) = self.unsent.pop_back_if(|it| it.end == UNWRITTEN) {
            self.conclude(last.held, Outcome::Release);
        }
    }

    fn conclude(&mut self, Held { tap, lane, tickets, .. }: Held, outcome: Outcome) {
        if let Some(tap) = self.taps.get_mut(&tap) {
            tap.unsent -= 1;
            tap.lanes[lane].settle(tickets, outcome);
            tap.wake();
        }
    }
}
