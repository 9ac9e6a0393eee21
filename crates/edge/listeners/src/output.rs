//! The unsent frames of a connection, in order.
//!
//! A frame can depend on a save of the session. It then waits for that save, and so do all frames
//! after it.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use env::clock::timeout;
use env::net::Stream;
use tokio::io::AsyncWrite;

use crate::backlog::UnsentBytes;
use crate::input::InputBuffer;

/// A payload up to this size is copied. Connections share a larger one.
const COPIED_BYTES_MAX: usize = 8 << 10;
/// How long the last frames of a connection may take.
pub(crate) const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// The most parts in one vectored write.
const PARTS_MAX: usize = 16;
/// The first size of the buffer. It spares the smallest steps of its growth.
const INITIAL_CAPACITY: usize = 512;

/// What a connection has to send.
#[derive(Default)]
pub struct OutputBuffer {
    parts: VecDeque<Part>,
    /// The buffer for new frames. It is sent after `parts`.
    tail: Vec<u8>,
    /// The number of the save that the tail waits for.
    tail_awaited_save: u64,
    /// The unsent bytes in `parts`.
    part_bytes: usize,
    /// How many of `part_bytes` are shared with other connections.
    shared_bytes: usize,
    needs_flush: bool,
    /// How many bytes the stream has accepted in total.
    pub(crate) sent: u64,
    /// How many of the `sent` bytes have certainly reached the socket. TLS and WebSocket may still
    /// buffer the rest.
    pub(crate) flushed: u64,
    /// Whether TLS and WebSocket get one record at a time, so that the peer can read nothing after
    /// `flushed`.
    pub(crate) flushes_each_record: bool,
}

struct Part {
    bytes: Bytes,
    /// The number of the save that has to finish before the part is sent.
    awaited_save: u64,
    is_shared: bool,
}

