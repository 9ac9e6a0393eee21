//! The state that a channel shares with the tasks of its subscriptions, behind one lock. No I/O happens here.
//!
//! A message is first in the mailbox of its subscription, then among the channel's unsettled deliveries, and then among the
//! settlements of its partition until the dispatcher confirms those. This file has the channel's side, and `tasks` the other.

mod shared_prefetch;
mod tasks;
mod unsent;
mod unsettled;

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use gateway::{Error, Kind, Result};
use parking_lot::{Mutex, MutexGuard};

use self::unsettled::{HeldDeliveries, UnsettledDeliveries};
use super::events::{Allowance, Delivery, Event, Subscription};
use super::subscription::{
    Flow, MailboxEntry, Phase, Role, StreamPosition, SubscribedPartition, SubscriptionState,
};
use crate::driver::clients::{ChannelConsumer, ChannelView};
use crate::driver::routing::Replier;
use crate::driver::rpc::{DispatchedRecord, Outcome, keeps_turn};
use crate::driver::traffic::{Event as Counted, HostTraffic};
use crate::limits::REPLIES_BYTES_MAX;

pub(super) struct Shared(Mutex<ChannelState>);

#[derive(Default)]
pub(super) struct ChannelState {
    subscriptions: BTreeMap<Subscription, SubscriptionState>,
    last_subscription: u64,
    pub last_tag: u64,
    unsettled: UnsettledDeliveries,
    unsent: VecDeque<UnsentDelivery>,
    /// The subscriptions that may have an event, in the order of their turns.
    due: VecDeque<Subscription>,
    /// The failures that the channel has not heard of yet.
    ended: Vec<FailedSubscription>,
    /// The subscriptions in [`Flow::Parked`].
    parked: Vec<Subscription>,
    /// A mailbox may have messages.
    pub has_mail: bool,
    /// A browser's mailbox had messages at the last check for stalls. A browser cannot give them back.
    pub has_copies: bool,
    /// The subscriptions that have lost a dispatcher while the client had their messages.
    abandoned: Vec<Subscription>,
    /// How many settlements of the client were lost, so that their messages will be delivered again.
    pub lost_settlements: usize,
    /// The client has settled, fetched or cancelled something since the last flush.
    pub has_unflushed: bool,
    pub shared_prefetch: u32,
    /// The partitions were told that the shared prefetch is used up. They must be woken when it has room again.
    was_prefetch_full: bool,
    /// The subscriptions that have given messages back because the shared prefetch was used up. The first one gets it next.
    turns: VecDeque<Subscription>,
    channel: Option<Waker>,
    traffic: Arc<HostTraffic>,
}

/// A subscription that has failed.
struct FailedSubscription {
    id: Subscription,
    error: Error,
}

/// A delivery that needs no acknowledgement, and that the socket does not have yet.
struct UnsentDelivery {
    held: HeldDeliveries,
    /// The position in the connection's stream at which its last frame ends, or [`UNWRITTEN`].
    end: u64,
}

const UNWRITTEN: u64 = u64::MAX;

impl Shared {
    pub(super) fn new(traffic: Arc<HostTraffic>) -> Shared {
        Shared(Mutex::new(ChannelState { traffic, ..ChannelState::default() }))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, ChannelState> {
        self.0.lock()
    }
}

impl Replier for Shared {
    fn take_reply(&self, token: u128, record: Bytes) -> bool {
        let mut state = self.lock();
        let admitted = state.subscriptions.iter().find_map(|(&id, subscription)| {
            let Role::DirectReplies { token: own_token, routing, .. } = &subscription.role else {
                return None;
            };
            if *own_token != token || subscription.mailbox_bytes >= REPLIES_BYTES_MAX {
                return None;
            }

            let budget = routing.remote.replicas.budget.deliveries();
            Some((id, budget.admit_reply(&record, subscription.mailbox.is_empty())?))
        });
        let Some((id, record)) = admitted else { return false };

        let reply = DispatchedRecord {
            offset: 0,
            timestamp: 0,
            level: 0,
            failures: 0,
            is_inherited: false,
            is_first: true,
            record,
        };
        state.arrive(SubscribedPartition { subscription: id, partition: 0 }, 0, vec![reply]);
        true
    }

