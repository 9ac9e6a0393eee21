//! The messages that a client receives: credit, frames, and what the client says about them.

use std::task::{Context, Poll};

use bytes::Bytes;
use gateway::Kind;

use super::taking::transaction_of;
use super::transfers::OutgoingTransfer;
use super::{Role, Session, required};
use crate::driver::rpc::Outcome;
use crate::session::receiver::{Allowance, Delivery, Event};
use crate::v1::failure::{Failure, failure};
use crate::v1::frames::{
    ACCEPTED, DISPOSITION, MODIFIED, REJECTED, RELEASED, TRANSACTIONAL, TRANSFER, put_frame,
};
use crate::v1::message::head_of;
use crate::v1::types::Value;

/// The most bytes of a frame before its payload.
const TRANSFER_BYTES_MAX: usize = 64;

/// The delivery id of a tag.
fn id_of(tag: u64) -> u32 {
    u32::try_from(tag.wrapping_sub(1) & u64::from(u32::MAX)).unwrap_or(0)
}

/// How much of a window or a credit is left, if the client has `allowed` so many from `base` on and the sender is at `count`. The numbers
/// wrap, so a `count` that is more than half of the range ahead is really behind `base`.
fn left(base: u32, allowed: u32, count: u32) -> u32 {
    allowed.saturating_sub(count.wrapping_sub(base).cast_signed().max(0).unsigned_abs())
}

impl Session {
    /// Takes a `flow` frame: the client's session window, and perhaps the credit of a link.
    pub(super) fn flow(&mut self, frame: &Value<'_>) -> Result<(), Failure> {
        self.window =
            left(frame.at(0).number().unwrap_or(0), required(frame, 1)?, self.next_outgoing);
        let handle = frame.at(4).number();
        let drains = frame.at(8).is_true();
        if let Some(link) = handle.map(|it| self.link(it)).transpose()?
            && matches!(link.role, Role::Outgoing { .. } | Role::Answers)
        {
            let delivery_count = frame.at(5).number().unwrap_or(0);
            let link_credit = frame.at(6).number().unwrap_or(0);
            link.credit = left(delivery_count, link_credit, link.count);
            let allowance = Allowance::Credit(link.credit);
            if let Role::Outgoing { subscription: Some(subscription), .. } = link.role {
                self.receiver.allow(subscription, allowance, drains);
            } else if drains && let Some(handle) = handle {
                self.end_drain(handle);
            }
        }

        let wants_echo = frame.at(9).is_true();
        if wants_echo && !drains {
            let is_drained = false;
            self.send_flow(handle, is_drained);
        }
        Ok(())
    }

    /// Uses up a link's credit, and tells the client that its drain is complete.
    fn end_drain(&mut self, handle: u32) {
        if let Some(link) = self.links.get_mut(&handle) {
            link.count = link.count.wrapping_add(link.credit);
            link.credit = 0;
        }
        self.send_flow(Some(handle), true);
    }

    /// Takes a `disposition` frame, which settles a range of deliveries.
    pub(super) fn settle(&mut self, frame: &Value<'_>) -> Result<(), Failure> {
        // A sender only confirms what the node has settled.
        if !frame.at(0).is_true() {
            return Ok(());
        }

        let first = required(frame, 1)?;
        let is_settled = frame.at(3).is_true();
        let state = frame.at(4);
        let last = frame.at(2).number().unwrap_or(first);
        let newest = self.receiver.last_tag();
        let Some(from) = newest.checked_sub(id_of(newest).wrapping_sub(first).into()) else {
            return Ok(());
        };

        let tags = from..=newest.min(from + u64::from(last.wrapping_sub(first)));
        let is_in_transaction = state.code() == Some(TRANSACTIONAL);
        let outcome_state = if is_in_transaction { state.at(1) } else { state };
        let outcome = match outcome_state.code() {
            Some(ACCEPTED) => Outcome::Accept,
            Some(REJECTED) => Outcome::Reject,
            Some(MODIFIED) if outcome_state.at(1).is_true() => Outcome::Reject,
            Some(MODIFIED) if outcome_state.at(0).is_true() => Outcome::Requeue,
            Some(MODIFIED | RELEASED) => Outcome::Release,
            _ if is_settled => Outcome::Requeue,
            _ => return Ok(()),
        };

        if is_in_transaction {
            self.retire(transaction_of(state.at(0)), tags, outcome)?;
        } else {
            self.receiver.settle(tags, outcome, None);
        }

        if !is_settled && !is_in_transaction {
            self.send(
                DISPOSITION,
                [
                    Value::Bool(false),
                    Value::uint(first),
                    Value::uint(last),
                    Value::Bool(true),
                    Value::composite(outcome_state.code().unwrap_or(RELEASED), []),
                ],
            );
        }
        Ok(())
    }

