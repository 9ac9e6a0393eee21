//! One session with its links. It takes transfers, delivers and settles without waiting in between.
//!
//! A link has the same handle in both directions. Windows count frames, credit counts messages, and both wrap.

mod attaching;
mod delivering;
mod managing;
mod subscriptions;
mod taking;
mod transactions;
mod transfers;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use broker::topology::Queue;
use bytes::Bytes;
use fields::Reader;
use listeners::{Load, Mailbox};

use self::transfers::{OutgoingTransfer, PartialMessage, PendingOutcome, Service, Transaction};
use super::address::Address;
use super::failure::{Failure, INVALID_FIELD, NOT_ALLOWED, failure};
use super::frames::{ATTACH, BEGIN, CLOSE, DETACH, DISPOSITION, END, FLOW, TRANSFER, put_frame};
use super::terms::ConnectionSetup;
use super::types::Value;
use crate::driver::rpc::Outcome;
use crate::limits::LINKS_MAX;
use crate::session::publisher::Publisher;
use crate::session::receiver::{Receiver, Subscription};

/// The node's windows. Every `flow` opens them anew, and the socket holds a fast sender back.
const WINDOW: u32 = i32::MAX.unsigned_abs();

pub(super) struct Session {
    setup: Arc<ConnectionSetup>,
    channel: u16,
    next_incoming: u32,
    next_outgoing: u32,
    /// How many more transfer frames the client takes.
    window: u32,
    links: HashMap<u32, Link>,
    publisher: Publisher,
    /// The memory of the publisher.
    load: Load,
    /// The messages whose outcome waits for the publisher, in order.
    pending: VecDeque<PendingOutcome>,
    receiver: Receiver,
    handles: BTreeMap<Subscription, u32>,
    sending: Option<OutgoingTransfer>,
    /// The answers of `/management` that are not sent yet.
    answers: VecDeque<(Bytes, tokio::sync::OwnedSemaphorePermit)>,
    /// Set while messages wait for the client's flow control.
    withheld: Option<std::sync::Arc<()>>,
    transactions: HashMap<u64, Transaction>,
    last_transaction: u64,
}

#[derive(Default)]
struct Link {
    role: Role,
    /// The standard's `delivery-count` and `link-credit`.
    count: u32,
    credit: u32,
    /// A temporary queue, which is deleted with the link.
    temporary: Option<Arc<Queue>>,
    /// The queue of a durable subscription. It is deleted if the link is closed, and stays if that is only detached.
    durable: Option<Arc<str>>,
}

#[derive(Default)]
enum Role {
    /// The node has detached the link, and waits for the client to do the same.
    #[default]
    Detached,
    /// The client sends. Without an address, each message has its own.
    Incoming {
        address: Option<Arc<Address>>,
        service: Option<Service>,
        arrival: Option<Box<PartialMessage>>,
    },
    /// The client receives. A link without a subscription only ends a durable one.
    Outgoing { subscription: Option<Subscription>, is_settled: bool },
    /// The client receives the answers of `/management`.
    Answers,
}

/// Reads a mandatory numeric field of a frame.
fn required(frame: &Value<'_>, index: usize) -> Result<u32, Failure> {
    frame
        .at(index)
        .number()
        .ok_or_else(|| failure(INVALID_FIELD, format_args!("field {index} of a frame is missing")))
}

impl Session {
    pub(super) fn new(setup: Arc<ConnectionSetup>, channel: u16) -> Session {
        let publisher = Publisher::new(setup.connection.clone());
        let receiver = Receiver::new(setup.connection.clone(), setup.outlet.clone());
        let load = setup.outlet.load(0);
        Session {
            setup,
            channel,
            next_incoming: 0,
            next_outgoing: 0,
            window: 0,
            links: HashMap::new(),
            publisher,
            load,
            pending: VecDeque::new(),
            receiver,
            handles: BTreeMap::new(),
            sending: None,
            answers: VecDeque::new(),
            withheld: None,
            transactions: HashMap::new(),
            last_transaction: 0,
        }
    }

