//! A connection after CONNECTED: it splits the input into frames, and passes them to its session.
//!
//! Frames take effect in their order, also if the socket closes right after them.

use std::task::{Context, Poll};

use broker::security::LogoutWatcher;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use gateway::Kind;
use listeners::{ConnectionWriter, DuplexConnection, DuplexProtocol, InputBuffer, Mailbox};

use super::codec::{FrameSplitter, Version, put_error};
use super::error::{Error, error, require};
use super::limits::CLOSING_TIME;
use super::session::Session;
use crate::session::connection::{ForcedClose, VhostConnection};

pub(crate) struct ClientConnection {
    pub connection: VhostConnection,
    writer: ConnectionWriter,
    version: Version,
    splitter: FrameSplitter,
    body_bytes_max: usize,
    /// `None` ends the session.
    mailbox: Mailbox<Option<Bytes>>,
    session: Option<BoxFuture<'static, Result<(), Error>>>,
    forced_close: BoxFuture<'static, ForcedClose>,
    logout: LogoutWatcher,
}

impl ClientConnection {
    /// Creates the state of a STOMP connection whose handshake is complete, with the session that
    /// carries out its frames.
    pub(crate) fn new(
        connection: VhostConnection,
        writer: ConnectionWriter,
        version: Version,
    ) -> ClientConnection {
        let mailbox = Mailbox::default();
        let body_bytes_max = connection.agent().gateway().config().amqp.message_bytes_max;
        let session = Some(
            Session::new(connection.clone(), writer.clone(), version)
                .run(mailbox.clone())
                .boxed(),
        );
        ClientConnection {
            logout: connection.agent().watch_logout(),
            forced_close: connection.until_forced_close().boxed(),
            connection,
            writer,
            version,
            splitter: FrameSplitter::default(),
            body_bytes_max,
            mailbox,
            session,
        }
    }

    /// Serves the connection until it ends. Then lets the session finish its frames, reports a
    /// failure, and closes the socket.
    pub(crate) async fn run(mut self, mut duplex: DuplexConnection) {
        let gateway = self.connection.agent().gateway().clone();
        duplex.input.charge_to(
            gateway
                .budget()
                .quota_owner(self.connection.agent().caller(), "stomp"),
        );
        let mut failure = duplex.run(gateway.budget(), &mut self).await.flatten();

        if let Some(session) = self.session.take() {
            // `None` tells the session that no more frames come.
            self.mailbox.push(None, &self.writer, 0);
            // A node without its cluster cannot store anything, so the session gets only a moment
            // to finish.
            let finish_timeout = gateway
                .unavailable_reason()
                .map_or(CLOSING_TIME, |_| CLOSING_TIME / 100);
            let session_result = duplex
                .finish(self.connection.run_final_work(finish_timeout, session))
                .await;
            if let Some(Err(error)) = session_result {
                failure = Some(error);
            }
        }

        if let Some(error) = failure {
            tracing::debug!(reason = error.details, "STOMP connection ends");
            duplex
                .finish(async {
                    self.writer
                        .write(|output| put_error(output, self.version, error));
                })
                .await;
        }

        // The node may be waiting for its connections to end, so this one is dropped before the
        // socket is closed.
        drop(self);
        Box::pin(duplex.close()).await;
    }
}

impl DuplexProtocol for ClientConnection {
    /// `None` after DISCONNECT.
    type CloseReason = Option<Error>;
    const NAME: &'static str = "stomp";

    fn check_login(&mut self, context: &mut Context<'_>) -> Result<(), Option<Error>> {
        Ok(require(
            self.logout.poll(context).is_pending(),
            "connection_forced",
            "The authentication has ended.",
        )?)
    }

    /// Passes the next complete frame to the session. Returns whether there was one.
    fn take_frame(&mut self, input: &mut InputBuffer) -> Result<bool, Option<Error>> {
        let Some(frame) = self.splitter.next_frame(input, self.body_bytes_max)? else {
            return Ok(false);
        };
        let bytes = frame.len();
        self.mailbox.push(Some(frame), &self.writer, bytes);
        Ok(true)
    }

    fn partial_message_bytes(&self, _: &InputBuffer) -> (usize, usize) {
        (0, self.splitter.frame_len_max(self.body_bytes_max))
    }

    /// Drives the session. An `Err` ends the connection: with the error to report, or with `None`
    /// after DISCONNECT.
    fn poll_work(&mut self, context: &mut Context<'_>) -> Result<(), Option<Error>> {
        if let Poll::Ready(cause) = self.forced_close.poll_unpin(context) {
            let cause = match cause {
                ForcedClose::NodeStops => "The node stops.",
                ForcedClose::ClusterLost => "The node has lost its cluster.",
                ForcedClose::Operator => "An operator has closed the connection.",
            };
            return Err(Some(error("connection_forced", cause)));
        }

        let Some(Poll::Ready(outcome)) = self
            .session
            .as_mut()
            .map(|session| session.poll_unpin(context))
        else {
            return Ok(());
        };

        self.session = None;
        Err(outcome.err())
    }
}

impl From<gateway::Error> for Error {
    /// Converts an error of the broker to a STOMP ERROR frame, with the summary that RabbitMQ uses.
    /// `connection_forced` makes clients connect again, perhaps to another node.
    fn from(cause: gateway::Error) -> Error {
        cause.record_if_limit_exceeded("stomp");
        let summary = match cause.kind {
            Kind::Denied => "access_refused",
            Kind::NotFound | Kind::NoTopic => "not_found",
            Kind::NotHeld => "resource_locked",
            Kind::Invalid | Kind::BadFilter | Kind::BadTime | Kind::Conflict | Kind::TooLarge => {
                "precondition_failed"
            }
            Kind::Busy => "resource_error",
            Kind::Unavailable | Kind::TimedOut | Kind::Failed | Kind::Unsupported => {
                "connection_forced"
            }
            Kind::BadGroup
            | Kind::Ended
            | Kind::OutOfRange
            | Kind::NoOffset
            | Kind::OutOfSequence => "connection_forced",
        };
        error(
            summary,
            format_args!("{} - {}", summary.to_ascii_uppercase(), cause.message),
        )
    }
}