impl OutputBuffer {
    /// The unsent bytes.
    #[must_use]
    #[expect(
        clippy::len_without_is_empty,
        reason = "callers compare it with limits"
    )]
    pub fn len(&self) -> usize {
        self.part_bytes + self.tail.len()
    }

    /// The unsent bytes that are not shared with other connections.
    #[must_use]
    pub fn unshared_len(&self) -> usize {
        self.len() - self.shared_bytes
    }

    /// What the [`SlowConsumerMonitor`](crate::Backlog) counts after a pending send. Shared
    /// payloads count where they were read.
    #[must_use]
    pub fn unsent(&self) -> Option<UnsentBytes> {
        (self.len() > 0).then(|| UnsentBytes {
            unreserved: self.unshared_len(),
            sent_total: self.sent,
        })
    }

    /// Where the next frame is written.
    pub fn tail(&mut self) -> &mut Vec<u8> {
        if self.tail.capacity() == 0 {
            self.tail.reserve(INITIAL_CAPACITY);
        }
        &mut self.tail
    }

    /// Adds a payload. A large one is not copied.
    pub fn put_payload(&mut self, payload: &Bytes) {
        self.put_payload_slice(payload, payload);
    }

    /// Appends `payload`, a slice of `owner`, to the connection's output. A small payload is copied
    /// into `tail`, the buffer in which frames are encoded. A large one is queued by reference, and
    /// so shared with other connections that send it.
    pub fn put_payload_slice(&mut self, payload: &[u8], owner: &Bytes) {
        if payload.len() <= COPIED_BYTES_MAX {
            self.tail.extend_from_slice(payload);
            return;
        }

        // The frames written so far have to be sent first.
        self.enqueue_tail();
        self.part_bytes += payload.len();
        self.shared_bytes += payload.len();
        self.parts.push_back(Part {
            bytes: owner.slice_ref(payload),
            // Like the frames before it, the payload may have to wait until the client's session
            // has been stored.
            awaited_save: self.tail_awaited_save,
            is_shared: true,
        });
    }

    /// Holds back all further frames until the save of the client's session with the number `save`
    /// has finished.
    pub fn hold_until_saved(&mut self, save: u64) {
        if save > self.tail_awaited_save {
            self.enqueue_tail();
            self.tail_awaited_save = save;
        }
    }

    /// Drops the frames that wait for a save of the client's session after number `last_saved`.
    /// Frames that are added later wait for no save.
    pub fn drop_unsaved(&mut self, last_saved: u64) {
        self.enqueue_tail();
        while let Some(part) = self
            .parts
            .pop_back_if(|part| part.awaited_save > last_saved)
        {
            self.subtract_unsent(&part, part.bytes.len());
        }
        self.tail_awaited_save = 0;
    }

    /// Drops all frames, but keeps the counters `sent` and `flushed`.
    pub(crate) fn clear(&mut self) {
        *self = OutputBuffer {
            sent: self.sent,
            flushed: self.flushed,
            ..OutputBuffer::default()
        };
    }

    /// Writes the buffered frames to the stream with vectored writes, and flushes it.
    ///
    /// A frame may wait until the client's session has been saved. Saves are numbered, and sending
    /// stops at the first frame that waits for one after `last_saved`.
    pub fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut Stream,
        last_saved: u64,
    ) -> Poll<io::Result<()>> {
        let record_bytes = stream.record_bytes();
        loop {
            let mut write_limit = usize::MAX;
            // TLS and WebSocket buffer what is written. Flushing after each of their records shows
            // exactly what the socket has.
            if self.flushes_each_record
                && let Some(record_bytes) = record_bytes
            {
                ready!(self.poll_flush(context, stream))?;
                write_limit = record_bytes;
            }
            if self.parts.is_empty() && self.tail_awaited_save <= last_saved {
                self.enqueue_tail();
            }

            let mut slices = [IoSlice::new(&[]); PARTS_MAX];
            let mut count = 0;
            let sendable = self
                .parts
                .iter()
                .take_while(|part| part.awaited_save <= last_saved);
            for (slice, part) in slices.iter_mut().zip(sendable) {
                let len = part.bytes.len().min(write_limit);
                *slice = IoSlice::new(&part.bytes[..len]);
                count += 1;
                write_limit -= len;
                if write_limit == 0 {
                    break;
                }
            }

            if count == 0 {
                break;
            }

            let written = match &slices[..count] {
                [only] => ready!(Pin::new(&mut *stream).poll_write(context, only))?,
                slices_to_write => {
                    ready!(Pin::new(&mut *stream).poll_write_vectored(context, slices_to_write))?
                }
            };
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }

            self.advance(written);
            // Without such a layer, written bytes are in the socket at once.
            if record_bytes.is_none() {
                self.flushed = self.sent;
            }
        }

        if self.len() == 0 {
            // An idle connection keeps no buffers.
            self.parts = VecDeque::new();
            self.tail = Vec::new();
        }
        self.poll_flush(context, stream)
    }

    /// Flushes the stream if it has accepted bytes since the last flush. All sent bytes have then
    /// reached the socket.
    fn poll_flush(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut Stream,
    ) -> Poll<io::Result<()>> {
        if self.needs_flush {
            ready!(Pin::new(stream).poll_flush(context))?;
            self.needs_flush = false;
            self.flushed = self.sent;
        }
        Poll::Ready(Ok(()))
    }

    /// Removes the bytes that the stream has accepted from the front of the queue.
    fn advance(&mut self, mut written: usize) {
        self.needs_flush = true;
        self.sent += written as u64;
        while written > 0
            && let Some(mut part) = self.parts.pop_front()
        {
            let count = written.min(part.bytes.len());
            part.bytes.advance(count);
            self.subtract_unsent(&part, count);
            written -= count;
            if !part.bytes.is_empty() {
                self.parts.push_front(part);
            }
        }
    }

    /// Subtracts `count` bytes of `part` from the counters of unsent bytes.
    fn subtract_unsent(&mut self, part: &Part, count: usize) {
        self.part_bytes -= count;
        if part.is_shared {
            self.shared_bytes -= count;
        }
    }

    /// Moves `tail`, the buffer in which new frames are encoded, to the end of the send queue
    /// `parts`.
    ///
    /// Frames may have to wait until the client's session has been written to storage.
    /// `awaited_save` is the sequence number of that write.
    fn enqueue_tail(&mut self) {
        if !self.tail.is_empty() {
            self.part_bytes += self.tail.len();
            self.parts.push_back(Part {
                bytes: std::mem::take(&mut self.tail).into(),
                awaited_save: self.tail_awaited_save,
                is_shared: false,
            });
        }
    }
}

/// Sends the last frames, and closes the socket once the peer has closed its side or a timeout has
/// passed. Closing it with unread input could destroy those frames at the client.
pub async fn linger(mut stream: Stream, mut output: OutputBuffer) {
    let closing = async {
        // `u64::MAX` releases all frames that wait for their session to be stored.
        if poll_fn(|context| output.poll_send(context, &mut stream, u64::MAX))
            .await
            .is_ok()
        {
            shut_down_and_drain(&mut stream).await;
        }
    };
    timeout(LINGER_TIMEOUT, closing).await;
}

/// Shuts down the sending side, and discards input until the peer closes its side.
pub(crate) async fn shut_down_and_drain(stream: &mut Stream) {
    let mut is_shut_down = false;
    let closing = poll_fn(|context| {
        if !is_shut_down {
            is_shut_down = Pin::new(&mut *stream).poll_shutdown(context)?.is_ready();
        }
        while ready!(InputBuffer::default().poll_fill(context, stream)).is_ok() {}
        if is_shut_down {
            Poll::Ready(Ok(()))
        } else {
            Poll::Pending
        }
    });
    // The connection ends either way, so an error does not matter.
    let _: io::Result<()> = closing.await;
}
