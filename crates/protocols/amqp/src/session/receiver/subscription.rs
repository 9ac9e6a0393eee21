//! The state of one subscription, and of each partition that it reads. No I/O happens here.
//!
//! The channel's lock guards all of it. A subscription holds the messages that its client has not
//! got yet, and works out the updates for its dispatchers. The deliveries that the client holds are
//! in the channel's state.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use broker::topology::Queue;

use super::events::{FlowControl, SubscriptionId};
use crate::driver::queue_manager::QueueManager;
use crate::driver::rpc::{
    ConsumerUpdate, DeliveredRange, DispatchedRecord, Outcome, SubscriptionOptions,
};
use crate::limits::DELIVERY_WINDOW;

/// Names one partition of one subscription.
#[derive(Clone, Copy)]
pub(super) struct SubscribedPartition {
    pub subscription: SubscriptionId,
    pub partition: usize,
}

pub(super) struct SubscriptionState {
    /// `None` for direct replies.
    pub queue: Option<Arc<Queue>>,
    /// The name of the queue's topic.
    pub topic: Option<Arc<str>>,
    pub options: SubscriptionOptions,
    pub flow_control: FlowControl,
    pub role: SubscriptionKind,
    pub phase: Phase,
    pub flow_state: FlowState,
    pub partitions: Vec<PartitionState>,
    /// The messages that have come from the dispatchers, and that the client has not got yet.
    pub buffer: VecDeque<BufferedMessage>,
    pub buffer_bytes: usize,
    /// How many of its deliveries the client has not settled.
    pub unsettled_count: u32,
    /// How many of its deliveries need no acknowledgement, and have not reached the socket.
    pub unsent_count: u32,
    /// The subscription is in the channel's queue of those that may have an event.
    pub is_pollable: bool,
    /// The channel knows of the subscription. Before that, a failure is the result of `subscribe`,
    /// not an event.
    pub is_established: bool,
}

/// What a subscription is for.
pub(super) enum SubscriptionKind {
    /// Its messages become events of the channel.
    Consumer,
    /// It serves `basic.get`, which takes one message at a time.
    BasicGet,
    /// It consumes the direct replies that are addressed to `token`.
    DirectReplies {
        token: u128,
        queue_manager: Arc<QueueManager>,
        /// A reply was lost, so the subscription ends once its buffer is empty.
        has_lost_replies: bool,
    },
}

/// What the client has last asked of a subscription.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// It delivers messages as they come.
    Active,
    /// It delivers what the queue has now, and then gives up its credit.
    Draining,
    /// It delivers nothing more, and ends once every delivery is settled, sent or cut off.
    Stopped,
}

/// Whether the client keeps up with the buffered messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FlowState {
    Flowing,
    /// The buffer had messages at the last check for stalls, and none was delivered since.
    Stalled,
    /// The subscription has given its messages back, and asks for none until it can deliver one.
    /// Its buffer stays empty.
    Paused,
    /// The subscription has the channel's shared prefetch to itself, until it has drained its queue
    /// once.
    OwnsSharedPrefetch,
}

/// A message in the buffer of a subscription.
pub(super) struct BufferedMessage {
    pub partition: usize,
    /// The leader epoch of the dispatcher that has sent the message.
    pub leader_epoch: i32,
    pub dispatched: DispatchedRecord,
}

/// What a subscription knows of its consumer at the dispatcher of one partition.
#[derive(Default)]
pub(super) struct PartitionState {
    pub is_attached: bool,
    /// How many deliveries the current consumer has received.
    pub received_count: u64,
    /// Where a new consumer resumes in a stream queue.
    pub position: Option<StreamPosition>,
    /// How many messages of this partition are in the buffer.
    pub buffered_count: u32,
    pub unsettled_count: u32,
    /// The settlements for the next update.
    pub settlements: Vec<(DeliveredRange, Outcome)>,
    /// The last update, until the dispatcher responds to it.
    pub in_flight_update: Option<Arc<ConsumerUpdate>>,
    /// The sequence number of the last update.
    pub update_sequence: u64,
    /// The send limit in the last update. `u64::MAX` forces another update.
    pub send_limit: u64,
    pub needs_drain: bool,
    pub needs_sync: bool,
    /// Some settlement may not be durable yet.
    pub has_unsynced: bool,
    /// How many deliveries there are in all, after a drain or a cancellation.
    pub final_count: Option<u64>,
    pub has_cancelled: bool,
    /// How many messages waited in the partition at the last drain or cancellation.
    pub ready_count: i64,
    /// Wakes the task that consumes the partition.
    pub task_waker: Option<Waker>,
}

