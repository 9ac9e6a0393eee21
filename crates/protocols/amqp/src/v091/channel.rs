//! One channel: it publishes, confirms, delivers and settles without waiting in between.
//!
//! Any other method first waits for the channel's earlier messages and acknowledgements. Programs publish without confirms,
//! and look at once. But it does not wait for messages that a full disk holds back, because consumers make room.

mod consuming;
mod declaring;
mod mode;
mod probe;
mod publishing;
mod streams;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use broker::topology::Limit;
use bytes::Bytes;
use listeners::{Load, Mailbox};

use self::mode::Mode;
use self::probe::{Probe, Settings};
use super::codec::{
    self, CHANNEL_CLOSE_OK, CHANNEL_OPEN, Field, Id, Method, PUBLISH, put_close, put_method,
};
use super::exception::{Code, Exception};
use super::terms::ConnectionSetup;
use crate::session::publisher::Publisher;
use crate::session::receiver::{Receiver, Subscription};

const CHANNEL_OPEN_OK: Id = (20, 11);
const EXCHANGE_UNBIND: Id = (40, 40);
const EXCHANGE_UNBIND_OK: Id = (40, 51);
const BASIC_ACK: Id = (60, 80);
const BASIC_REJECT: Id = (60, 90);
const BASIC_NACK: Id = (60, 120);

/// What the connection passes to a channel.
pub(super) enum Command {
    Method(Id, Bytes),
    Publish {
        method: Bytes,
        properties: Bytes,
        body: Bytes,
    },
    /// A message is larger than the limit.
    TooLarge {
        size: u64,
        size_max: usize,
    },
    /// The client has sent `channel.close`.
    Close,
    /// The channel ends without an answer.
    End,
}

pub(super) struct Channel {
    setup: Arc<ConnectionSetup>,
    number: u16,
    mailbox: Mailbox<Command>,
    publisher: Publisher,
    /// The memory of the publisher.
    load: Load,
    mode: Mode,
    receiver: Receiver,
    /// The tag of each consumer.
    consumers: BTreeMap<Subscription, Arc<str>>,
    consumers_by_tag: BTreeMap<Arc<str>, Subscription>,
    /// The prefetch count for new consumers.
    prefetch: u16,
    /// The consumer of direct replies, with its address.
    replies: Option<(Subscription, String)>,
    /// An empty name means the queue that was declared last.
    last_queue: Option<Arc<str>>,
    probe: Arc<Probe>,
}

impl Channel {
    pub(super) fn new(
        setup: Arc<ConnectionSetup>,
        number: u16,
        mailbox: Mailbox<Command>,
    ) -> Channel {
        let receiver = Receiver::new(setup.connection.clone(), setup.outlet.clone());
        let settings = Settings { number, ..Settings::default() };
        let probe = Arc::new(Probe { settings: settings.into(), receiver: receiver.observe() });
        setup.connection.client().add_channel(Arc::<Probe>::downgrade(&probe));

        Channel {
            number,
            mailbox,
            publisher: Publisher::new(setup.connection.clone()),
            load: setup.outlet.load(0),
            mode: Mode::Plain,
            receiver,
            probe,
            consumers: BTreeMap::new(),
            consumers_by_tag: BTreeMap::new(),
            prefetch: 0,
            replies: None,
            last_queue: None,
            setup,
        }
    }

