//! The consumers of a dispatcher: which one gets the next record, and which deliveries each one's
//! node has not confirmed.

use crate::message::SelectorInput;
use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use broker::budget::{Deliveries, DeliveryReservation, SMALL_DELIVERY_BYTES_MAX};
use broker::entries::{Entry, RecordWindow};
use broker::queues::ConsumerId;
use broker::topology::{QueueArguments, QueueType};
use broker::{NodeId, Partition};
use gateway::filter::Selector;
use gateway::limits::WAITING_DELIVERY_BYTES_MAX;
use records::{LeaderEpoch, Offset};

use crate::driver::rpc::{
    ConsumerOrigin, ConsumerView, DispatchedRecord, QueueResponse, StreamCursor,
    SubscriptionOptions, keeps_round_robin_turn,
};
use crate::driver::slots::Responder;
use crate::limits::DELIVERY_WINDOW;
use crate::message::Message;

/// A consumer as the dispatcher of one partition knows it. `basic.get` and queue browsers attach as
/// *transient* consumers.
pub(super) struct PartitionConsumer {
    pub id: u64,
    pub holder: ConsumerId,
    /// The node that its client is connected to, with the epoch of that node's registration.
    pub node: (NodeId, i64),
    pub options: SubscriptionOptions,
    pub identity: ConsumerView,
    pub origin: ConsumerOrigin,
    /// Its selector, with the partition from which the ids of messages are derived.
    pub selector: Option<(Selector, Arc<Partition>)>,
    /// For each priority, a consumer with a selector or a browser has looked at all ready records
    /// below this offset.
    pub cursors: Vec<Offset>,
    /// In a stream queue, the consumer's position. `cached_read` contains its next record.
    pub stream: StreamCursor,
    pub cached_read: Option<Arc<CachedRead>>,
    /// In a stream queue, the consumer could take records that have not been read from the log yet.
    pub awaits_read: bool,
    /// The sequence number of the last update that was applied.
    pub last_update_sequence: u64,
    /// The consumer gets no more than so many deliveries in all.
    pub send_limit: u64,
    pub sent_count: u64,
    /// How many of its deliveries it has settled. This is negative while the consumer holds records
    /// of an earlier dispatcher.
    pub settled_count: i64,
    /// The last deliveries, until the consumer's node confirms that it has them.
    pub send_buffer: VecDeque<DispatchedRecord>,
    pub send_buffer_bytes: usize,
    /// The send buffer's reservation in `memory_pool`.
    pub reservation: DeliveryReservation,
    /// The node's memory budget for all send buffers.
    pub memory_pool: Deliveries,
    /// Its last update has asked for a drain: only the records that are ready now.
    pub is_draining: bool,
    /// The responder of a [`QueueRequest::Fetch`](crate::driver::rpc::QueueRequest::Fetch) that
    /// waits for records.
    pub waiting_fetch: Option<Responder>,
    /// Its last sign of life: a request, or a heartbeat of its node while its fetch has waited.
    pub last_heard_at: Duration,
}

/// Records of a stream queue that consumers have yet to take.
pub(super) struct CachedRead {
    pub window: RecordWindow,
    /// Counts the window in the read-ahead of the node.
    pub permit: Option<tokio::sync::OwnedSemaphorePermit>,
}

/// Whether a record can wait for a consumer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    CanWait,
    /// The record is discarded unless it is delivered now.
    LastChance,
}

/// Running totals of the deliveries and settlements of consumers.
#[derive(Clone, Copy, Default)]
struct DeliveryTotals {
    delivered: i64,
    settled: i64,
}

