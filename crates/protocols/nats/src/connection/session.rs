//! Carries out the operations of a connection, in their order.
//!
//! An operation that has to wait holds up those after it, so a `PONG` follows all that came before
//! its `PING`. An error that clients do not know ends them for good, so only nats-server's texts
//! are used.

use std::sync::Arc;
use std::task::Context;

use broker::refusals;
use subjects::Message;
use subjects::codec::{self, NatsOp, NatsProtocolError, ParseOutcome};

use super::send_queue::{SendQueue, put_error};
use crate::driver::clients::OperationError;
use crate::session::{Client, Pause};

/// The options of a client's `CONNECT`, and the payload limit in the `INFO` that it got.
#[derive(Clone, Copy)]
pub(crate) struct ClientOptions {
    pub is_verbose: bool,
    pub is_pedantic: bool,
    /// Whether the client understands an `INFO` after the first.
    pub supports_async_info: bool,
    pub payload_max: usize,
}

/// Why a connection ends.
pub(crate) enum CloseReason {
    /// The client has gone, or the node stops. The connection still tries to send what is left.
    Closed,
    Error(&'static str),
    SlowConsumer,
}

/// Why a session has stopped carrying out operations.
pub(crate) enum ReadStep {
    /// The next operation is incomplete, or waits for a pause. It has at most `len_max` bytes.
    Operation { len_max: usize },
    /// The delivery batch is full, so other connections get to run first.
    Yield,
}

/// The part of a connection that operations change.
pub(crate) struct Session {
    pub client: Client,
    pub send_queue: Arc<SendQueue>,
    pub options: ClientOptions,
    /// No operation begins until this has finished.
    pub pause: Option<Pause>,
    /// A `PING` gets its `PONG` when the pause ends.
    pub owes_pong: bool,
    /// A later `INFO` must not come before the first `PONG`.
    pub has_ponged: bool,
}

impl Session {
    pub(crate) fn new(
        client: Client,
        send_queue: Arc<SendQueue>,
        options: ClientOptions,
    ) -> Session {
        Session {
            client,
            send_queue,
            options,
            pause: None,
            owes_pong: false,
            has_ponged: false,
        }
    }

    pub(crate) fn write_line(&self, line: &[u8]) {
        self.send_queue
            .write(|output| output.tail().extend_from_slice(line));
    }

    /// Polls the pause, a future that has to finish before the connection's next operation. Returns
    /// whether it still lasts. Once it is over, this sends the `PONG` for a `PING` that has waited
    /// for it.
    pub(crate) fn poll_paused(&mut self, context: &mut Context<'_>) -> bool {
        self.pause
            .take_if(|pause| pause.as_mut().poll(context).is_ready());
        if self.pause.is_none() && std::mem::take(&mut self.owes_pong) {
            self.pong();
        }
        self.pause.is_some()
    }

    fn pong(&mut self) {
        self.has_ponged = true;
        self.write_line(b"PONG\r\n");
    }

    /// Wakes the subscribers of what the client has just published.
    ///
    /// If they cannot keep up, the connection gets a pause: a future that it awaits before its next
    /// operation. If it has one already, the two run one after the other.
    pub(crate) fn end_batch(&mut self) {
        self.pause = match (self.pause.take(), self.client.end_batch()) {
            (Some(first), Some(second)) => Some(Box::pin(async {
                first.await;
                second.await;
            })),
            (first, second) => first.or(second),
        };
    }

    /// Parses and executes the NATS operations at the start of `bytes`, until one is incomplete or
    /// has to wait. Returns how many bytes were consumed, and why it has stopped.
    pub(crate) fn execute_operations(
        &mut self,
        bytes: &[u8],
    ) -> (usize, Result<ReadStep, CloseReason>) {
        let mut rest = bytes;
        let next = loop {
            if self.client.is_batch_full() {
                break Ok(ReadStep::Yield);
            }
            match codec::parse(rest, self.options.payload_max) {
                Ok(ParseOutcome::Complete(op, len)) if self.pause.is_none() => {
                    match self.execute(op) {
                        Ok(()) => rest = &rest[len..],
                        Err(reason) => break Err(reason),
                    }
                }
                Ok(ParseOutcome::Complete(_, len) | ParseOutcome::Incomplete(len)) => {
                    break Ok(ReadStep::Operation { len_max: len });
                }
                // The error is reported in order, after the pause.
                Err(_) if self.pause.is_some() => break Ok(ReadStep::Operation { len_max: 0 }),
                Err(error) => {
                    match error {
                        NatsProtocolError::PayloadTooLarge => {
                            refusals::record_limit_hit(
                                "nats",
                                &"a message is larger than nats.max.payload.bytes",
                            );
                        }
                        NatsProtocolError::LineTooLong => {
                            refusals::record_limit_hit("nats", &error.text());
                        }
                        _ => {}
                    }
                    break Err(CloseReason::Error(error.text()));
                }
            }
        };
        (bytes.len() - rest.len(), next)
    }

