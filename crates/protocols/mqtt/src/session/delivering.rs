//! Picks the next message for a session's client, and applies the options of its subscriptions and
//! its permissions.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use broker::access::{Action, QuotaKind};
use smallvec::SmallVec;

use super::{CurrentChunk, Hit, Session};
use crate::driver::inbox::InboxEntry;
use crate::driver::lease::Lease;
use crate::machine::{Message, RetainedMessage, Source, Subscription, partition_value};
use crate::metrics::Dropped;

/// After this many steps without a message, the connection yields to others.
const STEPS_MAX: usize = 256;

/// A message for a client.
#[derive(Debug)]
pub struct Delivery {
    /// The message. It may have expired.
    pub message: Arc<Message>,
    /// One for each subscription that matches the message.
    pub copies: SmallVec<CopyOptions, 1>,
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
    Unshared(Source),
    /// Another member of its shared subscription gets it.
    Shared(Lease),
}

impl Delivery {
    fn new(message: Arc<Message>, origin: Origin) -> Delivery {
        Delivery {
            message,
            copies: SmallVec::new(),
            origin,
        }
    }

    /// Adds the copy for a matching subscription. It keeps the RETAIN flag only with Retain As
    /// Published.
    fn add_copy(&mut self, subscription: &Subscription) {
        self.copies.push(CopyOptions {
            qos: subscription.qos.min(self.message.qos),
            is_retained: self.message.is_retained && subscription.keeps_retain,
            subscription_id: subscription.id,
        });
    }

    /// Adds the copy that a new subscription gets of a retained message. It always has the RETAIN
    /// flag.
    fn add_retained_copy(&mut self, subscription: &Subscription) {
        self.copies.push(CopyOptions {
            qos: subscription.qos.min(self.message.qos),
            is_retained: true,
            subscription_id: subscription.id,
        });
    }
}

impl CurrentChunk {
    /// Prepares a session's part of the fetched records for delivery. A hit pairs a message with a
    /// subscription that matches it.
    ///
    /// The hits of all subscriptions are merged in descending order, so that the next one can be
    /// popped. Those before the entry's start offset are dropped, because the session has had them.
    fn of(entry: InboxEntry) -> CurrentChunk {
        let InboxEntry {
            chunk,
            first_hits: first,
            other_hits: others,
            start_offset: from,
        } = entry;
        let mut hits: Vec<_> = others
            .iter()
            .chain([&first])
            .flat_map(|(subscription_key, indexes)| {
                indexes.iter().rev().map(|&message_index| Hit {
                    message_index,
                    subscription_key: *subscription_key,
                })
            })
            .collect();
        if !others.is_empty() {
            hits.sort_unstable_by(|one, other| other.cmp(one));
        }

        let is_early = |hit: &Hit| {
            let (offset, _) = &chunk.messages[hit.message_index as usize];
            *offset < from
        };
        while hits.pop_if(|hit| is_early(hit)).is_some() {}
        // These records come from the node's fetcher, so none counts as published while the client
        // was offline.
        CurrentChunk {
            chunk,
            hits,
            reconnect_offset: 0,
        }
    }
}

impl Session {
    /// The next message to deliver. It waits while the client's fetch quota throttles it, and moves
    /// the cursors past the message. [`Session::poll_eviction`] has to be polled by the same task.
    ///
    /// The fetch quota pays for each copy that the client gets, which are at most `copies_max`.
    pub fn poll_next(&mut self, context: &mut Context<'_>, copies_max: usize) -> Poll<Delivery> {
        if let Some(pause) = &mut self.throttle {
            ready!(pause.poll(context));
            self.throttle = None;
        }

        for _ in 0..STEPS_MAX {
            if let Some(delivery) = ready!(self.poll_step(context)) {
                if self.agent.gateway().guard().has_quotas() {
                    let bytes = delivery.message.name.len() + delivery.message.payload.len();
                    let copies = delivery.copies.len().min(copies_max);
                    self.throttle = self
                        .agent
                        .charge_quota_and_get_pause(QuotaKind::Fetch, bytes * copies);
                }
                return Poll::Ready(delivery);
            }
        }

        // After so many steps without a message, yield to other connections.
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Frees all messages that the session holds in memory, and keeps only its cursors until the
    /// client takes messages again.
    pub fn stall(&mut self) {
        self.release_buffers();
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.page = None;
            catch_up.next_page = None;
        }
    }

    /// Whether the session waits for its quota or for retained messages.
    #[must_use]
    pub fn is_delivery_paused(&self) -> bool {
        self.throttle.is_some()
            || self
                .catch_up
                .as_ref()
                .is_some_and(|catch_up| catch_up.next_page.is_some())
    }

