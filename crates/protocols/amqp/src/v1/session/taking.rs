//! The messages that a client sends: their frames, their way to the publisher, and their outcomes.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;

use super::transfers::{IncomingTransfer, PartialMessage, PendingOutcome, Service};
use super::{Role, Session, required};
use crate::limits::{INCOMPLETE_BYTES_MAX, LINK_CREDIT, SECTIONS_BYTES_MAX};
use crate::message::Message;
use crate::session::connection::HostConnection;
use crate::session::publisher::Progress;
use crate::v1::address::Address;
use crate::v1::failure::{
    Failure, INVALID_FIELD, LIMIT_EXCEEDED, NOT_ALLOWED, NOT_FOUND, failure, require,
};
use crate::v1::frames::{ACCEPTED, DISPOSITION, REJECTED, RELEASED, TRANSACTIONAL};
use crate::v1::message::Received;
use crate::v1::types::Value;

/// The number in the id of a transaction. Zero is no transaction's.
pub(super) fn transaction_of(id: &Value<'_>) -> u64 {
    id.binary().and_then(|it| it.try_into().ok()).map_or(0, u64::from_be_bytes)
}

/// The address of a message: that of its link, or else its own `to`.
pub(super) fn address_of(
    arrival: &IncomingTransfer,
    message: &Received<'_>,
) -> Result<Arc<Address>, Failure> {
    if let Some(address) = &arrival.address {
        return Ok(address.clone());
    }
    let (to, is_topic) = message
        .destination()
        .ok_or_else(|| failure(INVALID_FIELD, "neither the link nor the message has an address"))?;
    Address::parse(to, is_topic).map(Arc::new)
}

/// A message as the gateway takes it. Fails if its address is a bare name without a queue.
pub(super) fn routed<'a>(
    connection: &HostConnection,
    address: &'a Address,
    message: &'a Received<'_>,
) -> Result<Message<'a>, Failure> {
    if let Address::Bare(name) = address {
        connection.require_sending_to(name)?;
        require(
            connection.has_queue(name),
            NOT_FOUND,
            format_args!("no queue '{name}' in vhost '{}'", connection.host()),
        )?;
    }

    let agent = connection.agent();
    let is_topic = matches!(address, Address::Topic(_));
    let now_ms = agent.gateway().env().clock.wall_ms();
    let (exchange, key) = address.route();
    Ok(message.routed(exchange, key, is_topic.then(|| &**agent.client()), now_ms))
}

