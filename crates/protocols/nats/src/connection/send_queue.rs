//! What a connection has to send. Publishers write to it, and the connection's task takes it all at
//! once.
//!
//! So the lock is held for a copy into memory, and never for a write to the socket.

use std::task::Waker;

use listeners::OutputBuffer;
use parking_lot::Mutex;
use subjects::{Message, codec, headers};

use super::info::Connect;
use crate::driver::sink::{BufferLevel, Delivery, DeliveryBatch, MessageSink, NodeEvent};

/// The unsent bytes of one connection.
pub(crate) struct SendQueue {
    pub state: Mutex<SendQueueState>,
    supports_headers: bool,
    wants_no_responders: bool,
    bytes_max: usize,
}

#[derive(Default)]
pub(crate) struct SendQueueState {
    pub output: OutputBuffer,
    /// The number of messages in `output`.
    pub messages: u64,
    /// The bytes that the task has taken and not sent yet.
    pub dequeued_bytes: usize,
    pub task: Option<Waker>,
    /// The client needs a new `INFO`.
    pub needs_info: bool,
    /// The node has told the connection to end.
    pub must_close: bool,
    /// The client was too slow, and has lost messages.
    pub has_overflowed: bool,
}

impl SendQueue {
    pub(crate) fn new(connect: &Connect, bytes_max: usize) -> SendQueue {
        let supports_headers = connect.headers == Some(true);
        let wants_no_responders = connect.no_responders == Some(true);
        SendQueue {
            state: Mutex::default(),
            supports_headers,
            wants_no_responders,
            bytes_max,
        }
    }

    /// Adds the connection's own protocol lines, such as `PONG` and `-ERR`.
    pub(crate) fn write(&self, write: impl FnOnce(&mut OutputBuffer)) {
        self.append(&mut self.state.lock(), write);
    }

    /// Appends to a connection's unsent bytes with `write`, and returns how full the queue is. If
    /// the queue is over its limit, it discards everything instead, and the connection will be
    /// closed as a slow consumer.
    fn append(
        &self,
        queued: &mut SendQueueState,
        write: impl FnOnce(&mut OutputBuffer),
    ) -> BufferLevel {
        let bytes = queued.dequeued_bytes + queued.output.len();
        if queued.has_overflowed || bytes > self.bytes_max {
            queued.output = OutputBuffer::default();
            queued.has_overflowed = true;
            return BufferLevel::Lagging;
        }
        write(&mut queued.output);
        BufferLevel::from_bytes(queued.dequeued_bytes + queued.output.len(), self.bytes_max)
    }
}

impl MessageSink for SendQueue {
    /// Encodes a message for the subscription `sid` into the connection's queue. A large payload is
    /// shared between subscribers, and not copied. The connection's task is woken at the end of the
    /// batch.
    fn deliver(
        &self,
        sid: &[u8],
        Delivery {
            message,
            shared_payload,
            ..
        }: &Delivery<'_>,
        batch: &mut DeliveryBatch,
    ) -> BufferLevel {
        // A client that has not asked for this status would take it for an empty reply.
        if !self.wants_no_responders && headers::is_no_responders(message.headers) {
            return BufferLevel::Low;
        }

        let message = Message {
            headers: if self.supports_headers {
                message.headers
            } else {
                &[]
            },
            ..*message
        };
        let mut queued = self.state.lock();
        queued.messages += 1;
        batch.wake_later(queued.task.take());
        self.append(&mut queued, |output| match shared_payload {
            None => codec::put_message(output.tail(), Some(sid), &message),
            Some(payload) => {
                codec::put_head(output.tail(), Some(sid), &message);
                output.put_payload(payload);
                output.tail().extend_from_slice(b"\r\n");
            }
        })
    }

    fn buffer_level(&self) -> BufferLevel {
        let queued = self.state.lock();
        BufferLevel::from_bytes(queued.dequeued_bytes + queued.output.len(), self.bytes_max)
    }

    /// Records an event of the node for the connection's task, and wakes that task.
    fn notify(&self, notice: NodeEvent) {
        let mut queued = self.state.lock();
        match notice {
            NodeEvent::ClusterChanged => queued.needs_info = true,
            NodeEvent::Close => queued.must_close = true,
        }
        if let Some(task) = queued.task.take() {
            task.wake();
        }
    }
}

pub(crate) fn put_error(output: &mut OutputBuffer, text: &str) {
    output
        .tail()
        .extend(["-ERR '", text, "'\r\n"].concat().as_bytes());
}