    /// Writes transfer frames while the client's window and the output have room.
    pub(super) fn deliver(&mut self, context: &mut Context<'_>) -> Result<(), Failure> {
        while self.window > 0 && self.setup.outlet.has_room(context) {
            if self.sending.is_some() || self.begin_answer() {
                self.send_frame();
                continue;
            }
            let Poll::Ready(event) = self.receiver.poll(context) else { break };
            match event {
                Event::Delivery(delivery) => self.begin_sending(&delivery),
                Event::Drained(subscription) => {
                    if let Some(&handle) = self.handles.get(&subscription) {
                        self.end_drain(handle);
                    }
                }
                Event::Ended(subscription, error) => {
                    let why = if error.is(Kind::NotFound) {
                        failure("amqp:resource-deleted", error.message)
                    } else {
                        Failure::from(error).unless_forced()?
                    };
                    if let Some(&handle) = self.handles.get(&subscription) {
                        self.refuse(handle, &why);
                    }
                }
            }
        }

        self.receiver.poll_timers(context)?;
        self.withheld = (self.sending.is_some() || self.receiver.has_copies())
            .then(|| self.setup.outlet.withhold());
        Ok(())
    }

    /// Charges a delivery to its link's credit, and encodes it for [`Session::send_frame`].
    fn begin_sending(&mut self, delivery: &Delivery) {
        let Some(&handle) = self.handles.get(&delivery.subscription) else { return };
        let Some(link) = self.links.get_mut(&handle) else { return };
        link.count = link.count.wrapping_add(1);
        link.credit = link.credit.saturating_sub(1);

        let message = delivery.message();
        let is_settled = matches!(link.role, Role::Outgoing { is_settled: true, .. });
        let head = head_of(
            &message,
            delivery.failures().max(delivery.is_redelivered().into()),
            delivery.is_first(),
        );
        self.sending = Some(OutgoingTransfer {
            handle,
            tag: delivery.tag,
            is_settled,
            parts: [head.into(), delivery.bytes().slice_ref(message.body)],
        });
    }

    /// Writes the next transfer frame of the message that is being sent.
    fn send_frame(&mut self) {
        let Some(OutgoingTransfer { handle, tag, is_settled, parts }) = &mut self.sending else {
            return;
        };

        let mut room = self.setup.frame_bytes_max - TRANSFER_BYTES_MAX;
        let frame_parts = parts.each_mut().map(|it| {
            let part = it.split_to(it.len().min(room));
            room -= part.len();
            part
        });
        let has_more = parts.iter().any(|it| !it.is_empty());
        let label = tag.to_be_bytes();
        let fields = [
            Value::uint(*handle),
            Value::uint(id_of(*tag)),
            Value::Binary(&label),
            Value::uint(0),
            Value::Bool(*is_settled),
            Value::Bool(has_more),
        ];

        self.setup.outlet.write(|output| {
            put_frame(
                output,
                self.channel,
                &Value::composite(TRANSFER, fields),
                frame_parts.iter().map(Bytes::len).sum(),
            );
            frame_parts.iter().for_each(|it| output.put_payload(it));
        });
        if !has_more {
            self.sending = None;
            self.receiver.note_written();
        }
        self.window -= 1;
        self.next_outgoing = self.next_outgoing.wrapping_add(1);
    }
}
