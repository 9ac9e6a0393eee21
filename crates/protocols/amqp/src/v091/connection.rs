//! An open connection: it joins frames to commands, and passes them to their channels.
//!
//! Commands take effect in the order of their channel, also if the socket closes right after them.

use std::collections::HashMap;
use std::sync::Arc;
use std::task::{Context, Poll};

use broker::security::Logout;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use gateway::Kind;
use listeners::{Duplex, Input, Mailbox, Protocol};

use super::channel::{Channel, Command};
use super::codec::{
    self, CHANNEL_CLOSE, CHANNEL_CLOSE_OK, CHANNEL_OPEN, CONNECTION_CLOSE, CONNECTION_CLOSE_OK,
    Field, Frame, PUBLISH, UPDATE_SECRET, UPDATE_SECRET_OK, put_close, put_method,
};
use super::exception::{Code, Exception};
use super::terms::ConnectionSetup;
use crate::limits::{CLOSING_TIME, INCOMPLETE_BYTES_MAX};
use crate::session::connection::ForcedClose;

const CONNECTION_BLOCKED: codec::Id = (10, 60);
const CONNECTION_UNBLOCKED: codec::Id = (10, 61);

const EXPECTED_HEADER: &str =
    "expected content header for class 60, got non content header frame instead";
const EXPECTED_BODY: &str = "expected content body, got non content body frame instead";

pub(super) struct ClientConnection {
    setup: Arc<ConnectionSetup>,
    open_channels: HashMap<u16, OpenChannel>,
    /// The futures of the channels. An error of one closes the connection.
    channels: FuturesUnordered<BoxFuture<'static, Result<(), Exception>>>,
    forced_close: BoxFuture<'static, ForcedClose>,
    logout: Logout,
    /// Checks the token of `update-secret`.
    renewal: Option<BoxFuture<'static, Option<Logout>>>,
    incomplete: IncompleteBytes,
    /// The connection's socket is not being read.
    is_unread: bool,
    /// The client was told that it is blocked.
    is_blocked: bool,
}

/// The bytes of the messages whose bodies are still arriving, over all channels.
#[derive(Clone, Copy, Default)]
struct IncompleteBytes {
    arrived: usize,
    /// What their content headers have announced, including what has arrived.
    announced: usize,
}

/// The connection's end of a channel.
struct OpenChannel {
    mailbox: Mailbox<Command>,
    content: Content,
}

/// What has arrived of the message that a channel publishes.
enum Content {
    None,
    Method(Bytes),
    Body {
        method: Bytes,
        properties: Bytes,
        size: usize,
        body: Vec<u8>,
    },
    /// So many bytes of a message that is too large are still to come.
    Refused(u64),
}

pub(super) enum End {
    /// The client has sent `connection.close`.
    Asked,
    Failed(Exception),
}

impl From<Exception> for End {
    fn from(exception: Exception) -> End {
        End::Failed(exception)
    }
}

fn unexpected(text: &str) -> Exception {
    Code::UNEXPECTED_FRAME.because(text)
}

impl ClientConnection {
    pub(super) fn new(setup: ConnectionSetup) -> ClientConnection {
        let forced_close = setup.connection.forced_close().boxed();
        ClientConnection {
            logout: setup.connection.agent().logout(),
            setup: Arc::new(setup),
            open_channels: HashMap::new(),
            channels: FuturesUnordered::new(),
            forced_close,
            renewal: None,
            incomplete: IncompleteBytes::default(),
            is_unread: false,
            is_blocked: false,
        }
    }

    pub(super) async fn run(mut self, mut duplex: Duplex) {
        let gateway = self.setup.connection.agent().gateway().clone();
        duplex
            .input
            .charge_to(gateway.budget().payer(self.setup.connection.agent().caller(), "amqp"));
        let end = duplex.run(gateway.budget(), &mut self).await;
        Box::pin(self.close(duplex, end)).await;
    }