    fn send<'a>(&self, code: u64, fields: impl Into<Vec<Value<'a>>>) {
        self.setup
            .outlet
            .write(|it| put_frame(it, self.channel, &Value::composite(code, fields), 0));
    }

    pub(super) async fn run(mut self, mailbox: Mailbox<Option<Bytes>>) -> Result<(), Failure> {
        let end = self.serve(&mailbox).await;
        Box::pin(self.close(end)).await
    }

    /// Takes frames until the session or its connection ends. Returns whether the client has sent `end`.
    async fn serve(&mut self, mailbox: &Mailbox<Option<Bytes>>) -> Result<bool, Failure> {
        while let Some(body) = poll_fn(|context| self.poll(context, mailbox)).await? {
            let mut reader = Reader(&body);
            let frame = Value::read(&mut reader)?;
            match frame.code().unwrap_or_default() {
                BEGIN => self.begin(&frame)?,
                TRANSFER => {
                    if let Some((arrival, payload)) =
                        self.assemble(&frame, body.slice_ref(reader.0))?
                        && !self.try_take(&arrival, &payload)?
                    {
                        Box::pin(self.take_after_waiting(&arrival, &payload)).await?;
                    }
                }
                FLOW => self.flow(&frame)?,
                DISPOSITION => self.settle(&frame)?,
                ATTACH => Box::pin(self.attach(&frame)).await?,
                DETACH => Box::pin(self.detach(&frame)).await?,
                code @ (END | CLOSE) => {
                    for transaction in std::mem::take(&mut self.transactions).into_values() {
                        self.roll_back(transaction);
                    }
                    self.receiver.settle(0..=u64::MAX, self.outcome_at_close(), None);
                    return Ok(code == END);
                }
                _ => {
                    return Err(failure(
                        NOT_ALLOWED,
                        "a session got a frame that it does not know",
                    ));
                }
            }
        }
        Ok(false)
    }

    /// Takes the client's `begin`, and answers it.
    fn begin(&mut self, frame: &Value<'_>) -> Result<(), Failure> {
        let next_outgoing_id = required(frame, 1)?;
        let incoming_window = required(frame, 2)?;
        self.next_incoming = next_outgoing_id;
        self.window = incoming_window;

        let remote_channel = Value::Unsigned(self.channel.into(), 2);
        let first_id = Value::uint(0);
        let window = Value::uint(WINDOW);
        let handle_max = Value::uint(LINKS_MAX - 1);
        self.send(BEGIN, [remote_channel, first_id, window.clone(), window, handle_max]);
        Ok(())
    }

    /// Stores the published messages, puts back the unsettled ones, and deletes temporary queues. Answers the client's `end`.
    async fn close(mut self, end: Result<bool, Failure>) -> Result<(), Failure> {
        if end.is_err() {
            self.setup.outlet.close();
        }

        let stored = self.store_unless_held().await;
        let settled = self.receiver.close().await;
        let stored = if stored.is_ok() { self.store_all().await } else { stored };
        for queue in std::mem::take(&mut self.links).into_values().filter_map(|it| it.temporary) {
            self.setup.connection.discard(&queue).await?;
        }

        let is_asked = end?;
        stored?;
        settled?;
        if is_asked {
            self.send(END, []);
        }
        Ok(())
    }

    /// Returns the next frame, unless the publisher is full. Meanwhile reports stored messages, and delivers.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        mailbox: &Mailbox<Option<Bytes>>,
    ) -> Poll<Result<Option<Bytes>, Failure>> {
        if !self.publisher.is_full()
            && let Poll::Ready(next) = mailbox.poll(context)
        {
            return Poll::Ready(Ok(next));
        }

        let was_full = self.publisher.is_full();
        let _ = self.poll_stored(context)?;
        if was_full && !self.publisher.is_full() {
            context.waker().wake_by_ref();
        }

        self.deliver(context)?;
        Poll::Pending
    }

    /// What becomes of the messages that a client has not settled when it closes in order.
    fn outcome_at_close(&self) -> Outcome {
        if self.setup.is_jms { Outcome::Release } else { Outcome::Requeue }
    }

    fn link(&mut self, handle: u32) -> Result<&mut Link, Failure> {
        self.links.get_mut(&handle).ok_or_else(|| {
            failure(
                "amqp:session:unattached-handle",
                format_args!("no link has the handle {handle}"),
            )
        })
    }

    /// Tells the state of the session, and that of a link.
    fn send_flow(&self, handle: Option<u32>, is_drained: bool) {
        let mut fields =
            Vec::from([self.next_incoming, WINDOW, self.next_outgoing, WINDOW].map(Value::uint));
        if let Some((handle, link)) = handle.and_then(|it| self.links.get_key_value(&it)) {
            fields.extend([
                Value::uint(*handle),
                Value::uint(link.count),
                Value::uint(link.credit),
                Value::Null,
                Value::Bool(is_drained),
            ]);
        }
        self.send(FLOW, fields);
    }

    /// Ends a link from the node's side. The client's `detach` cleans up.
    fn refuse(&mut self, handle: u32, why: &Failure) {
        if let Some(link) =
            self.links.get_mut(&handle).filter(|it| !matches!(it.role, Role::Detached))
        {
            link.role = Role::Detached;
            link.durable = None;
            self.send(DETACH, [Value::uint(handle), Value::Bool(true), why.value()]);
        }
    }
}
