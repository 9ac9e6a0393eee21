//! The state of one subscription, and of each partition that it reads. No I/O happens here.
//!
//! The channel's lock guards all of it. A subscription holds the messages that its client has not got yet, and works out the
//! updates for its dispatchers. The deliveries that the client holds are in the channel's state.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use broker::topology::Queue;

use super::events::{Allowance, Subscription};
use crate::driver::routing::Routing;
use crate::driver::rpc::{DeliveredRange, DispatchedRecord, Outcome, SubscriptionOptions, Update};
use crate::limits::DELIVERY_WINDOW;

/// Names one partition of one subscription.
#[derive(Clone, Copy)]
pub(super) struct SubscribedPartition {
    pub subscription: Subscription,
    pub partition: usize,
}

pub(super) struct SubscriptionState {
    /// `None` for direct replies.
    pub queue: Option<Arc<Queue>>,
    /// The name of the queue's topic.
    pub topic: Option<Arc<str>>,
    pub options: SubscriptionOptions,
    pub allowance: Allowance,
    pub role: Role,
    pub phase: Phase,
    pub flow: Flow,
    pub partitions: Vec<PartitionState>,
    /// The messages that have come from the dispatchers, and that the client has not got yet.
    pub mailbox: VecDeque<MailboxEntry>,
    pub mailbox_bytes: usize,
    /// How many of its deliveries the client has not settled.
    pub unsettled: u32,
    /// How many of its deliveries need no acknowledgement, and have not reached the socket.
    pub unsent: u32,
    /// The subscription is in the channel's queue of those that may have an event.
    pub is_due: bool,
    /// The channel knows of the subscription. Before that, a failure is the result of `subscribe`, not an event.
    pub is_announced: bool,
}

/// What a subscription is for.
pub(super) enum Role {
    /// Its messages become events of the channel.
    Consumer,
    /// It serves `basic.get`, which takes one message at a time.
    Getter,
    /// It consumes the direct replies that are addressed to `token`.
    DirectReplies {
        token: u128,
        routing: Arc<Routing>,
        /// A reply was lost, so the subscription ends once its mailbox is empty.
        has_missed: bool,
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

/// Whether the client keeps up with the mailbox.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Flow {
    Flowing,
    /// The mailbox had messages at the last check for stalls, and none was delivered since.
    Stalled,
    /// The subscription has given its messages back, and asks for none until it can deliver one. Its mailbox stays empty.
    Parked,
    /// The subscription has the channel's shared prefetch to itself, until it has drained its queue once.
    InTurn,
}

/// A message in the mailbox of a subscription.
pub(super) struct MailboxEntry {
    pub partition: usize,
    /// The leader epoch of the dispatcher that has sent the message.
    pub epoch: i32,
    pub dispatched: DispatchedRecord,
}

/// What a subscription knows of its member at the dispatcher of one partition.
#[derive(Default)]
pub(super) struct PartitionState {
    pub is_attached: bool,
    /// How many deliveries the current member has received.
    pub received: u64,
    /// Where a new member resumes in a stream queue.
    pub position: Option<StreamPosition>,
    /// How many messages of this partition are in the mailbox.
    pub waiting: u32,
    pub unsettled: u32,
    /// The settlements for the next update.
    pub settlements: Vec<(DeliveredRange, Outcome)>,
    /// The last update, until the dispatcher answers it.
    pub sending: Option<Arc<Update>>,
    /// The sequence number of the last update.
    pub sequence: u64,
    /// The delivery limit in the last update. `u64::MAX` forces another update.
    pub limit: u64,
    pub wants_drain: bool,
    pub wants_sync: bool,
    /// Some settlement may not be durable yet.
    pub has_unsynced: bool,
    /// How many deliveries there are in all, after a drain or a cancellation.
    pub final_count: Option<u64>,
    pub has_cancelled: bool,
    /// How many messages waited in the partition at the last drain or cancellation.
    pub ready: i64,
    /// Wakes the task that follows the partition.
    pub task: Option<Waker>,
}

/// See [`StreamReading`](crate::driver::rpc::StreamReading).
#[derive(Clone, Copy)]
pub(super) struct StreamPosition {
    pub offset: i64,
    pub epoch: Option<i32>,
}

impl MailboxEntry {
    /// Names the message in a settlement or a claim.
    pub(super) fn range(&self) -> DeliveredRange {
        let offset = self.dispatched.offset;
        DeliveredRange {
            offsets: offset..offset + 1,
            level: self.dispatched.level,
            epoch: self.epoch,
        }
    }
}

impl PartitionState {
    /// Queues a settlement for the next update. Consecutive messages with one outcome share an entry.
    pub(super) fn settle(&mut self, range: DeliveredRange, outcome: Outcome) {
        let is_merged = self.settlements.last_mut().is_some_and(|(last_range, last_outcome)| {
            *last_outcome == outcome && last_range.absorb(&range)
        });
        if !is_merged {
            self.settlements.push((range, outcome));
        }
        self.has_unsynced = true;
    }

