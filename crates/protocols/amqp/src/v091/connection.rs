//! An open connection: it joins frames to commands, and passes them to their channels.
//!
//! Commands take effect in the order of their channel, also if the socket closes right after them.

use std::collections::HashMap;
use std::sync::Arc;
use std::task::{Context, Poll};

use broker::security::LogoutWatcher;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use gateway::Kind;
use listeners::{DuplexConnection, DuplexProtocol, InputBuffer, Mailbox};

use super::channel::{Channel, Command};
use super::codec::{
    self, BASIC_PUBLISH, CHANNEL_CLOSE, CHANNEL_CLOSE_OK, CHANNEL_OPEN, CONNECTION_CLOSE,
    CONNECTION_CLOSE_OK, Field, Frame, UPDATE_SECRET, UPDATE_SECRET_OK, put_close, put_method,
};
use super::exception::{Exception, ReplyCode};
use super::setup::ConnectionSetup;
use crate::limits::{CLOSING_TIME, INCOMPLETE_BYTES_MAX};
use crate::session::connection::ForcedClose;

const CONNECTION_BLOCKED: codec::MethodId = (10, 60);
const CONNECTION_UNBLOCKED: codec::MethodId = (10, 61);

const EXPECTED_HEADER: &str =
    "expected content header for class 60, got non content header frame instead";
const EXPECTED_BODY: &str = "expected content body, got non content body frame instead";

pub(super) struct ClientConnection {
    setup: Arc<ConnectionSetup>,
    open_channels: HashMap<u16, OpenChannel>,
    /// The futures of the channels. An error of one closes the connection.
    channels: FuturesUnordered<BoxFuture<'static, Result<(), Exception>>>,
    forced_close: BoxFuture<'static, ForcedClose>,
    logout: LogoutWatcher,
    /// Checks the token of `update-secret`.
    token_renewal: Option<BoxFuture<'static, Option<LogoutWatcher>>>,
    incomplete: IncompleteBytes,
    /// The connection's socket is not being read.
    is_reading_paused: bool,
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
    content: PartialPublish,
}

/// What has arrived of the message that a channel publishes.
enum PartialPublish {
    None,
    Method(Bytes),
    Body {
        method: Bytes,
        properties: Bytes,
        size: usize,
        body: Vec<u8>,
    },
    /// So many bytes of a message that is too large are still to come.
    Discarding(u64),
}

pub(super) enum CloseReason {
    /// The client has sent `connection.close`.
    ClientRequested,
    Failed(Exception),
}

impl From<Exception> for CloseReason {
    fn from(exception: Exception) -> CloseReason {
        CloseReason::Failed(exception)
    }
}

fn unexpected_frame(text: &str) -> Exception {
    ReplyCode::UNEXPECTED_FRAME.exception(text)
}

impl ClientConnection {
    /// Creates the state of an AMQP 0-9-1 connection whose handshake is complete.
    pub(super) fn new(setup: ConnectionSetup) -> ClientConnection {
        let forced_close = setup.connection.until_forced_close().boxed();
        ClientConnection {
            logout: setup.connection.agent().watch_logout(),
            setup: Arc::new(setup),
            open_channels: HashMap::new(),
            channels: FuturesUnordered::new(),
            forced_close,
            token_renewal: None,
            incomplete: IncompleteBytes::default(),
            is_reading_paused: false,
            is_blocked: false,
        }
    }

    /// Serves the connection until it ends, and then closes it. Its input buffer is charged to the
    /// memory quota of its user.
    pub(super) async fn run(mut self, mut duplex: DuplexConnection) {
        let gateway = self.setup.connection.agent().gateway().clone();
        duplex.input.charge_to(
            gateway
                .budget()
                .quota_owner(self.setup.connection.agent().caller(), "amqp"),
        );
        let end = duplex.run(gateway.budget(), &mut self).await;
        Box::pin(self.close(duplex, end)).await;
    }

