//! Sends messages to a client within its window, and follows them until they are acknowledged.
//!
//! A message is sent again only on a new connection: first of all, in order, with its id and the
//! DUP flag. For QoS 2, the id is stored before the PUBLISH leaves, and the PUBREC before the
//! PUBREL. Otherwise the client could get the message twice after this node has died.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;

use super::window::{InFlight, Reread};
use super::{ClientConnection, CloseReason};
use crate::codec::encode::{self, OutgoingPublish};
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

impl ClientConnection {
    /// Whether the client's Receive Maximum and the output buffer allow the next packet.
    pub(super) fn may_deliver(&self) -> bool {
        let has_credit = self.send_window.sent_count() < self.negotiated.in_flight_max.into();
        // `Source::Arrived` means that the client has the message, so the next packet is a PUBREL.
        // That does not count against the Receive Maximum.
        let next = self
            .send_window
            .in_flight
            .get(self.send_window.sent_count());
        self.output.len() < DELIVERY_BYTES_MAX
            && (has_credit
                || next.is_some_and(|in_flight| in_flight.sent.source == Source::Arrived))
    }

    /// Sends messages until none is ready, or the send window or the output buffer is full. Returns
    /// true in the second case.
    pub(super) fn poll_deliveries(
        &mut self,
        context: &mut Context<'_>,
    ) -> Result<bool, CloseReason> {
        const SKIPPED_MAX: u64 = 1_024;
        let mut now_ms = None;
        let mut sent_count = 0;
        let mut skipped_count = 0;
        let is_blocked = loop {
            if !self.may_deliver() {
                break true;
            }

            if !self.is_delivery_paused() {
                self.deadlines.stall = None;
            }
            self.deadlines.is_stalled = false;

            // Retransmissions and waiting copies go before new messages.
            if self.send_window.unsent_count > 0 {
                match self.poll_retransmit(context)? {
                    Poll::Ready(()) => continue,
                    Poll::Pending => break false,
                }
            }

            let copies_max = self.copies_max();
            let Poll::Ready(delivery) = self.session.poll_next(context, copies_max) else {
                break false;
            };
            self.session.invalidate_truncated(
                self.send_window
                    .in_flight
                    .iter_mut()
                    .map(|in_flight| &mut in_flight.sent),
            );
            let now_ms = *now_ms.get_or_insert_with(|| self.now_ms());
            if self.deliver(delivery, now_ms) {
                sent_count += 1;
            } else {
                skipped_count += 1;
            }

            // Yield to other connections after many expired or oversized messages.
            if skipped_count == SKIPPED_MAX {
                self.needs_another_poll = true;
                break false;
            }
        };

        if sent_count > 0 {
            DELIVERED.fetch_add(sent_count, Relaxed);
        }
        Ok(is_blocked)
    }

    /// Whether the session takes no new messages, although the client would.
    pub(super) fn is_delivery_paused(&self) -> bool {
        self.send_window.unsent_count > 0 || self.session.is_delivery_paused()
    }

    fn now_ms(&self) -> i64 {
        self.session.agent().gateway().env().clock.wall_ms()
    }

    /// Sends a new message to the client. Returns false if it has expired or is too large for the
    /// client. Such a message is not tried again.
    ///
    /// As with Mosquitto, a client of MQTT 5 gets a copy for each matching subscription. Node-RED
    /// depends on that.
    fn deliver(&mut self, delivery: Delivery, now_ms: i64) -> bool {
        let Delivery {
            message,
            copies,
            origin,
        } = delivery;
        let (source, mut lease) = match origin {
            Origin::Unshared(source) => (source, None),
            // The session never retransmits a message of a shared subscription, so it needs no log
            // position for it. The lease holds the message for this member until it is
            // acknowledged.
            Origin::Shared(lease) => (Source::Arrived, Some(lease)),
        };

        let mut is_sent = false;
        if message
            .expires_ms
            .is_some_and(|expires_ms| expires_ms <= now_ms)
        {
            Dropped::Expired.count_with_detail(&message.name);
        } else {
            let packets = copies.len().min(self.copies_max());
            let (separate, merged) = copies.split_at(packets.saturating_sub(1));
            for copy in separate {
                is_sent |= self.send_copy(&message, &[*copy], source.clone(), &mut lease, now_ms);
            }
            is_sent |= self.send_copy(&message, merged, source, &mut lease, now_ms);
        }

        // The lease is still here if no packet awaits an acknowledgement, as with QoS 0. So settle
        // it now.
        if let Some(lease) = lease {
            lease.accept();
        }
        is_sent
    }

    /// The most packets that the client gets for one message that matches several of its
    /// subscriptions.
    fn copies_max(&self) -> usize {
        if self.negotiated.version == Version::V5 {
            COPIES_MAX
        } else {
            1
        }
    }

