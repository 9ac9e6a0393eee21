//! Sends messages to a client within its window, and follows them until they are acknowledged.
//!
//! A message is sent again only on a new connection: first of all, in order, with its id and the DUP flag. For QoS 2,
//! the id is stored before the PUBLISH leaves, and the PUBREC before the PUBREL. Otherwise the client could get the
//! message twice after this node has died.

use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;

use super::window::Flight;
use super::{Client, End};
use crate::codec::encode::{self, Outgoing};
use crate::codec::packets::{Ack, Reason};
use crate::driver::lease::Lease;
use crate::limits::DELIVERY_BYTES_MAX;
use crate::machine::{Message, Sent, Source};
use crate::metrics::{DELIVERED, Dropped};
use crate::session::delivering::{Delivery, Origin};

impl Client {
    pub(super) fn may_deliver(&self) -> bool {
        let has_room = self.window.under_way() < self.terms.window.into();
        // A PUBREL needs no room.
        let next = self.window.flights.get(self.window.under_way());
        self.output.len() < DELIVERY_BYTES_MAX
            && (has_room || next.is_some_and(|it| it.sent.source == Source::Arrived))
    }

    /// Returns whether the client holds the deliveries up.
    pub(super) fn poll_deliveries(&mut self, context: &mut Context<'_>) -> Result<bool, End> {
        const SKIPPED_MAX: u64 = 1_024;
        let mut now_ms = None;
        let mut sent = 0;
        let mut skipped = 0;
        let is_blocked = loop {
            if !self.may_deliver() {
                break true;
            }

            self.deadlines.stall = self.deadlines.stall.filter(|_| self.is_waiting());
            self.deadlines.is_stalled = false;
            if self.window.unsent > 0 {
                match self.poll_repeat(context)? {
                    Poll::Ready(()) => continue,
                    Poll::Pending => break false,
                }
            }

            let Poll::Ready(delivery) = self.session.poll_next(context) else { break false };
            self.session.mark_lost(self.window.flights.iter_mut().map(|it| &mut it.sent));
            let now_ms = *now_ms.get_or_insert_with(|| self.now_ms());
            *(if self.deliver(delivery, now_ms) { &mut sent } else { &mut skipped }) += 1;
            if skipped == SKIPPED_MAX {
                self.again = true;
                break false;
            }
        };
        if sent > 0 {
            DELIVERED.fetch_add(sent, Relaxed);
        }
        Ok(is_blocked)
    }

    /// Whether the session takes no new messages, although the client would.
    pub(super) fn is_waiting(&self) -> bool {
        self.window.unsent > 0 || self.session.is_waiting()
    }

    fn now_ms(&self) -> i64 {
        self.session.agent().gateway().env().clock.wall_ms()
    }

    /// Returns whether the message is sent. Otherwise it counts as delivered.
    fn deliver(&mut self, delivery: Delivery, now_ms: i64) -> bool {
        let Delivery { message, qos, is_retained, subscription_ids, origin } = delivery;
        let (source, mut lease) = match origin {
            Origin::Own(source) => (source, None),
            Origin::Shared(lease) => (Source::Arrived, Some(lease)),
        };
        let id = if qos > 0 { self.window.next_id() } else { 0 };
        let sent = Sent { id, qos, is_retained, subscription_ids, source };
        let has_expired = message.expires_ms.is_some_and(|it| it <= now_ms);

        if has_expired {
            Dropped::Expired.count_named(&message.name);
        } else if qos == 2 && self.saving.is_lasting {
            self.hold_output();
        }

        let is_sent = !has_expired && self.write(&message, &sent, false, now_ms);
        if is_sent && qos > 0 {
            self.window.flights.push_back(Flight {
                sent,
                number: self.window.issued,
                lease: lease.take(),
            });
            self.save_soon();
        }

        lease.into_iter().for_each(Lease::accept);
        is_sent
    }

    fn write(&mut self, message: &Message, sent: &Sent, is_repeated: bool, now_ms: i64) -> bool {
        let Sent { id, qos, is_retained, ref subscription_ids, .. } = *sent;
        let outgoing =
            Outgoing { message, qos, id, is_retained, is_repeated, subscription_ids, now_ms };
        let fits = encode::publish(self.output.tail(), self.terms.sent(), &outgoing);
        if fits {
            self.output.put_payload(&message.payload);
        } else {
            Dropped::TooLarge.count_named(&message.name);
        }
        fits
    }

    /// Sends the next packet again that an earlier connection has left.
    fn poll_repeat(&mut self, context: &mut Context<'_>) -> Poll<Result<(), End>> {
        let at = self.window.under_way();
        let sent = self.window.flights[at].sent.clone();
        self.window.rereading.take_if(|it| it.0 != sent.id || sent.source == Source::Arrived);
        if sent.source != Source::Arrived {
            let reread = || (sent.id, self.session.reread(sent.source.clone()).boxed());
            let found =
                ready!(self.window.rereading.get_or_insert_with(reread).1.poll_unpin(context));
            self.window.rereading = None;
            if found?.is_some_and(|it| self.write(&it, &sent, true, self.now_ms())) {
                self.window.unsent -= 1;
                return Poll::Ready(Ok(()));
            }
        }

        // If the message is gone, the client may still hold its id.
        if sent.qos == 2 {
            self.window.unsent -= 1;
            self.release(at);
        } else {
            self.window.remove(at);
        }
        Poll::Ready(Ok(()))
    }

    /// Takes a PUBACK, a PUBREC or a PUBCOMP. One that fits no message does no harm.
    pub(super) fn take_ack(&mut self, kind: Ack, id: u16, reason: Reason) {
        let qos = if kind == Ack::Accepted { 1 } else { 2 };
        let at = self.window.flights.iter().position(|it| (it.sent.id, it.sent.qos) == (id, qos));
        match (kind, at) {
            (Ack::Received, Some(at)) if !reason.is_failure() => self.release(at),
            (Ack::Received, None) if !reason.is_failure() => {
                let unknown = (Ack::Released, id, Reason::PACKET_IDENTIFIER_NOT_FOUND);
                encode::ack(self.output.tail(), self.terms.version, unknown);
            }
            (Ack::Completed, Some(at))
                if self.window.flights[at].sent.source != Source::Arrived => {}
            (_, Some(at)) => {
                self.window.remove(at).and_then(|it| it.lease).into_iter().for_each(Lease::accept);
                self.save_soon();
            }
            (_, None) => {}
        }
    }

    fn release(&mut self, at: usize) {
        let sent = &mut self.window.flights[at].sent;
        let id = sent.id;
        let source = std::mem::replace(&mut sent.source, Source::Arrived);
        if source != Source::Arrived && self.saving.is_lasting {
            self.hold_output();
        }

        // One that is not sent yet gets its PUBREL in its turn.
        if at < self.window.under_way() {
            encode::ack(
                self.output.tail(),
                self.terms.version,
                (Ack::Released, id, Reason::SUCCESS),
            );
        }
    }
}
