//! The messages that a client sends: their frames, their way to the publisher, and their outcomes.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;

use super::transfers::{BrokerEndpoint, IncomingTransfer, PartialMessage, PendingOutcome};
use super::{FlowKind, LinkRole, Session, required_field};
use crate::limits::{INCOMPLETE_BYTES_MAX, LINK_CREDIT, SECTIONS_BYTES_MAX};
use crate::message::Message;
use crate::session::connection::VhostConnection;
use crate::session::publisher::PublishProgress;
use crate::v1::address::Address;
use crate::v1::failure::{
    AmqpError, INVALID_FIELD, LIMIT_EXCEEDED, NOT_ALLOWED, NOT_FOUND, amqp_error, require,
};
use crate::v1::field_index::{transactional_state, transfer};
use crate::v1::frames::{ACCEPTED, DISPOSITION, REJECTED, RELEASED, TRANSACTIONAL};
use crate::v1::message::IncomingMessage;
use crate::v1::types::Value;

/// Decodes the id of a transaction. A malformed one gives zero, which is no transaction's.
pub(super) fn parse_transaction_id(id: &Value<'_>) -> u64 {
    id.binary()
        .and_then(|bytes| bytes.try_into().ok())
        .map_or(0, u64::from_be_bytes)
}

/// Returns the address of a message: that of its link, or else its own `to`.
pub(super) fn message_address(
    transfer: &IncomingTransfer,
    message: &IncomingMessage<'_>,
) -> Result<Arc<Address>, AmqpError> {
    if let Some(address) = &transfer.address {
        return Ok(address.clone());
    }
    let (to, is_topic) = message.destination().ok_or_else(|| {
        amqp_error(
            INVALID_FIELD,
            "neither the link nor the message has an address",
        )
    })?;
    Address::parse(to, is_topic).map(Arc::new)
}

/// Converts an AMQP 1.0 message to the form that the broker routes and stores. Fails if its address
/// is the bare name of a queue that does not exist, or that the client may not publish to.
pub(super) fn to_broker_message<'a>(
    connection: &VhostConnection,
    address: &'a Address,
    message: &'a IncomingMessage<'_>,
) -> Result<Message<'a>, AmqpError> {
    if let Address::BareQueue(name) = address {
        connection.require_publish_to_queue(name)?;
        require(
            connection.has_queue(name),
            NOT_FOUND,
            format_args!("no queue '{name}' in vhost '{}'", connection.vhost()),
        )?;
    }

    let agent = connection.agent();
    let is_topic = matches!(address, Address::Topic(_));
    let now_ms = agent.gateway().env().clock.wall_ms();
    let (exchange, key) = address.route();
    Ok(message.to_message(
        exchange,
        key,
        is_topic.then(|| &**agent.client_id()),
        now_ms,
    ))
}

impl Session {
    /// Handles a transfer frame, whose payload is `part`. Returns the transfer and its message once
    /// the last frame has come. Renews the link's credit as needed, and detaches a link whose
    /// message exceeds a size limit.
    pub(super) fn assemble_transfer(
        &mut self,
        frame: &Value<'_>,
        part: Bytes,
    ) -> Result<Option<(IncomingTransfer, Bytes)>, AmqpError> {
        self.next_incoming_id = self.next_incoming_id.wrapping_add(1);
        let transaction = (frame.field(transfer::STATE).descriptor_code() == Some(TRANSACTIONAL))
            .then(|| {
                parse_transaction_id(
                    frame
                        .field(transfer::STATE)
                        .field(transactional_state::TRANSACTION_ID),
                )
            });
        let handle = required_field(frame, transfer::HANDLE)?;
        let setup = self.setup.clone();
        let gateway = setup.connection.agent().gateway();
        let link = self.link_mut(handle)?;
        let (address, service, partial) = match &mut link.role {
            LinkRole::Incoming {
                address,
                service,
                partial_message: partial,
            } => (address, *service, partial),
            LinkRole::Detached => {
                self.mark_rollback_only(transaction, "a message was sent on a link that had ended");
                return Ok(None);
            }
            LinkRole::Outgoing { .. } | LinkRole::ManagementResponses => {
                return Err(amqp_error(NOT_ALLOWED, "a receiver has sent a transfer"));
            }
        };

        let has_more = frame.field(transfer::MORE).is_true();
        let mut start_transfer = || {
            link.delivery_count = link.delivery_count.wrapping_add(1);
            link.credit = link.credit.saturating_sub(1);
            Ok::<_, AmqpError>(IncomingTransfer {
                handle,
                delivery_id: required_field(frame, transfer::DELIVERY_ID)?,
                is_settled: frame.field(transfer::SETTLED).is_true(),
                transaction_id: transaction,
                address: address.clone(),
                endpoint: service,
            })
        };

        let mut complete = None;
        let mut len = part.len();
        let mut has_memory = true;
        match partial.take() {
            None if !has_more => complete = Some((start_transfer()?, part)),
            earlier_frames => {
                let mut message = match earlier_frames {
                    Some(message) => message,
                    None => {
                        let transfer = start_transfer()?;
                        let memory = setup.writer.track_partial_memory();
                        Box::new(PartialMessage {
                            transfer,
                            payload: Vec::new(),
                            memory,
                        })
                    }
                };

                message.transfer.is_settled |= frame.field(transfer::SETTLED).is_true();
                message.payload.extend_from_slice(&part);
                len = message.payload.len();
                message.memory.set(len);
                let incomplete_bytes = setup.writer.partial_bytes();
                has_memory = incomplete_bytes <= INCOMPLETE_BYTES_MAX
                    || incomplete_bytes <= gateway.budget().long_lived_bytes_max();
                if has_more {
                    *partial = Some(message);
                } else {
                    complete = Some((message.transfer, message.payload.into()));
                }
            }
        }

        let transaction = partial
            .as_ref()
            .map(|message| &message.transfer)
            .or(complete.as_ref().map(|(transfer, _)| transfer))
            .and_then(|transfer| transfer.transaction_id);
        let is_aborted = frame.field(transfer::ABORTED).is_true();
        if is_aborted {
            *partial = None;
            complete = None;
        }
        if link.credit < LINK_CREDIT / 2 {
            link.credit = LINK_CREDIT;
            self.send_flow(Some(handle), FlowKind::State);
        }

        let max = gateway.config().amqp.message_bytes_max;
        let size_check = require(
            len <= max + SECTIONS_BYTES_MAX,
            "amqp:link:message-size-exceeded",
            format_args!("the message is larger than amqp.max.message.bytes={max}"),
        );

        if let Err(error) = size_check.and(require(
            has_memory,
            LIMIT_EXCEEDED,
            "the links have begun too many large messages at once",
        )) {
            self.mark_rollback_only(transaction, &error.description);
            self.detach_with_error(handle, &error);
            return Ok(None);
        }
        Ok(complete)
    }