    /// Whether all deliveries before a drain or a cancellation have come.
    fn is_complete(&self) -> bool {
        !self.wants_drain && self.final_count.is_some_and(|count| self.received >= count)
    }

    /// Whether a request to make the settlements durable is unsent or unanswered.
    pub(super) fn awaits_sync(&self) -> bool {
        self.wants_sync || self.sending.as_ref().is_some_and(|update| update.syncs)
    }

    /// The settlements that the dispatcher has not confirmed, the oldest first.
    pub(super) fn unconfirmed_settlements(
        &self,
    ) -> impl Iterator<Item = &(DeliveredRange, Outcome)> {
        self.sending.iter().flat_map(|update| &update.settlements).chain(&self.settlements)
    }

    fn is_flushed(&self) -> bool {
        !self.awaits_sync() && self.unconfirmed_settlements().next().is_none()
    }
}

impl SubscriptionState {
    pub(super) fn new(
        queue: Option<Arc<Queue>>,
        options: SubscriptionOptions,
        allowance: Allowance,
    ) -> Self {
        SubscriptionState {
            queue,
            topic: None,
            options,
            allowance,
            role: Role::Consumer,
            phase: Phase::Active,
            flow: Flow::Flowing,
            partitions: Vec::new(),
            mailbox: VecDeque::new(),
            mailbox_bytes: 0,
            unsettled: 0,
            unsent: 0,
            is_due: false,
            is_announced: false,
        }
    }

    /// A subscription to the direct replies that are addressed to `token`.
    pub(super) fn for_replies(token: u128, routing: Arc<Routing>) -> Self {
        // Nobody settles a direct reply, just as nobody settles a browser's copy.
        let options = SubscriptionOptions { is_browser: true, ..SubscriptionOptions::default() };
        let mut subscription = SubscriptionState::new(None, options, Allowance::Prefetch(0));
        subscription.role = Role::DirectReplies { token, routing, has_missed: false };
        subscription.is_announced = true;
        subscription.partitions = vec![PartitionState::default()];
        subscription
    }

    pub(super) fn prefetch(&self) -> Option<u32> {
        if let Allowance::Prefetch(max) = self.allowance { Some(max) } else { None }
    }

    pub(super) fn reads_stream(&self) -> bool {
        self.queue.as_ref().is_some_and(|queue| queue.rules.is_stream())
    }

    pub(super) fn is_getter(&self) -> bool {
        matches!(self.role, Role::Getter)
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.phase == Phase::Stopped
    }

    pub(super) fn is_parked(&self) -> bool {
        self.flow == Flow::Parked
    }

    /// Whether the client must acknowledge the deliveries.
    pub(super) fn needs_acks(&self) -> bool {
        !self.options.is_settled && !self.options.is_browser
    }

    /// Whether the dispatchers must say when they have sent their last message.
    pub(super) fn needs_drain(&self) -> bool {
        self.phase == Phase::Draining || matches!(self.flow, Flow::Parked | Flow::InTurn)
    }

    /// Whether the members have nothing left to do, and can leave their dispatchers.
    pub(super) fn is_leaving(&self) -> bool {
        self.is_stopped() && self.unsettled == 0 && self.unsent == 0
    }

    /// Whether the prefetch or the credit allows another delivery.
    pub(super) fn may_deliver(&self) -> bool {
        match self.allowance {
            Allowance::Prefetch(max) => max == 0 || self.unsettled < max,
            Allowance::Credit(credit) => credit > 0,
        }
    }

    /// Whether every partition has received all deliveries before a drain or a cancellation.
    pub(super) fn has_received_all(&self) -> bool {
        self.partitions.iter().all(PartitionState::is_complete)
    }

    /// Whether the drain that the client has asked for is complete.
    pub(super) fn is_drained(&self) -> bool {
        let will_resume = self.is_parked() && self.may_deliver();
        self.phase == Phase::Draining && !will_resume && self.has_received_all()
    }

    /// Whether the dispatchers have confirmed all settlements, and the cancellation if there is one.
    pub(super) fn is_flushed(&self) -> bool {
        let is_ending = self.is_stopped() && (self.is_leaving() || !self.has_received_all());
        !is_ending && self.partitions.iter().all(PartitionState::is_flushed)
    }