    fn note_missed(&self, token: u128) {
        let mut state = self.lock();
        for (&id, subscription) in &mut state.subscriptions {
            if let Role::DirectReplies { token: own_token, has_missed, .. } = &mut subscription.role
                && *own_token == token
            {
                *has_missed = true;
                state.wake(id);
                return;
            }
        }
    }
}

impl ChannelState {
    /// Registers the channel's task, which the next change of a subscription wakes.
    pub(super) fn wait<T>(&mut self, context: &Context<'_>) -> Poll<T> {
        if !self.channel.as_ref().is_some_and(|it| it.will_wake(context.waker())) {
            self.channel = Some(context.waker().clone());
        }
        Poll::Pending
    }

    pub(super) fn subscription_count(&self) -> usize {
        self.subscriptions.len()
    }

    /// The channel's consumers and counts, for monitoring.
    pub(super) fn view(&self) -> ChannelView {
        let consumers = self
            .subscriptions
            .values()
            .filter(|subscription| !subscription.options.is_transient && !subscription.is_stopped())
            .map(|subscription| ChannelConsumer {
                tag: subscription.options.tag.clone(),
                is_exclusive: subscription.options.is_exclusive,
            });
        ChannelView {
            shared_prefetch: self.shared_prefetch,
            unacknowledged: self.unsettled.len(),
            consumers: consumers.collect(),
            ..ChannelView::default()
        }
    }

    pub(super) fn add(&mut self, subscription: SubscriptionState) -> Subscription {
        self.last_subscription += 1;
        let id = Subscription(self.last_subscription);
        self.subscriptions.insert(id, subscription);
        id
    }

    /// Whether a new subscription has attached to all its dispatchers, or has failed. `None` while that is undecided.
    pub(super) fn attachment(&mut self, id: Subscription) -> Option<Result<()>> {
        if let Some(index) = self.ended.iter().position(|ended| ended.id == id) {
            return Some(Err(self.ended.remove(index).error));
        }

        let subscription = self.subscriptions.get_mut(&id)?;
        let partitions = &subscription.partitions;
        let is_attached = !partitions.is_empty() && partitions.iter().all(|it| it.is_attached);
        subscription.is_announced = is_attached;
        self.make_due(id);
        is_attached.then_some(Ok(()))
    }

    /// Queues a subscription for [`ChannelState::next`], unless it is queued already or gives no events.
    fn make_due(&mut self, id: Subscription) {
        let Some(subscription) = self.subscriptions.get_mut(&id) else { return };
        if !subscription.is_due && subscription.is_announced && !subscription.is_getter() {
            subscription.is_due = true;
            self.due.push_back(id);
        }
    }

    /// Stops the deliveries of a subscription, and gives its mailbox back. The client keeps what it holds.
    pub(super) fn stop(&mut self, id: Subscription) {
        self.has_unflushed = true;
        self.ended.retain(|ended| ended.id != id);
        let Some(subscription) = self.subscriptions.get_mut(&id) else { return };
        subscription.phase = Phase::Stopped;
        subscription.release_mailbox();
        subscription.wake();

        // Direct replies have no task that would remove their subscription.
        if matches!(subscription.role, Role::DirectReplies { .. }) {
            self.subscriptions.remove(&id);
        }
    }

    /// Requeues the messages that came by `basic.get` or to a cancelled consumer, if the channel has a consumer.
    /// Returns whether there were any.
    pub(super) fn requeue_without_consumer(&mut self) -> bool {
        let is_consumer = |subscription: &SubscriptionState| {
            !subscription.is_getter() && !subscription.is_stopped()
        };
        if !self.subscriptions.values().any(is_consumer) {
            return false;
        }

        let others: Vec<Subscription> = self
            .subscriptions
            .iter()
            .filter(|(_, subscription)| !is_consumer(subscription) && subscription.unsettled > 0)
            .map(|(id, _)| *id)
            .collect();
        for &id in &others {
            self.settle(0..=u64::MAX, Outcome::Requeue, Some(id));
        }
        !others.is_empty()
    }