impl Session {
    /// Takes a transfer frame. Returns a message once it is whole.
    pub(super) fn assemble(
        &mut self,
        frame: &Value<'_>,
        part: Bytes,
    ) -> Result<Option<(IncomingTransfer, Bytes)>, Failure> {
        self.next_incoming = self.next_incoming.wrapping_add(1);
        let transaction =
            (frame.at(7).code() == Some(TRANSACTIONAL)).then(|| transaction_of(frame.at(7).at(0)));
        let handle = required(frame, 0)?;
        let setup = self.setup.clone();
        let gateway = setup.connection.agent().gateway();
        let link = self.link(handle)?;
        let (address, service, partial) = match &mut link.role {
            Role::Incoming { address, service, arrival } => (address, *service, arrival),
            Role::Detached => {
                self.doom(transaction, "a message was sent on a link that had ended");
                return Ok(None);
            }
            Role::Outgoing { .. } | Role::Answers => {
                return Err(failure(NOT_ALLOWED, "a receiver has sent a transfer"));
            }
        };

        let has_more = frame.at(5).is_true();
        let mut first = || {
            link.count = link.count.wrapping_add(1);
            link.credit = link.credit.saturating_sub(1);
            Ok::<_, Failure>(IncomingTransfer {
                handle,
                id: required(frame, 1)?,
                is_settled: frame.at(4).is_true(),
                transaction,
                address: address.clone(),
                service,
            })
        };

        let mut whole = None;
        let mut len = part.len();
        let mut has_room = true;
        match partial.take() {
            None if !has_more => whole = Some((first()?, part)),
            earlier => {
                let mut message = match earlier {
                    Some(message) => message,
                    None => {
                        let arrival = first()?;
                        let memory = setup.outlet.partial_load();
                        Box::new(PartialMessage { arrival, payload: Vec::new(), memory })
                    }
                };

                message.arrival.is_settled |= frame.at(4).is_true();
                message.payload.extend_from_slice(&part);
                len = message.payload.len();
                message.memory.set(len);
                let begun_bytes = setup.outlet.partial_bytes();
                has_room = begun_bytes <= INCOMPLETE_BYTES_MAX
                    || begun_bytes <= gateway.budget().keepable();
                if has_more {
                    *partial = Some(message);
                } else {
                    whole = Some((message.arrival, message.payload.into()));
                }
            }
        }

        let transaction = partial
            .as_ref()
            .map(|message| &message.arrival)
            .or(whole.as_ref().map(|(arrival, _)| arrival))
            .and_then(|it| it.transaction);
        let is_aborted = frame.at(9).is_true();
        if is_aborted {
            *partial = None;
            whole = None;
        }
        if link.credit < LINK_CREDIT / 2 {
            link.credit = LINK_CREDIT;
            self.send_flow(Some(handle), false);
        }

        let max = gateway.config().amqp.message_bytes_max;
        let fits = require(
            len <= max + SECTIONS_BYTES_MAX,
            "amqp:link:message-size-exceeded",
            format_args!("the message is larger than amqp.max.message.bytes={max}"),
        );

        if let Err(why) = fits.and(require(
            has_room,
            LIMIT_EXCEEDED,
            "the links have begun too many large messages at once",
        )) {
            self.doom(transaction, &why.text);
            self.refuse(handle, &why);
            return Ok(None);
        }
        Ok(whole)
    }

    /// Handles a complete message if that needs no waiting. Returns false for a message to a [`Service`], or to a queue that
    /// has to be declared first.
    pub(super) fn try_take(
        &mut self,
        arrival: &IncomingTransfer,
        payload: &[u8],
    ) -> Result<bool, Failure> {
        let read = Received::parse(payload)
            .map_err(Failure::from)
            .and_then(|it| Ok((address_of(arrival, &it)?, it)));
        match read {
            _ if arrival.service.is_some() => return Ok(false),
            Ok((address, _)) if matches!(&*address, Address::Bare(name) if !self.setup.connection.has_queue(name)) =>
            {
                return Ok(false);
            }
            read => self.take(arrival, payload, read)?,
        }
        Ok(true)
    }

    /// Handles a message that has to wait, after all earlier ones are stored: one for a [`Service`], or one whose queue has
    /// to be declared.
    pub(super) async fn take_after_waiting(
        &mut self,
        arrival: &IncomingTransfer,
        payload: &[u8],
    ) -> Result<(), Failure> {
        // RabbitMQ's client for Python puts the null body of a request before its properties.
        let payload = match (arrival.service, payload.strip_prefix(b"\0\x53\x77\x40")) {
            (Some(Service::Management), Some(rest)) => rest,
            _ => payload,
        };

        self.store_all().await?;
        let read = match Received::parse(payload) {
            Ok(message) if arrival.service == Some(Service::Management) => {
                return self.manage(arrival, &message).await;
            }
            Ok(message) if arrival.service == Some(Service::Coordinator) => {
                return self.control(arrival, &message).await;
            }
            read => read.map_err(Failure::from).and_then(|it| Ok((address_of(arrival, &it)?, it))),
        };

        let declared = match read.as_ref().map(|it| &*it.0) {
            Ok(Address::Bare(name)) => self.declare_on_demand(name).await,
            _ => Ok(()),
        };
        self.take(arrival, payload, declared.and(read))
    }