    /// Waits until the channels have finished their commands, sends `close` or `close-ok`, and closes the socket.
    /// `end` is `None` if the socket has ended.
    async fn close(mut self, mut duplex: Duplex, mut end: Option<End>) {
        let ConnectionSetup { connection, outlet, .. } = &*self.setup;
        for (_, channel) in self.open_channels.drain() {
            channel.mailbox.push(Command::End, outlet, 0);
        }

        let finishing = async {
            while let Some(outcome) = self.channels.next().await {
                if let (Err(exception), Some(End::Asked)) = (outcome, &end) {
                    end = Some(exception.into());
                }
            }
            connection.close().await;
        };

        // A node without its cluster cannot store anything, so the channels get only a moment to finish.
        let wait_max =
            connection.agent().gateway().obstacle().map_or(CLOSING_TIME, |_| CLOSING_TIME / 100);
        let is_done = duplex.finish(connection.finish(wait_max, finishing)).await.is_some();
        let is_clean = is_done && matches!(end, Some(End::Asked));
        outlet.write(|output| match end {
            Some(End::Asked) if is_done => put_method(output, 0, CONNECTION_CLOSE_OK, &[]),
            Some(End::Failed(exception)) => {
                tracing::debug!(reason = exception.text, "AMQP connection ends");
                put_close(output, 0, &exception);
            }
            Some(End::Asked) | None => {}
        });

        // The node may be waiting for its connections to end.
        duplex.finish(async {}).await;
        drop(self);
        // The receiver of `close-ok` closes the socket.
        if is_clean {
            duplex.wait_for_peer().await;
        }
        duplex.close().await;
    }

    /// Handles `connection.update-secret`. A new token of the same user prolongs the login. Other logins do not expire, and RabbitMQ does
    /// not check their new secrets.
    fn update_secret(&mut self, secret: &[u8]) {
        let Some(entrance) = self.setup.bearer else {
            return self.setup.outlet.write(|it| put_method(it, 0, UPDATE_SECRET_OK, &[]));
        };
        let agent = self.setup.connection.agent().clone();
        let token = String::from_utf8_lossy(secret).into_owned();
        self.renewal = Some(Box::pin(async move {
            let guard = agent.gateway().guard();
            let caller = guard.log_in_bearer(&token, entrance).await.ok()?;
            (caller.principal() == agent.caller().principal()).then(|| Logout::of(guard, &caller))
        }));
    }

    /// Takes a method for a channel that is not open, which has to be `channel.open`.
    fn open_channel(&mut self, number: u16, id: codec::Id) -> Result<(), Exception> {
        // Both sides have closed the channel at once.
        if id == CHANNEL_CLOSE_OK {
            return Ok(());
        }
        Code::CHANNEL_ERROR.unless(id == CHANNEL_OPEN, "expected 'channel.open'")?;

        // A channel that closes counts until its work is done.
        let count = self.channels.len();
        let max = self.setup.channels_max;
        let has_room = number <= max && count < 2 * usize::from(max);
        Code::NOT_ALLOWED.limit(
            has_room,
            format_args!(
                "number of channels opened ({count}) has reached the negotiated channel_max ({max})"
            ),
        )?;

        let mailbox = Mailbox::default();
        let channel = Channel::new(self.setup.clone(), number, mailbox.clone());
        self.channels.push(channel.run().boxed());
        self.open_channels.insert(number, OpenChannel { mailbox, content: Content::None });
        Ok(())
    }

    /// Passes a method frame to its channel. `basic.publish` waits here for its content.
    fn take_method(
        &mut self,
        number: u16,
        id: codec::Id,
        arguments: Bytes,
    ) -> Result<(), Exception> {
        let outlet = &self.setup.outlet;
        let Some(channel) = self.open_channels.get_mut(&number) else {
            return self.open_channel(number, id);
        };

        match (&channel.content, id) {
            (Content::Method(_), _) => return Err(unexpected(EXPECTED_HEADER)),
            (Content::Body { .. } | Content::Refused(_), _) => {
                return Err(unexpected(EXPECTED_BODY));
            }
            (Content::None, CHANNEL_OPEN) => {
                return Err(Code::CHANNEL_ERROR.because("second 'channel.open' seen"));
            }
            (Content::None, PUBLISH) => channel.content = Content::Method(arguments),
            (Content::None, CHANNEL_CLOSE | CHANNEL_CLOSE_OK) => {
                let command = if id == CHANNEL_CLOSE { Command::Close } else { Command::End };
                channel.mailbox.push(command, outlet, 0);
                self.open_channels.remove(&number);
            }
            (Content::None, _) => {
                let bytes = arguments.len();
                channel.mailbox.push(Command::Method(id, arguments), outlet, bytes);
            }
        }
        Ok(())
    }

