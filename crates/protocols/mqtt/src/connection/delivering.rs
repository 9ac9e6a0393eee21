//! Sends messages to a client within its window, and follows them until they are acknowledged.
//!
//! A message is sent again only on a new connection: first of all, in order, with its id and the DUP flag. For QoS 2,
//! the id is stored before the PUBLISH leaves, and the PUBREC before the PUBREL. Otherwise the client could get the
//! message twice after this node has died.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;

use super::window::{InFlight, Reread};
use super::{Client, End};
use crate::codec::encode::{self, Outgoing};
use crate::codec::packets::{Ack, Reason, Version};
use crate::driver::lease::Lease;
use crate::limits::DELIVERY_BYTES_MAX;
use crate::machine::{Message, SentMessage, Source};
use crate::metrics::{DELIVERED, Dropped};
use crate::session::delivering::{CopyOptions, Delivery, Origin};

/// The most packets for one message. The last of them serves all further subscriptions.
const COPIES_MAX: usize = 64;

/// Decides about the DUP flag.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    First,
    Repeated,
}

impl Client {
    /// Whether the window and the output have room for the next packet.
    pub(super) fn may_deliver(&self) -> bool {
        let has_room = self.window.sent_count() < self.negotiated.window.into();
        // A PUBREL needs no room.
        let next = self.window.in_flight.get(self.window.sent_count());
        self.output.len() < DELIVERY_BYTES_MAX
            && (has_room || next.is_some_and(|it| it.sent.source == Source::Arrived))
    }

