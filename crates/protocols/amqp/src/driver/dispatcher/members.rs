//! The members of a dispatcher: whose turn it is, and what each has not confirmed yet.

use crate::message::Selected;
use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use broker::NodeId;
use broker::budget::{Deliveries, FREE_BYTES, Room};
use broker::entries::{Entry, Window};
use broker::queues::Holder;
use gateway::filter::Selector;
use gateway::limits::WAITING_DELIVERY_BYTES_MAX;
use records::{LeaderEpoch, Offset};

use crate::driver::rpc::{Answer, ConsumerView, Dealt, Origin, StreamReading, Terms, keeps_turn};
use crate::driver::slots::Reply;
use crate::limits::DELIVERY_WINDOW;
use crate::message::Message;

pub(super) struct Member {
    pub id: u64,
    pub holder: Holder,
    /// Its node, with the epoch of that node's registration.
    pub node: (NodeId, i64),
    pub terms: Terms,
    pub who: ConsumerView,
    pub origin: Origin,
    pub filter: Option<Selector>,
    /// For each priority, a member with a filter or a browser has looked at all ready records below this offset.
    pub cursors: Vec<Offset>,
    /// In a stream queue, where it stands, and the read that has its next record.
    pub stream: StreamReading,
    pub read: Option<Arc<KeptRead>>,
    /// It has room for records that are not read yet.
    pub awaits_read: bool,
    /// The last update that was applied.
    pub turn: u64,
    pub limit: u64,
    pub sent: u64,
    /// How many of those it has settled. It is negative while the member holds records of an earlier dispatcher.
    pub settled: i64,
    /// The last deliveries, until the member confirms them.
    pub outbox: VecDeque<Dealt>,
    pub outbox_bytes: usize,
    /// Counts the outbox among those of the node.
    pub room: (Room, Deliveries),
    /// Its last update asks for what is there now.
    pub is_draining: bool,
    /// A take that waits.
    pub parked: Option<Reply>,
    pub heard_at: Duration,
}

/// Records of a stream queue that members have yet to take.
pub(super) struct KeptRead {
    pub window: Window,
    /// Counts the window in the read-ahead of the node.
    pub permit: Option<tokio::sync::OwnedSemaphorePermit>,
}

/// In the order of their arrival.
#[derive(Default)]
pub(super) struct Members {
    all: Vec<Member>,
    next: usize,
    priority_max: i64,
    /// The member that has got the last message of each group.
    groups: HashMap<u16, u64>,
    pub had_consumer: bool,
    /// The id of the single active consumer, if the queue has such a rule.
    active: Option<u64>,
    /// That consumer gets nothing more, because one with a higher priority waits.
    is_handing_over: bool,
    /// The deliveries and settlements of the members that are gone.
    gone: [i64; 2],
    /// Those of all members at the last measurement, with its time.
    measured: ([i64; 2], Duration),
    /// The same for a second, between the last two measurements.
    rates: [f64; 2],
}

impl Member {
    pub(super) fn has_room(&self) -> bool {
        self.sent < self.limit
            && self.outbox_bytes < WAITING_DELIVERY_BYTES_MAX
            && !self.room.0.is_refused()
    }

