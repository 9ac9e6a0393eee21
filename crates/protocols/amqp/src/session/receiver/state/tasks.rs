//! What the tasks of subscriptions do to the channel's state: they attach to partitions, bring
//! messages, and end.

use gateway::{Error, Kind};

use super::{ChannelState, FailedSubscription};
use crate::driver::rpc::{DeliveredRange, DispatchedRecord, SubscriptionOptions};
use crate::session::receiver::events::SubscriptionId;
use crate::session::receiver::subscription::{
    BufferedMessage, PartitionState, Phase, SubscribedPartition, SubscriptionState,
};

impl ChannelState {
    /// Tells the channel that a subscription may have an event.
    pub(super) fn wake_channel(&mut self, id: SubscriptionId) {
        self.mark_pollable(id);
        if let Some(channel) = self.channel_waker.take() {
            channel.wake();
        }
    }

    /// The state of a subscription, which exists as long as its task runs.
    pub fn subscription(&mut self, id: SubscriptionId) -> Option<&mut SubscriptionState> {
        self.subscriptions.get_mut(&id)
    }

    /// Resets a partition's state before a new consumer attaches to its dispatcher. Returns the
    /// consumer's options, and the delivered ranges that it claims: those that the client holds,
    /// and those whose settlement is not confirmed. `None` if the subscription is gone.
    pub fn prepare_attach(
        &mut self,
        subscribed: SubscribedPartition,
    ) -> Option<(SubscriptionOptions, Vec<DeliveredRange>)> {
        let SubscribedPartition {
            subscription: id,
            partition,
        } = subscribed;
        let subscription = self.subscriptions.get_mut(&id)?;

        // The new dispatcher delivers the partition's buffered messages again.
        subscription
            .buffer
            .retain(|entry| entry.partition != partition);
        subscription.buffer_bytes = subscription
            .buffer
            .iter()
            .map(|entry| entry.dispatched.record.len())
            .sum();

        let old_state = std::mem::take(&mut subscription.partitions[partition]);
        let mut settlements = Vec::from_iter(old_state.unconfirmed_settlements().cloned());
        if subscription.reads_stream() {
            // A stream queue needs only the position. An old `Release` settlement would rewind the
            // new consumer.
            settlements.clear();
        }

        let unsettled_ranges = self
            .unsettled
            .values()
            .chain(self.unsent.iter().map(|unsent| &unsent.deliveries))
            .filter(|deliveries| deliveries.subscription == id && deliveries.partition == partition)
            .map(|deliveries| &deliveries.range);
        let settled_ranges = settlements.iter().map(|(range, _)| range);
        let mut claims = Vec::from_iter(unsettled_ranges.chain(settled_ranges).cloned());
        claims.dedup_by(|next, last| last.try_extend(next));

        subscription.partitions[partition] = PartitionState {
            settlements,
            needs_sync: old_state.awaits_sync(),
            needs_drain: subscription.needs_drain(),
            unsettled_count: old_state.unsettled_count,
            position: old_state.position,
            has_unsynced: true,
            ..PartitionState::default()
        };

        let is_transient = subscription.options.is_transient || subscription.is_stopped();
        Some((
            SubscriptionOptions {
                is_transient,
                ..subscription.options.clone()
            },
            claims,
        ))
    }

    /// Records that the dispatcher of a partition has accepted the consumer.
    pub fn on_attached(&mut self, subscribed: SubscribedPartition) {
        if let Some(subscription) = self.subscriptions.get_mut(&subscribed.subscription) {
            subscription.partitions[subscribed.partition].is_attached = true;
        }
        self.wake_channel(subscribed.subscription);
    }

    /// Puts the messages from a partition's dispatcher into the subscription's buffer. A stopped or
    /// paused subscription gives them back at once.
    pub fn buffer_messages(
        &mut self,
        subscribed: SubscribedPartition,
        leader_epoch: i32,
        messages: Vec<DispatchedRecord>,
    ) {
        let SubscribedPartition {
            subscription: id,
            partition,
        } = subscribed;
        let Some(subscription) = self.subscriptions.get_mut(&id) else {
            return;
        };

        subscription.partitions[partition].received_count += messages.len() as u64;
        subscription.partitions[partition].buffered_count +=
            u32::try_from(messages.len()).unwrap_or(0);
        subscription.buffer_bytes += messages
            .iter()
            .map(|message| message.record.len())
            .sum::<usize>();
        let entry = |dispatched| BufferedMessage {
            partition,
            leader_epoch,
            dispatched,
        };
        subscription.buffer.extend(messages.into_iter().map(entry));
        self.may_have_buffered = true;

        if subscription.is_stopped() || subscription.is_paused() {
            subscription.release_buffered();
        }
        self.wake_channel(id);
    }

    /// Applies a dispatcher's response to a consumer's update. It has sent `sent_count` deliveries
    /// in all, and has `ready_count` messages waiting. After a cancellation or a completed drain,
    /// that many deliveries are all that will come.
    pub fn on_update_confirmed(
        &mut self,
        subscribed: SubscribedPartition,
        sent_count: u64,
        ready_count: i64,
    ) {
        let Some(subscription) = self.subscriptions.get_mut(&subscribed.subscription) else {
            return;
        };
        let needs_drain = subscription.needs_drain();
        let partition = &mut subscription.partitions[subscribed.partition];
        let Some(update) = partition.in_flight_update.take() else {
            return;
        };

        let completes_drain = update.is_drain && needs_drain && !partition.needs_drain;
        if update.is_cancel || completes_drain {
            partition.final_count = Some(sent_count);
            partition.ready_count = ready_count;
            partition.needs_drain = false;
        } else if update.is_drain {
            // The drain has lowered the dispatcher's limit, so this forces a new update.
            partition.send_limit = u64::MAX;
        }
        self.wake_channel(subscribed.subscription);
    }

    /// Stops a subscription that cannot go on, and tells the channel. Its consumers stay attached
    /// until the client has settled their messages.
    pub fn fail_subscription(&mut self, id: SubscriptionId, error: Error) {
        let Some(subscription) = self.subscriptions.get(&id) else {
            return;
        };
        if subscription.is_stopped() {
            return;
        }

        // Nobody listens to the subscription of `basic.get` between two calls.
        let is_reported = !subscription.is_basic_get() || subscription.phase == Phase::Draining;
        self.stop_subscription(id);
        if is_reported {
            self.failures.push(FailedSubscription { id, error });
        }
        self.wake_channel(id);
    }

    /// Fails a subscription that has lost a dispatcher for good. Unless the queue is deleted, a
    /// message whose settlement is not stored will come again.
    pub fn on_dispatcher_lost(&mut self, subscribed: SubscribedPartition, error: Error) {
        let id = subscribed.subscription;
        if let Some(subscription) = self.subscriptions.get(&id)
            && !error.is(Kind::NotFound)
        {
            let partition = &subscription.partitions[subscribed.partition];
            let loses_settlement = partition.awaits_sync()
                || partition
                    .unconfirmed_settlements()
                    .any(|(_, outcome)| outcome.is_final());
            if loses_settlement {
                self.lost_settlements += 1;
            }
            if partition.unsettled_count > 0 {
                self.disconnected.push(id);
            }
        }
        self.fail_subscription(id, error);
    }

    /// Forgets a subscription whose task has ended.
    pub fn remove(&mut self, id: SubscriptionId) {
        self.subscriptions.remove(&id);
        self.wake_channel(id);
    }
}
