//! One session with its links. It takes transfers, delivers and settles without waiting in between.
//!
//! A link has the same handle in both directions. Windows count frames, credit counts messages, and
//! both wrap.

mod attaching;
mod delivering;
mod management_links;
mod receiving;
mod subscriptions;
mod transactions;
mod transfers;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use broker::topology::Queue;
use bytes::Bytes;
use fields::Reader;
use listeners::{Mailbox, RequestMemory};

use self::transfers::{
    BrokerEndpoint, OutgoingTransfer, PartialMessage, PendingOutcome, Transaction,
};
use super::address::Address;
use super::failure::{AmqpError, INVALID_FIELD, NOT_ALLOWED, amqp_error};
use super::field_index::begin;
use super::frames::{ATTACH, BEGIN, CLOSE, DETACH, DISPOSITION, END, FLOW, TRANSFER, put_frame};
use super::setup::ConnectionSetup;
use super::types::Value;
use crate::driver::rpc::Outcome;
use crate::limits::LINKS_MAX;
use crate::session::publisher::Publisher;
use crate::session::receiver::{Receiver, SubscriptionId};

/// The node's windows. Every `flow` opens them anew, and the socket holds a fast sender back.
const SESSION_WINDOW: u32 = i32::MAX.unsigned_abs();

pub(super) struct Session {
    setup: Arc<ConnectionSetup>,
    channel: u16,
    next_incoming_id: u32,
    next_outgoing_id: u32,
    /// How many more transfer frames the client takes.
    remote_incoming_window: u32,
    links: HashMap<u32, Link>,
    publisher: Publisher,
    /// The memory of the publisher.
    publisher_memory: RequestMemory,
    /// The messages whose outcome waits for the publisher, in order.
    pending_outcomes: VecDeque<PendingOutcome>,
    receiver: Receiver,
    handles_by_subscription: BTreeMap<SubscriptionId, u32>,
    outgoing_transfer: Option<OutgoingTransfer>,
    /// The responses of `/management` that are not sent yet.
    management_responses: VecDeque<(Bytes, tokio::sync::OwnedSemaphorePermit)>,
    /// Set while messages wait for the client's flow control.
    flow_control_guard: Option<std::sync::Arc<()>>,
    transactions: HashMap<u64, Transaction>,
    last_transaction_id: u64,
}

#[derive(Default)]
struct Link {
    role: LinkRole,
    /// The standard's `delivery-count` and `link-credit`.
    delivery_count: u32,
    credit: u32,
    /// A temporary queue, which is deleted with the link.
    temporary_queue: Option<Arc<Queue>>,
    /// The queue of a durable subscription. It is deleted if the link is closed, and stays if that
    /// is only detached.
    durable_queue: Option<Arc<str>>,
}

#[derive(Default)]
enum LinkRole {
    /// The node has detached the link, and waits for the client to do the same.
    #[default]
    Detached,
    /// The client sends. Without an address, each message has its own.
    Incoming {
        address: Option<Arc<Address>>,
        service: Option<BrokerEndpoint>,
        partial_message: Option<Box<PartialMessage>>,
    },
    /// The client receives. A link without a subscription only ends a durable one.
    Outgoing {
        subscription: Option<SubscriptionId>,
        is_settled: bool,
    },
    /// The client receives the responses of `/management`.
    ManagementResponses,
}

/// Why the node sends a `flow` frame.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FlowKind {
    /// It reports the windows and the credit.
    State,
    /// It also tells the client that its drain is complete.
    DrainComplete,
}

/// Reads a mandatory numeric field of a frame.
fn required_field(frame: &Value<'_>, index: usize) -> Result<u32, AmqpError> {
    frame.field(index).number().ok_or_else(|| {
        amqp_error(
            INVALID_FIELD,
            format_args!("field {index} of a frame is missing"),
        )
    })
}

impl Session {
    pub(super) fn new(setup: Arc<ConnectionSetup>, channel: u16) -> Session {
        let publisher = Publisher::new(setup.connection.clone());
        let receiver = Receiver::new(setup.connection.clone(), setup.writer.clone());
        let publisher_memory = setup.writer.track_request_memory(0);
        Session {
            setup,
            channel,
            next_incoming_id: 0,
            next_outgoing_id: 0,
            remote_incoming_window: 0,
            links: HashMap::new(),
            publisher,
            publisher_memory,
            pending_outcomes: VecDeque::new(),
            receiver,
            handles_by_subscription: BTreeMap::new(),
            outgoing_transfer: None,
            management_responses: VecDeque::new(),
            flow_control_guard: None,
            transactions: HashMap::new(),
            last_transaction_id: 0,
        }
    }

