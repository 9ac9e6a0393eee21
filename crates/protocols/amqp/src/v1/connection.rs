//! An open connection: it passes frames to their sessions. A session has the same channel in both
//! directions.

use std::collections::HashMap;
use std::sync::Arc;
use std::task::{Context, Poll};

use broker::security::LogoutWatcher;
use bytes::Bytes;
use fields::Reader;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use gateway::Kind;
use listeners::{DuplexConnection, DuplexProtocol, InputBuffer, Mailbox};

use super::failure::{
    AmqpError, CONNECTION_FORCED, INVALID_FIELD, LIMIT_EXCEEDED, NOT_ALLOWED, NOT_FOUND,
    RESOURCE_LOCKED, amqp_error, require,
};
use super::frames::{self, BEGIN, CLOSE, END, put_frame};
use super::session::Session;
use super::setup::ConnectionSetup;
use super::types::{Value, read_descriptor};
use crate::limits::{CHANNELS_MAX, CLOSING_TIME, FRAME_BYTES_MAX};
use crate::session::connection::ForcedClose;

pub(super) struct ClientConnection {
    setup: Arc<ConnectionSetup>,
    /// `None` ends a session without a response, and so does a `close`.
    mailboxes: HashMap<u16, Mailbox<Option<Bytes>>>,
    /// Any failure of a session ends the connection.
    sessions: FuturesUnordered<BoxFuture<'static, Result<(), AmqpError>>>,
    forced_close: BoxFuture<'static, ForcedClose>,
    logout: LogoutWatcher,
}

