//! Carries out the operations of a connection, in their order.
//!
//! An operation that has to wait holds up those after it, so a `PONG` follows all that came before its `PING`. An error that
//! clients do not know ends them for good, so only nats-server's texts are used.

use std::sync::Arc;
use std::task::Context;

use broker::refusals::note;
use subjects::Message;
use subjects::codec::{self, Fault, Op, ParseOutcome};

use super::outbox::{Outbox, put_error};
use crate::driver::clients::Refusal;
use crate::session::{Client, Pause};

/// The options of a client's `CONNECT`, and the payload limit in the `INFO` that it got.
#[derive(Clone, Copy)]
pub(crate) struct ClientOptions {
    pub is_verbose: bool,
    pub is_pedantic: bool,
    /// Whether the client understands an `INFO` after the first.
    pub takes_info: bool,
    pub payload_max: usize,
}

/// Why a connection ends.
pub(crate) enum End {
    /// The client has gone, or the node stops. The connection still tries to send what is left.
    Closed,
    Error(&'static str),
    SlowConsumer,
}

/// Why a session has stopped carrying out operations.
pub(crate) enum Next {
    /// The next operation is incomplete, or waits for a pause. It has at most `len_max` bytes.
    Operation { len_max: usize },
    /// The round is full, so other connections get their turn first.
    Yield,
}

/// The part of a connection that operations change.
pub(crate) struct Session {
    pub client: Client,
    pub outbox: Arc<Outbox>,
    pub options: ClientOptions,
    /// No operation begins until this has finished.
    pub pause: Option<Pause>,
    /// A `PING` is answered when the pause ends.
    pub owes_pong: bool,
    /// A later `INFO` must not come before the first `PONG`.
    pub has_ponged: bool,
}

impl Session {
    pub(crate) fn new(client: Client, outbox: Arc<Outbox>, options: ClientOptions) -> Session {
        Session { client, outbox, options, pause: None, owes_pong: false, has_ponged: false }
    }

    pub(crate) fn write_line(&self, line: &[u8]) {
        self.outbox.write(|it| it.tail().extend_from_slice(line));
    }

    /// Polls the pause, and returns whether it still lasts. Once it is over, this sends the `PONG` that has waited for it.
    pub(crate) fn is_paused(&mut self, context: &mut Context<'_>) -> bool {
        self.pause.take_if(|it| it.as_mut().poll(context).is_ready());
        if self.pause.is_none() && std::mem::take(&mut self.owes_pong) {
            self.pong();
        }
        self.pause.is_some()
    }

    fn pong(&mut self) {
        self.has_ponged = true;
        self.write_line(b"PONG\r\n");
    }

    /// Wakes the subscribers of what the client has published. If they cannot keep up, it adds a pause after the current one.
    pub(crate) fn end_round(&mut self) {
        self.pause = match (self.pause.take(), self.client.end_round()) {
            (Some(first), Some(second)) => Some(Box::pin(async {
                first.await;
                second.await;
            })),
            (first, second) => first.or(second),
        };
    }

    /// Carries out the operations at the start of `bytes`. Returns how many bytes they had, and why it has stopped.
    pub(crate) fn perform_all(&mut self, bytes: &[u8]) -> (usize, Result<Next, End>) {
        let mut rest = bytes;
        let next = loop {
            if self.client.is_round_full() {
                break Ok(Next::Yield);
            }
            match codec::parse(rest, self.options.payload_max) {
                Ok(ParseOutcome::Whole(op, len)) if self.pause.is_none() => {
                    match self.perform(op) {
                        Ok(()) => rest = &rest[len..],
                        Err(end) => break Err(end),
                    }
                }
                Ok(ParseOutcome::Whole(_, len) | ParseOutcome::Part(len)) => {
                    break Ok(Next::Operation { len_max: len });
                }
                // The error is reported in its turn, after the pause.
                Err(_) if self.pause.is_some() => break Ok(Next::Operation { len_max: 0 }),
                Err(fault) => {
                    match fault {
                        Fault::LargePayload => {
                            note("nats", &"a message is larger than nats.max.payload.bytes");
                        }
                        Fault::LongLine => note("nats", &fault.text()),
                        _ => {}
                    }
                    break Err(End::Error(fault.text()));
                }
            }
        };
        (bytes.len() - rest.len(), next)
    }

    /// Carries out one operation of the client. An error ends the connection.
    fn perform(&mut self, op: Op<'_>) -> Result<(), End> {
        if matches!(op, Op::Connect(_) | Op::Publish(_) | Op::Unsubscribe(..)) {
            self.confirm();
        }

        match op {
            Op::Publish(message) => self.publish(message),
            Op::Subscribe { filter, queue, sid } => self.subscribe(sid, filter, queue),
            Op::Unsubscribe(sid, messages_max) => self.client.unsubscribe(sid, messages_max),
            Op::Ping => match self.client.flush() {
                None => self.pong(),
                Some(flush) => {
                    self.pause = Some(flush);
                    self.owes_pong = true;
                }
            },
            // The handshake has read the options.
            Op::Connect(_) | Op::Pong | Op::Ok | Op::Info(_) => {}
            Op::Error(_) => return Err(End::Closed),
            Op::Deliver(..) => return Err(End::Error(Fault::Unknown.text())),
        }
        Ok(())
    }

    /// Publishes a message, and reports a refusal with `-ERR`. Only a pedantic client is told of an invalid subject.
    fn publish(&mut self, message: Message<'_>) {
        let Message { subject, reply, .. } = message;
        match self.client.publish(message) {
            Ok(pause) => self.pause = pause,
            Err(Refusal::Invalid) if !self.options.is_pedantic => {}
            Err(Refusal::Invalid) => self.refuse("Invalid Publish Subject"),
            Err(Refusal::DeniedReply) => {
                self.refuse(&format!("Permissions Violation for Publish with Reply of {reply:?}"));
            }
            Err(Refusal::Denied | Refusal::TooMany) => {
                self.refuse(&format!("Permissions Violation for Publish to {subject:?}"));
            }
        }
    }

    /// Adds the subscription `sid`, in the queue group `queue` if there is one, or reports the refusal with `-ERR`.
    fn subscribe(&mut self, sid: &[u8], filter: &str, queue: Option<&str>) {
        match self.client.subscribe(sid, filter, queue) {
            Ok(pause) => {
                self.pause = pause;
                self.confirm();
            }
            Err(Refusal::Invalid) => self.refuse("Invalid Subject"),
            Err(Refusal::TooMany) => {
                note(
                    "nats",
                    &"a connection has nats.max.subscriptions, or its user has too many subscriptions or timers",
                );
                self.refuse("Maximum Subscriptions Exceeded");
            }
            Err(Refusal::Denied | Refusal::DeniedReply) => {
                let group = queue.map(|it| format!(" using queue {it:?}")).unwrap_or_default();
                self.refuse(&format!(
                    "Permissions Violation for Subscription to {filter:?}{group}"
                ));
            }
        }
    }

    /// Sends `+OK` to a verbose client.
    fn confirm(&self) {
        if self.options.is_verbose {
            self.write_line(b"+OK\r\n");
        }
    }

    /// Sends an `-ERR` that does not end the connection.
    fn refuse(&self, text: &str) {
        self.outbox.write(|it| put_error(it, text));
    }
}
