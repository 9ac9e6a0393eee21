//! What the tasks of subscriptions do to the channel's state: they attach to partitions, bring messages, and end.

use gateway::{Error, Kind};

use super::{ChannelState, FailedSubscription};
use crate::driver::rpc::{DeliveredRange, DispatchedRecord, SubscriptionOptions};
use crate::session::receiver::events::Subscription;
use crate::session::receiver::subscription::{
    MailboxEntry, PartitionState, Phase, SubscribedPartition, SubscriptionState,
};

impl ChannelState {
    /// Tells the channel that a subscription may have an event.
    pub(super) fn wake(&mut self, id: Subscription) {
        self.make_due(id);
        if let Some(channel) = self.channel.take() {
            channel.wake();
        }
    }

    /// The state of a subscription, which exists as long as its task runs.
    pub fn subscription(&mut self, id: Subscription) -> Option<&mut SubscriptionState> {
        self.subscriptions.get_mut(&id)
    }

    /// Resets a partition for a new member. Returns the consumer's options, and the messages that the member claims from the dispatcher.
    pub fn begin_member(
        &mut self,
        source: SubscribedPartition,
    ) -> Option<(SubscriptionOptions, Vec<DeliveredRange>)> {
        let SubscribedPartition { subscription: id, partition } = source;
        let subscription = self.subscriptions.get_mut(&id)?;

        // The new dispatcher delivers the partition's waiting messages again.
        subscription.mailbox.retain(|entry| entry.partition != partition);
        subscription.mailbox_bytes =
            subscription.mailbox.iter().map(|entry| entry.dispatched.record.len()).sum();

        let old = std::mem::take(&mut subscription.partitions[partition]);
        let mut settlements = Vec::from_iter(old.unconfirmed_settlements().cloned());
        if subscription.reads_stream() {
            // A stream queue needs only the position. An old `Release` settlement would rewind the new member.
            settlements.clear();
        }

        let held = self
            .unsettled
            .values()
            .chain(self.unsent.iter().map(|unsent| &unsent.held))
            .filter(|held| held.subscription == id && held.partition == partition)
            .map(|held| &held.range);
        let settled = settlements.iter().map(|(range, _)| range);
        let mut claims = Vec::from_iter(held.chain(settled).cloned());
        claims.dedup_by(|next, last| last.absorb(next));

        subscription.partitions[partition] = PartitionState {
            settlements,
            wants_sync: old.awaits_sync(),
            wants_drain: subscription.needs_drain(),
            unsettled: old.unsettled,
            position: old.position,
            has_unsynced: true,
            ..PartitionState::default()
        };

        let is_transient = subscription.options.is_transient || subscription.is_stopped();
        Some((SubscriptionOptions { is_transient, ..subscription.options.clone() }, claims))
    }

    /// Records that the dispatcher of a partition has accepted the member.
    pub fn attached(&mut self, source: SubscribedPartition) {
        if let Some(subscription) = self.subscriptions.get_mut(&source.subscription) {
            subscription.partitions[source.partition].is_attached = true;
        }
        self.wake(source.subscription);
    }

    /// Puts a dispatcher's messages into the mailbox. A stopped or parked subscription gives them back at once.
    pub fn arrive(
        &mut self,
        source: SubscribedPartition,
        epoch: i32,
        messages: Vec<DispatchedRecord>,
    ) {
        let SubscribedPartition { subscription: id, partition } = source;
        let Some(subscription) = self.subscriptions.get_mut(&id) else { return };

        subscription.partitions[partition].received += messages.len() as u64;
        subscription.partitions[partition].waiting += u32::try_from(messages.len()).unwrap_or(0);
        subscription.mailbox_bytes += messages.iter().map(|it| it.record.len()).sum::<usize>();
        let entry = |dispatched| MailboxEntry { partition, epoch, dispatched };
        subscription.mailbox.extend(messages.into_iter().map(entry));
        self.has_mail = true;

        if subscription.is_stopped() || subscription.is_parked() {
            subscription.release_mailbox();
        }
        self.wake(id);
    }

    /// Takes the answer to an update: the dispatcher has `sent` so many deliveries in all, and has so many messages `ready`.
    pub fn updated(&mut self, source: SubscribedPartition, sent: u64, ready: i64) {
        let Some(subscription) = self.subscriptions.get_mut(&source.subscription) else { return };
        let needs_drain = subscription.needs_drain();
        let partition = &mut subscription.partitions[source.partition];
        let Some(update) = partition.sending.take() else { return };

        let completes_drain = update.drains && needs_drain && !partition.wants_drain;
        if update.cancels || completes_drain {
            partition.final_count = Some(sent);
            partition.ready = ready;
            partition.wants_drain = false;
        } else if update.drains {
            partition.limit = u64::MAX;
        }
        self.wake(source.subscription);
    }

    /// Stops a subscription that cannot go on, and tells the channel. Its members stay until the client has settled their messages.
    pub fn fail(&mut self, id: Subscription, error: Error) {
        let Some(subscription) = self.subscriptions.get(&id) else { return };
        if subscription.is_stopped() {
            return;
        }

        // Nobody listens to a getter between two `basic.get`.
        let is_reported = !subscription.is_getter() || subscription.phase == Phase::Draining;
        self.stop(id);
        if is_reported {
            self.ended.push(FailedSubscription { id, error });
        }
        self.wake(id);
    }

    /// Fails a subscription that has lost a dispatcher for good. Unless the queue is deleted, a message whose settlement is not
    /// stored will come again.
    pub fn abandon(&mut self, source: SubscribedPartition, error: Error) {
        let id = source.subscription;
        if let Some(subscription) = self.subscriptions.get(&id)
            && !error.is(Kind::NotFound)
        {
            let partition = &subscription.partitions[source.partition];
            let loses_settlement = partition.awaits_sync()
                || partition.unconfirmed_settlements().any(|(_, outcome)| outcome.is_final());
            if loses_settlement {
                self.lost_settlements += 1;
            }
            if partition.unsettled > 0 {
                self.abandoned.push(id);
            }
        }
        self.fail(id, error);
    }

    /// Forgets a subscription whose task has ended.
    pub fn remove(&mut self, id: Subscription) {
        self.subscriptions.remove(&id);
        self.wake(id);
    }
}
