//! What a channel and the tasks of its subscriptions share. No I/O happens here.
//!
//! A *tap* is a subscription, and has a *lane* for each partition of its queue. A message is first in the mailbox of its tap,
//! then among the unsettled ones, and then among the settlements of its lane until the dispatcher has those.

mod tasks;
mod unsent;
mod unsettled;

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use broker::topology::Queue;
use bytes::Bytes;
use gateway::{Error, Kind, Result};
use parking_lot::{Mutex, MutexGuard};

use self::unsettled::{Held, Unsettled};
use super::events::{Allowance, Delivery, Event, Subscription};
use crate::driver::clients::{ChannelConsumer, ChannelView};
use crate::driver::routing::{Replier, Routing};
use crate::driver::rpc::{Dealt, Outcome, Terms, Tickets, Update, keeps_turn};
use crate::driver::traffic::{Event as Counted, HostTraffic};
use crate::limits::{DELIVERY_WINDOW, REPLIES_BYTES_MAX};

pub(super) struct Shared(Mutex<State>);

#[derive(Default)]
pub(super) struct State {
    taps: BTreeMap<Subscription, Tap>,
    last_tap: u64,
    pub last_tag: u64,
    unsettled: Unsettled,
    unsent: VecDeque<Unsent>,
    /// Taps that may have an event, in turn.
    due: VecDeque<Subscription>,
    ended: Vec<(Subscription, Error)>,
    parked: Vec<Subscription>,
    /// A mailbox may have messages.
    pub has_mail: bool,
    /// That of a browser had some at the last look for stalls. It cannot give them back.
    pub has_copies: bool,
    /// The taps that have lost a dispatcher while the client had their messages.
    abandoned: Vec<Subscription>,
    /// How often a message that the client has settled was bound to come again.
    pub lost_settlements: usize,
    pub shared_prefetch: u32,
    /// The lanes were told that the shared prefetch is used up. They must be woken when it has room again.
    was_prefetch_full: bool,
    channel: Option<Waker>,
    traffic: Arc<HostTraffic>,
}

/// The prefetch that all consumers of a channel share.
#[derive(Clone, Copy, Default)]
pub(super) struct SharedPrefetch {
    /// Zero means no limit.
    count: u32,
    is_full: bool,
}

/// A message without an acknowledgement that the socket does not have yet.
struct Unsent {
    held: Held,
    /// The position in the connection's stream at which its last frame ends, or [`UNWRITTEN`].
    end: u64,
}

const UNWRITTEN: u64 = u64::MAX;

pub(super) struct Tap {
    pub queue: Option<Arc<Queue>>,
    /// The name of the queue's topic.
    pub topic: Option<Arc<str>>,
    pub terms: Terms,
    allowance: Allowance,
    pub lanes: Vec<Lane>,
    mailbox: VecDeque<(usize, i32, Dealt)>,
    pub mailbox_bytes: usize,
    unsettled: u32,
    /// Its messages in [`State::unsent`].
    unsent: u32,
    /// It is in [`State::due`].
    is_due: bool,
    /// The channel knows of it. An earlier end is the outcome of its beginning.
    is_announced: bool,
    is_draining: bool,
    /// [`State::end_get`] takes its messages.
    is_getter: bool,
    /// It hands out nothing more, and ends once all is settled, sent or cut off.
    is_stopped: bool,
    /// It has handed nothing out since the last look for stalls, although it had messages.
    is_stalled: bool,
    /// It has given its messages back, and asks for none until it can hand one out.
    is_parked: bool,
    replies: Option<(u128, Arc<Routing>)>,
    /// It has missed direct replies, and ends after those in its mailbox.
    has_missed: bool,
}

#[derive(Default)]
pub(super) struct Lane {
    pub is_attached: bool,
    /// The deliveries of the current member.
    pub received: u64,
    /// Where a new member goes on in a stream queue.
    pub position: Option<StreamPosition>,
    waiting: u32,
    unsettled: u32,
    settlements: Vec<(Tickets, Outcome)>,
    /// The last update, until it is answered.
    pub sending: Option<Arc<Update>>,
    turn: u64,
    limit: u64,
    wants_drain: bool,
    wants_sync: bool,
    has_unsynced: bool,
    /// How many deliveries there are in all, after a drain or a cancellation.
    last: Option<u64>,
    has_cancelled: bool,
    ready: i64,
    task: Option<Waker>,
}