    /// Frees the fetched records that the session buffers while its delivery is paused. They are
    /// read from the log again later. The session may be waiting for that very memory.
    pub fn release_buffers(&mut self) {
        self.inbox.stall(
            self.current_chunk
                .take()
                .as_ref()
                .and_then(CurrentChunk::cursor),
        );
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.read = None;
            // A page of retained messages is dropped only while the quota throttles the client.
            if self.throttle.is_some() {
                catch_up.page = None;
            }
        }
    }

    /// Makes one step towards the next message. `Ready(None)` means progress without a message.
    fn poll_step(&mut self, context: &mut Context<'_>) -> Poll<Option<Delivery>> {
        if self.current_chunk.is_none() || self.catch_up.is_some() {
            self.apply_truncations();
            self.poll_epoch_checks(context);
        }

        if self.sys_stats.is_some()
            && let Poll::Ready((subscription_key, message)) = self.poll_sys_stat(context)
        {
            return Poll::Ready(self.sys_stat_delivery(subscription_key, message));
        }
        if let Some((subscription_key, retained)) = ready!(self.poll_retained(context)) {
            return Poll::Ready(self.retained_delivery(subscription_key, retained));
        }
        if self.current_chunk.is_some() {
            return Poll::Ready(self.next_from_current_chunk());
        }

        // The fetchers, the shared subscriptions and the session's own reads take turns, so that
        // none starves the others.
        self.rotation = self.rotation.wrapping_add(1);
        let first_source = self.rotation % 3;
        for source in (first_source..first_source + 3).map(|step| step % 3) {
            match source {
                0 if let Some(entry) = self.inbox.take() => {
                    self.current_chunk = Some(CurrentChunk::of(entry));
                    return Poll::Ready(None);
                }
                1 if let Some((subscription_key, message, lease)) = self.inbox.take_leased() => {
                    return Poll::Ready(self.shared_delivery(subscription_key, lease, message));
                }
                2 if self.poll_catch_up(context).is_ready() => return Poll::Ready(None),
                _ => {}
            }
        }

        self.catch_up.take_if(|catch_up| {
            catch_up.read.is_none()
                && catch_up.backlog.is_empty()
                && catch_up.epoch_checks.is_empty()
        });

        // A partition may have fallen behind since it was looked at.
        let is_reading = self
            .catch_up
            .as_ref()
            .is_some_and(|catch_up| catch_up.read.is_some());
        let has_work = self.inbox.has_pending_or_park()
            || (!is_reading && self.next_lagging_partition().is_some());
        if has_work {
            Poll::Ready(None)
        } else {
            Poll::Pending
        }
    }

    /// The delivery of a `$SYS` statistic to the subscription with `subscription_key`. `None` if
    /// that is gone.
    fn sys_stat_delivery(&self, subscription_key: u64, message: Message) -> Option<Delivery> {
        let is_retained = message.is_retained;
        // A statistic is in no log, so it cannot be retransmitted. `Source::Arrived` stands for
        // that.
        let mut delivery = Delivery::new(Arc::new(message), Origin::Unshared(Source::Arrived));
        let subscription = self.subscription(subscription_key)?;
        if is_retained {
            delivery.add_retained_copy(subscription);
        } else {
            delivery.add_copy(subscription);
        }
        Some(delivery)
    }

    /// The delivery of a retained message to the subscription with `subscription_key`. `None` if
    /// that is gone or skips the message, or if the client may not read it.
    fn retained_delivery(
        &self,
        subscription_key: u64,
        retained: RetainedMessage,
    ) -> Option<Delivery> {
        let subscription = self.subscription(subscription_key)?;
        if !self.passes_no_local(subscription, &retained.message)
            || !self.agent.may_read_retained(&retained)
        {
            return None;
        }

        let source = Source::Retained(
            retained.message.name.as_str().into(),
            retained.partition,
            retained.offset,
        );
        let mut delivery = Delivery::new(Arc::new(retained.message), Origin::Unshared(source));
        delivery.add_retained_copy(subscription);
        Some(delivery)
    }

    /// The delivery of a leased message to the shared subscription with `subscription_key`. `None`
    /// if that is gone; the message then goes to another member.
    fn shared_delivery(
        &self,
        subscription_key: u64,
        lease: Lease,
        message: Arc<Message>,
    ) -> Option<Delivery> {
        let subscription = self.subscription(subscription_key)?;
        let mut delivery = Delivery::new(message, Origin::Shared(lease));
        delivery.add_copy(subscription);
        Some(delivery)
    }

    /// Applies the No Local option.
    fn passes_no_local(&self, subscription: &Subscription, message: &Message) -> bool {
        !subscription.skips_own || message.publisher != self.agent.client_id().as_bytes()
    }

    /// Takes the next message out of the current chunk. Returns `None` if the client does not get
    /// that message.
    fn next_from_current_chunk(&mut self) -> Option<Delivery> {
        let mut current = self.current_chunk.take()?;
        let message_index = current.hits.last()?.message_index;
        let (offset, message) = current.next_message()?.clone();
        let partition = current.chunk.partition;

        self.pre_subscription_records
            .retain(|range| range.partition != partition || offset < range.end);
        let mut delivery =
            Delivery::new(message, Origin::Unshared(Source::Record(partition, offset)));
        while let Some(Hit {
            subscription_key, ..
        }) = current
            .hits
            .pop_if(|hit| hit.message_index == message_index)
        {
            if let Some(subscription) = self.subscription(subscription_key)
                && partition_value(&subscription.since, partition)
                    .is_none_or(|since| offset >= since)
                && self.passes_no_local(subscription, &delivery.message)
            {
                // An open transaction may have delayed this record from before the subscription. It
                // then counts only as a retained message.
                let mut held_back_ranges = self.pre_subscription_records.iter();
                match held_back_ranges.find(|range| {
                    (range.subscription_key, range.partition) == (subscription_key, partition)
                }) {
                    None => delivery.add_copy(subscription),
                    Some(range) if range.sends_retained && delivery.message.is_retained => {
                        delivery.add_retained_copy(subscription);
                    }
                    Some(_) => {}
                }
            }
        }

        // Messages with QoS 0 are not kept for an offline client.
        if offset < current.reconnect_offset && !delivery.copies.is_empty() {
            delivery.copies.retain(|copy| copy.qos > 0);
            if delivery.copies.is_empty() {
                Dropped::Offline.count_with_detail(&delivery.message.name);
            }
        }

        let is_deliverable = !delivery.copies.is_empty()
            && self.agent.is_authorized(
                Action::Read,
                &delivery.message.name,
                &current.chunk.mapping.topic,
            );
        if !current.hits.is_empty() {
            self.current_chunk = Some(current);
        }
        is_deliverable.then_some(delivery)
    }
}