    /// Sends one PUBLISH for these subscriptions, with their highest QoS and all their identifiers.
    /// Returns false if it is too large for the client.
    ///
    /// With QoS 1 or 2, the packet joins the send window (the unacknowledged messages). It takes
    /// `lease` along, which is the hold on a shared subscription's message.
    ///
    /// If the send window is full, the packet is queued there and sent later.
    fn send_copy(
        &mut self,
        message: &Arc<Message>,
        subscriptions: &[CopyOptions],
        source: Source,
        lease: &mut Option<Lease>,
        now_ms: i64,
    ) -> bool {
        let qos = subscriptions
            .iter()
            .map(|options| options.qos)
            .max()
            .unwrap_or(0);
        let sent = SentMessage {
            id: if qos > 0 {
                self.send_window.next_packet_id()
            } else {
                0
            },
            qos,
            is_retained: subscriptions.iter().any(|options| options.is_retained),
            subscription_ids: subscriptions
                .iter()
                .filter_map(|options| options.subscription_id)
                .collect(),
            source,
        };
        // Store the packet id before the PUBLISH leaves. Otherwise the client could get the message
        // twice after a failover.
        if qos == 2 && self.session_saves.is_persistent {
            self.hold_output_until_saved();
        }

        let must_wait = qos > 0 && (self.send_window.unsent_count > 0 || !self.may_deliver());
        if must_wait {
            self.send_window.unsent_count += 1;
        } else if !self.write_publish(message, &sent, Attempt::First, now_ms) {
            return false;
        }

        if qos > 0 {
            let unsent_message = must_wait.then(|| message.clone());
            self.send_window.in_flight.push_back(InFlight {
                sent,
                sequence: self.send_window.issued_ids,
                lease: lease.take(),
                unsent_message,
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
        let is_dup = attempt == Attempt::Repeated;
        let SentMessage {
            id,
            qos,
            is_retained,
            ref subscription_ids,
            ..
        } = *sent;
        let outgoing = OutgoingPublish {
            message,
            qos,
            packet_id: id,
            is_retained,
            is_dup,
            subscription_ids,
            now_ms,
        };
        let fits = encode::publish(self.output.tail(), self.negotiated.recipient(), &outgoing);
        if fits {
            self.output.put_payload(&message.payload);
        } else {
            Dropped::TooLarge.count_with_detail(&message.name);
        }
        fits
    }

    /// Sends the next unsent packet: a copy that has waited for the send window, or one that an
    /// earlier connection has left unacknowledged.
    fn poll_retransmit(&mut self, context: &mut Context<'_>) -> Poll<Result<(), CloseReason>> {
        let index = self.send_window.sent_count();
        let sent = self.send_window.in_flight[index].sent.clone();
        if let Some(message) = self.send_window.in_flight[index].unsent_message.take() {
            if self.write_publish(&message, &sent, Attempt::First, self.now_ms()) {
                self.send_window.unsent_count -= 1;
            } else {
                self.send_window.remove(index);
            }
            return Poll::Ready(Ok(()));
        }

        // `Source::Arrived` means that the client has sent PUBREC. Any other message has to be read
        // from the log again.
        let is_received = sent.source == Source::Arrived;
        // Cancel a running read that is no longer needed.
        self.send_window
            .rereading
            .take_if(|reread| reread.packet_id != sent.id || is_received);

        if !is_received {
            let reread = self.send_window.rereading.get_or_insert_with(|| Reread {
                packet_id: sent.id,
                message: self.session.reread(sent.source.clone()).boxed(),
            });
            let reread_result = ready!(reread.message.poll_unpin(context));
            self.send_window.rereading = None;

            if let Some(message) = reread_result?
                && self.write_publish(&message, &sent, Attempt::Repeated, self.now_ms())
            {
                self.send_window.unsent_count -= 1;
                return Poll::Ready(Ok(()));
            }
        }

        // The client has the message, or it cannot be sent again. With QoS 2, the client may still
        // hold the packet id, so a PUBREL frees it.
        if sent.qos == 2 {
            self.send_window.unsent_count -= 1;
            self.send_pubrel(index);
        } else {
            self.send_window.remove(index);
        }
        Poll::Ready(Ok(()))
    }

    /// Handles a PUBACK, a PUBREC or a PUBCOMP. One that matches no message in flight does no harm.
    pub(super) fn handle_ack(&mut self, kind: Ack, packet_id: u16, reason: Reason) {
        let qos = if kind == Ack::PubAck { 1 } else { 2 };
        let index = self
            .send_window
            .in_flight
            .iter()
            .position(|in_flight| (in_flight.sent.id, in_flight.sent.qos) == (packet_id, qos));
        match (kind, index) {
            (Ack::PubRec, Some(index)) if !reason.is_failure() => self.send_pubrel(index),
            (Ack::PubRec, None) if !reason.is_failure() => {
                self.write_pubrel(packet_id, Reason::PACKET_IDENTIFIER_NOT_FOUND);
            }
            // Ignore a PUBCOMP that comes before the PUBREC. The PUBREC sets the source to
            // `Arrived`.
            (Ack::PubComp, Some(index))
                if self.send_window.in_flight[index].sent.source != Source::Arrived => {}
            (_, Some(index)) => {
                if let Some(lease) = self
                    .send_window
                    .remove(index)
                    .and_then(|in_flight| in_flight.lease)
                {
                    lease.accept();
                }
                self.save_soon();
            }
            (_, None) => {}
        }
    }

    /// Marks the QoS 2 message at `index` of the send window as received by the client
    /// (`Source::Arrived`), and sends its PUBREL.
    ///
    /// A persistent session is saved first, so that the message is not sent again after a failover.
    fn send_pubrel(&mut self, index: usize) {
        let sent = &mut self.send_window.in_flight[index].sent;
        let packet_id = sent.id;
        let source = std::mem::replace(&mut sent.source, Source::Arrived);
        if source != Source::Arrived && self.session_saves.is_persistent {
            self.hold_output_until_saved();
        }

        // A message that is not retransmitted yet gets its PUBREL when the retransmission reaches
        // it.
        if index < self.send_window.sent_count() {
            self.write_pubrel(packet_id, Reason::SUCCESS);
        }
    }

    fn write_pubrel(&mut self, id: u16, reason: Reason) {
        encode::ack(
            self.output.tail(),
            self.negotiated.version,
            Ack::PubRel,
            id,
            reason,
        );
    }
}