    fn send(&self, id: Id, fields: &[Field<'_>]) {
        self.setup.outlet.write(|it| put_method(it, self.number, id, fields));
    }

    /// Answers `channel.open`, unless the user has too many channels.
    async fn open(&self) -> Result<(), Exception> {
        let connection = &self.setup.connection;
        let user = connection.user();
        let exceeded = connection.routing().exceeded(Limit::UserChannels(user.into())).await;
        Code::NOT_ALLOWED.limit(
            exceeded.is_none(),
            format_args!(
                "number of channels opened for user '{user}' has reached the maximum allowed user limit of ({})",
                exceeded.unwrap_or_default()
            ),
        )?;

        self.send(CHANNEL_OPEN_OK, &[Field::Bytes(b"")]);
        Ok(())
    }

    /// Serves the channel until it closes. Fails with an error that closes the connection.
    pub(super) async fn run(mut self) -> Result<(), Exception> {
        Box::pin(self.open()).await.map_err(|it| it.caused_by(CHANNEL_OPEN))?;

        let end = loop {
            match poll_fn(|context| self.poll(context)).await {
                Ok(Command::Method(id, arguments)) => {
                    if let Err(exception) = Box::pin(self.perform(id, &arguments)).await {
                        break Err(exception.caused_by(id));
                    }
                }
                end => break end,
            }
        };
        Box::pin(self.close(end)).await
    }

    /// Stores the published messages, requeues the unsettled ones, and completes the close handshake.
    /// `end` is the last command, or the failure.
    async fn close(mut self, end: Result<Command, Exception>) -> Result<(), Exception> {
        if end.as_ref().is_err_and(Exception::closes_connection) {
            self.setup.outlet.close();
        }

        let stored = self.store_unless_held().await;
        let settled = self.receiver.close().await.map_err(Exception::from);
        let stored = if stored.is_ok() { self.store_all().await } else { stored };

        let end = end.and_then(|command| match stored.and(settled) {
            Ok(()) => Ok(command),
            Err(failure) => Err(Code::CONNECTION_FORCED.because(failure.text)),
        });
        let mut last = match end {
            Ok(last) => Some(last),
            Err(exception) if exception.closes_connection() => return Err(exception),
            Err(exception) => {
                self.setup.outlet.write(|it| put_close(it, self.number, &exception));
                None
            }
        };

        // After the broker's `channel.close`, commands are ignored until the client closes too.
        self.mode = Mode::Plain;
        loop {
            match last {
                Some(Command::Close) => break self.send(CHANNEL_CLOSE_OK, &[]),
                Some(Command::End) => break,
                _ => last = Some(poll_fn(|context| self.mailbox.poll(context)).await),
            }
        }
        Ok(())
    }

    /// Publishes, settles, confirms and delivers. Returns the first command that cannot be done without waiting.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Command, Exception>> {
        while !self.publisher.is_full()
            && let Poll::Ready(command) = self.mailbox.poll(context)
        {
            match command {
                Command::Publish { method, properties, body } => self
                    .take_message(method, properties, body)
                    .map_err(|it| it.caused_by(PUBLISH))?,
                Command::TooLarge { size, size_max } => {
                    let text = format_args!(
                        "message size {size} is larger than configured max size {size_max}"
                    );
                    broker::refusals::note("amqp", &"a body is larger than amqp.max.message.bytes");
                    return Poll::Ready(Err(Code::PRECONDITION_FAILED
                        .because(text)
                        .caused_by(PUBLISH)));
                }
                Command::Method(id @ (BASIC_ACK | BASIC_REJECT | BASIC_NACK), arguments) => {
                    codec::method(id, &arguments)
                        .and_then(|(method, _)| self.settle(&method))
                        .map_err(|it| it.caused_by(id))?;
                }
                command => return Poll::Ready(Ok(command)),
            }
        }

        let was_full = self.publisher.is_full();
        let _ = self.poll_stored(context)?;
        if was_full && !self.publisher.is_full() {
            context.waker().wake_by_ref();
        }

        self.deliver(context)?;
        Poll::Pending
    }

    /// Performs a method that may have to wait, and answers it.
    async fn perform(&mut self, id: Id, arguments: &[u8]) -> Result<(), Exception> {
        let (method, no_wait) = codec::method(id, arguments)?;
        if !matches!(method, Method::Qos { .. }) {
            self.store_unless_held().await?;

            // A flush looks at every consumer, and a program may start thousands in a row.
            if !matches!(method, Method::Consume { .. }) || self.receiver.has_unflushed() {
                self.receiver.flush().await?;
            }
        }

        let answer = if no_wait { None } else { Some(answer_to(id)) };
        match method {
            Method::AccessRequest => self.answer(answer, &[Field::Short(1)]),
            Method::Flow { is_active } => {
                Code::NOT_IMPLEMENTED.unless(is_active, "active=false")?;
                self.answer(answer, &[Field::Byte(1)]);
            }
            Method::SelectConfirms
            | Method::SelectTransactions
            | Method::Commit
            | Method::Rollback => {
                self.change_mode(&method).await?;
                self.show_settings();
                self.answer(answer, &[]);
            }
            Method::Qos { .. }
            | Method::Consume { .. }
            | Method::Cancel { .. }
            | Method::Get { .. }
            | Method::Recover { .. } => {
                self.consume(method, answer).await?;
            }
            _ => self.declare(method, answer).await?,
        }
        Ok(())
    }

    /// Copies the channel's settings to where monitoring reads them.
    fn show_settings(&self) {
        *self.probe.settings.lock() = Settings {
            number: self.number,
            prefetch: self.prefetch,
            confirms: matches!(self.mode, Mode::Confirms { .. }),
            is_transactional: matches!(self.mode, Mode::Transactions(_)),
        };
    }

    /// Sends the answer to a method. `id` is `None` if the client has set `no-wait`.
    fn answer(&self, id: Option<Id>, fields: &[Field<'_>]) {
        if let Some(id) = id {
            self.send(id, fields);
        }
    }

    /// Resolves an empty queue name to the queue that was declared last.
    fn queue_named(&self, name: &str) -> Result<Arc<str>, Exception> {
        match name {
            "" => self
                .last_queue
                .clone()
                .ok_or_else(|| Code::NOT_FOUND.because("no previously declared queue")),
            name => Ok(name.into()),
        }
    }
}

/// The method that answers a request. It has the next number in its class, except for `exchange.unbind`.
fn answer_to(request: Id) -> Id {
    let (class, method) = request;
    if request == EXCHANGE_UNBIND { EXCHANGE_UNBIND_OK } else { (class, method + 1) }
}