/// The consumers of a dispatcher, in the order of their arrival.
#[derive(Default)]
pub(super) struct ConsumerSet {
    list: Vec<PartitionConsumer>,
    /// The index in `list` for each id.
    index_by_id: HashMap<u64, usize>,
    /// A consumer may have records in its send buffer, or wait for memory. Otherwise an idle
    /// consumer's request costs no pass over all others.
    may_have_output: bool,
    /// A consumer has a selector or is a browser.
    pub has_cursors: bool,
    next_index: usize,
    highest_priority: i64,
    /// The consumer that has got the last message of each group.
    group_owners: HashMap<u16, u64>,
    pub had_consumer: bool,
    /// The id of the single active consumer, if the queue has `x-single-active-consumer`.
    single_active_id: Option<u64>,
    /// The active consumer gets nothing more, because a consumer with a higher priority waits to
    /// take over.
    is_handing_over: bool,
    /// The deliveries and settlements of the consumers that are gone.
    departed_totals: DeliveryTotals,
    /// The deliveries and settlements of all consumers at the last measurement, with its time.
    last_measurement: (DeliveryTotals, Duration),
    /// The deliveries and settlements per second, between the last two measurements.
    rates: [f64; 2],
}

impl PartitionConsumer {
    /// Whether the consumer can take another record: it has credit, its send buffer is not full,
    /// and it is not waiting for memory.
    pub(super) fn has_capacity(&self) -> bool {
        self.sent_count < self.send_limit
            && self.send_buffer_bytes < WAITING_DELIVERY_BYTES_MAX
            && !self.reservation.is_pending()
    }

    /// Reserves memory for one more record in the consumer's send buffer, and returns whether that
    /// has worked. While the node's memory is scarce, only a consumer whose node is waiting for
    /// messages gets any.
    pub(super) fn try_reserve_memory(&mut self, entry: &Entry) -> bool {
        let bytes = self.send_buffer_bytes + entry.bytes.len();
        let (reservation, memory_pool) = (&mut self.reservation, &self.memory_pool);
        if bytes <= reservation.bytes().max(SMALL_DELIVERY_BYTES_MAX) {
            return true;
        }

        let bytes = bytes.next_multiple_of(SMALL_DELIVERY_BYTES_MAX);
        // A failure would make `basic.get` or a drain report an empty queue. And a consumer that
        // was granted memory after a wait must not lose it because the next record is larger.
        if self.send_buffer.is_empty()
            && ((self.options.is_transient && !self.options.is_browser)
                || (self.is_draining && !memory_pool.is_overrun())
                || reservation.bytes() > 0)
        {
            reservation.force_resize(bytes);
            return true;
        }

        let fits = (self.waiting_fetch.is_some() || memory_pool.is_mostly_free())
            && reservation.try_resize(bytes);
        // A consumer that still has records to send does not queue for memory.
        if !self.send_buffer.is_empty() {
            reservation.cancel_wait();
        }
        fits
    }

    /// Reserves memory in the send buffer without waiting behind other consumers, for a record that
    /// is discarded unless it is delivered now. Returns false if the consumer has no credit, its
    /// send buffer is full, or the node's budget is overrun.
    fn force_reserve_memory(&mut self, entry: &Entry) -> bool {
        let fits = self.sent_count < self.send_limit
            && self.send_buffer_bytes < WAITING_DELIVERY_BYTES_MAX
            && !self.memory_pool.is_overrun();
        if fits {
            self.reservation.cancel_wait();
            self.reservation
                .force_resize(self.send_buffer_bytes + entry.bytes.len());
        }
        fits
    }

    /// Whether a record passes the consumer's JMS selector. Every record does if the consumer has
    /// none.
    pub(super) fn matches_selector(&self, entry: &Entry) -> bool {
        self.selector.as_ref().is_none_or(|(selector, partition)| {
            let record = entry.record();
            let topic_partition = (&*partition.id().topic, partition.id().index);
            let message_id = || {
                messages::full_message_id(
                    &record,
                    topic_partition,
                    entry.offset.0,
                    entry.timestamp.0,
                )
            };
            let message =
                Message::from_record(&record, entry.timestamp, "").with_default_id(message_id);
            selector.matches(&SelectorInput(&message.parsed_properties(), message.jms))
        })
    }