    /// Waits until the channels have finished their commands, sends `close` or `close-ok`, and
    /// closes the socket. `end` is `None` if the socket has ended.
    async fn close(mut self, mut duplex: DuplexConnection, mut end: Option<CloseReason>) {
        let ConnectionSetup {
            connection, writer, ..
        } = &*self.setup;
        for (_, channel) in self.open_channels.drain() {
            channel.mailbox.push(Command::End, writer, 0);
        }

        let finish_channels = async {
            while let Some(outcome) = self.channels.next().await {
                // A failure while finishing turns an orderly close into an error.
                if let (Err(exception), Some(CloseReason::ClientRequested)) = (outcome, &end) {
                    end = Some(exception.into());
                }
            }
            connection.close().await;
        };

        // A node without its cluster cannot store anything, so the channels get only a moment to
        // finish.
        let finish_timeout = connection
            .agent()
            .gateway()
            .unavailable_reason()
            .map_or(CLOSING_TIME, |_| CLOSING_TIME / 100);
        let is_done = duplex
            .finish(connection.run_final_work(finish_timeout, finish_channels))
            .await
            .is_some();
        let is_clean = is_done && matches!(end, Some(CloseReason::ClientRequested));
        writer.write(|output| match end {
            Some(CloseReason::ClientRequested) if is_done => {
                put_method(output, 0, CONNECTION_CLOSE_OK, &[]);
            }
            Some(CloseReason::Failed(exception)) => {
                tracing::debug!(reason = exception.text, "AMQP connection ends");
                put_close(output, 0, &exception);
            }
            Some(CloseReason::ClientRequested) | None => {}
        });

        // The node may be waiting for its connections to end, so this one is dropped before the
        // socket is closed.
        duplex.finish(async {}).await;
        drop(self);
        // The receiver of `close-ok` closes the socket.
        if is_clean {
            duplex.wait_for_peer().await;
        }
        duplex.close().await;
    }

    /// Handles `connection.update-secret`. A new OAuth token of the same user prolongs the
    /// authentication; it is checked in the background. Other credentials do not expire, and
    /// RabbitMQ does not check their new secrets.
    fn update_secret(&mut self, secret: &[u8]) {
        let Some(connection_info) = self.setup.bearer_connection_info else {
            return self
                .setup
                .writer
                .write(|output| put_method(output, 0, UPDATE_SECRET_OK, &[]));
        };
        let agent = self.setup.connection.agent().clone();
        let token = String::from_utf8_lossy(secret).into_owned();
        self.token_renewal = Some(Box::pin(async move {
            let security = agent.gateway().guard();
            let caller = security.log_in_bearer(&token, connection_info).await.ok()?;
            (caller.principal() == agent.caller().principal())
                .then(|| LogoutWatcher::for_caller(security, &caller))
        }));
    }

    /// Handles a method for a channel that is not open, which has to be `channel.open`.
    fn open_channel(&mut self, channel_number: u16, id: codec::MethodId) -> Result<(), Exception> {
        // Both sides have closed the channel at once.
        if id == CHANNEL_CLOSE_OK {
            return Ok(());
        }
        ReplyCode::CHANNEL_ERROR.ensure(id == CHANNEL_OPEN, "expected 'channel.open'")?;

        // A channel that closes counts until its work is done.
        let count = self.channels.len();
        let max = self.setup.channels_max;
        let is_within_limit = channel_number <= max && count < 2 * usize::from(max);
        ReplyCode::NOT_ALLOWED.ensure_within_limit(
            is_within_limit,
            format_args!(
                "number of channels opened ({count}) has reached the negotiated channel_max ({max})"
            ),
        )?;

        let mailbox = Mailbox::default();
        let channel = Channel::new(self.setup.clone(), channel_number, mailbox.clone());
        self.channels.push(channel.run().boxed());
        self.open_channels.insert(
            channel_number,
            OpenChannel {
                mailbox,
                content: PartialPublish::None,
            },
        );
        Ok(())
    }

    /// Passes a method frame to its channel. `basic.publish` waits here for its content.
    fn handle_method_frame(
        &mut self,
        channel_number: u16,
        id: codec::MethodId,
        arguments: Bytes,
    ) -> Result<(), Exception> {
        let writer = &self.setup.writer;
        let Some(channel) = self.open_channels.get_mut(&channel_number) else {
            return self.open_channel(channel_number, id);
        };

        match (&channel.content, id) {
            (PartialPublish::Method(_), _) => return Err(unexpected_frame(EXPECTED_HEADER)),
            (PartialPublish::Body { .. } | PartialPublish::Discarding(_), _) => {
                return Err(unexpected_frame(EXPECTED_BODY));
            }
            (PartialPublish::None, CHANNEL_OPEN) => {
                return Err(ReplyCode::CHANNEL_ERROR.exception("second 'channel.open' seen"));
            }
            (PartialPublish::None, BASIC_PUBLISH) => {
                channel.content = PartialPublish::Method(arguments);
            }
            (PartialPublish::None, CHANNEL_CLOSE | CHANNEL_CLOSE_OK) => {
                let command = if id == CHANNEL_CLOSE {
                    Command::Close
                } else {
                    Command::End
                };
                channel.mailbox.push(command, writer, 0);
                self.open_channels.remove(&channel_number);
            }
            (PartialPublish::None, _) => {
                let bytes = arguments.len();
                channel
                    .mailbox
                    .push(Command::Method(id, arguments), writer, bytes);
            }
        }
        Ok(())
    }