/// See [`StreamReading`](crate::driver::rpc::StreamReading).
#[derive(Clone, Copy)]
pub(super) struct StreamPosition {
    pub offset: i64,
    pub epoch: Option<i32>,
}

impl Shared {
    pub(super) fn new(traffic: Arc<HostTraffic>) -> Shared {
        Shared(Mutex::new(State { traffic, ..State::default() }))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl Replier for Shared {
    fn take_reply(&self, token: u128, record: Bytes) -> bool {
        let mut state = self.lock();
        let found = state.taps.iter().find_map(|(id, it)| {
            let (_, routing) = it.replies.as_ref().filter(|it| it.0 == token)?;
            let all = routing.remote.replicas.budget.deliveries();
            let has_room = it.mailbox_bytes < REPLIES_BYTES_MAX;
            Some((*id, has_room.then(|| all.admit_reply(&record, it.mailbox.is_empty()))??))
        });

        let Some((id, record)) = found else { return false };
        let dealt = Dealt {
            offset: Default::default(),
            timestamp: Default::default(),
            level: Default::default(),
            failures: Default::default(),
            is_inherited: Default::default(),
            is_first: true,
            record,
        };
        state.arrive((id, 0), 0, vec![dealt]);
        true
    }

    fn note_missed(&self, token: u128) {
        let mut state = self.lock();
        let is_meant = |tap: &Tap| tap.replies.as_ref().is_some_and(|it| it.0 == token);
        if let Some((&id, tap)) = state.taps.iter_mut().find(|it| is_meant(it.1)) {
            tap.has_missed = true;
            state.wake(id);
        }
    }
}

impl Lane {
    fn settle(&mut self, tickets: Tickets, outcome: Outcome) {
        let last = self.settlements.last_mut().filter(|it| it.1 == outcome);
        if !last.is_some_and(|it| it.0.absorb(&tickets)) {
            self.settlements.push((tickets, outcome));
        }
        self.has_unsynced = true;
    }

    /// Whether all deliveries before a drain or a cancellation have come.
    fn is_complete(&self) -> bool {
        !self.wants_drain && self.last.is_some_and(|it| self.received >= it)
    }
}

fn tickets_of(dealt: &Dealt, epoch: i32) -> Tickets {
    Tickets { offsets: dealt.offset..dealt.offset + 1, level: dealt.level, epoch }
}

impl Tap {
    pub(super) fn prefetch(&self) -> Option<u32> {
        if let Allowance::Prefetch(most) = self.allowance { Some(most) } else { None }
    }

    pub(super) fn new(queue: Option<Arc<Queue>>, terms: Terms, allowance: Allowance) -> Tap {
        Tap {
            queue,
            topic: None,
            terms,
            allowance,
            lanes: Default::default(),
            mailbox: Default::default(),
            mailbox_bytes: Default::default(),
            unsettled: Default::default(),
            unsent: Default::default(),
            is_due: false,
            is_announced: false,
            is_draining: false,
            is_getter: false,
            is_stopped: false,
            is_stalled: false,
            is_parked: false,
            replies: Default::default(),
            has_missed: false,
        }
    }

    pub(super) fn for_replies(token: u128, routing: Arc<Routing>) -> Tap {
        // Like those of a browser, its messages are not settled.
        let mut tap =
            Tap::new(None, Terms { is_browser: true, ..Terms::default() }, Allowance::Prefetch(0));
        tap.replies = Some((token, routing));
        tap.is_announced = true;
        tap.lanes = vec![Lane::default()];
        tap
    }

    pub(super) fn reads_stream(&self) -> bool {
        self.queue.as_ref().is_some_and(|it| it.rules.is_stream())
    }

    fn wake(&mut self) {
        self.lanes.iter_mut().filter_map(|it| it.task.take()).for_each(Waker::wake);
    }

    /// Whether its members have nothing left to do.
    pub(super) fn is_leaving(&self) -> bool {
        self.is_stopped && self.unsettled == 0 && self.unsent == 0
    }

    pub(super) fn wait<T>(&mut self, lane: usize, context: &Context<'_>) -> Poll<T> {
        self.lanes[lane].task.get_or_insert_with(|| context.waker().clone());
        Poll::Pending
    }

    fn pop(&mut self) -> Option<(usize, i32, Dealt)> {
        let next @ (lane, ..) = self.mailbox.pop_front()?;
        self.mailbox_bytes -= next.2.record.len();
        self.lanes[lane].waiting -= 1;
        if self.mailbox.is_empty() {
            self.mailbox = VecDeque::new();
        }
        self.wake();
        Some(next)
    }

    fn release_mailbox(&mut self) {
        while let Some((lane, epoch, dealt)) = self.pop() {
            if !self.terms.is_browser {
                self.lanes[lane].settle(tickets_of(&dealt, epoch), Outcome::Release);
            }
        }
    }

    fn ask_anew(&mut self) {
        for lane in &mut self.lanes {
            // The dispatcher may have lowered the limit.
            lane.wants_drain = self.is_draining || self.is_parked;
            lane.last = None;
            lane.limit = u64::MAX;
        }
        self.wake();
    }

    fn may_hand_out(&self) -> bool {
        match self.allowance {
            Allowance::Prefetch(most) => most == 0 || self.unsettled < most,
            Allowance::Credit(credit) => credit > 0,
        }
    }

    fn is_drained(&self) -> bool {
        self.is_draining
            && !(self.is_parked && self.may_hand_out())
            && self.lanes.iter().all(Lane::is_complete)
    }

    /// The update that a lane has to send next.
    pub(super) fn update(&mut self, lane: usize, shared: SharedPrefetch) -> Option<Arc<Update>> {
        let leaves = self.is_leaving();
        let lane = &mut self.lanes[lane];
        let window = DELIVERY_WINDOW.saturating_sub(lane.waiting);
        let room = match self.allowance {
            _ if self.is_parked => 0,
            Allowance::Credit(_) if lane.last.is_some() => 0,
            Allowance::Credit(credit) => credit.saturating_sub(lane.waiting),
            Allowance::Prefetch(_) if self.terms.is_settled => window,
            // A message that waited here would be hidden from the consumers of other channels.
            Allowance::Prefetch(_) if shared.is_full && !self.terms.is_browser => 0,
            Allowance::Prefetch(own) => {
                let most = [own, shared.count].into_iter().filter(|it| *it > 0).min();
                most.map_or(window, |it| it.saturating_sub(lane.waiting + lane.unsettled))
            }
        };

        let limit = lane.received + u64::from(room.min(window));
        let cancels = self.is_stopped && !lane.has_cancelled;
        let moves_limit = !self.is_stopped && limit != lane.limit && lane.last.is_none();
        if lane.sending.is_none()
            && (moves_limit
                || leaves
                || cancels
                || lane.wants_drain
                || lane.wants_sync
                || !lane.settlements.is_empty())
        {
            lane.turn += 1;
            lane.limit = limit;
            lane.has_cancelled = self.is_stopped;
            let drains = std::mem::take(&mut lane.wants_drain);
            let syncs = std::mem::take(&mut lane.wants_sync);
            let settlements = std::mem::take(&mut lane.settlements);
            lane.sending = Some(Arc::new(Update {
                turn: lane.turn,
                limit,
                settlements,
                drains,
                cancels: self.is_stopped,
                leaves,
                syncs,
            }));
        }
        lane.sending.clone()
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        self.replies.iter().for_each(|(token, routing)| _ = routing.repliers.lock().remove(token));
    }
}

/// What the channel does.
impl State {
    pub(super) fn wait<T>(&mut self, context: &Context<'_>) -> Poll<T> {
        if !self.channel.as_ref().is_some_and(|it| it.will_wake(context.waker())) {
            self.channel = Some(context.waker().clone());
        }
        Poll::Pending
    }

    pub(super) fn len(&self) -> usize {
        self.taps.len()
    }

    /// The figures that the state has of its channel.
    pub(super) fn view(&self) -> ChannelView {
        let consumers = self.taps.values().filter(|it| !it.terms.is_passing && !it.is_stopped);
        ChannelView {
            shared_prefetch: self.shared_prefetch,
            unacknowledged: self.unsettled.len(),
            consumers: consumers
                .map(|it| ChannelConsumer {
                    tag: it.terms.tag.clone(),
                    is_exclusive: it.terms.is_exclusive,
                })
                .collect(),
            ..ChannelView::default()
        }
    }

    pub(super) fn add(&mut self, tap: Tap) -> Subscription {
        self.last_tap += 1;
        self.taps.insert(Subscription(self.last_tap), tap);
        Subscription(self.last_tap)
    }

    /// `None` while it is open whether a new tap gets its place.
    pub(super) fn attachment(&mut self, id: Subscription) -> Option<Result<()>> {
        if let Some(place) = self.ended.iter().position(|it| it.0 == id) {
            return Some(Err(self.ended.remove(place).1));
        }
        let tap = self.taps.get_mut(&id)?;
        tap.is_announced = !tap.lanes.is_empty() && tap.lanes.iter().all(|it| it.is_attached);
        let outcome = tap.is_announced.then_some(Ok(()));
        self.make_due(id);
        outcome
    }

    fn make_due(&mut self, id: Subscription) {
        if let Some(tap) =
            self.taps.get_mut(&id).filter(|it| !it.is_due && it.is_announced && !it.is_getter)
        {
            tap.is_due = true;
            self.due.push_back(id);
        }
    }

    pub(super) fn stop(&mut self, id: Subscription) {
        self.ended.retain(|it| it.0 != id);
        let Some(tap) = self.taps.get_mut(&id) else { return };
        tap.is_stopped = true;
        tap.is_draining = false;
        tap.release_mailbox();
        tap.wake();
        if tap.replies.is_some() {
            self.taps.remove(&id);
        }
    }

    /// Requeues the messages that came by `basic.get` or to a cancelled consumer, if the channel has a consumer.
    /// Returns whether there were any.
    pub(super) fn requeue_without_consumer(&mut self) -> bool {
        let is_consumer = |tap: &Tap| !tap.is_getter && !tap.is_stopped;
        if !self.taps.values().any(is_consumer) {
            return false;
        }

        let others = self.taps.iter().filter(|(_, tap)| !is_consumer(tap) && tap.unsettled > 0);
        let others = Vec::from_iter(others.map(|(id, _)| *id));
        for &id in &others {
            self.settle(0..=u64::MAX, Outcome::Requeue, Some(id));
        }
        !others.is_empty()
    }

    pub(super) fn close(&mut self) {
        self.drop_unfinished();
        self.settle(0..=u64::MAX, Outcome::Requeue, None);
        Vec::from_iter(self.taps.keys().copied()).into_iter().for_each(|it| self.stop(it));
    }

    pub(super) fn allow(&mut self, id: Subscription, allowance: Allowance, drains: bool) {
        let Some(tap) = self.taps.get_mut(&id).filter(|it| !it.is_stopped) else { return };
        tap.allowance = allowance;
        tap.is_draining = drains;
        if !tap.is_parked {
            tap.ask_anew();
        }
        self.make_due(id);
    }

    pub(super) fn share_prefetch(&mut self, count: u32) {
        self.shared_prefetch = count;
        self.was_prefetch_full = self.is_prefetch_full();
        self.taps.values_mut().for_each(Tap::wake);
    }

    fn is_prefetch_full(&self) -> bool {
        self.shared_prefetch > 0 && self.unsettled.consumed() >= self.shared_prefetch as usize
    }

    /// Wakes all lanes if the shared prefetch has filled up, or has got room.
    fn announce_prefetch(&mut self) {
        let is_full = self.is_prefetch_full();
        if is_full != self.was_prefetch_full {
            self.was_prefetch_full = is_full;
            self.taps.values_mut().for_each(Tap::wake);
        }
    }

    pub(super) fn begin_get(&mut self, id: Subscription) {
        self.taps.get_mut(&id).into_iter().for_each(|it| it.is_getter = true);
        self.allow(id, Allowance::Credit(1), true);
    }

    pub(super) fn end_get(
        &mut self,
        id: Subscription,
        now: Duration,
    ) -> Option<Result<Option<(Delivery, i64)>>> {
        let Some(tap) = self.taps.get(&id).filter(|it| !it.is_stopped) else {
            let error = self.ended.iter().find(|it| it.0 == id).map(|it| it.1.clone());
            return Some(Err(
                error.unwrap_or_else(|| Kind::NotFound.because("the queue was deleted"))
            ));
        };

        if !tap.is_drained() {
            return None;
        }

        let ready = tap.lanes.iter().map(|it| it.ready + i64::from(it.waiting)).sum::<i64>() - 1;
        let delivery = self.hand_out(id, now);
        let tap = self.taps.get_mut(&id)?;
        tap.is_draining = false;
        tap.allowance = Allowance::Credit(0);
        tap.release_mailbox();
        Some(Ok(delivery.map(|it| (it, ready))))
    }

    fn hand_out(&mut self, id: Subscription, now: Duration) -> Option<Delivery> {
        let tap = self.taps.get_mut(&id)?;
        let (lane, epoch, dealt) = tap.pop()?;
        if let Allowance::Credit(credit) = &mut tap.allowance {
            *credit = credit.saturating_sub(1);
        }
        self.last_tag += 1;
        tap.is_stalled = false;
        tap.lanes[lane].position =
            Some(StreamPosition { offset: dealt.offset + 1, epoch: Some(epoch) });

        let tickets = tickets_of(&dealt, epoch);
        let held = Held { tap: id, lane, tickets, since: now, is_fetched: tap.is_getter };
        if tap.terms.is_browser {
            // It has a copy, and nothing to settle.
        } else if tap.terms.is_settled {
            tap.unsent += 1;
            self.unsent.push_back(Unsent { held, end: UNWRITTEN });
        } else {
            tap.unsettled += 1;
            tap.lanes[lane].unsettled += 1;
            self.unsettled.push(self.last_tag, held);
        }

        let count = |event| self.traffic.count_for(tap.queue.as_deref(), event, 1);
        if !tap.is_getter {
            let needs_ack = !(tap.terms.is_settled || tap.terms.is_browser);
            count(if needs_ack { Counted::Delivered } else { Counted::DeliveredWithoutAck });
        }
        if dealt.failures > 0 || dealt.is_inherited {
            count(Counted::Redelivered);
        }

        let queue = tap.queue.clone();
        let place = tap.topic.clone().zip(lane.try_into().ok());
        Some(Delivery { subscription: id, tag: self.last_tag, queue, dealt, place })
    }

    pub(super) fn next(&mut self, now: Duration) -> Option<Event> {
        if let Some((id, error)) = self.ended.pop() {
            return Some(Event::Ended(id, error));
        }

        let is_full = self.is_prefetch_full();
        for _ in 0..self.due.len() {
            let id = self.due.pop_front()?;
            let Some(tap) = self.taps.get_mut(&id) else { continue };
            if !tap.mailbox.is_empty() && tap.may_hand_out() && !tap.is_getter {
                match !is_full && keeps_turn(tap.unsettled.into(), self.last_tag) {
                    true => self.due.push_front(id),
                    false => self.due.push_back(id),
                }
                if is_full && !tap.terms.is_settled && !tap.terms.is_browser {
                    continue;
                }

                let delivery = self.hand_out(id, now);
                if self.is_prefetch_full() {
                    self.announce_prefetch();
                }
                return delivery.map(Event::Delivery);
            }

            tap.is_due = false;
            if tap.has_missed {
                self.stop(id);
                let why = Kind::Busy.because("the consumer has missed direct replies");
                return Some(Event::Ended(id, why));
            }

            if tap.is_drained() && !tap.is_getter {
                tap.is_draining = false;
                tap.allowance = Allowance::Credit(0);
                // A browser has no way to give a message back.
                if !tap.terms.is_browser {
                    tap.release_mailbox();
                }
                return Some(Event::Drained(id));
            }
        }

        // All that was on its way is given back first, so the order holds.
        let mut goes_on =
            |id: &Subscription| match self.taps.get_mut(id).filter(|it| !it.is_stopped) {
                Some(tap)
                    if is_full
                        || !tap.may_hand_out()
                        || !tap.lanes.iter().all(Lane::is_complete) =>
                {
                    false
                }
                Some(tap) => {
                    tap.is_parked = false;
                    tap.ask_anew();
                    true
                }
                None => true,
            };
        self.parked.retain(|it| !goes_on(it));
        self.announce_prefetch();
        None
    }

    /// Other consumers get the messages of taps that have handed none out since the last call.
    pub(super) fn park_stalled(&mut self) {
        self.has_copies =
            self.taps.values().any(|it| it.terms.is_browser && !it.mailbox.is_empty());
        self.has_mail = self.has_copies;
        for (id, tap) in self.taps.iter_mut().filter(|it| !it.1.terms.is_browser && !it.1.is_getter)
        {
            let has_mail = !tap.mailbox.is_empty();
            self.has_mail |= has_mail;
            if std::mem::replace(&mut tap.is_stalled, has_mail) && has_mail {
                tap.is_parked = true;
                tap.is_stalled = false;
                tap.release_mailbox();
                tap.ask_anew();
                self.parked.push(*id);
            }
        }
    }

    pub(super) fn has_unsettled(&self) -> bool {
        self.unsettled.len() > 0
    }

    /// The timeout that a message has outlasted. `usual` holds for queues without one of their own.
    pub(super) fn broken_timeout(&self, now: Duration, usual: Duration) -> Option<Duration> {
        let timeout_of = |tap: &Tap| {
            let own = tap.queue.as_ref().and_then(|it| it.rules.consumer_timeout_ms);
            own.map_or(usual, |ms| Duration::from_millis(ms.unsigned_abs()))
        };
        let shortest = self.taps.values().map(timeout_of).min()?;
        self.unsettled.values().take_while(|it| it.since + shortest <= now).find_map(|held| {
            self.taps.get(&held.tap).map(timeout_of).filter(|it| held.since + *it <= now)
        })
    }

    pub(super) fn tags_of(&self, id: Subscription) -> Vec<u64> {
        self.unsettled.iter().filter(|it| it.1.tap == id).flat_map(|it| it.0).collect()
    }

    pub(super) fn subscription_of(&self, tag: u64) -> Option<Subscription> {
        self.unsettled.get(tag).map(|it| it.tap)
    }

    pub(super) fn settle(
        &mut self,
        tags: RangeInclusive<u64>,
        outcome: Outcome,
        only: Option<Subscription>,
    ) {
        if tags.is_empty() {
            return;
        }
        for held in self.unsettled.extract(tags, |it| only.is_none_or(|only| only == it.tap)) {
            let len = held.len();
            let Held { tap: id, lane, tickets, .. } = held;
            self.lost_settlements +=
                usize::from(outcome.is_final() && self.abandoned.contains(&id));

            // The queue may be gone.
            let Some(tap) = self.taps.get_mut(&id) else { continue };
            tap.unsettled -= len;
            tap.lanes[lane].unsettled -= len;
            if outcome == Outcome::Accept {
                self.traffic.count_for(tap.queue.as_deref(), Counted::Acknowledged, len.into());
            }

            // In a stream queue, every outcome only makes room for the next message.
            let outcome = if tap.reads_stream() { Outcome::Accept } else { outcome };
            tap.lanes[lane].settle(tickets, outcome);
            tap.wake();
            if !tap.mailbox.is_empty() && !std::mem::replace(&mut tap.is_due, true) {
                self.due.push_back(id);
            }
        }
    }

    pub(super) fn sync(&mut self) {
        for tap in self.taps.values_mut() {
            tap.lanes
                .iter_mut()
                .for_each(|it| it.wants_sync |= std::mem::take(&mut it.has_unsynced));
            tap.wake();
        }
    }

    /// Whether one of these messages has no dispatcher any more.
    pub(super) fn is_abandoned(
        &self,
        tags: &RangeInclusive<u64>,
        only: Option<Subscription>,
    ) -> bool {
        let is_meant = |(own, held): (RangeInclusive<u64>, &Held)| {
            own.start() <= tags.end()
                && tags.start() <= own.end()
                && only.is_none_or(|it| it == held.tap)
                && self.abandoned.contains(&held.tap)
        };
        !self.abandoned.is_empty() && self.unsettled.iter().any(is_meant)
    }

    /// Fails if more than so many settlements cannot be stored.
    pub(super) fn require_settlements(&self, known: usize) -> Result<()> {
        Kind::TimedOut.unless(
            self.lost_settlements == known,
            "the leader of a queue has not taken an acknowledgement",
        )
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.taps.values().all(|tap| {
            let is_quiet = |it: &Lane| {
                it.settlements.is_empty()
                    && !it.wants_sync
                    && it.sending.as_ref().is_none_or(|it| it.settlements.is_empty() && !it.syncs)
            };
            tap.lanes.iter().all(is_quiet)
                && (!tap.is_stopped
                    || (!tap.is_leaving() && tap.lanes.iter().all(Lane::is_complete)))
        })
    }
}

#[cfg(test)]
mod tests;