    /// Sends messages until none is ready or there is no room. Returns whether the client holds the deliveries up.
    pub(super) fn poll_deliveries(&mut self, context: &mut Context<'_>) -> Result<bool, End> {
        const SKIPPED_MAX: u64 = 1_024;
        let mut now_ms = None;
        let mut sent = 0;
        let mut skipped = 0;
        let is_blocked = loop {
            if !self.may_deliver() {
                break true;
            }

            if !self.is_waiting() {
                self.deadlines.stall = None;
            }
            self.deadlines.is_stalled = false;

            if self.window.unsent > 0 {
                match self.poll_retransmit(context)? {
                    Poll::Ready(()) => continue,
                    Poll::Pending => break false,
                }
            }

            let copies_max = self.copies_max();
            let Poll::Ready(delivery) = self.session.poll_next(context, copies_max) else {
                break false;
            };
            self.session.mark_lost(self.window.in_flight.iter_mut().map(|it| &mut it.sent));
            let now_ms = *now_ms.get_or_insert_with(|| self.now_ms());
            if self.deliver(delivery, now_ms) {
                sent += 1;
            } else {
                skipped += 1;
            }

            if skipped == SKIPPED_MAX {
                self.needs_another_poll = true;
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

    /// Sends a new message. Returns false if it has expired or is too large for the client; it then counts as delivered.
    ///
    /// As with Mosquitto, a client of MQTT 5 gets a copy for each matching subscription. Node-RED depends on that.
    fn deliver(&mut self, delivery: Delivery, now_ms: i64) -> bool {
        let Delivery { message, copies, origin } = delivery;
        let (source, mut lease) = match origin {
            Origin::Own(source) => (source, None),
            Origin::Shared(lease) => (Source::Arrived, Some(lease)),
        };

        let mut is_sent = false;
        if message.expires_ms.is_some_and(|it| it <= now_ms) {
            Dropped::Expired.count_named(&message.name);
        } else {
            let packets = copies.len().min(self.copies_max());
            let (separate, merged) = copies.split_at(packets.saturating_sub(1));
            for copy in separate {
                is_sent |= self.send_copy(&message, &[*copy], source.clone(), &mut lease, now_ms);
            }
            is_sent |= self.send_copy(&message, merged, source, &mut lease, now_ms);
        }

        // No acknowledgement will come for a lease that is still here.
        if let Some(lease) = lease {
            lease.accept();
        }
        is_sent
    }

    /// The most packets that the client gets for one message that matches several of its subscriptions.
    fn copies_max(&self) -> usize {
        if self.negotiated.version == Version::V5 { COPIES_MAX } else { 1 }
    }

    /// Sends one packet for these subscriptions, with their highest QoS and all their identifiers. Takes the lease if the client has to
    /// acknowledge it. Returns false if it is too large for the client.
    ///
    /// A packet without room in the window waits there as unsent. So the session saves all copies of a message together.
    fn send_copy(
        &mut self,
        message: &Arc<Message>,
        subscriptions: &[CopyOptions],
        source: Source,
        lease: &mut Option<Lease>,
        now_ms: i64,
    ) -> bool {
        let qos = subscriptions.iter().map(|it| it.qos).max().unwrap_or(0);
        let sent = SentMessage {
            id: if qos > 0 { self.window.next_id() } else { 0 },
            qos,
            is_retained: subscriptions.iter().any(|it| it.is_retained),
            subscription_ids: subscriptions.iter().filter_map(|it| it.subscription_id).collect(),
            source,
        };
        if qos == 2 && self.saving.is_persistent {
            self.hold_output();
        }

        let must_wait = qos > 0 && (self.window.unsent > 0 || !self.may_deliver());
        if must_wait {
            self.window.unsent += 1;
        } else if !self.write_publish(message, &sent, Attempt::First, now_ms) {
            return false;
        }

        if qos > 0 {
            let waiting = must_wait.then(|| message.clone());
            self.window.in_flight.push_back(InFlight {
                sent,
                number: self.window.issued,
                lease: lease.take(),
                waiting,
            });
            self.save_soon();
        }
        true
    }

    /// Adds a PUBLISH to the output. Returns false if it is too large for the client.
    fn write_publish(
        &mut self,
        message: &Message,
        sent: &SentMessage,
        attempt: Attempt,
        now_ms: i64,
    ) -> bool {
        let is_repeated = attempt == Attempt::Repeated;
        let SentMessage { id, qos, is_retained, ref subscription_ids, .. } = *sent;
        let outgoing =
            Outgoing { message, qos, id, is_retained, is_repeated, subscription_ids, now_ms };
        let fits = encode::publish(self.output.tail(), self.negotiated.recipient(), &outgoing);
        if fits {
            self.output.put_payload(&message.payload);
        } else {
            Dropped::TooLarge.count_named(&message.name);
        }
        fits
    }

    /// Sends the next unsent packet: a copy that has waited for room, or one that an earlier connection has left unacknowledged.
    fn poll_retransmit(&mut self, context: &mut Context<'_>) -> Poll<Result<(), End>> {
        let at = self.window.sent_count();
        let sent = self.window.in_flight[at].sent.clone();
        if let Some(message) = self.window.in_flight[at].waiting.take() {
            if self.write_publish(&message, &sent, Attempt::First, self.now_ms()) {
                self.window.unsent -= 1;
            } else {
                self.window.remove(at);
            }
            return Poll::Ready(Ok(()));
        }

        let has_arrived = sent.source == Source::Arrived;
        self.window.rereading.take_if(|reread| reread.packet_id != sent.id || has_arrived);

        if !has_arrived {
            let reread = self.window.rereading.get_or_insert_with(|| Reread {
                packet_id: sent.id,
                message: self.session.reread(sent.source.clone()).boxed(),
            });
            let found = ready!(reread.message.poll_unpin(context));
            self.window.rereading = None;

            if let Some(message) = found?
                && self.write_publish(&message, &sent, Attempt::Repeated, self.now_ms())
            {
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
        let at = self.window.in_flight.iter().position(|it| (it.sent.id, it.sent.qos) == (id, qos));
        match (kind, at) {
            (Ack::Received, Some(at)) if !reason.is_failure() => self.release(at),
            (Ack::Received, None) if !reason.is_failure() => {
                self.write_pubrel(id, Reason::PACKET_IDENTIFIER_NOT_FOUND);
            }
            // A PUBCOMP counts only after a PUBREC.
            (Ack::Completed, Some(at))
                if self.window.in_flight[at].sent.source != Source::Arrived => {}
            (_, Some(at)) => {
                if let Some(lease) = self.window.remove(at).and_then(|it| it.lease) {
                    lease.accept();
                }
                self.save_soon();
            }
            (_, None) => {}
        }
    }

    /// Marks the QoS 2 message at an index of the window as arrived, and sends its PUBREL once that is stored.
    fn release(&mut self, at: usize) {
        let sent = &mut self.window.in_flight[at].sent;
        let id = sent.id;
        let source = std::mem::replace(&mut sent.source, Source::Arrived);
        if source != Source::Arrived && self.saving.is_persistent {
            self.hold_output();
        }

        // A message that is not retransmitted yet gets its PUBREL in its turn.
        if at < self.window.sent_count() {
            self.write_pubrel(id, Reason::SUCCESS);
        }
    }

    fn write_pubrel(&mut self, id: u16, reason: Reason) {
        encode::ack(self.output.tail(), self.negotiated.version, Ack::Released, id, reason);
    }
}