    /// Whether the client would accept another message, and only the deliveries in transit to it
    /// hold the consumer back.
    fn is_only_held_up_by_transit(&self) -> bool {
        let allowed = self.send_limit.saturating_add_signed(-self.settled_count);
        !self.options.is_transient
            && (self.sent_count < self.send_limit || allowed >= u64::from(DELIVERY_WINDOW))
    }

    /// Returns how many records the consumer has got and not settled.
    pub(super) fn unsettled_count(&self) -> i64 {
        self.sent_count.cast_signed() - self.settled_count
    }

    /// Adds this consumer's deliveries and settlements to `totals`.
    fn add_to_totals(&self, totals: DeliveryTotals) -> DeliveryTotals {
        DeliveryTotals {
            delivered: totals.delivered + self.sent_count.cast_signed(),
            settled: totals.settled + self.settled_count.max(0),
        }
    }

    /// Counts the last heartbeat of the consumer's node as the consumer's own, if its fetch waits.
    fn update_last_heard(&mut self, last_heard_from: impl Fn(NodeId) -> Duration) {
        if let Some(fetch) = &self.waiting_fetch {
            self.last_heard_at = self
                .last_heard_at
                .max(last_heard_from(fetch.validity.sender));
        }
    }

    pub(super) fn push_delivery(&mut self, dispatched: DispatchedRecord) {
        self.send_buffer_bytes += dispatched.record.len();
        self.send_buffer.push_back(dispatched);
        self.sent_count += 1;
    }

    /// Drops the deliveries from the send buffer that have reached the consumer's node.
    /// `received_count` counts all deliveries that it has got so far. An empty buffer gives its
    /// memory back.
    pub(super) fn confirm_received(&mut self, received_count: u64) {
        let unconfirmed_count =
            usize::try_from(self.sent_count.saturating_sub(received_count)).unwrap_or(usize::MAX);
        self.send_buffer_bytes -= self
            .send_buffer
            .drain(..self.send_buffer.len().saturating_sub(unconfirmed_count))
            .map(|delivery| delivery.record.len())
            .sum::<usize>();
        if self.send_buffer.is_empty() {
            self.send_buffer = VecDeque::new();
            self.reservation.force_resize(0);
        }
    }
}

impl ConsumerSet {
    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Iterates over the consumers that count as consumers of the queue: not `basic.get`, browsers
    /// or cancelled ones.
    pub(super) fn non_transient(&self) -> impl Iterator<Item = &PartitionConsumer> {
        self.list
            .iter()
            .filter(|consumer| !consumer.options.is_transient)
    }

    /// Whether each consumer has a fetch waiting.
    pub(super) fn are_all_waiting(&self) -> bool {
        self.list
            .iter()
            .all(|consumer| consumer.waiting_fetch.is_some())
    }

    /// Counts the heartbeats of nodes for their consumers that have a fetch waiting. Forgets the
    /// fetches that were cancelled, so their consumers have to send another in time.
    pub(super) fn update_last_heard(&mut self, last_heard_from: impl Fn(NodeId) -> Duration) {
        for consumer in &mut self.list {
            consumer.update_last_heard(&last_heard_from);
            consumer.waiting_fetch.take_if(|fetch| fetch.is_closed());
        }
    }

