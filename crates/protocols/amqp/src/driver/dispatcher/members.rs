//! The members of a dispatcher, which are its consumers: which one gets the next record, and which deliveries each has not confirmed.

use crate::message::SelectorInput;
use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use broker::budget::{Deliveries, DeliveryReservation, FREE_BYTES};
use broker::entries::{Entry, Window};
use broker::queues::Holder;
use broker::{NodeId, Partition};
use gateway::filter::Selector;
use gateway::limits::WAITING_DELIVERY_BYTES_MAX;
use records::{LeaderEpoch, Offset};

use crate::driver::rpc::{
    ConsumerView, DispatchedRecord, Origin, QueueReply, StreamReading, SubscriptionOptions,
    keeps_turn,
};
use crate::driver::slots::Reply;
use crate::limits::DELIVERY_WINDOW;
use crate::message::Message;

pub(super) struct Member {
    pub id: u64,
    pub holder: Holder,
    /// The node that its client is connected to, with the epoch of that node's registration.
    pub node: (NodeId, i64),
    pub options: SubscriptionOptions,
    pub who: ConsumerView,
    pub origin: Origin,
    /// Its selector, with the partition from which the ids of messages are derived.
    pub filter: Option<(Selector, Arc<Partition>)>,
    /// For each priority, a member with a filter or a browser has looked at all ready records below this offset.
    pub cursors: Vec<Offset>,
    /// In a stream queue, the member's position. `read` is the cached read that contains its next record.
    pub stream: StreamReading,
    pub read: Option<Arc<CachedRead>>,
    /// In a stream queue, the member has room for records that have not been read from the log yet.
    pub awaits_read: bool,
    /// The sequence number of the last update that was applied.
    pub sequence: u64,
    pub limit: u64,
    pub sent: u64,
    /// How many of the `sent` deliveries it has settled. This is negative while the member holds records of an earlier dispatcher.
    pub settled: i64,
    /// The last deliveries, until the member confirms them.
    pub outbox: VecDeque<DispatchedRecord>,
    pub outbox_bytes: usize,
    /// The outbox's reservation in the node's memory budget for outboxes, and that budget.
    pub room: (DeliveryReservation, Deliveries),
    /// Its last update has asked for a drain: only the records that are ready now.
    pub is_draining: bool,
    /// The reply to an [`QueueRequest::Take`](crate::driver::rpc::QueueRequest::Take) that waits for records.
    pub parked: Option<Reply>,
    pub heard_at: Duration,
}

/// Records of a stream queue that members have yet to take.
pub(super) struct CachedRead {
    pub window: Window,
    /// Counts the window in the read-ahead of the node.
    pub permit: Option<tokio::sync::OwnedSemaphorePermit>,
}

/// The members of a dispatcher, in the order of their arrival.
#[derive(Default)]
pub(super) struct Members {
    all: Vec<Member>,
    /// The index in `all` for each id.
    indexes: HashMap<u64, usize>,
    /// A member may have records in its outbox, or wait for room. Otherwise an idle member's request costs no pass over all others.
    may_have_output: bool,
    /// A member has a selector or is a browser.
    pub has_cursors: bool,
    next: usize,
    priority_max: i64,
    /// The member that has got the last message of each group.
    groups: HashMap<u16, u64>,
    pub had_consumer: bool,
    /// The id of the single active consumer, if the queue has `x-single-active-consumer`.
    active: Option<u64>,
    /// The active consumer gets nothing more, because a consumer with a higher priority waits to take over.
    is_handing_over: bool,
    /// The deliveries and settlements of the members that are gone.
    gone: [i64; 2],
    /// The deliveries and settlements of all members at the last measurement, with its time.
    measured: ([i64; 2], Duration),
    /// The deliveries and settlements per second, between the last two measurements.
    rates: [f64; 2],
}

impl Member {
    pub(super) fn has_room(&self) -> bool {
        self.sent < self.limit
            && self.outbox_bytes < WAITING_DELIVERY_BYTES_MAX
            && !self.room.0.is_refused()
    }

