//! The messages that a client receives: credit, frames, and what the client says about them.

use std::task::{Context, Poll};

use bytes::Bytes;
use gateway::Kind;

use super::receiving::parse_transaction_id;
use super::transfers::OutgoingTransfer;
use super::{FlowKind, LinkRole, Session, required_field};
use crate::driver::rpc::Outcome;
use crate::session::receiver::{Delivery, FlowControl, ReceiverEvent};
use crate::v1::failure::{AmqpError, amqp_error};
use crate::v1::field_index::{disposition, flow, modified, transactional_state};
use crate::v1::frames::{
    ACCEPTED, DISPOSITION, MODIFIED, REJECTED, RELEASED, TRANSACTIONAL, TRANSFER, put_frame,
};
use crate::v1::message::encode_delivery_prefix;
use crate::v1::types::Value;

/// The most bytes of a frame before its payload.
const TRANSFER_HEADER_BYTES_MAX: usize = 64;

/// Converts a delivery tag, which counts from 1, to AMQP 1.0's delivery id, which counts from 0 and
/// wraps.
fn delivery_id(tag: u64) -> u32 {
    u32::try_from(tag.wrapping_sub(1) & u64::from(u32::MAX)).unwrap_or(0)
}

/// How much of a window or a credit is left, if the client has `allowed` so many from `base` on and
/// the sender is at `count`. The numbers wrap, so a `count` that is more than half of the range
/// ahead is really behind `base`.
fn remaining_credit(base: u32, allowed: u32, count: u32) -> u32 {
    allowed.saturating_sub(count.wrapping_sub(base).cast_signed().max(0).unsigned_abs())
}

impl Session {
    /// Handles a `flow` frame, which sets the client's session window, and perhaps the credit of a
    /// link on which it receives.
    pub(super) fn handle_flow(&mut self, frame: &Value<'_>) -> Result<(), AmqpError> {
        self.remote_incoming_window = remaining_credit(
            frame.field(flow::NEXT_INCOMING_ID).number().unwrap_or(0),
            required_field(frame, flow::INCOMING_WINDOW)?,
            self.next_outgoing_id,
        );
        let handle = frame.field(flow::HANDLE).number();
        let is_drain = frame.field(flow::DRAIN).is_true();
        if let Some(link) = handle.map(|handle| self.link_mut(handle)).transpose()?
            && matches!(
                link.role,
                LinkRole::Outgoing { .. } | LinkRole::ManagementResponses
            )
        {
            let delivery_count = frame.field(flow::DELIVERY_COUNT).number().unwrap_or(0);
            let link_credit = frame.field(flow::LINK_CREDIT).number().unwrap_or(0);
            link.credit = remaining_credit(delivery_count, link_credit, link.delivery_count);
            let flow_control = FlowControl::Credit(link.credit);
            if let LinkRole::Outgoing {
                subscription: Some(subscription),
                ..
            } = link.role
            {
                if is_drain {
                    self.receiver.drain(subscription, flow_control);
                } else {
                    self.receiver.set_flow_control(subscription, flow_control);
                }
            } else if is_drain && let Some(handle) = handle {
                self.complete_drain(handle);
            }
        }

        let wants_echo = frame.field(flow::ECHO).is_true();
        if wants_echo && !is_drain {
            self.send_flow(handle, FlowKind::State);
        }
        Ok(())
    }

    /// Uses up a link's credit, and tells the client that its drain is complete.
    fn complete_drain(&mut self, handle: u32) {
        if let Some(link) = self.links.get_mut(&handle) {
            link.delivery_count = link.delivery_count.wrapping_add(link.credit);
            link.credit = 0;
        }
        self.send_flow(Some(handle), FlowKind::DrainComplete);
    }

    /// Handles a `disposition` frame, with which the client settles a range of its deliveries,
    /// perhaps within a transaction.
    pub(super) fn handle_disposition(&mut self, frame: &Value<'_>) -> Result<(), AmqpError> {
        // A sender only confirms what the node has settled.
        if !frame.field(disposition::IS_RECEIVER).is_true() {
            return Ok(());
        }

        let first_id = required_field(frame, disposition::FIRST)?;
        let is_settled = frame.field(disposition::SETTLED).is_true();
        let state = frame.field(disposition::STATE);
        let last_id = frame.field(disposition::LAST).number().unwrap_or(first_id);
        let newest_tag = self.receiver.last_tag();
        // Delivery ids wrap, so the first tag is found by its distance from the newest delivery.
        let Some(first_tag) =
            newest_tag.checked_sub(delivery_id(newest_tag).wrapping_sub(first_id).into())
        else {
            return Ok(());
        };

        let tags =
            first_tag..=newest_tag.min(first_tag + u64::from(last_id.wrapping_sub(first_id)));
        let is_in_transaction = state.descriptor_code() == Some(TRANSACTIONAL);
        let outcome_state = if is_in_transaction {
            state.field(transactional_state::OUTCOME)
        } else {
            state
        };
        let outcome = match outcome_state.descriptor_code() {
            Some(ACCEPTED) => Outcome::Accept,
            Some(REJECTED) => Outcome::Reject,
            Some(MODIFIED) if outcome_state.field(modified::UNDELIVERABLE_HERE).is_true() => {
                Outcome::Reject
            }
            Some(MODIFIED) if outcome_state.field(modified::DELIVERY_FAILED).is_true() => {
                Outcome::Requeue
            }
            Some(MODIFIED | RELEASED) => Outcome::Release,
            _ if is_settled => Outcome::Requeue,
            _ => return Ok(()),
        };

        if is_in_transaction {
            self.add_settlement_to_transaction(
                parse_transaction_id(state.field(transactional_state::TRANSACTION_ID)),
                tags,
                outcome,
            )?;
        } else {
            self.receiver.settle(tags, outcome, None);
        }

        if !is_settled && !is_in_transaction {
            self.send_performative(
                DISPOSITION,
                [
                    Value::Bool(false),
                    Value::uint(first_id),
                    Value::uint(last_id),
                    Value::Bool(true),
                    Value::composite(outcome_state.descriptor_code().unwrap_or(RELEASED), []),
                ],
            );
        }
        Ok(())
    }

