//! What a connection has to send. Publishers write to it, and the connection's task takes it all at once.
//!
//! So the lock is held for a copy into memory, and never for a write to the socket.

use std::task::Waker;

use listeners::Output;
use parking_lot::Mutex;
use subjects::{Message, codec, headers};

use super::greeting::Connect;
use crate::driver::sink::{Delivery, Fill, Notice, Round, Sink};

/// The unsent bytes of one connection.
pub(crate) struct Outbox {
    pub queued: Mutex<Queued>,
    has_headers: bool,
    wants_no_responders: bool,
    bytes_max: usize,
}

#[derive(Default)]
pub(crate) struct Queued {
    pub output: Output,
    /// The number of messages in `output`.
    pub messages: u64,
    /// The bytes that the task has taken and not sent yet.
    pub taken: usize,
    pub task: Option<Waker>,
    /// The client needs a new `INFO`.
    pub has_changed: bool,
    /// The node has told the connection to end.
    pub must_end: bool,
    /// The client was too slow, and has lost messages.
    pub has_overflowed: bool,
}

impl Outbox {
    pub(crate) fn new(connect: &Connect, bytes_max: usize) -> Outbox {
        let has_headers = connect.headers == Some(true);
        let wants_no_responders = connect.no_responders == Some(true);
        Outbox { queued: Mutex::default(), has_headers, wants_no_responders, bytes_max }
    }

    /// Adds the connection's own protocol lines, such as `PONG` and `-ERR`.
    pub(crate) fn write(&self, write: impl FnOnce(&mut Output)) {
        self.add(&mut self.queued.lock(), write);
    }

    /// Calls `write`, unless the outbox is over its limit. Then it discards everything, and the connection has to end.
    fn add(&self, queued: &mut Queued, write: impl FnOnce(&mut Output)) -> Fill {
        let bytes = queued.taken + queued.output.len();
        if queued.has_overflowed || bytes > self.bytes_max {
            queued.output = Output::default();
            queued.has_overflowed = true;
            return Fill::Behind;
        }
        write(&mut queued.output);
        Fill::of(queued.taken + queued.output.len(), self.bytes_max)
    }
}

impl Sink for Outbox {
    fn deliver(
        &self,
        sid: &[u8],
        Delivery { message, shared }: &Delivery<'_>,
        round: &mut Round,
    ) -> Fill {
        // A client that has not asked for this status would take it for an empty reply.
        if !self.wants_no_responders && headers::is_no_responders(message.headers) {
            return Fill::Low;
        }

        let message =
            Message { headers: if self.has_headers { message.headers } else { &[] }, ..*message };
        let mut queued = self.queued.lock();
        queued.messages += 1;
        round.wake_later(queued.task.take());
        self.add(&mut queued, |output| match shared {
            None => codec::put_message(output.tail(), Some(sid), &message),
            Some(payload) => {
                codec::put_head(output.tail(), Some(sid), &message);
                output.put_payload(payload);
                output.tail().extend_from_slice(b"\r\n");
            }
        })
    }

    fn fill(&self) -> Fill {
        let queued = self.queued.lock();
        Fill::of(queued.taken + queued.output.len(), self.bytes_max)
    }

    fn notify(&self, notice: Notice) {
        let mut queued = self.queued.lock();
        match notice {
            Notice::Changed => queued.has_changed = true,
            Notice::End => queued.must_end = true,
        }
        if let Some(task) = queued.task.take() {
            task.wake();
        }
    }
}

pub(crate) fn put_error(output: &mut Output, text: &str) {
    output.tail().extend(["-ERR '", text, "'\r\n"].concat().as_bytes());
}
