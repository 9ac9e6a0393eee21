//! A connection of the load generator, with its unsent frames and its requests in flight.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Read, Write};
use std::net::TcpStream;

use crate::BenchError;
use crate::frames::{CORRELATION_AT, Frame, HEAD_LEN};
use crate::input::{Filled, Input};

/// The number of frames per system call. Each takes three slices.
const FRAMES_AT_ONCE: usize = 64;

/// A request in flight, with the data that the load needs when its response arrives.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    /// The connection.
    pub(super) link: usize,
    /// The intended start, in nanoseconds on the monotonic clock.
    pub(super) intended: u64,
    /// A value for the load's own use.
    pub(super) tag: u32,
}

#[derive(Debug)]
pub(super) struct Link {
    stream: TcpStream,
    /// `None` while its frames are being processed.
    input: Option<Input>,
    unsent: VecDeque<Unsent>,
    in_flight: VecDeque<(i32, Sent)>,
    correlation_id: i32,
    waits_for_room: bool,
}

#[derive(Debug)]
struct Unsent {
    head: [u8; HEAD_LEN],
    frame: Frame,
    /// The number of bytes already sent.
    gone: usize,
}

impl Link {
    /// Takes ownership of a connected socket.
    pub(super) fn new(stream: TcpStream, input_bytes: usize) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        Ok(Link {
            stream,
            input: Some(Input::new(input_bytes)),
            unsent: VecDeque::new(),
            in_flight: VecDeque::new(),
            correlation_id: 0,
            waits_for_room: false,
        })
    }

    pub(super) fn stream(&self) -> &TcpStream {
        &self.stream
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Queues a frame with the next correlation id.
    pub(super) fn send(&mut self, sent: Sent, frame: Frame) {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let mut head = [0; HEAD_LEN];
        for (to, from) in head.iter_mut().zip(frame.pieces().0) {
            *to = *from;
        }
        head[CORRELATION_AT..].copy_from_slice(&self.correlation_id.to_be_bytes());
        self.in_flight.push_back((self.correlation_id, sent));
        self.unsent.push_back(Unsent { head, frame, gone: 0 });
    }

    /// Writes as much as the socket accepts. Returns whether the connection starts (`true`) or
    /// stops (`false`) waiting for room, or `None` if nothing changed.
    pub(super) fn flush(&mut self) -> io::Result<Option<bool>> {
        let mut full = false;
        while !self.unsent.is_empty() && !full {
            let mut slices = [IoSlice::new(&[]); 3 * FRAMES_AT_ONCE];
            let mut count = 0;
            let mut asked = 0;
            for (three, unsent) in slices.chunks_exact_mut(3).zip(&self.unsent) {
                let (front, tail) = unsent.frame.pieces();
                let head = unsent.head.get(unsent.gone..).unwrap_or_default();
                let tail = tail.get(unsent.gone.saturating_sub(front.len())..).unwrap_or_default();
                let front = front.get(unsent.gone.max(HEAD_LEN)..).unwrap_or_default();
                asked += head.len() + front.len() + tail.len();
                three.copy_from_slice(&[head, front, tail].map(IoSlice::new));
                count += 3;
            }

            match (&self.stream).write_vectored(slices.get(..count).unwrap_or_default()) {
                Ok(written) => {
                    full = written < asked;
                    self.gone(written);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => full = true,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }

        let changed = full != self.waits_for_room;
        self.waits_for_room = full;
        Ok(changed.then_some(full))
    }

    fn gone(&mut self, mut written: usize) {
        while let Some(first) = self.unsent.front_mut() {
            let left = first.frame.len() - first.gone;
            if written < left {
                first.gone += written;
                return;
            }
            written -= left;
            self.unsent.pop_front();
        }
    }

    /// Reads once, at most `bytes_max` bytes, and returns the input buffer. The caller must return
    /// it with [`Link::put_back`].
    pub(super) fn fill(&mut self, bytes_max: u64) -> io::Result<Input> {
        let mut input = self
            .input
            .take()
            .ok_or_else(|| io::Error::other("the connection is already being read"))?;
        match input.fill((&self.stream).take(bytes_max))? {
            Filled::Some | Filled::Nothing => Ok(input),
            Filled::Closed => Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                format!(
                    "the connection was closed with {} requests in flight",
                    self.in_flight.len()
                ),
            )),
        }
    }

    /// Returns the input buffer, unless the connection has been replaced and has its own by now.
    pub(super) fn put_back(&mut self, input: Input) {
        self.input.get_or_insert(input);
    }

    /// Matches a response with the oldest request. Returns that request and the bytes after the
    /// correlation id.
    pub(super) fn answered<'a>(&mut self, reply: &'a [u8]) -> Result<(Sent, &'a [u8]), BenchError> {
        let answered = reply.split_first_chunk().map(|(id, body)| (i32::from_be_bytes(*id), body));
        match (answered, self.in_flight.pop_front()) {
            (Some((id, body)), Some((expected, sent))) if id == expected => Ok((sent, body)),
            (found, expected) => Err(BenchError::Protocol(format!(
                "a response has correlation id {:?}, but the oldest request has {:?}",
                found.map(|(id, _)| id),
                expected.map(|(id, _)| id)
            ))),
        }
    }
}