/// See [`StreamCursor`](crate::driver::rpc::StreamCursor).
#[derive(Clone, Copy)]
pub(super) struct StreamPosition {
    pub offset: i64,
    pub epoch: Option<i32>,
}

impl BufferedMessage {
    /// Returns the range by which a settlement or a claim names this message.
    pub(super) fn range(&self) -> DeliveredRange {
        let offset = self.dispatched.offset;
        DeliveredRange {
            offsets: offset..offset + 1,
            priority_level: self.dispatched.priority_level,
            epoch: self.leader_epoch,
        }
    }
}

impl PartitionState {
    /// Queues a settlement for the next update. Consecutive messages with one outcome share an
    /// entry.
    pub(super) fn queue_settlement(&mut self, range: DeliveredRange, outcome: Outcome) {
        let is_merged = self
            .settlements
            .last_mut()
            .is_some_and(|(last_range, last_outcome)| {
                *last_outcome == outcome && last_range.try_extend(&range)
            });
        if !is_merged {
            self.settlements.push((range, outcome));
        }
        self.has_unsynced = true;
    }

    /// Whether all deliveries before a drain or a cancellation have come.
    fn has_received_all(&self) -> bool {
        !self.needs_drain
            && self
                .final_count
                .is_some_and(|count| self.received_count >= count)
    }

    /// Whether a request to make the settlements durable is unsent, or has no response yet.
    pub(super) fn awaits_sync(&self) -> bool {
        self.needs_sync
            || self
                .in_flight_update
                .as_ref()
                .is_some_and(|update| update.needs_sync)
    }

    /// The settlements that the dispatcher has not confirmed, the oldest first.
    pub(super) fn unconfirmed_settlements(
        &self,
    ) -> impl Iterator<Item = &(DeliveredRange, Outcome)> {
        self.in_flight_update
            .iter()
            .flat_map(|update| &update.settlements)
            .chain(&self.settlements)
    }

    fn is_flushed(&self) -> bool {
        !self.awaits_sync() && self.unconfirmed_settlements().next().is_none()
    }
}

impl SubscriptionState {
    pub(super) fn new(
        queue: Option<Arc<Queue>>,
        options: SubscriptionOptions,
        flow_control: FlowControl,
    ) -> Self {
        SubscriptionState {
            queue,
            topic: None,
            options,
            flow_control,
            role: SubscriptionKind::Consumer,
            phase: Phase::Active,
            flow_state: FlowState::Flowing,
            partitions: Vec::new(),
            buffer: VecDeque::new(),
            buffer_bytes: 0,
            unsettled_count: 0,
            unsent_count: 0,
            is_pollable: false,
            is_established: false,
        }
    }

    /// Creates a subscription to the RabbitMQ direct replies that are addressed to `token`.
    pub(super) fn for_replies(token: u128, queue_manager: Arc<QueueManager>) -> Self {
        // Nobody settles a direct reply, just as nobody settles a browser's copy.
        let options = SubscriptionOptions {
            is_browser: true,
            ..SubscriptionOptions::default()
        };
        let mut subscription = SubscriptionState::new(None, options, FlowControl::Prefetch(0));
        subscription.role = SubscriptionKind::DirectReplies {
            token,
            queue_manager,
            has_lost_replies: false,
        };
        subscription.is_established = true;
        subscription.partitions = vec![PartitionState::default()];
        subscription
    }