    /// Reserves memory for one more record in the outbox, and returns whether that has worked. While the node's memory is scarce, only a
    /// member that is waiting for messages gets any.
    pub(super) fn makes_room(&mut self, entry: &Entry) -> bool {
        let bytes = self.outbox_bytes + entry.bytes.len();
        let (room, all) = &mut self.room;
        if bytes <= room.bytes().max(FREE_BYTES) {
            return true;
        }

        let bytes = bytes.next_multiple_of(FREE_BYTES);
        // A refusal would make `basic.get` or a drain report an empty queue. And a member that was granted memory after a wait must not
        // lose it because the next record is larger.
        if self.outbox.is_empty()
            && ((self.options.is_transient && !self.options.is_browser)
                || (self.is_draining && !all.is_overrun())
                || room.bytes() > 0)
        {
            room.count(bytes);
            return true;
        }

        let fits = (self.parked.is_some() || all.is_plentiful()) && room.try_count(bytes);
        if !self.outbox.is_empty() {
            room.give_up();
        }
        fits
    }

    /// Reserves outbox memory without waiting behind other members, for a record that is discarded unless it is delivered now. Returns
    /// false if the member is at its limit, or the budget is overrun.
    fn forces_room(&mut self, entry: &Entry) -> bool {
        let (room, all) = &mut self.room;
        let fits = self.sent < self.limit
            && self.outbox_bytes < WAITING_DELIVERY_BYTES_MAX
            && !all.is_overrun();
        if fits {
            room.give_up();
            room.count(self.outbox_bytes + entry.bytes.len());
        }
        fits
    }

    /// Whether a record passes the member's selector, if it has one.
    pub(super) fn wants(&self, entry: &Entry) -> bool {
        self.filter.as_ref().is_none_or(|(selector, partition)| {
            let record = entry.record();
            let place = (&*partition.id().topic, partition.id().index);
            let id = || messages::full_id_of(&record, place, entry.offset.0, entry.timestamp.0);
            let message = Message::of(&record, entry.timestamp, "").named(id);
            selector.matches(&SelectorInput(&message.parsed(), message.jms))
        })
    }

    /// Whether the client would accept another message, and only the deliveries in transit to it hold the member back.
    fn is_behind(&self) -> bool {
        let allowed = self.limit.saturating_add_signed(-self.settled);
        !self.options.is_transient
            && (self.sent < self.limit || allowed >= u64::from(DELIVERY_WINDOW))
    }

    /// The records that it has got and not settled.
    pub(super) fn held(&self) -> i64 {
        self.sent.cast_signed() - self.settled
    }

    /// Adds this member's deliveries and settlements to a pair of sums.
    fn added_to(&self, [sent, settled]: [i64; 2]) -> [i64; 2] {
        [sent + self.sent.cast_signed(), settled + self.settled.max(0)]
    }

    pub(super) fn send(&mut self, dispatched: DispatchedRecord) {
        self.outbox_bytes += dispatched.record.len();
        self.outbox.push_back(dispatched);
        self.sent += 1;
    }

    /// Drops the deliveries from the outbox that the member has confirmed. `received` counts all its deliveries so far.
    pub(super) fn confirm(&mut self, received: u64) {
        let kept = usize::try_from(self.sent.saturating_sub(received)).unwrap_or(usize::MAX);
        self.outbox_bytes -= self
            .outbox
            .drain(..self.outbox.len().saturating_sub(kept))
            .map(|it| it.record.len())
            .sum::<usize>();
        if self.outbox.is_empty() {
            self.outbox = VecDeque::new();
            self.room.0.count(0);
        }
    }
}

impl Members {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn consumers(&self) -> impl Iterator<Item = &Member> {
        self.all.iter().filter(|it| !it.options.is_transient)
    }

    /// The deliveries that have not yet reached the nodes of their members.
    pub(super) fn undelivered_count(&self) -> usize {
        self.all.iter().map(|member| member.outbox.len()).sum()
    }

    pub(super) fn all_mut(&mut self) -> impl Iterator<Item = &mut Member> {
        self.may_have_output = true;
        self.all.iter_mut()
    }

    /// Chooses the single active consumer, and moves it to the front.
    ///
    /// When the active consumer has left, the one with the highest priority takes over. With `displaces`, it also takes over from a
    /// consumer with a lower priority, once that has settled its records.
    pub(super) fn promote(&mut self, displaces: bool) {
        let consumers =
            self.all.iter().enumerate().filter(|(_, member)| !member.options.is_transient);
        let active = self.consumers().find(|it| Some(it.id) == self.active);
        let best = consumers.min_by_key(|(_, member)| Reverse(member.options.priority));
        let Some((index, best)) = best else { return };

        let is_outranked =
            |active: &Member| displaces && best.options.priority > active.options.priority;
        let is_handing_over = active.is_some_and(|it| is_outranked(it) && it.held() > 0);
        if active.is_none_or(is_outranked) && !is_handing_over {
            self.active = Some(best.id);
            self.all[..=index].rotate_right(1);
            self.reindex();
        }
        self.is_handing_over = is_handing_over;
    }