    /// Writes transfer frames while the client's session window and the output accept more.
    /// Responses of `/management` go before messages.
    pub(super) fn write_deliveries(&mut self, context: &mut Context<'_>) -> Result<(), AmqpError> {
        while self.remote_incoming_window > 0 && self.setup.writer.has_send_capacity(context) {
            if self.outgoing_transfer.is_some() || self.start_management_response() {
                self.send_transfer_frame();
                continue;
            }
            let Poll::Ready(event) = self.receiver.poll(context) else {
                break;
            };
            match event {
                ReceiverEvent::Delivery(delivery) => self.start_transfer(&delivery),
                ReceiverEvent::Drained(subscription) => {
                    if let Some(&handle) = self.handles_by_subscription.get(&subscription) {
                        self.complete_drain(handle);
                    }
                }
                ReceiverEvent::Ended(subscription, error) => {
                    let link_error = if error.is(Kind::NotFound) {
                        amqp_error("amqp:resource-deleted", error.message)
                    } else {
                        AmqpError::from(error).propagate_if_fatal()?
                    };
                    if let Some(&handle) = self.handles_by_subscription.get(&subscription) {
                        self.detach_with_error(handle, &link_error);
                    }
                }
            }
        }

        self.receiver.poll_timers(context)?;
        // Messages that wait for the client's flow control count like a full socket.
        self.flow_control_guard = (self.outgoing_transfer.is_some()
            || self.receiver.has_buffered_browser_messages())
        .then(|| self.setup.writer.flow_control_guard());
        Ok(())
    }

    /// Charges a delivery to its link's credit, and encodes it for
    /// [`Session::send_transfer_frame`].
    fn start_transfer(&mut self, delivery: &Delivery) {
        let Some(&handle) = self.handles_by_subscription.get(&delivery.subscription) else {
            return;
        };
        let Some(link) = self.links.get_mut(&handle) else {
            return;
        };
        link.delivery_count = link.delivery_count.wrapping_add(1);
        link.credit = link.credit.saturating_sub(1);

        let message = delivery.message();
        let is_settled = matches!(
            link.role,
            LinkRole::Outgoing {
                is_settled: true,
                ..
            }
        );
        let prefix = encode_delivery_prefix(
            &message,
            // A message that an earlier leader may have delivered counts as having failed once.
            delivery
                .failed_deliveries()
                .max(delivery.is_redelivered().into()),
            delivery.is_first_acquirer(),
        );
        self.outgoing_transfer = Some(OutgoingTransfer {
            handle,
            tag: delivery.tag,
            is_settled,
            parts: [
                prefix.into(),
                delivery.record_bytes().slice_ref(message.body),
            ],
        });
    }

    /// Writes the next transfer frame of the message that is being sent, with as much of it as fits
    /// in one frame.
    fn send_transfer_frame(&mut self) {
        let Some(OutgoingTransfer {
            handle,
            tag,
            is_settled,
            parts,
        }) = &mut self.outgoing_transfer
        else {
            return;
        };

        let mut bytes_left = self.setup.frame_bytes_max - TRANSFER_HEADER_BYTES_MAX;
        let frame_parts = parts.each_mut().map(|rest| {
            let part = rest.split_to(rest.len().min(bytes_left));
            bytes_left -= part.len();
            part
        });
        let has_more = parts.iter().any(|rest| !rest.is_empty());
        let delivery_tag = tag.to_be_bytes();
        let fields = [
            Value::uint(*handle),
            Value::uint(delivery_id(*tag)),
            Value::Binary(&delivery_tag),
            Value::uint(0),
            Value::Bool(*is_settled),
            Value::Bool(has_more),
        ];

        self.setup.writer.write(|output| {
            put_frame(
                output,
                self.channel,
                &Value::composite(TRANSFER, fields),
                frame_parts.iter().map(Bytes::len).sum(),
            );
            frame_parts.iter().for_each(|part| output.put_payload(part));
        });
        if !has_more {
            self.outgoing_transfer = None;
            self.receiver.mark_delivery_written();
        }
        self.remote_incoming_window -= 1;
        self.next_outgoing_id = self.next_outgoing_id.wrapping_add(1);
    }
}