    /// Requeues all unsettled deliveries, and stops all subscriptions.
    pub(super) fn close(&mut self) {
        self.drop_unfinished();
        self.settle(0..=u64::MAX, Outcome::Requeue, None);

        let ids = Vec::from_iter(self.subscriptions.keys().copied());
        for id in ids {
            self.stop(id);
        }
    }

    /// Sets the prefetch or the credit of a subscription, and begins or ends a drain.
    pub(super) fn allow(&mut self, id: Subscription, allowance: Allowance, drains: bool) {
        let Some(subscription) = self.subscriptions.get_mut(&id) else { return };
        if subscription.is_stopped() {
            return;
        }

        subscription.allowance = allowance;
        subscription.phase = if drains { Phase::Draining } else { Phase::Active };
        if !subscription.is_parked() {
            subscription.resend_limits();
        }
        self.make_due(id);
    }

    /// Begins a `basic.get`: drains the subscription with a credit of one message.
    pub(super) fn begin_get(&mut self, id: Subscription) {
        self.has_unflushed = true;
        if let Some(subscription) = self.subscriptions.get_mut(&id) {
            subscription.role = Role::Getter;
        }
        self.allow(id, Allowance::Credit(1), true);
    }

    /// Ends a `basic.get` with its message, if any, and the number of messages that wait after it. `None` until the drain is complete.
    pub(super) fn end_get(
        &mut self,
        id: Subscription,
        now: Duration,
    ) -> Option<Result<Option<(Delivery, i64)>>> {
        let Some(subscription) = self.subscriptions.get(&id).filter(|it| !it.is_stopped()) else {
            let error = match self.ended.iter().find(|ended| ended.id == id) {
                Some(ended) => ended.error.clone(),
                None => Kind::NotFound.because("the queue was deleted"),
            };
            return Some(Err(error));
        };
        if !subscription.is_drained() {
            return None;
        }

        let partitions = subscription.partitions.iter();
        let available: i64 =
            partitions.map(|partition| partition.ready + i64::from(partition.waiting)).sum();
        let delivery = self.deliver(id, now);

        let subscription = self.subscriptions.get_mut(&id)?;
        subscription.phase = Phase::Active;
        subscription.allowance = Allowance::Credit(0);
        subscription.release_mailbox();
        Some(Ok(delivery.map(|delivery| (delivery, available - 1))))
    }

    /// Takes the oldest message from a subscription's mailbox, gives it the next delivery tag, and tracks it until it is settled.
    fn deliver(&mut self, id: Subscription, now: Duration) -> Option<Delivery> {
        let subscription = self.subscriptions.get_mut(&id)?;
        let entry = subscription.pop()?;
        let range = entry.range();
        let MailboxEntry { partition, epoch, dispatched } = entry;

        if let Allowance::Credit(credit) = &mut subscription.allowance {
            *credit = credit.saturating_sub(1);
        }
        if subscription.flow == Flow::Stalled {
            subscription.flow = Flow::Flowing;
        }
        subscription.partitions[partition].position =
            Some(StreamPosition { offset: dispatched.offset + 1, epoch: Some(epoch) });
        self.last_tag += 1;

        let is_fetched = subscription.is_getter();
        let held = HeldDeliveries { subscription: id, partition, range, since: now, is_fetched };
        if subscription.options.is_browser {
            // A browser gets a copy, and has nothing to settle.
        } else if subscription.options.is_settled {
            subscription.unsent += 1;
            self.unsent.push_back(UnsentDelivery { held, end: UNWRITTEN });
        } else {
            subscription.unsettled += 1;
            subscription.partitions[partition].unsettled += 1;
            self.unsettled.push(self.last_tag, held);
        }

        let count = |event| self.traffic.count_for(subscription.queue.as_deref(), event, 1);
        if !is_fetched {
            let needs_ack = subscription.needs_acks();
            count(if needs_ack { Counted::Delivered } else { Counted::DeliveredWithoutAck });
        }
        if dispatched.failures > 0 || dispatched.is_inherited {
            count(Counted::Redelivered);
        }

        let queue = subscription.queue.clone();
        let place = subscription.topic.clone().zip(partition.try_into().ok());
        Some(Delivery { subscription: id, tag: self.last_tag, queue, dispatched, place })
    }

