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
use super::terms::Terms;
use crate::session::publisher::Publisher;
use crate::session::receiver::{Receiver, Subscription};

pub(super) enum Command {
    Method(Id, Bytes),
    Publish {
        method: Bytes,
        properties: Bytes,
        body: Bytes,
    },
    /// A message of this size is above this limit.
    TooLarge(u64, usize),
    /// The client has sent `channel.close`.
    Close,
    /// The channel ends without an answer.
    End,
}

pub(super) struct Channel {
    terms: Arc<Terms>,
    number: u16,
    mailbox: Mailbox<Command>,
    publisher: Publisher,
    /// The memory of the publisher.
    load: Load,
    mode: Mode,
    receiver: Receiver,
    /// The tag of each consumer.
    consumers: BTreeMap<Subscription, Box<str>>,
    /// For new consumers.
    prefetch: u16,
    /// The consumer of direct replies, with its address.
    replies: Option<(Subscription, String)>,
    /// An empty name means the queue that was declared last.
    last_queue: Option<Arc<str>>,
    probe: Arc<Probe>,
}

impl Channel {
    pub(super) fn new(terms: Arc<Terms>, number: u16, mailbox: Mailbox<Command>) -> Channel {
        let receiver = Receiver::new(terms.connection.clone(), terms.outlet.clone());
        let settings = Settings { number, ..Settings::default() };
        let probe = Arc::new(Probe { settings: settings.into(), receiver: receiver.observe() });
        terms.connection.client().add_channel(Arc::<Probe>::downgrade(&probe));

        Channel {
            number,
            mailbox,
            publisher: Publisher::new(terms.connection.clone()),
            load: terms.outlet.load(0),
            mode: Mode::Plain,
            receiver,
            probe,
            consumers: BTreeMap::new(),
            prefetch: 0,
            replies: None,
            last_queue: None,
            terms,
        }
    }

    fn send(&self, id: Id, fields: &[Field<'_>]) {
        self.terms.outlet.write(|it| put_method(it, self.number, id, fields));
    }

    /// Answers `channel.open`, unless the user has too many channels.
    async fn open(&self) -> Result<(), Exception> {
        let connection = &self.terms.connection;
        let user = connection.user();
        let exceeded = connection.routing().exceeded(Limit::UserChannels(user.into())).await;
        Code::NOT_ALLOWED.limit(
            exceeded.is_none(),
            format_args!(
                "number of channels opened for user '{user}' has reached the maximum allowed user limit of ({})",
                exceeded.unwrap_or_default()
            ),
        )?;

        self.send((20, 11), &[Field::Bytes(b"")]);
        Ok(())
    }

    /// Fails with an error that closes the connection.
    pub(super) async fn run(mut self) -> Result<(), Exception> {
        Box::pin(self.open()).await.map_err(|it| it.caused_by(CHANNEL_OPEN))?;

        let end = loop {
            match poll_fn(|context| self.poll(context)).await {
                Ok(Command::Method(id, arguments)) => {
                    match Box::pin(self.perform(id, &arguments)).await {
                        Ok(()) => {}
                        Err(exception) => break Err(exception.caused_by(id)),
                    }
                }
                end => break end,
            }
        };
        Box::pin(self.close(end)).await
    }

    async fn close(mut self, end: Result<Command, Exception>) -> Result<(), Exception> {
        if end.as_ref().is_err_and(Exception::closes_connection) {
            self.terms.outlet.close();
        }

        let stored = self.store_unless_held().await;
        let settled = self.receiver.close().await.map_err(Exception::from);
        let stored = if stored.is_ok() { self.store_all().await } else { stored };
        let mut last = match end.and_then(|it| {
            stored.and(settled).map(|()| it).map_err(|it| Code::CONNECTION_FORCED.because(it.text))
        }) {
            Ok(last) => Some(last),
            Err(exception) if exception.closes_connection() => return Err(exception),
            Err(exception) => {
                self.terms.outlet.write(|it| put_close(it, self.number, &exception));
                None
            }
        };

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

    /// Returns a command that has to wait for something.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Command, Exception>> {
        while !self.publisher.is_full()
            && let Poll::Ready(command) = self.mailbox.poll(context)
        {
            match command {
                Command::Publish { method, properties, body } => self
                    .take_message(method, properties, body)
                    .map_err(|it| it.caused_by(PUBLISH))?,
                Command::TooLarge(size, most) => {
                    let text = format_args!(
                        "message size {size} is larger than configured max size {most}"
                    );
                    broker::refusals::note("amqp", &"a body is larger than amqp.max.message.bytes");
                    return Poll::Ready(Err(Code::PRECONDITION_FAILED
                        .because(text)
                        .caused_by(PUBLISH)));
                }
                Command::Method(id @ (60, 80 | 90 | 120), arguments) => {
                    codec::method(id, &arguments)
                        .and_then(|it| self.settle(&it.0))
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

    async fn perform(&mut self, id: Id, arguments: &[u8]) -> Result<(), Exception> {
        let (method, no_wait) = codec::method(id, arguments)?;
        if !matches!(method, Method::Qos { .. }) {
            self.store_unless_held().await?;
            self.receiver.flush().await?;
        }

        // The answer of exchange.unbind is out of line.
        let answer = (!no_wait).then_some(if id == (40, 40) { (40, 51) } else { (id.0, id.1 + 1) });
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

    fn show_settings(&self) {
        *self.probe.settings.lock() = Settings {
            number: self.number,
            prefetch: self.prefetch,
            confirms: matches!(self.mode, Mode::Confirms { .. }),
            is_transactional: matches!(self.mode, Mode::Transactions(_)),
        };
    }

    fn answer(&self, id: Option<Id>, fields: &[Field<'_>]) {
        id.into_iter().for_each(|id| self.send(id, fields));
    }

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