    /// Executes one NATS operation of the client. An error closes the connection.
    fn execute(&mut self, op: NatsOp<'_>) -> Result<(), CloseReason> {
        // A verbose client gets `+OK` for these at once. For a subscription, it gets one only on
        // success.
        if matches!(
            op,
            NatsOp::Connect(_) | NatsOp::Publish(_) | NatsOp::Unsubscribe(..)
        ) {
            self.send_ok();
        }

        match op {
            NatsOp::Publish(message) => self.publish(message),
            NatsOp::Subscribe { filter, queue, sid } => self.subscribe(sid, filter, queue),
            NatsOp::Unsubscribe(sid, messages_max) => self.client.unsubscribe(sid, messages_max),
            // A `PONG` promises that the earlier subscriptions and publishes have taken effect.
            NatsOp::Ping => match self.client.flush() {
                None => self.pong(),
                Some(flush) => {
                    self.pause = Some(flush);
                    self.owes_pong = true;
                }
            },
            // The handshake has read the options.
            NatsOp::Connect(_) | NatsOp::Pong | NatsOp::Ok | NatsOp::Info(_) => {}
            NatsOp::Error(_) => return Err(CloseReason::Closed),
            NatsOp::Deliver(..) => {
                return Err(CloseReason::Error(
                    NatsProtocolError::UnknownOperation.text(),
                ));
            }
        }
        Ok(())
    }

    /// Publishes a message, and reports a rejection with `-ERR`. Only a pedantic client is told of
    /// an invalid subject.
    fn publish(&mut self, message: Message<'_>) {
        let Message { subject, reply, .. } = message;
        match self.client.publish(message) {
            Ok(pause) => self.pause = pause,
            Err(OperationError::Invalid) if !self.options.is_pedantic => {}
            Err(OperationError::Invalid) => self.send_error("Invalid Publish Subject"),
            Err(OperationError::DeniedReply) => {
                self.send_error(&format!(
                    "Permissions Violation for Publish with Reply of {reply:?}"
                ));
            }
            Err(OperationError::Denied | OperationError::TooMany) => {
                self.send_error(&format!("Permissions Violation for Publish to {subject:?}"));
            }
        }
    }

    /// Adds the subscription `sid`, in the queue group `queue` if there is one, or reports the
    /// rejection with `-ERR`.
    fn subscribe(&mut self, sid: &[u8], filter: &str, queue: Option<&str>) {
        match self.client.subscribe(sid, filter, queue) {
            Ok(pause) => {
                self.pause = pause;
                self.send_ok();
            }
            Err(OperationError::Invalid) => self.send_error("Invalid Subject"),
            Err(OperationError::TooMany) => {
                refusals::record_limit_hit(
                    "nats",
                    &"a connection has nats.max.subscriptions, or its user has too many subscriptions or timers",
                );
                self.send_error("Maximum Subscriptions Exceeded");
            }
            Err(OperationError::Denied | OperationError::DeniedReply) => {
                let group = queue
                    .map(|queue| format!(" using queue {queue:?}"))
                    .unwrap_or_default();
                self.send_error(&format!(
                    "Permissions Violation for Subscription to {filter:?}{group}"
                ));
            }
        }
    }

    /// Sends `+OK` to a verbose client.
    fn send_ok(&self) {
        if self.options.is_verbose {
            self.write_line(b"+OK\r\n");
        }
    }

    /// Sends an `-ERR` that does not end the connection.
    fn send_error(&self, text: &str) {
        self.send_queue.write(|output| put_error(output, text));
    }
}