    /// Handles a complete message if that needs no waiting. Returns false for a message to the
    /// transaction coordinator or `/management`, or to a queue that has to be declared first.
    pub(super) fn try_handle_message(
        &mut self,
        transfer: &IncomingTransfer,
        payload: &[u8],
    ) -> Result<bool, AmqpError> {
        let parsed = IncomingMessage::parse(payload)
            .map_err(AmqpError::from)
            .and_then(|message| Ok((message_address(transfer, &message)?, message)));
        match parsed {
            _ if transfer.endpoint.is_some() => return Ok(false),
            Ok((address, _)) if matches!(&*address, Address::BareQueue(name) if !self.setup.connection.has_queue(name)) =>
            {
                return Ok(false);
            }
            parsed => self.publish_or_enlist(transfer, payload, parsed)?,
        }
        Ok(true)
    }

    /// Handles a message that has to wait, after all earlier ones are stored: one for the
    /// transaction coordinator or `/management`, or one whose queue has to be declared.
    pub(super) async fn handle_message_after_flush(
        &mut self,
        transfer: &IncomingTransfer,
        payload: &[u8],
    ) -> Result<(), AmqpError> {
        // RabbitMQ's client for Python puts the null body of a request before its properties.
        let payload = match (transfer.endpoint, payload.strip_prefix(b"\0\x53\x77\x40")) {
            (Some(BrokerEndpoint::Management), Some(rest)) => rest,
            _ => payload,
        };

        self.flush_messages().await?;
        let parsed = match IncomingMessage::parse(payload) {
            Ok(message) if transfer.endpoint == Some(BrokerEndpoint::Management) => {
                return self.handle_management_transfer(transfer, &message).await;
            }
            Ok(message) if transfer.endpoint == Some(BrokerEndpoint::Coordinator) => {
                return self.handle_coordinator_message(transfer, &message).await;
            }
            parsed => parsed
                .map_err(AmqpError::from)
                .and_then(|message| Ok((message_address(transfer, &message)?, message))),
        };

        let declare_result = match parsed.as_ref().map(|(address, _)| &**address) {
            Ok(Address::BareQueue(name)) => self.declare_on_demand(name).await,
            _ => Ok(()),
        };
        self.publish_or_enlist(transfer, payload, declare_result.and(parsed))
    }