    fn send_performative<'a>(&self, code: u64, fields: impl Into<Vec<Value<'a>>>) {
        self.setup
            .writer
            .write(|output| put_frame(output, self.channel, &Value::composite(code, fields), 0));
    }

    pub(super) async fn run(mut self, mailbox: Mailbox<Option<Bytes>>) -> Result<(), AmqpError> {
        let end = self.serve(&mailbox).await;
        Box::pin(self.close(end)).await
    }

    /// Handles frames until the session or its connection ends. Returns whether the client has sent
    /// `end`, which needs a response.
    async fn serve(&mut self, mailbox: &Mailbox<Option<Bytes>>) -> Result<bool, AmqpError> {
        while let Some(body) = poll_fn(|context| self.poll(context, mailbox)).await? {
            let mut reader = Reader(&body);
            let frame = Value::read(&mut reader)?;
            match frame.descriptor_code().unwrap_or_default() {
                BEGIN => self.handle_begin(&frame)?,
                TRANSFER => {
                    if let Some((transfer, payload)) =
                        self.assemble_transfer(&frame, body.slice_ref(reader.0))?
                        && !self.try_handle_message(&transfer, &payload)?
                    {
                        Box::pin(self.handle_message_after_flush(&transfer, &payload)).await?;
                    }
                }
                FLOW => self.handle_flow(&frame)?,
                DISPOSITION => self.handle_disposition(&frame)?,
                ATTACH => Box::pin(self.handle_attach(&frame)).await?,
                DETACH => Box::pin(self.handle_detach(&frame)).await?,
                code @ (END | CLOSE) => {
                    for transaction in std::mem::take(&mut self.transactions).into_values() {
                        self.roll_back(transaction);
                    }
                    self.receiver
                        .settle(0..=u64::MAX, self.outcome_at_close(), None);
                    return Ok(code == END);
                }
                _ => {
                    return Err(amqp_error(
                        NOT_ALLOWED,
                        "a session got a frame that it does not know",
                    ));
                }
            }
        }
        Ok(false)
    }

    /// Handles the client's `begin`, and responds to it.
    fn handle_begin(&mut self, frame: &Value<'_>) -> Result<(), AmqpError> {
        let next_outgoing_id = required_field(frame, begin::NEXT_OUTGOING_ID)?;
        let incoming_window = required_field(frame, begin::INCOMING_WINDOW)?;
        self.next_incoming_id = next_outgoing_id;
        self.remote_incoming_window = incoming_window;

        let remote_channel = Value::Unsigned(self.channel.into(), 2);
        let first_id = Value::uint(0);
        let window = Value::uint(SESSION_WINDOW);
        let handle_max = Value::uint(LINKS_MAX - 1);
        self.send_performative(
            BEGIN,
            [remote_channel, first_id, window.clone(), window, handle_max],
        );
        Ok(())
    }

    /// Stores the published messages, requeues the unsettled ones, and deletes temporary queues.
    /// `end` is the error that ends the session, or whether the client has sent `end`, which gets
    /// its response last.
    async fn close(mut self, end: Result<bool, AmqpError>) -> Result<(), AmqpError> {
        if end.is_err() {
            self.setup.writer.close();
        }

        // Messages that wait for disk space must not keep the unsettled ones from other consumers.
        let store_result = self.flush_unless_disk_full().await;
        let settle_result = self.receiver.close().await;
        let store_result = if store_result.is_ok() {
            self.flush_messages().await
        } else {
            store_result
        };
        for queue in std::mem::take(&mut self.links)
            .into_values()
            .filter_map(|link| link.temporary_queue)
        {
            self.setup
                .connection
                .delete_subscription_queue(&queue)
                .await?;
        }

        let client_sent_end = end?;
        store_result?;
        settle_result?;
        if client_sent_end {
            self.send_performative(END, []);
        }
        Ok(())
    }

    /// Returns the next frame, unless the publisher is full. Meanwhile stores messages, reports
    /// their outcomes, and delivers. `None` means that the connection has ended.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        mailbox: &Mailbox<Option<Bytes>>,
    ) -> Poll<Result<Option<Bytes>, AmqpError>> {
        if !self.publisher.is_full()
            && let Poll::Ready(next) = mailbox.poll(context)
        {
            return Poll::Ready(Ok(next));
        }

        let was_full = self.publisher.is_full();
        let _ = self.poll_stored(context)?;
        // The mailbox was not polled above, so nothing else would wake this task for its frames.
        if was_full && !self.publisher.is_full() {
            context.waker().wake_by_ref();
        }

        self.write_deliveries(context)?;
        Poll::Pending
    }

    /// Returns what becomes of the messages that a client has not settled when it closes in order.
    /// Qpid JMS settles all that its program has seen, so its other messages do not count as failed
    /// deliveries.
    fn outcome_at_close(&self) -> Outcome {
        if self.setup.is_jms {
            Outcome::Release
        } else {
            Outcome::Requeue
        }
    }

    /// Returns the link with this handle. Fails if there is none.
    fn link_mut(&mut self, handle: u32) -> Result<&mut Link, AmqpError> {
        self.links.get_mut(&handle).ok_or_else(|| {
            amqp_error(
                "amqp:session:unattached-handle",
                format_args!("no link has the handle {handle}"),
            )
        })
    }

    /// Sends a `flow` frame with the session's windows and, given a `handle`, the delivery count
    /// and the credit of that link.
    fn send_flow(&self, handle: Option<u32>, kind: FlowKind) {
        let mut fields = Vec::from(
            [
                self.next_incoming_id,
                SESSION_WINDOW,
                self.next_outgoing_id,
                SESSION_WINDOW,
            ]
            .map(Value::uint),
        );
        if let Some((handle, link)) = handle.and_then(|handle| self.links.get_key_value(&handle)) {
            fields.extend([
                Value::uint(*handle),
                Value::uint(link.delivery_count),
                Value::uint(link.credit),
                Value::Null,
                Value::Bool(kind == FlowKind::DrainComplete),
            ]);
        }
        self.send_performative(FLOW, fields);
    }

    /// Closes a link from the node's side, with an error. The client's `detach` then cleans up.
    fn detach_with_error(&mut self, handle: u32, error: &AmqpError) {
        if let Some(link) = self
            .links
            .get_mut(&handle)
            .filter(|link| !matches!(link.role, LinkRole::Detached))
        {
            link.role = LinkRole::Detached;
            // The queue of a durable subscription must survive that `detach`.
            link.durable_queue = None;
            self.send_performative(
                DETACH,
                [Value::uint(handle), Value::Bool(true), error.to_value()],
            );
        }
    }
}
