//! Carries out the operations of a connection, in their order.
//!
//! An operation that has to wait holds up those after it, so a `PONG` follows all that came before its `PING`. An error that
//! clients do not know ends them for good, so only nats-server's texts are used.

use std::sync::Arc;
use std::task::Context;

use broker::refusals::note;
use subjects::codec::{self, Fault, Op, Parsed};

use super::outbox::{Outbox, put_error};
use crate::driver::clients::Refusal;
use crate::session::{Client, Pause};

/// What a client has asked for, and what it was told.
#[derive(Clone, Copy)]
pub(crate) struct Manners {
    pub is_verbose: bool,
    pub is_pedantic: bool,
    pub takes_info: bool,
    pub payload_max: usize,
}

/// Why a connection ends.
pub(crate) enum End {
    /// The peer or the node goes. What is unsent still gets its chance.
    Closed,
    Error(&'static str),
    SlowConsumer,
}

/// The part of a connection that operations change.
pub(crate) struct Session {
    pub client: Client,
    pub outbox: Arc<Outbox>,
    pub manners: Manners,
    /// No operation begins before its end.
    pub pause: Option<Pause>,
    pub owes_pong: bool,
    /// A later `INFO` must not come before the first `PONG`.
    pub has_ponged: bool,
}

impl Session {
    pub(crate) fn say(&self, line: &[u8]) {
        self.outbox.write(|it| it.tail().extend_from_slice(line));
    }

    pub(crate) fn is_paused(&mut self, context: &mut Context<'_>) -> bool {
        self.pause.take_if(|it| it.as_mut().poll(context).is_ready());
        if self.pause.is_none() && std::mem::take(&mut self.owes_pong) {
            self.pong();
        }
        self.pause.is_some()
    }

    fn pong(&mut self) {
        self.has_ponged = true;
        self.say(b"PONG\r\n");
    }

    pub(crate) fn end_round(&mut self) {
        self.pause = match (self.pause.take(), self.client.end_round()) {
            (Some(first), Some(second)) => Some(Box::pin(async {
                first.await;
                second.await;
            })),
            (first, second) => first.or(second),
        };
    }

    /// Carries out operations. Returns their bytes, and the most that the next one has. That is `None` if others come first.
    pub(crate) fn take(&mut self, bytes: &[u8]) -> (usize, Result<Option<usize>, End>) {
        let mut rest = bytes;
        let next = loop {
            if self.client.is_round_full() {
                break Ok(None);
            }
            match codec::parse(rest, self.manners.payload_max) {
                Ok(Parsed::Whole(op, len)) if self.pause.is_none() => match self.perform(op) {
                    Ok(()) => rest = &rest[len..],
                    Err(end) => break Err(end),
                },
                Ok(Parsed::Whole(_, len) | Parsed::Part(len)) => break Ok(Some(len)),
                Err(_) if self.pause.is_some() => break Ok(Some(0)),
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

    fn perform(&mut self, op: Op<'_>) -> Result<(), End> {
        if self.manners.is_verbose
            && matches!(op, Op::Connect(_) | Op::Publish(_) | Op::Unsubscribe(..))
        {
            self.say(b"+OK\r\n");
        }
        match op {
            Op::Publish(message) => match self.client.publish(message) {
                Ok(pause) => self.pause = pause,
                Err(Refusal::Invalid) if !self.manners.is_pedantic => {}
                Err(Refusal::Invalid) => self.refuse("Invalid Publish Subject"),
                Err(Refusal::DeniedReply) => self.refuse(&format!(
                    "Permissions Violation for Publish with Reply of {:?}",
                    message.reply
                )),
                Err(Refusal::Denied | Refusal::TooMany) => self
                    .refuse(&format!("Permissions Violation for Publish to {:?}", message.subject)),
            },
            Op::Subscribe { filter, queue, sid } => match self.client.subscribe(sid, filter, queue)
            {
                Ok(pause) => {
                    self.pause = pause;
                    self.manners.is_verbose.then(|| self.say(b"+OK\r\n"));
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
            },
            Op::Unsubscribe(sid, most) => self.client.unsubscribe(sid, most),
            Op::Ping => match self.client.flush() {
                None => self.pong(),
                pause => {
                    self.pause = pause;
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

    fn refuse(&self, text: &str) {
        self.outbox.write(|it| put_error(it, text));
    }
}