    /// Returns how many deliveries have not yet reached the nodes of their consumers.
    pub(super) fn in_transit_count(&self) -> usize {
        self.list
            .iter()
            .map(|consumer| consumer.send_buffer.len())
            .sum()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut PartitionConsumer> {
        self.may_have_output = true;
        self.list.iter_mut()
    }

    /// Chooses the one consumer that gets messages under `x-single-active-consumer`, and moves it
    /// to the front.
    ///
    /// When the active consumer has left, the one with the highest priority takes over. In a quorum
    /// queue, it also takes over from a consumer with a lower priority, once that has settled its
    /// records.
    pub(super) fn choose_single_active(&mut self, queue_type: QueueType) {
        let candidates = self
            .list
            .iter()
            .enumerate()
            .filter(|(_, consumer)| !consumer.options.is_transient);
        let active = self
            .non_transient()
            .find(|consumer| Some(consumer.id) == self.single_active_id);
        let best = candidates.min_by_key(|(_, consumer)| Reverse(consumer.options.priority));
        let Some((index, best)) = best else { return };

        let is_outranked = |active: &PartitionConsumer| {
            queue_type == QueueType::Quorum && best.options.priority > active.options.priority
        };
        let is_handing_over =
            active.is_some_and(|active| is_outranked(active) && active.unsettled_count() > 0);
        if active.is_none_or(is_outranked) && !is_handing_over {
            self.single_active_id = Some(best.id);
            self.list[..=index].rotate_right(1);
            self.reindex();
        }
        self.is_handing_over = is_handing_over;
    }

    /// Finds a consumer to handle one of its requests. To send it records, use
    /// [`ConsumerSet::get_for_delivery`].
    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut PartitionConsumer> {
        self.list.get_mut(*self.index_by_id.get(&id)?)
    }

    /// Finds a consumer that may be sent records, and records that a send buffer may need a flush.
    pub(super) fn get_for_delivery(&mut self, id: u64) -> Option<&mut PartitionConsumer> {
        self.may_have_output = true;
        self.get_mut(id)
    }

    /// Recomputes the index by id, the highest priority and `has_cursors`, after the consumers or
    /// their order have changed.
    fn reindex(&mut self) {
        self.index_by_id = self
            .list
            .iter()
            .enumerate()
            .map(|(index, consumer)| (consumer.id, index))
            .collect();
        self.highest_priority = self
            .list
            .iter()
            .map(|consumer| consumer.options.priority)
            .max()
            .unwrap_or(0);
        self.has_cursors = self
            .list
            .iter()
            .any(|consumer| !consumer.cursors.is_empty());
    }

    /// Adds a consumer. If it `was_active` (got messages) at the previous leader, it goes to the
    /// front, so that it stays the single active consumer after a failover.
    pub(super) fn add(&mut self, consumer: PartitionConsumer, was_active: bool) {
        self.had_consumer |= !consumer.options.is_transient;

        // A consumer that was displaced has been active too, but holds nothing.
        let is_displaced = || {
            consumer.unsettled_count() == 0
                && self
                    .non_transient()
                    .any(|other| other.unsettled_count() > 0)
        };
        let is_first = was_active && !is_displaced();
        if is_first && !consumer.options.is_transient {
            self.single_active_id = Some(consumer.id);
        }

        if is_first || self.list.is_empty() {
            self.list.insert(0, consumer);
            return self.reindex();
        }
        self.index_by_id.insert(consumer.id, self.list.len());
        self.highest_priority = self.highest_priority.max(consumer.options.priority);
        self.has_cursors |= !consumer.cursors.is_empty();
        self.list.push(consumer);
    }

    /// Removes the consumers that `should_remove` selects, and ends their waiting fetches. Returns
    /// the names under which they have acquired records, so that the caller can release those.
    pub(super) fn remove_where(
        &mut self,
        should_remove: impl Fn(&PartitionConsumer) -> bool,
    ) -> Vec<ConsumerId> {
        let departed_totals = &mut self.departed_totals;
        let detach = |consumer: PartitionConsumer| {
            *departed_totals = consumer.add_to_totals(*departed_totals);
            if let Some(responder) = consumer.waiting_fetch {
                drop(responder.send(QueueResponse::UnknownConsumer));
            }
            consumer.holder
        };
        let holders = Vec::from_iter(
            self.list
                .extract_if(.., |consumer| should_remove(consumer))
                .map(detach),
        );

        if !holders.is_empty() {
            self.reindex();
        }
        holders
    }

    /// Computes the delivery and settlement rates since the last call, or since the dispatcher's
    /// start.
    pub(super) fn update_rates(&mut self, started_at: Duration, now: Duration) {
        let totals = self
            .list
            .iter()
            .fold(self.departed_totals, |totals, consumer| {
                consumer.add_to_totals(totals)
            });
        let (previous, previous_at) = std::mem::replace(&mut self.last_measurement, (totals, now));
        let seconds = now
            .saturating_sub(previous_at.max(started_at))
            .as_secs_f64()
            .max(1.0);
        let increases = [
            totals.delivered - previous.delivered,
            totals.settled - previous.settled,
        ];
        self.rates = increases.map(|increase| increase as f64 / seconds);
    }

    /// The deliveries and settlements per second, or zeros if the last measurement is not after
    /// `time`. An idle dispatcher measures nothing.
    pub(super) fn rates_since(&self, time: Duration) -> [f64; 2] {
        let (_, measured_at) = self.last_measurement;
        if measured_at > time {
            self.rates
        } else {
            [0.0; 2]
        }
    }

    /// Moves the cursors of the consumers with selectors back to `offset`, because a record there
    /// may be ready again. Browsers stay where they are.
    pub(super) fn rewind_cursors(&mut self, offset: Offset) {
        let cursors = self
            .list
            .iter_mut()
            .filter(|consumer| !consumer.options.is_browser)
            .flat_map(|consumer| &mut consumer.cursors);
        cursors.for_each(|cursor| *cursor = offset.min(*cursor));
    }

    /// Iterates over the consumers that may get records, with their indexes, in round-robin order.
    /// With `x-single-active-consumer`, those are only the active consumer, unless it is handing
    /// over to another, and the transient ones such as `basic.get`.
    pub(super) fn eligible_in_turn(
        &mut self,
        queue_arguments: &QueueArguments,
    ) -> impl Iterator<Item = (usize, &mut PartitionConsumer)> + use<'_> {
        let active_index = if queue_arguments.has_single_consumer {
            self.list
                .iter()
                .position(|consumer| !consumer.options.is_transient)
        } else {
            None
        };
        let next = self.next_index.min(self.list.len());
        let is_handing_over = self.is_handing_over;
        let (before, after) = self.list.split_at_mut(next);
        let in_turn = (next..).zip(after).chain((0..).zip(before));
        in_turn.filter(move |(index, consumer)| {
            consumer.options.is_transient
                || active_index
                    .is_none_or(|active_index| active_index == *index && !is_handing_over)
        })
    }