    /// Finds a member to handle one of its requests. To send it records, use [`Members::find_receiver`].
    pub(super) fn find(&mut self, id: u64) -> Option<&mut Member> {
        self.all.get_mut(*self.indexes.get(&id)?)
    }

    /// Finds a member that may be sent records, and notes that an outbox may need a flush.
    pub(super) fn find_receiver(&mut self, id: u64) -> Option<&mut Member> {
        self.may_have_output = true;
        self.find(id)
    }

    /// Recomputes the index by id, the highest priority and `has_cursors`, after the members or their order have changed.
    fn reindex(&mut self) {
        self.indexes = self.all.iter().enumerate().map(|(index, it)| (it.id, index)).collect();
        self.priority_max = self.all.iter().map(|it| it.options.priority).max().unwrap_or(0);
        self.has_cursors = self.all.iter().any(|it| !it.cursors.is_empty());
    }

    /// Adds a member. If it `was_active` at the previous leader, it goes to the front, so that it stays the single active consumer.
    pub(super) fn add(&mut self, member: Member, was_active: bool) {
        self.had_consumer |= !member.options.is_transient;

        // A consumer that was displaced has been active too, but holds nothing.
        let is_displaced = || member.held() == 0 && self.consumers().any(|it| it.held() > 0);
        let is_first = was_active && !is_displaced();
        if is_first && !member.options.is_transient {
            self.active = Some(member.id);
        }

        if is_first || self.all.is_empty() {
            self.all.insert(0, member);
            return self.reindex();
        }
        self.indexes.insert(member.id, self.all.len());
        self.priority_max = self.priority_max.max(member.options.priority);
        self.has_cursors |= !member.cursors.is_empty();
        self.all.push(member);
    }

    /// Removes the members that `which` selects, and cancels their waiting requests. Returns the names under which they hold records.
    pub(super) fn remove_where(&mut self, which: impl Fn(&Member) -> bool) -> Vec<Holder> {
        let gone = &mut self.gone;
        let cancelled = |it: Member| {
            *gone = it.added_to(*gone);
            if let Some(reply) = it.parked {
                drop(reply.send(QueueReply::Unknown));
            }
            it.holder
        };
        let holders = Vec::from_iter(self.all.extract_if(.., |it| which(it)).map(cancelled));

        if !holders.is_empty() {
            self.reindex();
        }
        holders
    }

    /// Works out the rates since the last call, or since `began_at`.
    pub(super) fn measure(&mut self, began_at: Duration, now: Duration) {
        let sums = self.all.iter().fold(self.gone, |sums, it| it.added_to(sums));
        let (before, then) = std::mem::replace(&mut self.measured, (sums, now));
        let seconds = now.saturating_sub(then.max(began_at)).as_secs_f64().max(1.0);
        self.rates = [0, 1].map(|it| (sums[it] - before[it]) as f64 / seconds);
    }

    /// The deliveries and settlements per second, or zeros if the last measurement is not after `time`. An idle dispatcher measures
    /// nothing.
    pub(super) fn rates_since(&self, time: Duration) -> [f64; 2] {
        let (_, measured_at) = self.measured;
        if measured_at > time { self.rates } else { [0.0; 2] }
    }

    /// Moves the cursors of all members but browsers back to `offset`, because a record there may be ready again.
    pub(super) fn rewind(&mut self, offset: Offset) {
        let cursors =
            self.all.iter_mut().filter(|it| !it.options.is_browser).flat_map(|it| &mut it.cursors);
        cursors.for_each(|it| *it = offset.min(*it));
    }

    /// The members that may get records, with their indexes, in round-robin order. With `has_single_consumer`, consumers other than the
    /// active one are left out.
    pub(super) fn served(
        &mut self,
        has_single_consumer: bool,
    ) -> impl Iterator<Item = (usize, &mut Member)> {
        let active = if has_single_consumer {
            self.all.iter().position(|it| !it.options.is_transient)
        } else {
            None
        };
        let next = self.next.min(self.all.len());
        let is_handing_over = self.is_handing_over;
        let (before, after) = self.all.split_at_mut(next);
        let in_turn = (next..).zip(after).chain((0..).zip(before));
        in_turn.filter(move |(index, it)| {
            it.options.is_transient
                || active.is_none_or(|active| active == *index && !is_handing_over)
        })
    }