    /// How long the client may hold a delivery. `default` applies if the queue sets no timeout.
    pub(super) fn ack_timeout(&self, default: Duration) -> Duration {
        let own_ms = self.queue.as_ref().and_then(|queue| queue.rules.consumer_timeout_ms);
        own_ms.map_or(default, |ms| Duration::from_millis(ms.unsigned_abs()))
    }

    /// Wakes the tasks of all partitions.
    pub(super) fn wake(&mut self) {
        for partition in &mut self.partitions {
            if let Some(task) = partition.task.take() {
                task.wake();
            }
        }
    }

    /// Registers the task of a partition for the next [`SubscriptionState::wake`].
    pub(super) fn wait<T>(&mut self, partition: usize, context: &Context<'_>) -> Poll<T> {
        self.partitions[partition].task.get_or_insert_with(|| context.waker().clone());
        Poll::Pending
    }

    /// Takes the oldest message from the mailbox, and wakes the partitions, which may now ask for more.
    pub(super) fn pop(&mut self) -> Option<MailboxEntry> {
        let entry = self.mailbox.pop_front()?;
        self.mailbox_bytes -= entry.dispatched.record.len();
        self.partitions[entry.partition].waiting -= 1;
        if self.mailbox.is_empty() {
            // An idle subscription keeps no buffer.
            self.mailbox = VecDeque::new();
        }

        self.wake();
        Some(entry)
    }

    /// Gives all messages in the mailbox back to their dispatchers. A browser's copies are dropped.
    pub(super) fn release_mailbox(&mut self) {
        while let Some(entry) = self.pop() {
            if !self.options.is_browser {
                self.partitions[entry.partition].settle(entry.range(), Outcome::Release);
            }
        }
    }

    /// Changes the flow, and tells the dispatchers. A parked subscription gives its messages back.
    pub(super) fn set_flow(&mut self, flow: Flow) {
        self.flow = flow;
        if self.is_parked() {
            self.release_mailbox();
        }
        self.resend_limits();
    }

    /// Makes every partition send its delivery limit again, with a drain if one is needed.
    pub(super) fn resend_limits(&mut self) {
        let wants_drain = self.needs_drain();
        for partition in &mut self.partitions {
            partition.wants_drain = wants_drain;
            partition.final_count = None;
            // The dispatcher may have lowered the limit.
            partition.limit = u64::MAX;
        }
        self.wake();
    }

    /// How many more messages the dispatcher of a partition may send. `shared` is this subscription's part of the channel's prefetch.
    fn room(&self, partition: &PartitionState, shared: Option<u32>) -> u32 {
        let window = DELIVERY_WINDOW.saturating_sub(partition.waiting);
        let room = match self.allowance {
            _ if self.is_parked() => 0,
            Allowance::Credit(_) if partition.final_count.is_some() => 0,
            Allowance::Credit(credit) => credit.saturating_sub(partition.waiting),
            Allowance::Prefetch(_) if self.options.is_settled => window,
            Allowance::Prefetch(own) => {
                let own = (own > 0).then(|| own.saturating_sub(partition.unsettled));
                let free = own.into_iter().chain(shared).min();
                free.map_or(window, |free| free.saturating_sub(partition.waiting))
            }
        };
        room.min(window)
    }

    /// The update that a partition has to send next. An unanswered update is returned again.
    pub(super) fn update(&mut self, index: usize, shared: Option<u32>) -> Option<Arc<Update>> {
        let leaves = self.is_leaving();
        let is_stopped = self.is_stopped();
        let room = self.room(&self.partitions[index], shared);
        let partition = &mut self.partitions[index];
        let limit = partition.received + u64::from(room);

        let must_cancel = is_stopped && !partition.has_cancelled;
        let moves_limit =
            !is_stopped && limit != partition.limit && partition.final_count.is_none();
        let has_news = moves_limit
            || leaves
            || must_cancel
            || partition.wants_drain
            || partition.wants_sync
            || !partition.settlements.is_empty();

        if partition.sending.is_none() && has_news {
            partition.sequence += 1;
            partition.limit = limit;
            partition.has_cancelled = is_stopped;
            partition.sending = Some(Arc::new(Update {
                sequence: partition.sequence,
                limit,
                settlements: std::mem::take(&mut partition.settlements),
                drains: std::mem::take(&mut partition.wants_drain),
                cancels: is_stopped,
                leaves,
                syncs: std::mem::take(&mut partition.wants_sync),
            }));
        }
        partition.sending.clone()
    }
}

impl Drop for SubscriptionState {
    fn drop(&mut self) {
        if let Role::DirectReplies { token, routing, .. } = &self.role {
            routing.repliers.lock().remove(token);
        }
    }
}
