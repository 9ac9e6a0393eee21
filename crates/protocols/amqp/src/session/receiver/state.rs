//! The state that a channel shares with the tasks of its subscriptions, behind one lock. No I/O
//! happens here.
//!
//! A message is first in the buffer of its subscription, then among the channel's unsettled
//! deliveries, and then among the settlements of its partition until the dispatcher confirms those.
//! This file has the channel's side, and `tasks` the other.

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

use self::unsettled::{DeliveryRun, UnsettledDeliveries};
use super::events::{Delivery, FlowControl, ReceiverEvent, SubscriptionId};
use super::subscription::{
    BufferedMessage, FlowState, Phase, StreamPosition, SubscribedPartition, SubscriptionKind,
    SubscriptionState,
};
use crate::driver::clients::{ChannelConsumer, ChannelView};
use crate::driver::queue_manager::ReplyConsumer;
use crate::driver::rpc::{DispatchedRecord, Outcome, keeps_round_robin_turn};
use crate::driver::traffic::{MessageEvent as Counted, VhostTraffic};
use crate::limits::REPLIES_BYTES_MAX;

pub(super) struct SharedChannelState(Mutex<ChannelState>);

#[derive(Default)]
pub(super) struct ChannelState {
    subscriptions: BTreeMap<SubscriptionId, SubscriptionState>,
    last_subscription_id: u64,
    pub last_tag: u64,
    unsettled: UnsettledDeliveries,
    unsent: VecDeque<UnsentDelivery>,
    /// The subscriptions that may have an event, in round-robin order.
    pollable: VecDeque<SubscriptionId>,
    /// The failures that the channel has not heard of yet.
    failures: Vec<FailedSubscription>,
    /// The subscriptions in [`FlowState::Paused`].
    paused: Vec<SubscriptionId>,
    /// A subscription's buffer may have messages.
    pub may_have_buffered: bool,
    /// A browser's buffer had messages at the last check for stalls. A browser cannot give them
    /// back.
    pub has_buffered_browser_messages: bool,
    /// The subscriptions that have lost a dispatcher while the client had their messages.
    disconnected: Vec<SubscriptionId>,
    /// How many settlements of the client were lost, so that their messages will be delivered
    /// again.
    pub lost_settlements: usize,
    /// The client has settled, fetched or cancelled something since the last flush.
    pub has_unflushed: bool,
    pub shared_prefetch: u32,
    /// The partitions were told that the shared prefetch is used up. They must be woken when some
    /// of it is free again.
    was_prefetch_full: bool,
    /// The subscriptions that have given messages back because the shared prefetch was used up. The
    /// first one gets it next.
    prefetch_waiters: VecDeque<SubscriptionId>,
    channel_waker: Option<Waker>,
    traffic: Arc<VhostTraffic>,
}

/// A subscription that has failed.
struct FailedSubscription {
    id: SubscriptionId,
    error: Error,
}

/// A delivery that needs no acknowledgement, and that the socket does not have yet.
struct UnsentDelivery {
    deliveries: DeliveryRun,
    /// The position in the connection's stream at which its last frame ends, or
    /// [`NOT_WRITTEN_YET`].
    end_position: u64,
}

const NOT_WRITTEN_YET: u64 = u64::MAX;