impl ClientConnection {
    /// Creates the state of an AMQP 1.0 connection whose handshake is complete.
    pub(super) fn new(setup: ConnectionSetup) -> ClientConnection {
        let forced_close = setup.connection.until_forced_close().boxed();
        ClientConnection {
            logout: setup.connection.agent().watch_logout(),
            setup: Arc::new(setup),
            mailboxes: HashMap::new(),
            sessions: FuturesUnordered::new(),
            forced_close,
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

    /// Waits until the sessions have finished, sends `close` with the first error, and closes the
    /// socket. `end` is `None` if the socket has ended, and `Some(None)` after the client's
    /// `close`.
    async fn close(mut self, mut duplex: DuplexConnection, end: Option<Option<AmqpError>>) {
        let ConnectionSetup {
            connection, writer, ..
        } = &*self.setup;
        let is_connected = end.is_some();
        let mut cause = end.flatten();
        for (_, mailbox) in self.mailboxes.drain() {
            mailbox.push(None, writer, 0);
        }

        let finish_sessions = async {
            while let Some(outcome) = self.sessions.next().await {
                cause = cause.take().or(outcome.err());
            }
            connection.close().await;
        };

        // A node without its cluster cannot store anything, so the sessions get only a moment to
        // finish.
        let finish_timeout = connection
            .agent()
            .gateway()
            .unavailable_reason()
            .map_or(CLOSING_TIME, |_| CLOSING_TIME / 100);
        if duplex
            .finish(connection.run_final_work(finish_timeout, finish_sessions))
            .await
            .is_none()
        {
            cause = cause.or(Some(amqp_error(
                CONNECTION_FORCED,
                "the cluster does not answer",
            )));
        }

        if is_connected {
            let close = Value::composite(
                CLOSE,
                [cause.as_ref().map(AmqpError::to_value).unwrap_or_default()],
            );
            duplex
                .finish(async { writer.write(|output| put_frame(output, 0, &close, 0)) })
                .await;
        }

        drop(self);
        duplex.close().await;
    }

    /// Starts a session on a channel, unless the channel is in use or above the limit.
    fn begin_session(&mut self, channel: u16) -> Result<(), AmqpError> {
        // A session that ends counts until its work is done.
        let is_free = channel <= CHANNELS_MAX
            && self.sessions.len() <= 2 * usize::from(CHANNELS_MAX)
            && !self.mailboxes.contains_key(&channel);
        require(
            is_free,
            NOT_ALLOWED,
            format_args!("channel {channel} is in use, or above the limit"),
        )?;

        let mailbox = self.mailboxes.entry(channel).or_default().clone();
        self.sessions.push(
            Session::new(self.setup.clone(), channel)
                .run(mailbox)
                .boxed(),
        );
        Ok(())
    }
}

impl DuplexProtocol for ClientConnection {
    /// `None` after the client's `close`.
    type CloseReason = Option<AmqpError>;
    const NAME: &'static str = "amqp";

    fn check_login(&mut self, context: &mut Context<'_>) -> Result<(), Option<AmqpError>> {
        Ok(require(
            self.logout.poll(context).is_pending(),
            CONNECTION_FORCED,
            "the authentication has ended",
        )?)
    }

    /// Passes the next complete frame of the input to its session. Returns whether there was one.
    /// `Err(None)` means that the client has closed the connection.
    fn take_frame(&mut self, input: &mut InputBuffer) -> Result<bool, Option<AmqpError>> {
        let Some(len) = frames::frame_len(input.bytes()) else {
            return Ok(false);
        };
        require(
            len <= FRAME_BYTES_MAX as usize,
            "amqp:connection:framing-error",
            format_args!("a frame has at most {FRAME_BYTES_MAX} bytes"),
        )?;

        let Some(bytes) = input.take(len) else {
            return Ok(false);
        };
        let (channel, body) = frames::split_frame(&bytes).map_err(AmqpError::from)?;
        // An empty frame is a heartbeat.
        if body.is_empty() {
            return Ok(true);
        }
        let code = read_descriptor(&mut Reader(body)).map_err(AmqpError::from)?;

        // Each session gets the `close`, so that it knows that the client has left in order.
        if code == CLOSE {
            for (_, mailbox) in self.mailboxes.drain() {
                mailbox.push(Some(bytes.slice_ref(body)), &self.setup.writer, 0);
            }
            return Err(None);
        }

        if code == BEGIN {
            self.begin_session(channel)?;
        }

        let mailbox = self.mailboxes.get(&channel).ok_or_else(|| {
            amqp_error(
                NOT_ALLOWED,
                format_args!("channel {channel} has no session"),
            )
        })?;
        mailbox.push(Some(bytes.slice_ref(body)), &self.setup.writer, len);
        if code == END {
            self.mailboxes.remove(&channel);
        }
        Ok(true)
    }

    /// Returns the memory of messages that are still arriving: the bytes that have come and are not
    /// counted elsewhere, and at most how many more are needed.
    fn partial_message_bytes(&self, input: &InputBuffer) -> (usize, usize) {
        let frame_len = frames::frame_len(input.bytes()).unwrap_or(0);
        if self.setup.writer.partial_bytes() == 0 {
            return (0, frame_len);
        }

        // The sessions count what has arrived. A message does not announce its size.
        let config = self.setup.connection.agent().gateway().config();
        (0, frame_len + config.amqp.message_bytes_max)
    }

    /// Drives the connection's sessions. An `Err` closes the connection.
    fn poll_work(&mut self, context: &mut Context<'_>) -> Result<(), Option<AmqpError>> {
        if let Poll::Ready(cause) = self.forced_close.poll_unpin(context) {
            let cause = match cause {
                ForcedClose::NodeStops => "the node stops",
                ForcedClose::ClusterLost => "the node has lost its cluster",
                ForcedClose::Operator => "an operator has closed the connection",
            };
            return Err(Some(amqp_error(CONNECTION_FORCED, cause)));
        }

        while let Poll::Ready(Some(outcome)) = self.sessions.poll_next_unpin(context) {
            outcome?;
        }
        Ok(())
    }
}

impl From<gateway::Error> for AmqpError {
    /// Converts an error of the broker to the closest AMQP 1.0 error condition.
    fn from(error: gateway::Error) -> AmqpError {
        let condition = match error.kind {
            Kind::Denied => "amqp:unauthorized-access",
            Kind::NotFound | Kind::NoTopic => NOT_FOUND,
            Kind::NotHeld => RESOURCE_LOCKED,
            Kind::Invalid | Kind::BadFilter | Kind::BadTime => INVALID_FIELD,
            Kind::Conflict => "amqp:precondition-failed",
            Kind::TooLarge => "amqp:link:message-size-exceeded",
            Kind::Busy => LIMIT_EXCEEDED,
            Kind::Unavailable | Kind::TimedOut | Kind::Failed | Kind::Unsupported => {
                CONNECTION_FORCED
            }
            Kind::BadGroup
            | Kind::Ended
            | Kind::OutOfRange
            | Kind::NoOffset
            | Kind::OutOfSequence => CONNECTION_FORCED,
        };
        amqp_error(condition, error.message)
    }
}