    /// The next event for the client. Failures come first, and then the subscriptions take turns.
    pub(super) fn next(&mut self, now: Duration) -> Option<Event> {
        if let Some(FailedSubscription { id, error }) = self.ended.pop() {
            return Some(Event::Ended(id, error));
        }

        let is_prefetch_full = self.is_prefetch_full();
        for _ in 0..self.due.len() {
            let id = self.due.pop_front()?;
            let Some(subscription) = self.subscriptions.get_mut(&id) else { continue };

            let has_delivery = !subscription.mailbox.is_empty()
                && subscription.may_deliver()
                && !subscription.is_getter();
            if has_delivery {
                let needs_acks = subscription.needs_acks();
                if is_prefetch_full && needs_acks {
                    subscription.is_due = false;
                    self.await_turn(id);
                    continue;
                }

                if !is_prefetch_full && keeps_turn(subscription.unsettled.into(), self.last_tag) {
                    self.due.push_front(id);
                } else {
                    self.due.push_back(id);
                }
                let delivery = self.deliver(id, now);
                // Room is announced late, because a waiting message usually fills it. One without acknowledgement does not.
                if self.is_prefetch_full() || !needs_acks {
                    self.pass_turn();
                    self.announce_prefetch();
                }
                if !self.parked.is_empty() {
                    self.resume_parked(self.is_prefetch_full());
                }
                return delivery.map(Event::Delivery);
            }

            subscription.is_due = false;
            if matches!(subscription.role, Role::DirectReplies { has_missed: true, .. }) {
                self.stop(id);
                let error = Kind::Busy.because("the consumer has missed direct replies");
                return Some(Event::Ended(id, error));
            }

            if subscription.is_drained() && !subscription.is_getter() {
                subscription.phase = Phase::Active;
                subscription.allowance = Allowance::Credit(0);
                // A browser has no way to give a message back.
                if !subscription.options.is_browser {
                    subscription.release_mailbox();
                }
                return Some(Event::Drained(id));
            }
        }

        self.resume_parked(is_prefetch_full);
        self.pass_turn();
        self.announce_prefetch();
        None
    }

    /// Resumes each parked subscription that can deliver again, so that it asks for messages.
    fn resume_parked(&mut self, is_prefetch_full: bool) {
        self.parked.retain(|id| {
            let Some(subscription) = self.subscriptions.get_mut(id) else { return false };
            if subscription.is_stopped() {
                return false;
            }

            // All messages that were on their way are given back first, so the order holds.
            let is_held_back = is_prefetch_full && subscription.needs_acks();
            let resumes =
                !is_held_back && subscription.may_deliver() && subscription.has_received_all();
            if resumes {
                subscription.set_flow(Flow::Flowing);
            }
            !resumes
        });
    }

    /// Parks the subscriptions that have had messages since the last call, and have delivered none. Other consumers get those messages.
    pub(super) fn park_stalled(&mut self) {
        // A queue without a leader must not keep the shared prefetch from the others.
        self.end_turn();
        self.has_copies = self.subscriptions.values().any(|subscription| {
            subscription.options.is_browser && !subscription.mailbox.is_empty()
        });
        self.has_mail = self.has_copies || !self.turns.is_empty();

        for (&id, subscription) in &mut self.subscriptions {
            if subscription.options.is_browser || subscription.is_getter() {
                continue;
            }

            let has_mail = !subscription.mailbox.is_empty();
            self.has_mail |= has_mail;
            match subscription.flow {
                Flow::Flowing if has_mail => subscription.flow = Flow::Stalled,
                Flow::Stalled if has_mail => {
                    subscription.set_flow(Flow::Parked);
                    self.parked.push(id);
                }
                Flow::Stalled => subscription.flow = Flow::Flowing,
                Flow::Flowing | Flow::Parked | Flow::InTurn => {}
            }
        }
    }