    /// Adds a content header or a body frame to a channel's message, and passes the message on once it is complete.
    fn take_content(&mut self, number: u16, frame: Frame) -> Result<(), Exception> {
        let channel = self
            .open_channels
            .get_mut(&number)
            .ok_or_else(|| Code::CHANNEL_ERROR.because("expected 'channel.open'"))?;
        let outlet = &self.setup.outlet;
        let IncompleteBytes { arrived, announced } = &mut self.incomplete;
        let publish = |method: Bytes, properties: Bytes, body: Bytes| {
            let bytes = method.len() + properties.len() + body.len();
            channel.mailbox.push(Command::Publish { method, properties, body }, outlet, bytes);
            Content::None
        };

        channel.content = match (std::mem::replace(&mut channel.content, Content::None), frame) {
            (Content::Method(method), Frame::Header(0, properties)) => {
                publish(method, properties, Bytes::new())
            }
            (Content::Method(method), Frame::Header(size, properties)) => {
                let max = self.setup.connection.agent().gateway().config().amqp.message_bytes_max;
                match usize::try_from(size).ok().filter(|it| *it <= max) {
                    Some(size) => {
                        *arrived += properties.len();
                        *announced = *announced + size + properties.len();
                        Code::RESOURCE_ERROR.limit(
                            *announced <= INCOMPLETE_BYTES_MAX,
                            "the channels have begun too many large messages at once",
                        )?;
                        Content::Body { method, properties, size, body: Vec::new() }
                    }
                    None => {
                        channel.mailbox.push(Command::TooLarge { size, size_max: max }, outlet, 0);
                        Content::Refused(size)
                    }
                }
            }
            (Content::Body { method, properties, size, mut body }, Frame::Body(part)) => {
                Code::FRAME_ERROR.unless(
                    body.len() + part.len() <= size,
                    "the body is longer than its header has announced",
                )?;
                *arrived += part.len();

                // A body that comes in one frame is not copied.
                let is_single_frame = part.len() == size;
                if !is_single_frame {
                    body.extend_from_slice(&part);
                }

                let is_complete = is_single_frame || body.len() == size;
                if is_complete {
                    *arrived = *arrived - size - properties.len();
                    *announced = *announced - size - properties.len();
                    publish(method, properties, if is_single_frame { part } else { body.into() })
                } else {
                    Content::Body { method, properties, size, body }
                }
            }
            (Content::Refused(left), Frame::Body(part)) => {
                match left.saturating_sub(part.len() as u64) {
                    0 => Content::None,
                    left => Content::Refused(left),
                }
            }
            (Content::None, _) => {
                return Err(unexpected("expected method frame, got non method frame instead"));
            }
            (Content::Method(_), _) => return Err(unexpected(EXPECTED_HEADER)),
            _ => return Err(unexpected(EXPECTED_BODY)),
        };
        Ok(())
    }
}

impl Protocol for ClientConnection {
    type End = End;
    const NAME: &'static str = "amqp";

    fn check_login(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        Ok(Code::CONNECTION_FORCED
            .unless(self.logout.poll(context).is_pending(), "the authentication has ended")?)
    }