    /// Adds a content header or a body frame to the message that a channel is publishing, and
    /// passes the message on once it is complete. The body of a message that is too large is
    /// discarded.
    fn handle_content_frame(&mut self, channel_number: u16, frame: Frame) -> Result<(), Exception> {
        let channel = self
            .open_channels
            .get_mut(&channel_number)
            .ok_or_else(|| ReplyCode::CHANNEL_ERROR.exception("expected 'channel.open'"))?;
        let writer = &self.setup.writer;
        let IncompleteBytes { arrived, announced } = &mut self.incomplete;
        let publish = |method: Bytes, properties: Bytes, body: Bytes| {
            let bytes = method.len() + properties.len() + body.len();
            channel.mailbox.push(
                Command::Publish {
                    method,
                    properties,
                    body,
                },
                writer,
                bytes,
            );
            PartialPublish::None
        };

        channel.content = match (
            std::mem::replace(&mut channel.content, PartialPublish::None),
            frame,
        ) {
            (PartialPublish::Method(method), Frame::Header(0, properties)) => {
                publish(method, properties, Bytes::new())
            }
            (PartialPublish::Method(method), Frame::Header(size, properties)) => {
                let max = self
                    .setup
                    .connection
                    .agent()
                    .gateway()
                    .config()
                    .amqp
                    .message_bytes_max;
                match usize::try_from(size).ok().filter(|size| *size <= max) {
                    Some(size) => {
                        *arrived += properties.len();
                        *announced = *announced + size + properties.len();
                        ReplyCode::RESOURCE_ERROR.ensure_within_limit(
                            *announced <= INCOMPLETE_BYTES_MAX,
                            "the channels have begun too many large messages at once",
                        )?;
                        PartialPublish::Body {
                            method,
                            properties,
                            size,
                            body: Vec::new(),
                        }
                    }
                    None => {
                        channel.mailbox.push(
                            Command::TooLarge {
                                size,
                                size_max: max,
                            },
                            writer,
                            0,
                        );
                        PartialPublish::Discarding(size)
                    }
                }
            }
            (
                PartialPublish::Body {
                    method,
                    properties,
                    size,
                    mut body,
                },
                Frame::Body(part),
            ) => {
                ReplyCode::FRAME_ERROR.ensure(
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
                    publish(
                        method,
                        properties,
                        if is_single_frame { part } else { body.into() },
                    )
                } else {
                    PartialPublish::Body {
                        method,
                        properties,
                        size,
                        body,
                    }
                }
            }
            (PartialPublish::Discarding(bytes_left), Frame::Body(part)) => {
                match bytes_left.saturating_sub(part.len() as u64) {
                    0 => PartialPublish::None,
                    bytes_left => PartialPublish::Discarding(bytes_left),
                }
            }
            (PartialPublish::None, _) => {
                return Err(unexpected_frame(
                    "expected method frame, got non method frame instead",
                ));
            }
            (PartialPublish::Method(_), _) => return Err(unexpected_frame(EXPECTED_HEADER)),
            _ => return Err(unexpected_frame(EXPECTED_BODY)),
        };
        Ok(())
    }
}

impl DuplexProtocol for ClientConnection {
    type CloseReason = CloseReason;
    const NAME: &'static str = "amqp";

    fn check_login(&mut self, context: &mut Context<'_>) -> Result<(), CloseReason> {
        Ok(ReplyCode::CONNECTION_FORCED.ensure(
            self.logout.poll(context).is_pending(),
            "the authentication has ended",
        )?)
    }

    /// Handles the next complete frame of the input. Returns whether there was one.
    fn take_frame(&mut self, input: &mut InputBuffer) -> Result<bool, CloseReason> {
        let Some(len) = codec::frame_len(input.bytes()) else {
            return Ok(false);
        };

        let max = self.setup.frame_bytes_max;
        // Some clients do not count the bytes around the payload.
        ReplyCode::FRAME_ERROR.ensure_within_limit(
            len <= max + codec::FRAME_OVERHEAD,
            format_args!("{{frame_too_large,{},{max}}}", len - codec::FRAME_OVERHEAD),
        )?;

        let Some(bytes) = input.take(len) else {
            return Ok(false);
        };
        match codec::decode_frame(&bytes)? {
            (0, Frame::Heartbeat) => {}
            (0, Frame::Method(CONNECTION_CLOSE, _)) => return Err(CloseReason::ClientRequested),
            (0, Frame::Method(UPDATE_SECRET, arguments)) if self.token_renewal.is_none() => {
                self.update_secret(
                    fields::Reader(&arguments)
                        .long_string()
                        .map_err(Exception::from)?,
                );
            }
            (0, Frame::Method(id, _)) => {
                return Err(ReplyCode::CHANNEL_ERROR
                    .exception("unexpected method in connection state running")
                    .caused_by(id)
                    .into());
            }
            (0, _) | (_, Frame::Heartbeat) => {
                return Err(unexpected_frame("the frame is on the wrong channel").into());
            }
            (channel_number, Frame::Method(id, arguments)) => {
                self.handle_method_frame(channel_number, id, arguments)
                    .map_err(|exception| exception.caused_by(id))?;
            }
            (channel_number, content) => self.handle_content_frame(channel_number, content)?,
        }
        Ok(true)
    }