    /// Whether some consumer will accept this record as soon as its earlier deliveries have reached
    /// it.
    pub(super) fn will_have_capacity_for(
        &mut self,
        entry: &Entry,
        queue_arguments: &QueueArguments,
    ) -> bool {
        self.eligible_in_turn(queue_arguments).any(|(_, consumer)| {
            consumer.is_only_held_up_by_transit() && consumer.matches_selector(entry)
        })
    }

    /// Returns the id of the consumer that owns a record's JMS message group, and so is the only
    /// one that may get the record. `None` if any consumer may. A consumer loses its groups when it
    /// is cancelled, or when it neither holds nor asks for any record.
    pub(super) fn group_owner(&self, entry: &Entry, group: Option<u16>) -> Option<u64> {
        let id = *self.group_owners.get(&group?)?;
        let is_active = |consumer: &PartitionConsumer| {
            !consumer.options.is_transient
                && (consumer.sent_count < consumer.send_limit
                    || consumer.settled_count < consumer.sent_count.cast_signed())
        };
        self.list
            .iter()
            .any(|consumer| {
                consumer.id == id && is_active(consumer) && consumer.matches_selector(entry)
            })
            .then_some(id)
    }

    /// Makes the consumer with this id the owner of a message group.
    pub(super) fn assign_group(&mut self, group: Option<u16>, id: u64) {
        if let Some(group) = group {
            self.group_owners.insert(group, id);
        }
    }