    /// Whether the node has memory for a record in its outbox. While that is scarce, only a member that waits for messages gets any.
    pub(super) fn makes_room(&mut self, entry: &Entry) -> bool {
        let bytes = self.outbox_bytes + entry.bytes.len();
        let (room, all) = &mut self.room;
        if bytes <= room.bytes().max(FREE_BYTES) {
            return true;
        }

        let bytes = bytes.next_multiple_of(FREE_BYTES);
        // `basic.get` and a drain would call the queue empty. One that has had its turn must not lose it to a larger record.
        if self.outbox.is_empty()
            && ((self.terms.is_passing && !self.terms.is_browser)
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

    /// For a record that is given up unless somebody takes it now. It does not wait in line.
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

    pub(super) fn wants(&self, entry: &Entry) -> bool {
        self.filter.as_ref().is_none_or(|it| {
            let message = Message::of(&entry.record(), entry.timestamp, "");
            it.matches(&Selected(&message.parsed(), message.jms))
        })
    }

    /// Whether its client would take another message, and only the way there is full.
    fn is_behind(&self) -> bool {
        let allowed = self.limit.saturating_add_signed(-self.settled);
        !self.terms.is_passing && (self.sent < self.limit || allowed >= u64::from(DELIVERY_WINDOW))
    }

    /// The records that it has got and not settled.
    pub(super) fn held(&self) -> i64 {
        self.sent.cast_signed() - self.settled
    }

    fn added_to(&self, [sent, settled]: [i64; 2]) -> [i64; 2] {
        [sent + self.sent.cast_signed(), settled + self.settled.max(0)]
    }

    pub(super) fn send(&mut self, dealt: Dealt) {
        self.outbox_bytes += dealt.record.len();
        self.outbox.push_back(dealt);
        self.sent += 1;
    }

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
        self.all.iter().filter(|it| !it.terms.is_passing)
    }

    pub(super) fn all_mut(&mut self) -> impl Iterator<Item = &mut Member> {
        self.all.iter_mut()
    }

    /// Keeps the single active consumer first. The one with the highest priority follows one that has left. With `displaces`, it also
    /// follows a lower one that stays, once that has settled its records.
    pub(super) fn promote(&mut self, displaces: bool) {
        let consumers = self.all.iter().enumerate().filter(|it| !it.1.terms.is_passing);
        let active = self.consumers().find(|it| Some(it.id) == self.active);
        let best = consumers.min_by_key(|it| Reverse(it.1.terms.priority));
        let Some((place, best)) = best else { return };

        let is_outranked =
            |active: &Member| displaces && best.terms.priority > active.terms.priority;
        let is_handing_over = active.is_some_and(|it| is_outranked(it) && it.held() > 0);
        if active.is_none_or(is_outranked) && !is_handing_over {
            self.active = Some(best.id);
            self.all[..=place].rotate_right(1);
        }
        self.is_handing_over = is_handing_over;
    }

    pub(super) fn find(&mut self, id: u64) -> Option<&mut Member> {
        self.all.iter_mut().find(|it| it.id == id)
    }

    /// The single active consumer of the last leader stays the first.
    pub(super) fn add(&mut self, member: Member, is_first: bool) {
        self.had_consumer |= !member.terms.is_passing;
        // A consumer that was displaced has been active too, but holds nothing.
        let is_displaced = member.held() == 0 && self.consumers().any(|it| it.held() > 0);
        let is_first = is_first && !is_displaced;
        if is_first && !member.terms.is_passing {
            self.active = Some(member.id);
        }
        self.all.insert(if is_first { 0 } else { self.all.len() }, member);
        self.priority_max = self.all.iter().map(|it| it.terms.priority).max().unwrap_or(0);
    }

    /// Returns the holders of those that are removed.
    pub(super) fn remove_where(&mut self, which: impl Fn(&Member) -> bool) -> Vec<Holder> {
        let gone = &mut self.gone;
        let cancelled = |it: Member| {
            *gone = it.added_to(*gone);
            it.parked.into_iter().for_each(|reply| drop(reply.send(Answer::Unknown)));
            it.holder
        };
        self.all.extract_if(.., |it| which(it)).map(cancelled).collect()
    }

    /// Works out the rates since the last call, or since `began_at`.
    pub(super) fn measure(&mut self, began_at: Duration, now: Duration) {
        let sums = self.all.iter().fold(self.gone, |sums, it| it.added_to(sums));
        let (before, then) = std::mem::replace(&mut self.measured, (sums, now));
        let seconds = now.saturating_sub(then.max(began_at)).as_secs_f64().max(1.0);
        self.rates = [0, 1].map(|it| (sums[it] - before[it]) as f64 / seconds);
    }

    /// The rates, if they were measured after this time. An idle dispatcher measures nothing.
    pub(super) fn rates_since(&self, time: Duration) -> [f64; 2] {
        if self.measured.1 > time { self.rates } else { [0.0; 2] }
    }

    /// A record below the cursors may be ready again.
    pub(super) fn rewind(&mut self, offset: Offset) {
        let cursors =
            self.all.iter_mut().filter(|it| !it.terms.is_browser).flat_map(|it| &mut it.cursors);
        cursors.for_each(|it| *it = offset.min(*it));
    }

    /// The members that may get records, with their places.
    pub(super) fn served(
        &mut self,
        has_single_consumer: bool,
    ) -> impl Iterator<Item = (usize, &mut Member)> {
        let active =
            self.all.iter().position(|it| !it.terms.is_passing).filter(|_| has_single_consumer);
        let next = self.next.min(self.all.len());
        let is_handing_over = self.is_handing_over;
        let (before, after) = self.all.split_at_mut(next);
        let in_turn = (next..).zip(after).chain((0..).zip(before));
        in_turn.filter(move |(place, it)| {
            it.terms.is_passing || active.is_none_or(|active| active == *place && !is_handing_over)
        })
    }

    /// Whether a member will take a record as soon as the earlier ones have reached it.
    pub(super) fn await_room(&mut self, entry: &Entry, has_single_consumer: bool) -> bool {
        self.served(has_single_consumer).any(|(_, it)| it.is_behind() && it.wants(entry))
    }

    /// The only member that may get a record of a group. One that is cancelled, or neither holds nor asks for anything, has let its groups go.
    pub(super) fn owner(&self, entry: &Entry, group: Option<u16>) -> Option<u64> {
        let id = *self.groups.get(&group?)?;
        let is_active = |it: &Member| {
            !it.terms.is_passing && (it.sent < it.limit || it.settled < it.sent.cast_signed())
        };
        self.all.iter().any(|it| it.id == id && is_active(it) && it.wants(entry)).then_some(id)
    }

    pub(super) fn note_taker(&mut self, group: Option<u16>, id: u64) {
        self.groups.extend(group.map(|it| (it, id)));
    }

    /// The member with the highest priority that has room for a record. Equal ones take turns.
    pub(super) fn choose(
        &mut self,
        entry: &Entry,
        group: Option<u16>,
        has_single_consumer: bool,
        is_last_chance: bool,
    ) -> Option<&mut Member> {
        let priority_max = self.priority_max;
        let mut best = None::<(usize, i64)>;
        let owner = self.owner(entry, group);
        for (place, member) in self.served(has_single_consumer) {
            let priority = member.terms.priority;
            if best.is_none_or(|it| priority > it.1)
                && owner.is_none_or(|it| it == member.id)
                && !member.terms.is_browser
                // Only a consumer waits for a record. `basic.get` comes after the queue has given it up.
                && !(is_last_chance && member.terms.is_passing)
                && (member.has_room() || is_last_chance)
                && member.wants(entry)
                && ((member.has_room() && member.makes_room(entry))
                    || (is_last_chance && member.forces_room(entry)))
            {
                best = Some((place, priority));
                if priority == priority_max {
                    break;
                }
            }
        }

        let Member { sent, settled, .. } = self.all.get(best?.0)?;
        self.next = best?.0 + usize::from(!keeps_turn(sent.cast_signed() - settled, *sent));
        self.note_taker(group, self.all.get(best?.0)?.id);
        self.all.get_mut(best?.0)
    }

    /// Ready once a member has the room that it was refused.
    pub(super) fn poll_room(&mut self, context: &Context<'_>) -> Poll<()> {
        let refused = self.all.iter_mut().map(|it| &mut it.room.0).filter(|it| it.is_refused());
        match refused.map(|it| it.poll_turn(context)).filter(Poll::is_ready).count() {
            0 => Poll::Pending,
            _ => Poll::Ready(()),
        }
    }

    /// Answers the takes that have something to get.
    pub(super) fn flush(&mut self, epoch: LeaderEpoch) {
        for member in &mut self.all {
            if member.outbox.is_empty() {
                // Its turn has come, and the record is gone.
                member.room.0.count(0);
            } else if let Some(reply) = member.parked.take() {
                let _ = reply.send(Answer::Taken {
                    epoch: epoch.0,
                    messages: member.outbox.iter().cloned().collect(),
                });
            }
        }
    }
}