    pub(super) fn has_unsettled(&self) -> bool {
        self.unsettled.len() > 0
    }

    /// The acknowledgement timeout that an unsettled delivery has exceeded. `default` applies to queues that set none.
    pub(super) fn exceeded_timeout(&self, now: Duration, default: Duration) -> Option<Duration> {
        let shortest = self.subscriptions.values().map(|it| it.ack_timeout(default)).min()?;
        let mut candidates = self.unsettled.values().take_while(|it| it.since + shortest <= now);
        candidates.find_map(|held| {
            let timeout = self.subscriptions.get(&held.subscription)?.ack_timeout(default);
            (held.since + timeout <= now).then_some(timeout)
        })
    }

    /// The tags of a subscription's unsettled deliveries.
    pub(super) fn tags_of(&self, id: Subscription) -> Vec<u64> {
        let own = self.unsettled.iter().filter(|(_, held)| held.subscription == id);
        own.flat_map(|(tags, _)| tags).collect()
    }

    /// The subscription of an unsettled delivery.
    pub(super) fn subscription_of(&self, tag: u64) -> Option<Subscription> {
        self.unsettled.get(tag).map(|held| held.subscription)
    }

    /// Settles the deliveries with these tags, of the subscription `only` or of all. The next updates tell the dispatchers.
    pub(super) fn settle(
        &mut self,
        tags: RangeInclusive<u64>,
        outcome: Outcome,
        only: Option<Subscription>,
    ) {
        self.has_unflushed = true;
        if tags.is_empty() {
            return;
        }

        let is_selected = |held: &HeldDeliveries| only.is_none_or(|id| id == held.subscription);
        for held in self.unsettled.extract(tags, is_selected) {
            let count = held.len();
            let HeldDeliveries { subscription: id, partition, range, .. } = held;
            if outcome.is_final() && self.abandoned.contains(&id) {
                self.lost_settlements += 1;
            }

            // The queue may be gone.
            let Some(subscription) = self.subscriptions.get_mut(&id) else { continue };
            subscription.unsettled -= count;
            subscription.partitions[partition].unsettled -= count;
            if outcome == Outcome::Accept {
                let queue = subscription.queue.as_deref();
                self.traffic.count_for(queue, Counted::Acknowledged, count.into());
            }

            // In a stream queue, every outcome only makes room for the next message.
            let outcome = if subscription.reads_stream() { Outcome::Accept } else { outcome };
            subscription.partitions[partition].settle(range, outcome);
            subscription.wake();

            if !subscription.mailbox.is_empty() && !subscription.is_due {
                subscription.is_due = true;
                self.due.push_back(id);
            }
        }
    }

    /// Asks the dispatchers to make all settlements so far durable.
    pub(super) fn sync(&mut self) {
        for subscription in self.subscriptions.values_mut() {
            for partition in &mut subscription.partitions {
                partition.wants_sync |= std::mem::take(&mut partition.has_unsynced);
            }
            subscription.wake();
        }
    }

    /// Whether a delivery with one of these tags, of the subscription `only` or of any, has lost its dispatcher for good.
    pub(super) fn is_abandoned(
        &self,
        tags: &RangeInclusive<u64>,
        only: Option<Subscription>,
    ) -> bool {
        if self.abandoned.is_empty() {
            return false;
        }

        self.unsettled.iter().any(|(held_tags, held)| {
            let overlaps = held_tags.start() <= tags.end() && tags.start() <= held_tags.end();
            let is_selected = only.is_none_or(|id| id == held.subscription);
            overlaps && is_selected && self.abandoned.contains(&held.subscription)
        })
    }

    /// Fails if a settlement was lost since `lost_settlements` had the value `known`.
    pub(super) fn require_settlements(&self, known: usize) -> Result<()> {
        Kind::TimedOut.unless(
            self.lost_settlements == known,
            "the leader of a queue has not taken an acknowledgement",
        )
    }

    /// Whether the dispatchers have confirmed all settlements and cancellations.
    pub(super) fn is_flushed(&self) -> bool {
        self.subscriptions.values().all(SubscriptionState::is_flushed)
    }
}

#[cfg(test)]
mod tests;