    pub(super) fn prefetch(&self) -> Option<u32> {
        if let FlowControl::Prefetch(max) = self.flow_control {
            Some(max)
        } else {
            None
        }
    }

    pub(super) fn reads_stream(&self) -> bool {
        self.queue
            .as_ref()
            .is_some_and(|queue| queue.arguments.is_stream())
    }

    pub(super) fn is_basic_get(&self) -> bool {
        matches!(self.role, SubscriptionKind::BasicGet)
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.phase == Phase::Stopped
    }

    pub(super) fn is_paused(&self) -> bool {
        self.flow_state == FlowState::Paused
    }

    /// Whether the client must acknowledge the deliveries.
    pub(super) fn needs_acks(&self) -> bool {
        !self.options.no_ack && !self.options.is_browser
    }

    /// Whether the dispatchers must say when they have sent their last message.
    pub(super) fn needs_drain(&self) -> bool {
        self.phase == Phase::Draining
            || matches!(
                self.flow_state,
                FlowState::Paused | FlowState::OwnsSharedPrefetch
            )
    }

    /// Whether the subscription is stopped and has no open delivery, so that its consumers can
    /// leave their dispatchers.
    pub(super) fn is_leaving(&self) -> bool {
        self.is_stopped() && self.unsettled_count == 0 && self.unsent_count == 0
    }

    /// Whether the prefetch or the credit allows another delivery.
    pub(super) fn may_deliver(&self) -> bool {
        match self.flow_control {
            FlowControl::Prefetch(max) => max == 0 || self.unsettled_count < max,
            FlowControl::Credit(credit) => credit > 0,
        }
    }

    /// Whether every partition has received all deliveries before a drain or a cancellation.
    pub(super) fn has_received_all(&self) -> bool {
        self.partitions.iter().all(PartitionState::has_received_all)
    }

    /// Whether the drain that the client has asked for is complete.
    pub(super) fn is_drained(&self) -> bool {
        let will_resume = self.is_paused() && self.may_deliver();
        self.phase == Phase::Draining && !will_resume && self.has_received_all()
    }

    /// Whether the dispatchers have confirmed all settlements, and the cancellation if there is
    /// one.
    pub(super) fn is_flushed(&self) -> bool {
        let is_ending = self.is_stopped() && (self.is_leaving() || !self.has_received_all());
        !is_ending && self.partitions.iter().all(PartitionState::is_flushed)
    }

    /// How long the client may hold a delivery. `default` applies if the queue sets no timeout.
    pub(super) fn ack_timeout(&self, default: Duration) -> Duration {
        let queue_timeout_ms = self
            .queue
            .as_ref()
            .and_then(|queue| queue.arguments.consumer_timeout_ms);
        queue_timeout_ms.map_or(default, |ms| Duration::from_millis(ms.unsigned_abs()))
    }

    /// Wakes the tasks of all partitions.
    pub(super) fn wake_tasks(&mut self) {
        for partition in &mut self.partitions {
            if let Some(task) = partition.task_waker.take() {
                task.wake();
            }
        }
    }

    /// Registers the task of a partition for the next [`SubscriptionState::wake_tasks`].
    pub(super) fn register_waker<T>(&mut self, partition: usize, context: &Context<'_>) -> Poll<T> {
        self.partitions[partition]
            .task_waker
            .get_or_insert_with(|| context.waker().clone());
        Poll::Pending
    }

    /// Takes the oldest message from the buffer, and wakes the partition tasks, which may now ask
    /// for more.
    pub(super) fn pop_buffered(&mut self) -> Option<BufferedMessage> {
        let entry = self.buffer.pop_front()?;
        self.buffer_bytes -= entry.dispatched.record.len();
        self.partitions[entry.partition].buffered_count -= 1;
        if self.buffer.is_empty() {
            // An idle subscription keeps no buffer.
            self.buffer = VecDeque::new();
        }

        self.wake_tasks();
        Some(entry)
    }

