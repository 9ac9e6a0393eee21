//! One channel: it publishes, confirms, delivers and settles without waiting in between.
//!
//! Any other method first waits for the channel's earlier messages and acknowledgements. Programs
//! publish without confirms, and look at once. But it does not wait for messages that a full disk
//! holds back, because consumers free disk space.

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
use listeners::{Mailbox, RequestMemory};

use self::mode::ChannelMode;
use self::probe::{ChannelSettings, ChannelStatsProbe};
use super::codec::{
    self, BASIC_PUBLISH, CHANNEL_CLOSE_OK, CHANNEL_OPEN, Field, Method, MethodId, put_close,
    put_method,
};
use super::exception::{Exception, ReplyCode};
use super::setup::ConnectionSetup;
use crate::session::publisher::Publisher;
use crate::session::receiver::{Receiver, SubscriptionId};

const CHANNEL_OPEN_OK: MethodId = (20, 11);
const EXCHANGE_UNBIND: MethodId = (40, 40);
const EXCHANGE_UNBIND_OK: MethodId = (40, 51);
const BASIC_ACK: MethodId = (60, 80);
const BASIC_REJECT: MethodId = (60, 90);
const BASIC_NACK: MethodId = (60, 120);

/// What the connection passes to a channel.
pub(super) enum Command {
    Method(MethodId, Bytes),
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
    /// The channel ends without a response.
    End,
}

pub(super) struct Channel {
    setup: Arc<ConnectionSetup>,
    channel_number: u16,
    mailbox: Mailbox<Command>,
    publisher: Publisher,
    /// The memory of the publisher.
    publisher_memory: RequestMemory,
    mode: ChannelMode,
    receiver: Receiver,
    /// The tag of each consumer.
    tags_by_subscription: BTreeMap<SubscriptionId, Arc<str>>,
    subscriptions_by_tag: BTreeMap<Arc<str>, SubscriptionId>,
    /// The prefetch count for new consumers.
    prefetch: u16,
    /// The consumer of direct replies, with its address.
    reply_consumer: Option<(SubscriptionId, String)>,
    /// An empty name means the queue that was declared last.
    last_queue: Option<Arc<str>>,
    probe: Arc<ChannelStatsProbe>,
}

impl Channel {
    /// Creates an AMQP channel, and registers it with its connection for monitoring.
    pub(super) fn new(
        setup: Arc<ConnectionSetup>,
        channel_number: u16,
        mailbox: Mailbox<Command>,
    ) -> Channel {
        let receiver = Receiver::new(setup.connection.clone(), setup.writer.clone());
        let settings = ChannelSettings {
            channel_number,
            ..ChannelSettings::default()
        };
        let probe = Arc::new(ChannelStatsProbe {
            settings: settings.into(),
            receiver_stats: receiver.stats_reader(),
        });
        setup
            .connection
            .client()
            .add_channel(Arc::<ChannelStatsProbe>::downgrade(&probe));

        Channel {
            channel_number,
            mailbox,
            publisher: Publisher::new(setup.connection.clone()),
            publisher_memory: setup.writer.track_request_memory(0),
            mode: ChannelMode::Plain,
            receiver,
            probe,
            tags_by_subscription: BTreeMap::new(),
            subscriptions_by_tag: BTreeMap::new(),
            prefetch: 0,
            reply_consumer: None,
            last_queue: None,
            setup,
        }
    }

