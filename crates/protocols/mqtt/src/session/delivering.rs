//! Picks the next message for a session's client, and applies the options of its subscriptions and its rights.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use broker::access::{Action, QuotaKind};
use smallvec::SmallVec;

use super::{CurrentChunk, Hit, Session};
use crate::driver::inbox::Portion;
use crate::driver::lease::Lease;
use crate::machine::{Message, RetainedMessage, Source, Subscription, mark_of};
use crate::metrics::Dropped;

/// After this many steps without a message, the connection yields to others.
const STEPS_MAX: usize = 256;

/// A message for a client.
#[derive(Debug)]
pub struct Delivery {
    /// The message. It may have expired.
    pub message: Arc<Message>,
    /// One for each subscription that matches the message.
    pub copies: SmallVec<[CopyOptions; 1]>,
    /// Where it comes from.
    pub origin: Origin,
}

/// What a subscription makes of a message.
#[derive(Clone, Copy, Debug)]
pub struct CopyOptions {
    /// The quality of service.
    pub qos: u8,
    /// The RETAIN flag.
    pub is_retained: bool,
    /// The identifier of the subscription.
    pub subscription_id: Option<u32>,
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
        Delivery { message, copies: SmallVec::new(), origin }
    }

    /// Adds the copy for a matching subscription. One that `is_owed` as a retained message has the RETAIN flag in any case.
    fn add(&mut self, subscription: &Subscription, is_owed: bool) {
        self.copies.push(CopyOptions {
            qos: subscription.qos.min(self.message.qos),
            is_retained: self.message.is_retained && subscription.keeps_retain || is_owed,
            subscription_id: subscription.id,
        });
    }
}

impl CurrentChunk {
    /// Merges the matches of a portion's subscriptions, and leaves out those before its first offset.
    fn of(portion: Portion) -> CurrentChunk {
        let Portion { chunk, first, others, from } = portion;
        let mut hits: Vec<_> = others
            .iter()
            .chain([&first])
            .flat_map(|(slot, indexes)| {
                indexes.iter().rev().map(|&place| Hit { place, slot: *slot })
            })
            .collect();
        if !others.is_empty() {
            hits.sort_unstable_by(|one, other| other.cmp(one));
        }

        let is_early = |hit: &Hit| {
            let (offset, _) = &chunk.messages[hit.place as usize];
            *offset < from
        };
        while hits.pop_if(|hit| is_early(hit)).is_some() {}
        CurrentChunk { chunk, hits, online_from: 0 }
    }
}

impl Session {
    /// The next message. The cursors move past it. [`Session::poll_eviction`] has to be polled by the same task.
    ///
    /// The fetch quota pays for each copy that the client gets, which are at most `copies_max`.
    pub fn poll_next(&mut self, context: &mut Context<'_>, copies_max: usize) -> Poll<Delivery> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.poll(context));
            self.pause = None;
        }