    /// Gives all buffered messages back to their dispatchers. A browser's copies are dropped.
    pub(super) fn release_buffered(&mut self) {
        while let Some(entry) = self.pop_buffered() {
            if !self.options.is_browser {
                self.partitions[entry.partition].queue_settlement(entry.range(), Outcome::Release);
            }
        }
    }

    /// Changes the flow state, and tells the dispatchers. A paused subscription gives its buffered
    /// messages back.
    pub(super) fn set_flow_state(&mut self, flow_state: FlowState) {
        self.flow_state = flow_state;
        if self.is_paused() {
            self.release_buffered();
        }
        self.resend_limits();
    }

    /// Makes every partition send its dispatcher an update with its current credit, and with a
    /// drain if one is needed.
    pub(super) fn resend_limits(&mut self) {
        let needs_drain = self.needs_drain();
        for partition in &mut self.partitions {
            partition.needs_drain = needs_drain;
            partition.final_count = None;
            // The dispatcher may have lowered the limit.
            partition.send_limit = u64::MAX;
        }
        self.wake_tasks();
    }

    /// Returns how many more messages the dispatcher of a partition may send, given the prefetch
    /// count or the credit, and the messages that are buffered already. `shared_prefetch` is this
    /// subscription's part of the channel's prefetch.
    fn available_credit(&self, partition: &PartitionState, shared_prefetch: Option<u32>) -> u32 {
        let window = DELIVERY_WINDOW.saturating_sub(partition.buffered_count);
        let allowed = match self.flow_control {
            _ if self.is_paused() => 0,
            // A completed drain has used up the credit.
            FlowControl::Credit(_) if partition.final_count.is_some() => 0,
            FlowControl::Credit(credit) => credit.saturating_sub(partition.buffered_count),
            FlowControl::Prefetch(_) if self.options.no_ack => window,
            FlowControl::Prefetch(prefetch) => {
                // A prefetch count of zero means no limit.
                let prefetch =
                    (prefetch > 0).then(|| prefetch.saturating_sub(partition.unsettled_count));
                let free = prefetch.into_iter().chain(shared_prefetch).min();
                free.map_or(window, |free| free.saturating_sub(partition.buffered_count))
            }
        };
        allowed.min(window)
    }

    /// Returns the update that the partition at `index` has to send to its dispatcher: its
    /// settlements, its send limit, and any drain, cancellation or sync. An update without a
    /// response is returned again. `None` if there is nothing to say.
    pub(super) fn next_update(
        &mut self,
        index: usize,
        shared_prefetch: Option<u32>,
    ) -> Option<Arc<ConsumerUpdate>> {
        let is_leaving = self.is_leaving();
        let is_stopped = self.is_stopped();
        let credit = self.available_credit(&self.partitions[index], shared_prefetch);
        let partition = &mut self.partitions[index];
        let send_limit = partition.received_count + u64::from(credit);

        let must_cancel = is_stopped && !partition.has_cancelled;
        let has_new_limit =
            !is_stopped && send_limit != partition.send_limit && partition.final_count.is_none();
        let has_changes = has_new_limit
            || is_leaving
            || must_cancel
            || partition.needs_drain
            || partition.needs_sync
            || !partition.settlements.is_empty();

        if partition.in_flight_update.is_none() && has_changes {
            partition.update_sequence += 1;
            partition.send_limit = send_limit;
            partition.has_cancelled = is_stopped;
            partition.in_flight_update = Some(Arc::new(ConsumerUpdate {
                sequence: partition.update_sequence,
                send_limit,
                settlements: std::mem::take(&mut partition.settlements),
                is_drain: std::mem::take(&mut partition.needs_drain),
                is_cancel: is_stopped,
                is_leaving,
                needs_sync: std::mem::take(&mut partition.needs_sync),
            }));
        }
        partition.in_flight_update.clone()
    }
}

impl Drop for SubscriptionState {
    fn drop(&mut self) {
        if let SubscriptionKind::DirectReplies {
            token,
            queue_manager,
            ..
        } = &self.role
        {
            queue_manager.reply_consumers.lock().remove(token);
        }
    }
}