    /// Whether some member will accept this record as soon as its earlier deliveries have reached it.
    pub(super) fn await_room(&mut self, entry: &Entry, has_single_consumer: bool) -> bool {
        self.served(has_single_consumer).any(|(_, it)| it.is_behind() && it.wants(entry))
    }

    /// The id of the member that owns a record's message group, and so is the only one that may get the record. `None` if any member may.
    /// A member loses its groups when it is cancelled, or when it neither holds nor asks for any record.
    pub(super) fn owner(&self, entry: &Entry, group: Option<u16>) -> Option<u64> {
        let id = *self.groups.get(&group?)?;
        let is_active = |it: &Member| {
            !it.options.is_transient && (it.sent < it.limit || it.settled < it.sent.cast_signed())
        };
        self.all.iter().any(|it| it.id == id && is_active(it) && it.wants(entry)).then_some(id)
    }

    /// Makes the member with this id the owner of a message group.
    pub(super) fn assign_group(&mut self, group: Option<u16>, id: u64) {
        if let Some(group) = group {
            self.groups.insert(group, id);
        }
    }

    /// Chooses the member for a record: the one with the highest priority that has room, round robin among equals. `is_last_chance` says
    /// that the record is discarded unless it is delivered now.
    pub(super) fn choose(
        &mut self,
        entry: &Entry,
        group: Option<u16>,
        has_single_consumer: bool,
        is_last_chance: bool,
    ) -> Option<&mut Member> {
        self.may_have_output = true;
        let priority_max = self.priority_max;
        let mut best = None::<(usize, i64)>;
        let owner = self.owner(entry, group);
        for (index, member) in self.served(has_single_consumer) {
            let priority = member.options.priority;
            if best.is_none_or(|(_, best_priority)| priority > best_priority)
                && owner.is_none_or(|it| it == member.id)
                && !member.options.is_browser
                // Only a consumer counts as waiting for a record. `basic.get` comes after the queue has discarded it.
                && !(is_last_chance && member.options.is_transient)
                && (member.has_room() || is_last_chance)
                && member.wants(entry)
                && ((member.has_room() && member.makes_room(entry))
                    || (is_last_chance && member.forces_room(entry)))
            {
                best = Some((index, priority));
                if priority == priority_max {
                    break;
                }
            }
        }

        let (chosen, _) = best?;
        let Member { sent, settled, .. } = self.all.get(chosen)?;
        let unsettled = sent.cast_signed() - settled;
        self.next = if keeps_turn(unsettled, *sent) { chosen } else { chosen + 1 };
        self.assign_group(group, self.all.get(chosen)?.id);
        self.all.get_mut(chosen)
    }

    /// Ready once a member is granted the outbox memory that it was refused.
    pub(super) fn poll_room(&mut self, context: &Context<'_>) -> Poll<()> {
        if !self.may_have_output {
            return Poll::Pending;
        }

        let refused = self.all.iter_mut().map(|it| &mut it.room.0).filter(|it| it.is_refused());
        match refused.map(|it| it.poll_turn(context)).filter(Poll::is_ready).count() {
            0 => Poll::Pending,
            _ => Poll::Ready(()),
        }
    }

    /// Sends each waiting member the records in its outbox. An answer has records of only one leader epoch, which `epoch_of` gives for an
    /// offset.
    pub(super) fn flush(&mut self, epoch_of: impl Fn(Offset) -> LeaderEpoch) {
        if !std::mem::take(&mut self.may_have_output) {
            return;
        }

        for member in &mut self.all {
            let Some(first) = member.outbox.front() else {
                // The member may have been granted memory for a record that is gone by now, so that is released.
                member.room.0.count(0);
                self.may_have_output |= member.room.0.is_refused();
                continue;
            };
            self.may_have_output = true;
            let Some(reply) = member.parked.take() else { continue };

            let epoch = epoch_of(Offset(first.offset));
            let same_epoch =
                member.outbox.iter().take_while(|it| epoch_of(Offset(it.offset)) == epoch);
            let messages = member.outbox.range(..same_epoch.count()).cloned().collect();
            let _ = reply.send(QueueReply::Taken { epoch: epoch.0, messages });
        }
    }
}
