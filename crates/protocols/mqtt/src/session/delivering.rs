//! Picks the next message for a session's client, and applies the options of its subscriptions and its rights.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use broker::access::{Action, QuotaKind};
use env::clock::{Deadline, Timer};

use super::{Current, Session};
use crate::driver::inbox::Portion;
use crate::driver::lease::Lease;
use crate::machine::{Message, Source, Subscription, mark_of};
use crate::metrics::Dropped;

/// Steps without a message, after which other connections get their turn.
const STEPS_MAX: usize = 256;

/// A message for a client.
#[derive(Debug)]
pub struct Delivery {
    /// The message. It may have expired.
    pub message: Arc<Message>,
    /// The quality of service for this client.
    pub qos: u8,
    /// The flag for this client.
    pub is_retained: bool,
    /// The numbers of the subscriptions that have selected it.
    pub subscription_ids: Vec<u32>,
    /// Where it comes from.
    pub origin: Origin,
}

/// What is needed if a client does not acknowledge a message.
#[derive(Debug)]
pub enum Origin {
    /// The session sends it again.
    Own(Source),
    /// Another member of its share gets it.
    Shared(Lease),
}

impl Delivery {
    fn new(message: Arc<Message>, origin: Origin) -> Delivery {
        Delivery { message, qos: 0, is_retained: false, subscription_ids: Vec::new(), origin }
    }

    /// Subscriptions that overlap give one message, with the best of their options.
    fn add(&mut self, subscription: &Subscription) {
        self.qos = self.qos.max(subscription.qos.min(self.message.qos));
        self.is_retained |= subscription.keeps_retain && self.message.is_retained;
        self.subscription_ids.extend(subscription.id);
    }
}

impl Current {
    fn of(Portion { chunk, first, others, from }: Portion) -> Current {
        let all = others.iter().chain([&first]);
        let mut hits: Vec<_> =
            all.flat_map(|(slot, places)| places.iter().rev().map(|it| (*it, *slot))).collect();
        if !others.is_empty() {
            hits.sort_unstable_by(|one, other| other.cmp(one));
        }
        while hits.pop_if(|it| chunk.messages[it.0 as usize].0 < from).is_some() {}
        Current { chunk, hits, online_from: 0 }
    }
}

impl Session {
    /// The next message. The cursors move past it. [`Session::poll_eviction`] has to be polled by the same task.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Delivery> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.poll(context));
            self.pause = None;
        }

        for _ in 0..STEPS_MAX {
            if let Some(delivery) = ready!(self.poll_step(context)) {
                if self.agent.gateway().guard().has_quotas() {
                    let bytes = delivery.message.name.len() + delivery.message.payload.len();
                    let pause = self.agent.charge(QuotaKind::Fetch, bytes);
                    self.pause =
                        (!pause.is_zero()).then(|| Box::new(Timer::at(Deadline::after(pause))));
                }
                return Poll::Ready(delivery);
            }
        }

        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// The client takes no messages. Until it does, the session keeps only its cursors.
    pub fn stall(&mut self) {
        self.shed();
        if let Some(late) = &mut self.late {
            late.page = None;
            late.next_page = None;
        }
    }

    /// Whether it waits for its quota or for retained messages.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.pause.is_some() || self.late.as_ref().is_some_and(|it| it.next_page.is_some())
    }

    /// Gives up the memory of the messages behind a long wait, which may be a wait for that memory.
    pub fn shed(&mut self) {
        self.inbox.stall(self.current.take().as_ref().and_then(Current::cursor));
        if let Some(late) = &mut self.late {
            late.read = None;
            late.page.take_if(|_| self.pause.is_some());
        }
    }

    fn poll_step(&mut self, context: &mut Context<'_>) -> Poll<Option<Delivery>> {
        if self.current.is_none() || self.late.is_some() {
            self.take_cuts();
            self.poll_doubts(context);
        }

        if self.figures.is_some()
            && let Poll::Ready((slot, message)) = self.poll_figure(context)
        {
            let is_retained = message.is_retained;
            let origin = Origin::Own(Source::Arrived);
            let mut delivery = Delivery::new(Arc::new(message), origin);
            self.subscription(slot).into_iter().for_each(|it| delivery.add(it));
            return Poll::Ready(Some(Delivery { is_retained, ..delivery }));
        }

        if let Some((slot, kept)) = ready!(self.poll_owed(context)) {
            let subscription = self.subscription(slot).filter(|it| self.wants(it, &kept.message));
            return Poll::Ready(subscription.filter(|_| self.agent.may_read_kept(&kept)).map(
                |subscription| {
                    let origin = Origin::Own(Source::Retained(
                        kept.message.name.as_str().into(),
                        kept.partition,
                        kept.offset,
                    ));
                    let mut delivery = Delivery::new(Arc::new(kept.message), origin);
                    delivery.add(subscription);
                    Delivery { is_retained: true, ..delivery }
                },
            ));
        }

        if self.current.is_some() {
            return Poll::Ready(self.next_of_current());
        }

        // None of the three sources may starve the others.
        self.turn = self.turn.wrapping_add(1);
        let first = self.turn % 3;
        for source in (first..first + 3).map(|it| it % 3) {
            match source {
                0 if let Some(portion) = self.inbox.take() => {
                    self.current = Some(Current::of(portion));
                }
                1 if let Some((slot, message, lease)) = self.inbox.take_leased() => {
                    return Poll::Ready(self.subscription(slot).map(|subscription| {
                        let mut delivery = Delivery::new(message, Origin::Shared(lease));
                        delivery.add(subscription);
                        delivery
                    }));
                }
                2 if self.poll_behind(context).is_ready() => {}
                _ => continue,
            }
            return Poll::Ready(None);
        }

        self.late.take_if(|it| it.read.is_none() && it.backlog.is_empty() && it.doubts.is_empty());
        // A partition may have fallen behind since it was looked at.
        let is_reading = self.late.as_ref().is_some_and(|it| it.read.is_some());
        match self.inbox.listen() || (!is_reading && self.next_behind().is_some()) {
            true => Poll::Ready(None),
            false => Poll::Pending,
        }
    }

    fn wants(&self, subscription: &Subscription, message: &Message) -> bool {
        !subscription.skips_own || message.publisher != self.agent.client().as_bytes()
    }

    fn next_of_current(&mut self) -> Option<Delivery> {
        let mut current = self.current.take()?;
        let place = current.hits.last()?.0;
        let (offset, message) = current.next_message()?.clone();
        let partition = current.chunk.partition;
        let mut is_wanted = false;
        let mut delivery = Delivery::new(message, Origin::Own(Source::Record(partition, offset)));
        while let Some((_, slot)) = current.hits.pop_if(|it| it.0 == place) {
            if let Some(subscription) = self.subscription(slot)
                && mark_of(&subscription.since, partition).is_none_or(|since| offset >= since)
                && self.wants(subscription, &delivery.message)
            {
                delivery.add(subscription);
                is_wanted = true;
            }
        }

        if is_wanted && delivery.qos == 0 && offset < current.online_from {
            Dropped::Offline.count_named(&delivery.message.name);
            is_wanted = false;
        }

        is_wanted &=
            self.agent.may_name(Action::Read, &delivery.message.name, &current.chunk.rule.topic);
        self.current = Some(current).filter(|it| !it.hits.is_empty());
        is_wanted.then_some(delivery)
    }
}
