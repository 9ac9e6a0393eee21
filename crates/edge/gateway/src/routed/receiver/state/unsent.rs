//! Messages that their client does not acknowledge. They are settled once the socket has them, so a connection that the node
//! cuts gives the others back.

use std::ops::Range;

use super::{Held, Outcome, State, Subscription, UNWRITTEN, Unsent};

impl State {
    /// Makes an unsettled message one of these.
    pub(crate) fn settle_once_sent(&mut self, tag: u64) {
        let Some(held) = self.unsettled.remove(&tag) else { return };
        let Some(tap) = self.taps.get_mut(&held.tap) else { return };
        tap.unsettled -= 1;
        tap.lanes[held.lane].unsettled -= 1;
        self.unsent.push_back(Unsent { tag, held, end: UNWRITTEN });
    }

    /// Returns whether any is left.
    pub(crate) fn follow_output(&mut self, unsent: Range<u64>, unfinished: Option<u64>) -> bool {
        let new = self.unsent.iter_mut().rev().take_while(|it| it.end == UNWRITTEN);
        new.filter(|it| Some(it.tag) != unfinished).for_each(|it| it.end = unsent.end);
        while let Some(sent) = self.unsent.pop_front_if(|it| it.end <= unsent.start) {
            self.conclude(sent.held, Outcome::Accept);
        }
        if self.unsent.is_empty() {
            self.unsent.shrink_to(4);
        }
        !self.unsent.is_empty()
    }

    /// Puts back those that may end after a position.
    pub(crate) fn cut(&mut self, at: u64) {
        while let Some(lost) = self.unsent.pop_back_if(|it| it.end > at) {
            self.conclude(lost.held, Outcome::Requeue);
        }
    }

    /// Puts back one whose last frame will not be written.
    pub(crate) fn drop_unfinished(&mut self) {
        self.cut(UNWRITTEN - 1);
    }

    pub(super) fn accept_unsent(&mut self, id: Subscription) {
        for unsent in std::mem::take(&mut self.unsent) {
            match unsent.held.tap == id {
                true => self.conclude(unsent.held, Outcome::Accept),
                false => self.unsent.push_back(unsent),
            }
        }
    }

    fn conclude(&mut self, Held { tap, lane, tickets, .. }: Held, outcome: Outcome) {
        if let Some(tap) = self.taps.get_mut(&tap) {
            tap.lanes[lane].settle(tickets, outcome);
            tap.wake();
        }
    }
}