    /// Publishes a message, or adds it to its transaction. `parsed` has its address and its
    /// sections, or the reason for rejecting it.
    fn publish_or_enlist(
        &mut self,
        transfer: &IncomingTransfer,
        payload: &[u8],
        parsed: Result<(Arc<Address>, IncomingMessage<'_>), AmqpError>,
    ) -> Result<(), AmqpError> {
        // `Some` has the outcome to send now, and `None` means that it follows once the message is
        // stored.
        let outcome = parsed.and_then(|(address, message)| {
            let message = to_broker_message(&self.setup.connection, &address, &message)?;
            let Some(id) = transfer.transaction_id else {
                // The sender of a topic does not learn that it has no subscriber.
                let is_routed = match *address {
                    Address::Topic(_) => self.publisher.publish(&message).map(|_| true)?,
                    _ => self.publisher.publish_mandatory(&message)?,
                };
                return Ok((!is_routed).then_some(RELEASED));
            };
            self.publisher.validate_message(&message)?;
            self.add_message_to_transaction(id, address.clone(), payload)
                .map(|()| Some(ACCEPTED))
        });
        match outcome {
            Ok(None) if transfer.is_settled => {}
            Ok(None) => {
                self.pending_outcomes.push_back(PendingOutcome {
                    sequence: self.publisher.last_sequence(),
                    delivery_id: transfer.delivery_id,
                });
            }
            Ok(Some(code)) => self.send_outcome(transfer, Value::composite(code, [])),
            Err(error) => self.reject(transfer, &error.propagate_if_fatal()?),
        }
        Ok(())
    }

    /// Sends the outcome of a message, unless its sender has settled it already.
    pub(super) fn send_outcome(&self, transfer: &IncomingTransfer, outcome: Value<'_>) {
        let transaction_id = transfer.transaction_id.map(u64::to_be_bytes);
        let state = match &transaction_id {
            Some(transaction_id) => {
                Value::composite(TRANSACTIONAL, [Value::Binary(transaction_id), outcome])
            }
            None => outcome,
        };
        if !transfer.is_settled {
            self.send_disposition(transfer.delivery_id, transfer.delivery_id, state);
        }
    }

    /// Rejects a message, and marks its transaction for rollback. A message that the sender has
    /// settled cannot get an outcome, so its link is detached instead.
    pub(super) fn reject(&mut self, transfer: &IncomingTransfer, error: &AmqpError) {
        self.mark_rollback_only(transfer.transaction_id, &error.description);
        if transfer.is_settled {
            self.detach_with_error(transfer.handle, error);
        } else {
            self.send_outcome(transfer, Value::composite(REJECTED, [error.to_value()]));
        }
    }

    /// Sends a `disposition` that settles the client's deliveries from `first` to `last`.
    fn send_disposition(&self, first: u32, last: u32, state: Value<'_>) {
        self.send_performative(
            DISPOSITION,
            [
                Value::Bool(true),
                Value::uint(first),
                Value::uint(last),
                Value::Bool(true),
                state,
            ],
        );
    }

    /// Stores the published messages, and sends their outcomes. One `disposition` covers a run of
    /// consecutive accepted ones. Ready once all messages are stored.
    pub(super) fn poll_stored(&mut self, context: &mut Context<'_>) -> Poll<Result<(), AmqpError>> {
        while let Poll::Ready(PublishProgress {
            last_sequence,
            rejected,
            error,
        }) = self.publisher.poll(context)
        {
            // After an unknown outcome, a client that connects again sends the rest again.
            let rejection = error.map_or_else(
                || {
                    Ok(AmqpError {
                        condition: LIMIT_EXCEEDED,
                        description: "the queue is full".to_owned(),
                    })
                },
                |cause| AmqpError::from(cause).propagate_if_fatal(),
            );
            let rejection = rejection.inspect_err(|_| self.pending_outcomes.clear())?;
            let is_stored = |pending: &PendingOutcome| {
                pending.sequence <= last_sequence
                    && rejected.binary_search(&pending.sequence).is_err()
            };

            while let Some(first) = self
                .pending_outcomes
                .pop_front_if(|pending| pending.sequence <= last_sequence)
            {
                let mut last_id = first.delivery_id;
                while let Some(next) = self.pending_outcomes.pop_front_if(|next| {
                    is_stored(&first)
                        && is_stored(next)
                        && Some(next.delivery_id) == last_id.checked_add(1)
                }) {
                    last_id = next.delivery_id;
                }
                self.send_disposition(
                    first.delivery_id,
                    last_id,
                    if is_stored(&first) {
                        Value::composite(ACCEPTED, [])
                    } else {
                        Value::composite(REJECTED, [rejection.to_value()])
                    },
                );
            }
        }
        self.publisher_memory.set(self.publisher.pending_bytes());
        if self.publisher.is_idle() {
            Poll::Ready(Ok(()))
        } else {
            Poll::Pending
        }
    }

    /// Waits until all published messages are stored, or until they have to wait for free disk
    /// space.
    pub(super) async fn flush_unless_disk_full(&mut self) -> Result<(), AmqpError> {
        poll_fn(|context| match self.poll_stored(context) {
            Poll::Pending if self.publisher.is_waiting_for_disk() => Poll::Ready(Ok(())),
            other => other,
        })
        .await
    }

    pub(super) async fn flush_messages(&mut self) -> Result<(), AmqpError> {
        poll_fn(|context| self.poll_stored(context)).await
    }
}