    /// Publishes a message, or adds it to its transaction. `read` has its address and its sections, or the reason for rejecting it.
    fn take(
        &mut self,
        arrival: &IncomingTransfer,
        payload: &[u8],
        read: Result<(Arc<Address>, Received<'_>), Failure>,
    ) -> Result<(), Failure> {
        let outcome = read.and_then(|(address, message)| {
            let message = routed(&self.setup.connection, &address, &message)?;
            let Some(id) = arrival.transaction else {
                // The sender of a topic does not learn that it has no subscriber.
                let is_taken = match *address {
                    Address::Topic(_) => self.publisher.publish(&message).map(|_| true)?,
                    _ => self.publisher.publish_mandatory(&message)?,
                };
                return Ok((!is_taken).then_some(RELEASED));
            };
            self.publisher.check(&message)?;
            self.enlist(id, address.clone(), payload).map(|()| Some(ACCEPTED))
        });
        match outcome {
            Ok(None) if arrival.is_settled => {}
            Ok(None) => {
                self.pending
                    .push_back(PendingOutcome { number: self.publisher.last(), id: arrival.id });
            }
            Ok(Some(code)) => self.answer(arrival, Value::composite(code, [])),
            Err(why) => self.reject(arrival, &why.unless_forced()?),
        }
        Ok(())
    }

    /// Sends the outcome of a message, unless its sender has settled it already.
    pub(super) fn answer(&self, arrival: &IncomingTransfer, outcome: Value<'_>) {
        let id = arrival.transaction.map(u64::to_be_bytes);
        let state = match &id {
            Some(id) => Value::composite(TRANSACTIONAL, [Value::Binary(id), outcome]),
            None => outcome,
        };
        if !arrival.is_settled {
            self.dispose(arrival.id, arrival.id, state);
        }
    }

    /// Rejects a message, and dooms its transaction. A message that the sender has settled cannot get an outcome, so its link is detached
    /// instead.
    pub(super) fn reject(&mut self, arrival: &IncomingTransfer, why: &Failure) {
        self.doom(arrival.transaction, &why.text);
        if arrival.is_settled {
            self.refuse(arrival.handle, why);
        } else {
            self.answer(arrival, Value::composite(REJECTED, [why.value()]));
        }
    }

    /// Sends a `disposition` that settles the client's deliveries from `first` to `last`.
    fn dispose(&self, first: u32, last: u32, state: Value<'_>) {
        self.send(
            DISPOSITION,
            [Value::Bool(true), Value::uint(first), Value::uint(last), Value::Bool(true), state],
        );
    }

    /// Ready once all messages are stored.
    pub(super) fn poll_stored(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        while let Poll::Ready(Progress { through, refused, error }) = self.publisher.poll(context) {
            // After an unknown outcome, a client that connects again sends the rest again.
            let why = error.map_or_else(
                || Ok(Failure { condition: LIMIT_EXCEEDED, text: "the queue is full".to_owned() }),
                |it| Failure::from(it).unless_forced(),
            );
            let why = why.inspect_err(|_| self.pending.clear())?;
            let is_stored = |it: &PendingOutcome| {
                it.number <= through && refused.binary_search(&it.number).is_err()
            };

            while let Some(first) = self.pending.pop_front_if(|it| it.number <= through) {
                let mut last = first.id;
                while let Some(next) = self.pending.pop_front_if(|it| {
                    is_stored(&first) && is_stored(it) && Some(it.id) == last.checked_add(1)
                }) {
                    last = next.id;
                }
                self.dispose(
                    first.id,
                    last,
                    if is_stored(&first) {
                        Value::composite(ACCEPTED, [])
                    } else {
                        Value::composite(REJECTED, [why.value()])
                    },
                );
            }
        }
        self.load.set(self.publisher.bytes());
        if self.publisher.is_idle() { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    /// Waits until all messages are stored, or wait for room on a disk.
    pub(super) async fn store_unless_held(&mut self) -> Result<(), Failure> {
        poll_fn(|context| match self.poll_stored(context) {
            Poll::Pending if self.publisher.is_held() => Poll::Ready(Ok(())),
            other => other,
        })
        .await
    }

    pub(super) async fn store_all(&mut self) -> Result<(), Failure> {
        poll_fn(|context| self.poll_stored(context)).await
    }
}
