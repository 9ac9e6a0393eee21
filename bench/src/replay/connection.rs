//! A connection of the load generator, with its unsent frames and its requests in flight.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Read, Write};
use std::net::TcpStream;

use crate::BenchError;
use crate::frames::{CORRELATION_ID_POSITION, Frame, HEAD_LEN};
use crate::input::{ReadOutcome, ReceiveBuffer};
use crate::poller::Interest;

/// The number of frames per system call. Each takes three slices.
const FRAMES_PER_WRITE: usize = 64;

/// A request in flight, with the data that the load needs when its response arrives.
#[derive(Clone, Copy, Debug)]
pub(super) struct InFlight {
    /// The connection.
    pub(super) connection: usize,
    /// The intended start, in nanoseconds on the monotonic clock.
    pub(super) intended_at: u64,
    /// A value for the load's own use.
    pub(super) tag: u32,
}

#[derive(Debug)]
pub(super) struct Connection {
    stream: TcpStream,
    /// `None` while its frames are being processed.
    input: Option<ReceiveBuffer>,
    unsent: VecDeque<QueuedFrame>,
    in_flight: VecDeque<(i32, InFlight)>,
    correlation_id: i32,
    is_write_blocked: bool,
}

#[derive(Debug)]
struct QueuedFrame {
    head: [u8; HEAD_LEN],
    frame: Frame,
    /// The number of bytes already sent.
    bytes_written: usize,
}

impl Connection {
    /// Takes ownership of a connected socket.
    pub(super) fn new(stream: TcpStream, input_bytes: usize) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        Ok(Connection {
            stream,
            input: Some(ReceiveBuffer::new(input_bytes)),
            unsent: VecDeque::new(),
            in_flight: VecDeque::new(),
            correlation_id: 0,
            is_write_blocked: false,
        })
    }

    pub(super) fn stream(&self) -> &TcpStream {
        &self.stream
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Queues a request with the next correlation id. The frame's bytes are shared, so the id goes
    /// into a copy of its head.
    pub(super) fn send(&mut self, request: InFlight, frame: Frame) {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let mut head = [0; HEAD_LEN];
        for (to, from) in head.iter_mut().zip(frame.parts().0) {
            *to = *from;
        }
        head[CORRELATION_ID_POSITION..].copy_from_slice(&self.correlation_id.to_be_bytes());
        self.in_flight.push_back((self.correlation_id, request));
        self.unsent.push_back(QueuedFrame {
            head,
            frame,
            bytes_written: 0,
        });
    }

    /// Writes as many queued frames as the socket accepts. Returns what to poll the socket for if
    /// that has changed, because the socket has become full or has drained.
    pub(super) fn flush(&mut self) -> io::Result<Option<Interest>> {
        let mut is_socket_full = false;
        while !self.unsent.is_empty() && !is_socket_full {
            let mut slices = [IoSlice::new(&[]); 3 * FRAMES_PER_WRITE];
            let mut slice_count = 0;
            let mut total_len = 0;
            for (frame_slices, unsent) in slices.as_chunks_mut::<3>().0.iter_mut().zip(&self.unsent)
            {
                let (front, tail) = unsent.frame.parts();
                // `head` replaces the first bytes of `front`, because it has this request's
                // correlation id.
                let head = unsent.head.get(unsent.bytes_written..).unwrap_or_default();
                let tail = tail
                    .get(unsent.bytes_written.saturating_sub(front.len())..)
                    .unwrap_or_default();
                let front = front
                    .get(unsent.bytes_written.max(HEAD_LEN)..)
                    .unwrap_or_default();
                total_len += head.len() + front.len() + tail.len();
                frame_slices.copy_from_slice(&[head, front, tail].map(IoSlice::new));
                slice_count += 3;
            }

            match (&self.stream).write_vectored(slices.get(..slice_count).unwrap_or_default()) {
                Ok(written) => {
                    is_socket_full = written < total_len;
                    self.advance(written);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => is_socket_full = true,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }

        let changed = is_socket_full != self.is_write_blocked;
        self.is_write_blocked = is_socket_full;
        Ok(changed.then_some(if is_socket_full {
            Interest::ReadWrite
        } else {
            Interest::Read
        }))
    }

    /// Removes `written` bytes from the front of the queue of unsent frames.
    fn advance(&mut self, mut written: usize) {
        while let Some(first) = self.unsent.front_mut() {
            let remaining = first.frame.len() - first.bytes_written;
            if written < remaining {
                first.bytes_written += written;
                return;
            }
            written -= remaining;
            self.unsent.pop_front();
        }
    }

    /// Reads once, at most `bytes_max` bytes, and returns the input buffer. The caller must return
    /// it with [`Connection::return_buffer`].
    pub(super) fn fill(&mut self, bytes_max: u64) -> io::Result<ReceiveBuffer> {
        let mut input = self
            .input
            .take()
            .ok_or_else(|| io::Error::other("the connection is already being read"))?;
        match input.fill((&self.stream).take(bytes_max))? {
            ReadOutcome::MaybeMore | ReadOutcome::Drained => Ok(input),
            ReadOutcome::Closed => Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                format!(
                    "the connection was closed with {} requests in flight",
                    self.in_flight.len()
                ),
            )),
        }
    }

    /// Returns the input buffer, unless the connection has been replaced and has its own by now.
    pub(super) fn return_buffer(&mut self, input: ReceiveBuffer) {
        self.input.get_or_insert(input);
    }

    /// Matches a response with the oldest request. Returns that request and the bytes after the
    /// correlation id.
    pub(super) fn match_response<'a>(
        &mut self,
        reply: &'a [u8],
    ) -> Result<(InFlight, &'a [u8]), BenchError> {
        let response = reply
            .split_first_chunk()
            .map(|(id, body)| (i32::from_be_bytes(*id), body));
        match (response, self.in_flight.pop_front()) {
            (Some((id, body)), Some((expected, request))) if id == expected => Ok((request, body)),
            (actual, expected) => Err(BenchError::Protocol(format!(
                "a response has correlation id {:?}, but the oldest request has {:?}",
                actual.map(|(id, _)| id),
                expected.map(|(id, _)| id)
            ))),
        }
    }
}
