//! What a connection has to send. Publishers write to it, and the connection's task takes it all at once.
//!
//! So the lock is held for a copy into memory, and never for a write to the socket.

use std::task::Waker;

use listeners::Output;
use parking_lot::Mutex;
use subjects::{Message, codec, headers};

use super::greeting::Connect;
use crate::driver::sink::{Delivery, Fill, Notice, Round, Sink};

pub(crate) struct Outbox {
    pub held: Mutex<Held>,
    has_headers: bool,
    wants_no_responders: bool,
    bytes_max: usize,
}

#[derive(Default)]
pub(crate) struct Held {
    pub output: Output,
    /// The messages in it.
    pub messages: u64,
    /// The bytes that the task has taken and not sent yet.
    pub taken: usize,
    pub task: Option<Waker>,
    /// The client needs a new `INFO`.
    pub has_changed: bool,
    pub must_end: bool,
    /// It was too slow, and has lost messages.
    pub is_cut: bool,
}

impl Outbox {
    pub(crate) fn new(connect: &Connect, bytes_max: usize) -> Outbox {
        let has_headers = connect.headers == Some(true);
        let wants_no_responders = connect.no_responders == Some(true);
        Outbox { held: Mutex::default(), has_headers, wants_no_responders, bytes_max }
    }

    /// Adds the connection's own lines.
    pub(crate) fn write(&self, write: impl FnOnce(&mut Output)) {
        self.add(&mut self.held.lock(), write);
    }

    fn add(&self, held: &mut Held, write: impl FnOnce(&mut Output)) -> Fill {
        let bytes = held.taken + held.output.len();
        if held.is_cut || bytes > self.bytes_max {
            held.output = Output::default();
            held.is_cut = true;
            return Fill::Behind;
        }
        write(&mut held.output);
        Fill::of(held.taken + held.output.len(), self.bytes_max)
    }
}

impl Sink for Outbox {
    fn deliver(
        &self,
        sid: &[u8],
        Delivery { message, shared }: &Delivery<'_>,
        round: &mut Round,
    ) -> Fill {
        // Such a client would take it for an empty reply.
        if !self.wants_no_responders && headers::is_no_responders(message.headers) {
            return Fill::Low;
        }

        let message =
            Message { headers: if self.has_headers { message.headers } else { &[] }, ..*message };
        let mut held = self.held.lock();
        held.messages += 1;
        round.wake_later(held.task.take());
        self.add(&mut held, |output| match shared {
            None => codec::put_message(output.tail(), Some(sid), &message),
            Some(payload) => {
                codec::put_head(output.tail(), Some(sid), &message);
                output.put_payload(payload);
                output.tail().extend_from_slice(b"\r\n");
            }
        })
    }

    fn fill(&self) -> Fill {
        let held = self.held.lock();
        Fill::of(held.taken + held.output.len(), self.bytes_max)
    }

    fn notify(&self, notice: Notice) {
        let mut held = self.held.lock();
        match notice {
            Notice::Changed => held.has_changed = true,
            Notice::End => held.must_end = true,
        }
        held.task.take().into_iter().for_each(Waker::wake);
    }
}

pub(crate) fn put_error(output: &mut Output, text: &str) {
    output.tail().extend(["-ERR '", text, "'\r\n"].concat().as_bytes());
}