impl SharedChannelState {
    pub(super) fn new(traffic: Arc<VhostTraffic>) -> SharedChannelState {
        SharedChannelState(Mutex::new(ChannelState {
            traffic,
            ..ChannelState::default()
        }))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, ChannelState> {
        self.0.lock()
    }
}

impl ReplyConsumer for SharedChannelState {
    /// Buffers a direct reply for the subscription with this secret token. Returns false if there
    /// is no such subscription, or its buffer or the node's memory is full.
    fn deliver_reply(&self, token: u128, record: Bytes) -> bool {
        let mut state = self.lock();
        let accepted = state.subscriptions.iter().find_map(|(&id, subscription)| {
            let SubscriptionKind::DirectReplies {
                token: subscription_token,
                queue_manager,
                ..
            } = &subscription.role
            else {
                return None;
            };
            if *subscription_token != token || subscription.buffer_bytes >= REPLIES_BYTES_MAX {
                return None;
            }

            let budget = queue_manager.internal_client.replicas.budget.deliveries();
            Some((
                id,
                budget.try_copy_reply(&record, subscription.buffer.is_empty())?,
            ))
        });
        let Some((id, record)) = accepted else {
            return false;
        };

        // A direct reply comes from no log, so it has no offset.
        let reply = DispatchedRecord {
            offset: 0,
            timestamp: 0,
            priority_level: 0,
            failed_deliveries: 0,
            is_from_earlier_leader: false,
            is_first_delivery: true,
            record,
        };
        state.buffer_messages(
            SubscribedPartition {
                subscription: id,
                partition: 0,
            },
            0,
            vec![reply],
        );
        true
    }