    fn partial_message_bytes(&self, input: &InputBuffer) -> (usize, usize) {
        let IncompleteBytes { arrived, announced } = self.incomplete;
        (
            arrived,
            announced - arrived + codec::frame_len(input.bytes()).unwrap_or(0),
        )
    }

    /// Drives the connection's channels and the check of a renewed token. An `Err` closes the
    /// connection.
    fn poll_work(&mut self, context: &mut Context<'_>) -> Result<(), CloseReason> {
        if let Poll::Ready(cause) = self.forced_close.poll_unpin(context) {
            let cause = match cause {
                ForcedClose::NodeStops => "broker forced connection closure with reason 'shutdown'",
                ForcedClose::ClusterLost => "the node has lost its cluster",
                ForcedClose::Operator => "Closed via management plugin",
            };
            return Err(ReplyCode::CONNECTION_FORCED.exception(cause).into());
        }

        if let Some(Poll::Ready(new_logout)) = self
            .token_renewal
            .as_mut()
            .map(|renewal| renewal.poll_unpin(context))
        {
            let rejection = || {
                ReplyCode::NOT_ALLOWED
                    .exception("New secret was refused")
                    .caused_by(UPDATE_SECRET)
            };
            self.logout = new_logout.ok_or_else(rejection)?;
            self.token_renewal = None;
            self.setup
                .writer
                .write(|output| put_method(output, 0, UPDATE_SECRET_OK, &[]));
            self.check_login(context)?;
        }

        while let Poll::Ready(Some(outcome)) = self.channels.poll_next_unpin(context) {
            outcome?;
        }

        // The wait for disk space may have begun or ended.
        self.set_blocked(self.is_reading_paused);
        Ok(())
    }

    /// Sends RabbitMQ's `connection.blocked` or `unblocked` if that state has changed, and the
    /// client supports them. A connection is blocked while its socket is not read, or its messages
    /// wait for disk space.
    fn set_blocked(&mut self, is_reading_paused: bool) {
        let is_waiting_for_disk = self.setup.connection.write_flow().is_blocked();
        let is_blocked = is_reading_paused || is_waiting_for_disk;
        self.is_reading_paused = is_reading_paused;
        let was_blocked = std::mem::replace(&mut self.is_blocked, is_blocked);
        if was_blocked == is_blocked {
            return;
        }

        let reason = if is_waiting_for_disk {
            "low on disk"
        } else {
            "low on memory, or a queue cannot store messages"
        };
        self.setup.writer.write(|output| {
            if !self.setup.supports_blocked {
                return;
            }
            if is_blocked {
                put_method(output, 0, CONNECTION_BLOCKED, &[Field::ShortString(reason)]);
            } else {
                put_method(output, 0, CONNECTION_UNBLOCKED, &[]);
            }
        });
    }
}

impl From<gateway::Error> for Exception {
    /// Converts an error of the broker to the AMQP 0-9-1 exception with the closest reply code.
    fn from(error: gateway::Error) -> Exception {
        error.record_if_limit_exceeded("amqp");
        match error.kind {
            Kind::Denied => ReplyCode::ACCESS_REFUSED,
            Kind::NotFound | Kind::NoTopic => ReplyCode::NOT_FOUND,
            Kind::NotHeld => ReplyCode::RESOURCE_LOCKED,
            Kind::Invalid | Kind::BadFilter | Kind::BadTime | Kind::Conflict | Kind::TooLarge => {
                ReplyCode::PRECONDITION_FAILED
            }
            Kind::Busy => ReplyCode::RESOURCE_ERROR,
            // Clients react to this by connecting again, perhaps to another node.
            Kind::Unavailable | Kind::TimedOut | Kind::Failed | Kind::Unsupported => {
                ReplyCode::CONNECTION_FORCED
            }
            Kind::BadGroup
            | Kind::Ended
            | Kind::OutOfRange
            | Kind::NoOffset
            | Kind::OutOfSequence => ReplyCode::CONNECTION_FORCED,
        }
        .exception(error.message)
    }
}
