//! Deliveries that need no acknowledgement. Each is done once the socket has its last byte, and goes back if the
//! connection is cut before that. Its subscription stays until then, even if it is stopped.

use listeners::SendProgress;

use super::{ChannelState, HeldDeliveries, Outcome, UNWRITTEN, UnsentDelivery};

impl ChannelState {
    /// Turns an unsettled delivery into one that is done once the socket has it.
    pub(crate) fn settle_once_sent(&mut self, tag: u64) {
        let Some(held) = self.unsettled.extract(tag..=tag, |_| true).next() else { return };
        let Some(subscription) = self.subscriptions.get_mut(&held.subscription) else { return };
        subscription.unsettled -= 1;
        subscription.partitions[held.partition].unsettled -= 1;
        subscription.unsent += 1;
        self.unsent.push_back(UnsentDelivery { held, end: UNWRITTEN });
    }

    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Records where the last delivery ends in the output. Calls `mark` for that position only if the delivery needs no acknowledgement.
    pub(crate) fn note_written(&mut self, mark: impl FnOnce() -> u64) {
        if let Some(last) = self.unsent.back_mut().filter(|it| it.end == UNWRITTEN) {
            last.end = mark();
        }
    }

    /// Accepts the deliveries that the socket has got. If the connection is cut, releases all others.
    pub(crate) fn follow_output(&mut self, handed: SendProgress) {
        while let Some(UnsentDelivery { held, end }) =
            self.unsent.pop_front_if(|it| it.end <= handed.end || handed.is_cut)
        {
            // The client has not seen a delivery that was cut off, so that delivery does not count.
            self.conclude(held, if end <= handed.end { Outcome::Accept } else { Outcome::Release });
        }
        if self.unsent.is_empty() {
            self.unsent.shrink_to(4);
        }
    }

    /// Releases the delivery whose last frame will not be written.
    pub(crate) fn drop_unfinished(&mut self) {
        if let Some(last) = self.unsent.pop_back_if(|it| it.end == UNWRITTEN) {
            self.conclude(last.held, Outcome::Release);
        }
    }

    /// Settles a delivery that has left `unsent`.
    fn conclude(&mut self, held: HeldDeliveries, outcome: Outcome) {
        if let Some(subscription) = self.subscriptions.get_mut(&held.subscription) {
            subscription.unsent -= 1;
            subscription.partitions[held.partition].settle(held.range, outcome);
            subscription.wake();
        }
    }
}