        for _ in 0..STEPS_MAX {
            if let Some(delivery) = ready!(self.poll_step(context)) {
                if self.agent.gateway().guard().has_quotas() {
                    let bytes = delivery.message.name.len() + delivery.message.payload.len();
                    let copies = delivery.copies.len().min(copies_max);
                    self.pause = self.agent.pause_for(QuotaKind::Fetch, bytes * copies);
                }
                return Poll::Ready(delivery);
            }
        }

        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Frees all messages that the session holds in memory, and keeps only its cursors until the client takes messages again.
    pub fn stall(&mut self) {
        self.shed();
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.page = None;
            catch_up.next_page = None;
        }
    }

    /// Whether the session waits for its quota or for retained messages.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.pause.is_some() || self.catch_up.as_ref().is_some_and(|it| it.next_page.is_some())
    }

    /// Frees the messages that are queued behind a long wait. The session may be waiting for that very memory.
    pub fn shed(&mut self) {
        self.inbox.stall(self.current.take().as_ref().and_then(CurrentChunk::cursor));
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.read = None;
            if self.pause.is_some() {
                catch_up.page = None;
            }
        }
    }

    /// Makes one step towards the next message. `Ready(None)` means progress without a message.
    fn poll_step(&mut self, context: &mut Context<'_>) -> Poll<Option<Delivery>> {
        if self.current.is_none() || self.catch_up.is_some() {
            self.take_cuts();
            self.poll_epoch_checks(context);
        }

        if self.figures.is_some()
            && let Poll::Ready((slot, message)) = self.poll_figure(context)
        {
            return Poll::Ready(self.figure_delivery(slot, message));
        }
        if let Some((slot, kept)) = ready!(self.poll_owed(context)) {
            return Poll::Ready(self.retained_delivery(slot, kept));
        }
        if self.current.is_some() {
            return Poll::Ready(self.next_of_current());
        }

        // The feeds, the shared subscriptions and the session's own reads take turns, so that none starves the others.
        self.turn = self.turn.wrapping_add(1);
        let first = self.turn % 3;
        for source in (first..first + 3).map(|it| it % 3) {
            match source {
                0 if let Some(portion) = self.inbox.take() => {
                    self.current = Some(CurrentChunk::of(portion));
                    return Poll::Ready(None);
                }
                1 if let Some((slot, message, lease)) = self.inbox.take_leased() => {
                    return Poll::Ready(self.shared_delivery(slot, lease, message));
                }
                2 if self.poll_behind(context).is_ready() => return Poll::Ready(None),
                _ => {}
            }
        }

        self.catch_up.take_if(|catch_up| {
            catch_up.read.is_none()
                && catch_up.backlog.is_empty()
                && catch_up.epoch_checks.is_empty()
        });

        // A partition may have fallen behind since it was looked at.
        let is_reading = self.catch_up.as_ref().is_some_and(|it| it.read.is_some());
        let has_work = self.inbox.listen() || (!is_reading && self.next_behind().is_some());
        if has_work { Poll::Ready(None) } else { Poll::Pending }
    }

    fn figure_delivery(&self, slot: u64, message: Message) -> Option<Delivery> {
        let is_owed = message.is_retained;
        let mut delivery = Delivery::new(Arc::new(message), Origin::Own(Source::Arrived));
        delivery.add(self.subscription(slot)?, is_owed);
        Some(delivery)
    }

    /// The delivery of a retained message to the subscription in `slot`. `None` if that is gone or skips the message, or if the client
    /// may not read it.
    fn retained_delivery(&self, slot: u64, kept: RetainedMessage) -> Option<Delivery> {
        let subscription = self.subscription(slot)?;
        if !self.wants(subscription, &kept.message) || !self.agent.may_read_kept(&kept) {
            return None;
        }

        let source =
            Source::Retained(kept.message.name.as_str().into(), kept.partition, kept.offset);
        let mut delivery = Delivery::new(Arc::new(kept.message), Origin::Own(source));
        delivery.add(subscription, true);
        Some(delivery)
    }

    /// The delivery of a leased message to the shared subscription in `slot`. `None` if that is gone; the message then goes to another
    /// member.
    fn shared_delivery(&self, slot: u64, lease: Lease, message: Arc<Message>) -> Option<Delivery> {
        let subscription = self.subscription(slot)?;
        let mut delivery = Delivery::new(message, Origin::Shared(lease));
        delivery.add(subscription, false);
        Some(delivery)
    }

    /// Applies the No Local option.
    fn wants(&self, subscription: &Subscription, message: &Message) -> bool {
        !subscription.skips_own || message.publisher != self.agent.client().as_bytes()
    }

    /// Takes the next message out of the current chunk. Returns `None` if the client does not get that message.
    fn next_of_current(&mut self) -> Option<Delivery> {
        let mut current = self.current.take()?;
        let place = current.hits.last()?.place;
        let (offset, message) = current.next_message()?.clone();
        let partition = current.chunk.partition;

        self.held_back.retain(|held| held.partition != partition || offset < held.end);
        let mut delivery = Delivery::new(message, Origin::Own(Source::Record(partition, offset)));
        while let Some(Hit { slot, .. }) = current.hits.pop_if(|it| it.place == place) {
            if let Some(subscription) = self.subscription(slot)
                && mark_of(&subscription.since, partition).is_none_or(|since| offset >= since)
                && self.wants(subscription, &delivery.message)
            {
                let mut all_held = self.held_back.iter();
                match all_held.find(|held| (held.slot, held.partition) == (slot, partition)) {
                    None => delivery.add(subscription, false),
                    Some(held) if held.sends_retained && delivery.message.is_retained => {
                        delivery.add(subscription, true);
                    }
                    Some(_) => {}
                }
            }
        }

        if offset < current.online_from && !delivery.copies.is_empty() {
            delivery.copies.retain(|copy| copy.qos > 0);
            if delivery.copies.is_empty() {
                Dropped::Offline.count_named(&delivery.message.name);
            }
        }

        let is_wanted = !delivery.copies.is_empty()
            && self.agent.may_name(Action::Read, &delivery.message.name, &current.chunk.rule.topic);
        if !current.hits.is_empty() {
            self.current = Some(current);
        }
        is_wanted.then_some(delivery)
    }
}