    /// Marks the direct-reply subscription with this token as having lost replies, so that it ends
    /// once its buffer is delivered.
    fn mark_replies_missed(&self, token: u128) {
        let mut state = self.lock();
        for (&id, subscription) in &mut state.subscriptions {
            if let SubscriptionKind::DirectReplies {
                token: subscription_token,
                has_lost_replies: has_missed,
                ..
            } = &mut subscription.role
                && *subscription_token == token
            {
                *has_missed = true;
                state.wake_channel(id);
                return;
            }
        }
    }
}

impl ChannelState {
    /// Registers the channel's task, which the next change of a subscription wakes.
    pub(super) fn register_waker<T>(&mut self, context: &Context<'_>) -> Poll<T> {
        if !self
            .channel_waker
            .as_ref()
            .is_some_and(|waker| waker.will_wake(context.waker()))
        {
            self.channel_waker = Some(context.waker().clone());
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

    pub(super) fn add(&mut self, subscription: SubscriptionState) -> SubscriptionId {
        self.last_subscription_id += 1;
        let id = SubscriptionId(self.last_subscription_id);
        self.subscriptions.insert(id, subscription);
        id
    }

    /// Returns whether a new subscription has attached to the dispatchers of all its partitions, or
    /// has failed. `None` while that is undecided. From its success on, the subscription gives
    /// events.
    pub(super) fn attach_result(&mut self, id: SubscriptionId) -> Option<Result<()>> {
        if let Some(index) = self.failures.iter().position(|failure| failure.id == id) {
            return Some(Err(self.failures.remove(index).error));
        }

        let subscription = self.subscriptions.get_mut(&id)?;
        let partitions = &subscription.partitions;
        let is_attached =
            !partitions.is_empty() && partitions.iter().all(|partition| partition.is_attached);
        subscription.is_established = is_attached;
        self.mark_pollable(id);
        is_attached.then_some(Ok(()))
    }

    /// Queues a subscription for [`ChannelState::next_event`], unless it is queued already or gives
    /// no events.
    fn mark_pollable(&mut self, id: SubscriptionId) {
        let Some(subscription) = self.subscriptions.get_mut(&id) else {
            return;
        };
        if !subscription.is_pollable && subscription.is_established && !subscription.is_basic_get()
        {
            subscription.is_pollable = true;
            self.pollable.push_back(id);
        }
    }

    /// Stops the deliveries of a subscription, and gives its buffered messages back to the queue.
    /// The client keeps those that it has got.
    pub(super) fn stop_subscription(&mut self, id: SubscriptionId) {
        self.has_unflushed = true;
        self.failures.retain(|failure| failure.id != id);
        let Some(subscription) = self.subscriptions.get_mut(&id) else {
            return;
        };
        subscription.phase = Phase::Stopped;
        subscription.release_buffered();
        subscription.wake_tasks();

        // Direct replies have no task that would remove their subscription.
        if matches!(subscription.role, SubscriptionKind::DirectReplies { .. }) {
            self.subscriptions.remove(&id);
        }
    }

    /// Requeues the unsettled messages that came by `basic.get` or to a cancelled consumer, if the
    /// channel also has a running consumer. Returns whether there were any.
    pub(super) fn requeue_ownerless_deliveries(&mut self) -> bool {
        let is_consumer = |subscription: &SubscriptionState| {
            !subscription.is_basic_get() && !subscription.is_stopped()
        };
        if !self.subscriptions.values().any(is_consumer) {
            return false;
        }

        let non_consumers: Vec<SubscriptionId> = self
            .subscriptions
            .iter()
            .filter(|(_, subscription)| {
                !is_consumer(subscription) && subscription.unsettled_count > 0
            })
            .map(|(id, _)| *id)
            .collect();
        for &id in &non_consumers {
            self.settle(0..=u64::MAX, Outcome::Requeue, Some(id));
        }
        !non_consumers.is_empty()
    }

    /// Requeues all unsettled deliveries, and stops all subscriptions.
    pub(super) fn close(&mut self) {
        self.release_unwritten_delivery();
        self.settle(0..=u64::MAX, Outcome::Requeue, None);

        let ids = Vec::from_iter(self.subscriptions.keys().copied());
        for id in ids {
            self.stop_subscription(id);
        }
    }

    /// Sets the prefetch count or the credit of a subscription. `phase` says whether it only drains
    /// what is ready now. A stopped subscription stays as it is.
    pub(super) fn set_flow_control(
        &mut self,
        id: SubscriptionId,
        flow_control: FlowControl,
        phase: Phase,
    ) {
        let Some(subscription) = self.subscriptions.get_mut(&id) else {
            return;
        };
        if subscription.is_stopped() {
            return;
        }

        subscription.flow_control = flow_control;
        subscription.phase = phase;
        if !subscription.is_paused() {
            subscription.resend_limits();
        }
        self.mark_pollable(id);
    }

    /// Begins a `basic.get`: drains the subscription with a credit of one message.
    pub(super) fn begin_get(&mut self, id: SubscriptionId) {
        self.has_unflushed = true;
        if let Some(subscription) = self.subscriptions.get_mut(&id) {
            subscription.role = SubscriptionKind::BasicGet;
        }
        self.set_flow_control(id, FlowControl::Credit(1), Phase::Draining);
    }

    /// Completes a `basic.get` with its message, if any, and the number of messages that wait after
    /// it. `None` until every partition has responded. The other partitions' messages go back to
    /// the queue.
    pub(super) fn try_complete_get(
        &mut self,
        id: SubscriptionId,
        now: Duration,
    ) -> Option<Result<Option<(Delivery, i64)>>> {
        let Some(subscription) = self
            .subscriptions
            .get(&id)
            .filter(|state| !state.is_stopped())
        else {
            let error = match self.failures.iter().find(|failure| failure.id == id) {
                Some(failure) => failure.error.clone(),
                None => Kind::NotFound.error("the queue was deleted"),
            };
            return Some(Err(error));
        };
        if !subscription.is_drained() {
            return None;
        }

        let partitions = subscription.partitions.iter();
        let available: i64 = partitions
            .map(|partition| partition.ready_count + i64::from(partition.buffered_count))
            .sum();
        let delivery = self.take_delivery(id, now);

        let subscription = self.subscriptions.get_mut(&id)?;
        subscription.phase = Phase::Active;
        subscription.flow_control = FlowControl::Credit(0);
        subscription.release_buffered();
        Some(Ok(delivery.map(|delivery| (delivery, available - 1))))
    }

    /// Takes the oldest message from a subscription's buffer, gives it the next delivery tag, and
    /// tracks it until it is settled. `None` if the buffer is empty.
    fn take_delivery(&mut self, id: SubscriptionId, now: Duration) -> Option<Delivery> {
        let subscription = self.subscriptions.get_mut(&id)?;
        let entry = subscription.pop_buffered()?;
        let range = entry.range();
        let BufferedMessage {
            partition,
            leader_epoch: epoch,
            dispatched,
        } = entry;

        if let FlowControl::Credit(credit) = &mut subscription.flow_control {
            *credit = credit.saturating_sub(1);
        }
        if subscription.flow_state == FlowState::Stalled {
            subscription.flow_state = FlowState::Flowing;
        }
        subscription.partitions[partition].position = Some(StreamPosition {
            offset: dispatched.offset + 1,
            epoch: Some(epoch),
        });
        self.last_tag += 1;

        let is_basic_get = subscription.is_basic_get();
        let deliveries = DeliveryRun {
            subscription: id,
            partition,
            range,
            delivered_at: now,
            is_basic_get,
        };
        if subscription.options.is_browser {
            // A browser gets a copy, and has nothing to settle.
        } else if subscription.options.no_ack {
            // A no-ack delivery is settled once the socket has it.
            subscription.unsent_count += 1;
            self.unsent.push_back(UnsentDelivery {
                deliveries,
                end_position: NOT_WRITTEN_YET,
            });
        } else {
            subscription.unsettled_count += 1;
            subscription.partitions[partition].unsettled_count += 1;
            self.unsettled.push(self.last_tag, deliveries);
        }

        let count = |event| {
            self.traffic
                .count_for_queue(subscription.queue.as_deref(), event, 1);
        };
        if !is_basic_get {
            let needs_ack = subscription.needs_acks();
            count(if needs_ack {
                Counted::Delivered
            } else {
                Counted::DeliveredWithoutAck
            });
        }
        if dispatched.failed_deliveries > 0 || dispatched.is_from_earlier_leader {
            count(Counted::Redelivered);
        }

        let queue = subscription.queue.clone();
        let topic_partition = subscription.topic.clone().zip(partition.try_into().ok());
        Some(Delivery {
            subscription: id,
            tag: self.last_tag,
            queue,
            dispatched,
            topic_partition,
        })
    }

    /// Returns the next event for the client: a delivery, a completed drain, or the end of a
    /// subscription. Failures come first, and then the subscriptions are served round robin.
    pub(super) fn next_event(&mut self, now: Duration) -> Option<ReceiverEvent> {
        if let Some(FailedSubscription { id, error }) = self.failures.pop() {
            return Some(ReceiverEvent::Ended(id, error));
        }

        let is_prefetch_full = self.is_prefetch_full();
        for _ in 0..self.pollable.len() {
            let id = self.pollable.pop_front()?;
            let Some(subscription) = self.subscriptions.get_mut(&id) else {
                continue;
            };

            let has_delivery = !subscription.buffer.is_empty()
                && subscription.may_deliver()
                && !subscription.is_basic_get();
            if has_delivery {
                let needs_acks = subscription.needs_acks();
                if is_prefetch_full && needs_acks {
                    subscription.is_pollable = false;
                    self.wait_for_shared_prefetch(id);
                    continue;
                }

                if !is_prefetch_full
                    && keeps_round_robin_turn(subscription.unsettled_count.into(), self.last_tag)
                {
                    self.pollable.push_front(id);
                } else {
                    self.pollable.push_back(id);
                }
                let delivery = self.take_delivery(id, now);
                // Free shared prefetch is announced late, because a waiting message usually uses it
                // up. One without acknowledgement does not.
                if self.is_prefetch_full() || !needs_acks {
                    self.advance_prefetch_waiters();
                    self.notify_if_prefetch_changed();
                }
                if !self.paused.is_empty() {
                    self.resume_paused();
                }
                return delivery.map(ReceiverEvent::Delivery);
            }

            subscription.is_pollable = false;
            if matches!(
                subscription.role,
                SubscriptionKind::DirectReplies {
                    has_lost_replies: true,
                    ..
                }
            ) {
                self.stop_subscription(id);
                let error = Kind::Busy.error("the consumer has missed direct replies");
                return Some(ReceiverEvent::Ended(id, error));
            }

            if subscription.is_drained() && !subscription.is_basic_get() {
                subscription.phase = Phase::Active;
                subscription.flow_control = FlowControl::Credit(0);
                // A browser has no way to give a message back.
                if !subscription.options.is_browser {
                    subscription.release_buffered();
                }
                return Some(ReceiverEvent::Drained(id));
            }
        }

        self.resume_paused();
        self.advance_prefetch_waiters();
        self.notify_if_prefetch_changed();
        None
    }

    /// Resumes each paused subscription that can deliver again, so that it asks for messages. A
    /// subscription is paused when it has given its buffered messages back because its client did
    /// not take them.
    fn resume_paused(&mut self) {
        let is_prefetch_full = self.is_prefetch_full();
        self.paused.retain(|id| {
            let Some(subscription) = self.subscriptions.get_mut(id) else {
                return false;
            };
            if subscription.is_stopped() {
                return false;
            }

            // All messages that were on their way are given back first, so the order holds.
            let lacks_prefetch = is_prefetch_full && subscription.needs_acks();
            let should_resume =
                !lacks_prefetch && subscription.may_deliver() && subscription.has_received_all();
            if should_resume {
                subscription.set_flow_state(FlowState::Flowing);
            }
            !should_resume
        });
    }

    /// Pauses the subscriptions that have had buffered messages since the last call, and have
    /// delivered none. Their messages go back to the queue, for other consumers.
    pub(super) fn pause_stalled_subscriptions(&mut self) {
        // A queue without a leader must not keep the shared prefetch from the others.
        self.pop_prefetch_waiter();
        self.has_buffered_browser_messages = self
            .subscriptions
            .values()
            .any(|subscription| subscription.options.is_browser && !subscription.buffer.is_empty());
        self.may_have_buffered =
            self.has_buffered_browser_messages || !self.prefetch_waiters.is_empty();

        for (&id, subscription) in &mut self.subscriptions {
            if subscription.options.is_browser || subscription.is_basic_get() {
                continue;
            }

            let has_buffered = !subscription.buffer.is_empty();
            self.may_have_buffered |= has_buffered;
            match subscription.flow_state {
                FlowState::Flowing if has_buffered => subscription.flow_state = FlowState::Stalled,
                FlowState::Stalled if has_buffered => {
                    subscription.set_flow_state(FlowState::Paused);
                    self.paused.push(id);
                }
                FlowState::Stalled => subscription.flow_state = FlowState::Flowing,
                FlowState::Flowing | FlowState::Paused | FlowState::OwnsSharedPrefetch => {}
            }
        }
    }

    pub(super) fn has_unsettled(&self) -> bool {
        self.unsettled.len() > 0
    }

    /// Returns the acknowledgement timeout that an unsettled delivery has exceeded, if there is
    /// one. `default` applies to queues that set none.
    pub(super) fn exceeded_ack_timeout(
        &self,
        now: Duration,
        default: Duration,
    ) -> Option<Duration> {
        let shortest = self
            .subscriptions
            .values()
            .map(|subscription| subscription.ack_timeout(default))
            .min()?;
        let mut candidates = self
            .unsettled
            .values()
            .take_while(|deliveries| deliveries.delivered_at + shortest <= now);
        candidates.find_map(|deliveries| {
            let timeout = self
                .subscriptions
                .get(&deliveries.subscription)?
                .ack_timeout(default);
            (deliveries.delivered_at + timeout <= now).then_some(timeout)
        })
    }

    /// The tags of a subscription's unsettled deliveries.
    pub(super) fn unsettled_tags(&self, id: SubscriptionId) -> Vec<u64> {
        let matching = self
            .unsettled
            .iter()
            .filter(|(_, deliveries)| deliveries.subscription == id);
        matching.flat_map(|(tags, _)| tags).collect()
    }

    /// The subscription of an unsettled delivery.
    pub(super) fn subscription_of(&self, tag: u64) -> Option<SubscriptionId> {
        self.unsettled
            .get(tag)
            .map(|deliveries| deliveries.subscription)
    }

    /// Settles the deliveries with these tags, of the subscription `only_subscription` or of all.
    /// The next updates tell the dispatchers.
    pub(super) fn settle(
        &mut self,
        tags: RangeInclusive<u64>,
        outcome: Outcome,
        only_subscription: Option<SubscriptionId>,
    ) {
        self.has_unflushed = true;
        if tags.is_empty() {
            return;
        }

        let is_selected = |deliveries: &DeliveryRun| {
            only_subscription.is_none_or(|id| id == deliveries.subscription)
        };
        for deliveries in self.unsettled.extract(tags, is_selected) {
            let count = deliveries.len();
            let DeliveryRun {
                subscription: id,
                partition,
                range,
                ..
            } = deliveries;
            // The subscription has lost its dispatcher for good, so the message will come again.
            if outcome.is_final() && self.disconnected.contains(&id) {
                self.lost_settlements += 1;
            }

            // The queue may be gone.
            let Some(subscription) = self.subscriptions.get_mut(&id) else {
                continue;
            };
            subscription.unsettled_count -= count;
            subscription.partitions[partition].unsettled_count -= count;
            if outcome == Outcome::Accept {
                let queue = subscription.queue.as_deref();
                self.traffic
                    .count_for_queue(queue, Counted::Acknowledged, count.into());
            }

            // In a stream queue, every outcome only frees prefetch for the next message.
            let outcome = if subscription.reads_stream() {
                Outcome::Accept
            } else {
                outcome
            };
            subscription.partitions[partition].queue_settlement(range, outcome);
            subscription.wake_tasks();

            if !subscription.buffer.is_empty() && !subscription.is_pollable {
                subscription.is_pollable = true;
                self.pollable.push_back(id);
            }
        }
    }

    /// Asks the dispatchers to make all settlements so far durable.
    pub(super) fn request_sync(&mut self) {
        for subscription in self.subscriptions.values_mut() {
            for partition in &mut subscription.partitions {
                partition.needs_sync |= std::mem::take(&mut partition.has_unsynced);
            }
            subscription.wake_tasks();
        }
    }

    /// Whether an unsettled delivery with one of these tags, of the subscription
    /// `only_subscription` or of any, has lost its dispatcher for good.
    pub(super) fn has_disconnected_delivery(
        &self,
        tags: &RangeInclusive<u64>,
        only_subscription: Option<SubscriptionId>,
    ) -> bool {
        if self.disconnected.is_empty() {
            return false;
        }

        self.unsettled.iter().any(|(delivery_tags, deliveries)| {
            let overlaps =
                delivery_tags.start() <= tags.end() && tags.start() <= delivery_tags.end();
            let is_selected = only_subscription.is_none_or(|id| id == deliveries.subscription);
            overlaps && is_selected && self.disconnected.contains(&deliveries.subscription)
        })
    }

    /// Fails if a settlement was lost since `lost_settlements` had the value `lost_before`.
    pub(super) fn require_no_lost_settlements(&self, lost_before: usize) -> Result<()> {
        Kind::TimedOut.ensure(
            self.lost_settlements == lost_before,
            "the leader of a queue has not taken an acknowledgement",
        )
    }

    /// Whether the dispatchers have confirmed all settlements and cancellations.
    pub(super) fn is_flushed(&self) -> bool {
        self.subscriptions
            .values()
            .all(SubscriptionState::is_flushed)
    }
}

#[cfg(test)]
mod tests;