    fn send_method(&self, id: MethodId, fields: &[Field<'_>]) {
        self.setup
            .writer
            .write(|output| put_method(output, self.channel_number, id, fields));
    }

    /// Responds to `channel.open`, unless the user has too many channels in the cluster.
    async fn open(&self) -> Result<(), Exception> {
        let connection = &self.setup.connection;
        let user = connection.user();
        let exceeded_max = connection
            .queue_manager()
            .exceeded_limit(Limit::UserChannels(user.into()))
            .await;
        ReplyCode::NOT_ALLOWED.ensure_within_limit(
            exceeded_max.is_none(),
            format_args!(
                "number of channels opened for user '{user}' has reached the maximum allowed user limit of ({})",
                exceeded_max.unwrap_or_default()
            ),
        )?;

        self.send_method(CHANNEL_OPEN_OK, &[Field::Bytes(b"")]);
        Ok(())
    }

    /// Serves the channel until it closes. Fails with an error that closes the connection.
    pub(super) async fn run(mut self) -> Result<(), Exception> {
        Box::pin(self.open())
            .await
            .map_err(|exception| exception.caused_by(CHANNEL_OPEN))?;

        let end = loop {
            match poll_fn(|context| self.poll(context)).await {
                Ok(Command::Method(id, arguments)) => {
                    if let Err(exception) = Box::pin(self.handle_method(id, &arguments)).await {
                        break Err(exception.caused_by(id));
                    }
                }
                end => break end,
            }
        };
        Box::pin(self.close(end)).await
    }

    /// Stores the published messages, requeues the unsettled ones, and completes the close
    /// handshake. `end` is the last command, or the exception. Fails if the whole connection has to
    /// close.
    async fn close(mut self, end: Result<Command, Exception>) -> Result<(), Exception> {
        if end.as_ref().is_err_and(Exception::closes_connection) {
            self.setup.writer.close();
        }

        // Messages that wait for disk space must not keep the unsettled ones from other consumers.
        let store_result = self.flush_unless_disk_full().await;
        let settle_result = self.receiver.close().await.map_err(Exception::from);
        let store_result = if store_result.is_ok() {
            self.flush_messages().await
        } else {
            store_result
        };

        let end = end.and_then(|command| match store_result.and(settle_result) {
            Ok(()) => Ok(command),
            Err(failure) => Err(ReplyCode::CONNECTION_FORCED.exception(failure.text)),
        });
        let mut last_command = match end {
            Ok(last_command) => Some(last_command),
            Err(exception) if exception.closes_connection() => return Err(exception),
            Err(exception) => {
                self.setup
                    .writer
                    .write(|output| put_close(output, self.channel_number, &exception));
                None
            }
        };

        // After the broker's `channel.close`, commands are ignored until the client closes too.
        // This drops an open transaction with its memory.
        self.mode = ChannelMode::Plain;
        loop {
            match last_command {
                Some(Command::Close) => break self.send_method(CHANNEL_CLOSE_OK, &[]),
                Some(Command::End) => break,
                _ => last_command = Some(poll_fn(|context| self.mailbox.poll(context)).await),
            }
        }
        Ok(())
    }

    /// Publishes, settles, confirms and delivers. Returns the first command from the mailbox that
    /// cannot be done without waiting.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Command, Exception>> {
        while !self.publisher.is_full()
            && let Poll::Ready(command) = self.mailbox.poll(context)
        {
            match command {
                Command::Publish {
                    method,
                    properties,
                    body,
                } => self
                    .handle_publish(method, properties, body)
                    .map_err(|exception| exception.caused_by(BASIC_PUBLISH))?,
                Command::TooLarge { size, size_max } => {
                    let text = format_args!(
                        "message size {size} is larger than configured max size {size_max}"
                    );
                    broker::refusals::record_limit_hit(
                        "amqp",
                        &"a body is larger than amqp.max.message.bytes",
                    );
                    return Poll::Ready(Err(ReplyCode::PRECONDITION_FAILED
                        .exception(text)
                        .caused_by(BASIC_PUBLISH)));
                }
                Command::Method(id @ (BASIC_ACK | BASIC_REJECT | BASIC_NACK), arguments) => {
                    codec::decode_method(id, &arguments)
                        .and_then(|(method, _)| self.handle_settlement(&method))
                        .map_err(|exception| exception.caused_by(id))?;
                }
                command => return Poll::Ready(Ok(command)),
            }
        }

        let was_full = self.publisher.is_full();
        let _ = self.poll_stored(context)?;
        // The mailbox was not polled above, so nothing else would wake this task for its commands.
        if was_full && !self.publisher.is_full() {
            context.waker().wake_by_ref();
        }

        self.write_deliveries(context)?;
        Poll::Pending
    }

    /// Performs an AMQP method that may have to wait, and responds to it. The channel's earlier
    /// messages and acknowledgements take effect first, so that the method sees them.
    async fn handle_method(&mut self, id: MethodId, arguments: &[u8]) -> Result<(), Exception> {
        let (method, no_wait) = codec::decode_method(id, arguments)?;
        if !matches!(method, Method::Qos { .. }) {
            self.flush_unless_disk_full().await?;

            // A flush looks at every consumer, and a program may start thousands in a row.
            if !matches!(method, Method::Consume { .. }) || self.receiver.has_unflushed() {
                self.receiver.flush().await?;
            }
        }

        let response_id = if no_wait {
            None
        } else {
            Some(response_id_for(id))
        };
        match method {
            Method::AccessRequest => self.respond(response_id, &[Field::Short(1)]),
            Method::Flow { is_active } => {
                ReplyCode::NOT_IMPLEMENTED.ensure(is_active, "active=false")?;
                self.respond(response_id, &[Field::Byte(1)]);
            }
            Method::SelectConfirms
            | Method::SelectTransactions
            | Method::Commit
            | Method::Rollback => {
                self.change_mode(&method).await?;
                self.update_probe();
                self.respond(response_id, &[]);
            }
            Method::Qos { .. }
            | Method::Consume { .. }
            | Method::Cancel { .. }
            | Method::Get { .. }
            | Method::Recover { .. } => {
                self.handle_consumer_method(method, response_id).await?;
            }
            _ => self.handle_topology_method(method, response_id).await?,
        }
        Ok(())
    }

    /// Copies the channel's settings to where monitoring reads them.
    fn update_probe(&self) {
        *self.probe.settings.lock() = ChannelSettings {
            channel_number: self.channel_number,
            prefetch: self.prefetch,
            has_confirms: matches!(self.mode, ChannelMode::Confirms { .. }),
            is_transactional: matches!(self.mode, ChannelMode::Transactions(_)),
        };
    }

    /// Sends the response to a method. `id` is `None` if the client has set `no-wait`.
    fn respond(&self, id: Option<MethodId>, fields: &[Field<'_>]) {
        if let Some(id) = id {
            self.send_method(id, fields);
        }
    }

    /// Resolves an empty queue name to the queue that was declared last.
    fn resolve_queue_name(&self, name: &str) -> Result<Arc<str>, Exception> {
        match name {
            "" => self
                .last_queue
                .clone()
                .ok_or_else(|| ReplyCode::NOT_FOUND.exception("no previously declared queue")),
            name => Ok(name.into()),
        }
    }
}

/// Returns the id of the method that responds to a request. It has the next number in its class,
/// except for `exchange.unbind`.
fn response_id_for(request: MethodId) -> MethodId {
    let (class, method) = request;
    if request == EXCHANGE_UNBIND {
        EXCHANGE_UNBIND_OK
    } else {
        (class, method + 1)
    }
}
