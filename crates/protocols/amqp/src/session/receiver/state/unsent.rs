//! Deliveries that need no acknowledgement. Each is done once the socket has its last byte, and
//! goes back if the connection is cut before that. Its subscription stays until then, even if it is
//! stopped.

use listeners::SendProgress;

use super::{ChannelState, DeliveryRun, NOT_WRITTEN_YET, Outcome, UnsentDelivery};

impl ChannelState {
    /// Turns an unsettled delivery into one that is done once the socket has it.
    pub(crate) fn settle_once_sent(&mut self, tag: u64) {
        let Some(deliveries) = self.unsettled.extract(tag..=tag, |_| true).next() else {
            return;
        };
        let Some(subscription) = self.subscriptions.get_mut(&deliveries.subscription) else {
            return;
        };
        subscription.unsettled_count -= 1;
        subscription.partitions[deliveries.partition].unsettled_count -= 1;
        subscription.unsent_count += 1;
        self.unsent.push_back(UnsentDelivery {
            deliveries,
            end_position: NOT_WRITTEN_YET,
        });
    }

    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Records where the last delivery ends in the connection's output. Calls `end_position` only
    /// if the delivery needs no acknowledgement.
    pub(crate) fn mark_delivery_written(&mut self, end_position: impl FnOnce() -> u64) {
        if let Some(last) = self
            .unsent
            .back_mut()
            .filter(|delivery| delivery.end_position == NOT_WRITTEN_YET)
        {
            last.end_position = end_position();
        }
    }

    /// Settles the no-ack deliveries whose last byte the socket has taken. If the connection is
    /// cut, all others go back to their queues.
    pub(crate) fn settle_sent_deliveries(&mut self, send_progress: SendProgress) {
        while let Some(UnsentDelivery {
            deliveries,
            end_position,
        }) = self.unsent.pop_front_if(|delivery| {
            delivery.end_position <= send_progress.end || send_progress.is_aborted
        }) {
            // The client has not seen a delivery that was cut off, so that delivery does not count.
            self.settle_no_ack_delivery(
                deliveries,
                if end_position <= send_progress.end {
                    Outcome::Accept
                } else {
                    Outcome::Release
                },
            );
        }
        if self.unsent.is_empty() {
            self.unsent.shrink_to(4);
        }
    }

    /// Releases the delivery whose last frame will not be written.
    pub(crate) fn release_unwritten_delivery(&mut self) {
        if let Some(last) = self
            .unsent
            .pop_back_if(|delivery| delivery.end_position == NOT_WRITTEN_YET)
        {
            self.settle_no_ack_delivery(last.deliveries, Outcome::Release);
        }
    }

    /// Settles a no-ack delivery that has been removed from `unsent`.
    fn settle_no_ack_delivery(&mut self, deliveries: DeliveryRun, outcome: Outcome) {
        if let Some(subscription) = self.subscriptions.get_mut(&deliveries.subscription) {
            subscription.unsent_count -= 1;
            subscription.partitions[deliveries.partition]
                .queue_settlement(deliveries.range, outcome);
            subscription.wake_tasks();
        }
    }
}