    fn take(&mut self, input: &mut Input) -> Result<bool, End> {
        let Some(len) = codec::frame_len(input.bytes()) else {
            return Ok(false);
        };

        let max = self.setup.frame_bytes_max;
        // Some clients do not count the bytes around the payload.
        Code::FRAME_ERROR.limit(
            len <= max + codec::OVERHEAD,
            format_args!("{{frame_too_large,{},{max}}}", len - codec::OVERHEAD),
        )?;

        let Some(bytes) = input.take(len) else { return Ok(false) };
        match codec::frame(&bytes)? {
            (0, Frame::Heartbeat) => {}
            (0, Frame::Method(CONNECTION_CLOSE, _)) => return Err(End::Asked),
            (0, Frame::Method(UPDATE_SECRET, arguments)) if self.renewal.is_none() => {
                self.update_secret(fields::Reader(&arguments).long().map_err(Exception::from)?);
            }
            (0, Frame::Method(id, _)) => {
                return Err(Code::CHANNEL_ERROR
                    .because("unexpected method in connection state running")
                    .caused_by(id)
                    .into());
            }
            (0, _) | (_, Frame::Heartbeat) => {
                return Err(unexpected("the frame is on the wrong channel").into());
            }
            (number, Frame::Method(id, arguments)) => {
                self.take_method(number, id, arguments).map_err(|it| it.caused_by(id))?;
            }
            (number, content) => self.take_content(number, content)?,
        }
        Ok(true)
    }

    fn incomplete(&self, input: &Input) -> (usize, usize) {
        let IncompleteBytes { arrived, announced } = self.incomplete;
        (arrived, announced - arrived + codec::frame_len(input.bytes()).unwrap_or(0))
    }

    fn work(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        if let Poll::Ready(why) = self.forced_close.poll_unpin(context) {
            let why = match why {
                ForcedClose::NodeStops => "broker forced connection closure with reason 'shutdown'",
                ForcedClose::ClusterLost => "the node has lost its cluster",
                ForcedClose::Operator => "Closed via management plugin",
            };
            return Err(Code::CONNECTION_FORCED.because(why).into());
        }

        if let Some(Poll::Ready(renewed)) = self.renewal.as_mut().map(|it| it.poll_unpin(context)) {
            let refusal =
                || Code::NOT_ALLOWED.because("New secret was refused").caused_by(UPDATE_SECRET);
            self.logout = renewed.ok_or_else(refusal)?;
            self.renewal = None;
            self.setup.outlet.write(|it| put_method(it, 0, UPDATE_SECRET_OK, &[]));
            self.check_login(context)?;
        }

        while let Poll::Ready(Some(outcome)) = self.channels.poll_next_unpin(context) {
            outcome?;
        }

        self.set_blocked(self.is_unread);
        Ok(())
    }

    fn set_blocked(&mut self, is_unread: bool) {
        let is_held = self.setup.connection.flow().is_held();
        let is_blocked = is_unread || is_held;
        self.is_unread = is_unread;
        if std::mem::replace(&mut self.is_blocked, is_blocked) == is_blocked {
            return;
        }

        let why =
            if is_held { "low on disk" } else { "low on memory, or a queue cannot store messages" };
        self.setup.outlet.write(|output| {
            if !self.setup.knows_blocked {
                return;
            }
            if is_blocked {
                put_method(output, 0, CONNECTION_BLOCKED, &[Field::Text(why)]);
            } else {
                put_method(output, 0, CONNECTION_UNBLOCKED, &[]);
            }
        });
    }
}

impl From<gateway::Error> for Exception {
    fn from(error: gateway::Error) -> Exception {
        error.note_limit("amqp");
        match error.kind {
            Kind::Denied => Code::ACCESS_REFUSED,
            Kind::NotFound | Kind::NoTopic => Code::NOT_FOUND,
            Kind::NotHeld => Code::RESOURCE_LOCKED,
            Kind::Invalid | Kind::BadFilter | Kind::BadTime | Kind::Conflict | Kind::TooLarge => {
                Code::PRECONDITION_FAILED
            }
            Kind::Busy => Code::RESOURCE_ERROR,
            // Clients answer this by connecting again, perhaps to another node.
            Kind::Unavailable | Kind::TimedOut | Kind::Failed | Kind::Unsupported => {
                Code::CONNECTION_FORCED
            }
            Kind::BadGroup
            | Kind::Ended
            | Kind::OutOfRange
            | Kind::NoOffset
            | Kind::OutOfSequence => Code::CONNECTION_FORCED,
        }
        .because(error.message)
    }
}