    /// Chooses the consumer for a record: the one with the highest priority that has capacity,
    /// round robin among equals. A record of a JMS message `group` goes only to that group's owner.
    /// The chosen consumer has memory reserved for the record.
    pub(super) fn choose_for_record(
        &mut self,
        entry: &Entry,
        group: Option<u16>,
        queue_arguments: &QueueArguments,
        urgency: Urgency,
    ) -> Option<&mut PartitionConsumer> {
        let is_last_chance = urgency == Urgency::LastChance;
        self.may_have_output = true;
        let highest_priority = self.highest_priority;
        let mut best = None::<(usize, i64)>;
        let group_owner = self.group_owner(entry, group);
        for (index, consumer) in self.eligible_in_turn(queue_arguments) {
            let priority = consumer.options.priority;
            if best.is_none_or(|(_, best_priority)| priority > best_priority)
                && group_owner.is_none_or(|owner_id| owner_id == consumer.id)
                && !consumer.options.is_browser
                // Only a consumer counts as waiting for a record. `basic.get` comes after the queue
                // has discarded it.
                && !(is_last_chance && consumer.options.is_transient)
                && (consumer.has_capacity() || is_last_chance)
                && consumer.matches_selector(entry)
                && ((consumer.has_capacity() && consumer.try_reserve_memory(entry))
                    || (is_last_chance && consumer.force_reserve_memory(entry)))
            {
                best = Some((index, priority));
                if priority == highest_priority {
                    break;
                }
            }
        }

        let (chosen_index, _) = best?;
        let PartitionConsumer {
            sent_count: sent,
            settled_count: settled,
            ..
        } = self.list.get(chosen_index)?;
        let unsettled = sent.cast_signed() - settled;
        self.next_index = if keeps_round_robin_turn(unsettled, *sent) {
            chosen_index
        } else {
            chosen_index + 1
        };
        self.assign_group(group, self.list.get(chosen_index)?.id);
        self.list.get_mut(chosen_index)
    }

    /// Ready once a consumer that has waited for memory for its send buffer is granted it.
    pub(super) fn poll_memory_granted(&mut self, context: &Context<'_>) -> Poll<()> {
        if !self.may_have_output {
            return Poll::Pending;
        }

        let waiting_reservations = self
            .list
            .iter_mut()
            .map(|consumer| &mut consumer.reservation)
            .filter(|reservation| reservation.is_pending());
        match waiting_reservations
            .map(|reservation| reservation.poll_memory(context))
            .filter(Poll::is_ready)
            .count()
        {
            0 => Poll::Pending,
            _ => Poll::Ready(()),
        }
    }

    /// Responds to each consumer's waiting fetch with the records in its send buffer. They stay
    /// there until its node confirms them. A response has records of only one leader epoch, which
    /// `epoch_of` gives for an offset.
    pub(super) fn complete_waiting_fetches(
        &mut self,
        epoch_of: impl Fn(Offset) -> LeaderEpoch,
        last_heard_from: impl Fn(NodeId) -> Duration,
    ) {
        if !std::mem::take(&mut self.may_have_output) {
            return;
        }

        for consumer in &mut self.list {
            let Some(first_offset) = consumer.send_buffer.front().map(|first| first.offset) else {
                // The consumer may have been granted memory for a record that is gone by now, so
                // that is released.
                consumer.reservation.force_resize(0);
                self.may_have_output |= consumer.reservation.is_pending();
                continue;
            };
            self.may_have_output = true;
            // The fetch may have waited for hours, and the consumer's silence begins only now.
            consumer.update_last_heard(&last_heard_from);
            let Some(responder) = consumer.waiting_fetch.take() else {
                continue;
            };

            let epoch = epoch_of(Offset(first_offset));
            let same_epoch = consumer
                .send_buffer
                .iter()
                .take_while(|delivery| epoch_of(Offset(delivery.offset)) == epoch);
            let messages = consumer
                .send_buffer
                .range(..same_epoch.count())
                .cloned()
                .collect();
            let _ = responder.send(QueueResponse::Fetched {
                epoch: epoch.0,
                messages,
            });
        }
    }
}
