//! The receive buffer of a connection, and the frames in it.
//!
//! The buffer grows with the bytes received, never by the length that a frame declares, and is freed
//! between frames. Frames are slices of it, so nothing is copied. If reads keep filling the buffer, it
//! gets larger while the byte budget allows, so that one read takes a large request or many small ones.
//!
//! Invariant: the byte budget counts the whole allocation, except for a small free allowance, and
//! including the part that earlier frames were taken from.

use std::io;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use broker::budget::{Awaited, Grant, Stalled};
use broker::limits::FREE_INPUT_BYTES;
use bytes::{Buf, Bytes, BytesMut};
use env::net::Stream;
use tokio::io::AsyncReadExt;

/// Size of a connection's first buffer.
const FIRST_BYTES: usize = 16 * 1024;

/// With less free space than this, the buffer grows before a read, unless the frame ends in it.
const ROOM_BYTES_MIN: usize = FIRST_BYTES / 4;

/// The largest read of a busy connection: a batch of Kafka's default maximum size. Larger reads are not
/// faster.
const READ_BYTES_MAX: usize = 1024 * 1024 + FIRST_BYTES;

/// A partial frame up to this size keeps no space for the rest, which may never come.
const SMALL_BYTES: usize = 1024;

/// A frame begins with its length.
const LENGTH_BYTES: usize = 4;

/// The API key follows the length.
const API_KEY_BYTES: usize = 2;

/// A frame declares an invalid length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BadLength(pub(crate) i32);

/// The receive buffer.
#[derive(Debug)]
pub(crate) struct Input {
    buffer: BytesMut,
    /// Size of the buffer's allocation.
    allocated: usize,
    /// How much to read at once, from the size of recent reads; 0 for the least.
    read_bytes: usize,
    frame_bytes_max: usize,
    grant: Grant,
}

impl Input {
    pub(crate) fn new(grant: Grant, frame_bytes_max: usize) -> Input {
        Input { buffer: BytesMut::new(), allocated: 0, read_bytes: 0, frame_bytes_max, grant }
    }

    /// The next whole frame, without its length.
    pub(crate) fn next_frame(&mut self) -> Result<Option<Bytes>, BadLength> {
        let Some(len) = self.declared_len()? else { return Ok(None) };
        if self.buffer.len() < LENGTH_BYTES + len {
            return Ok(None);
        }

        self.buffer.advance(LENGTH_BYTES);
        let frame = self.buffer.split_to(len).freeze();
        if self.grant.borrows() {
            // Other connections wait for the memory that this frame borrowed.
            self.shrink();
        }
        Ok(Some(frame))
    }

    /// Whether [`Input::next_frame`] returns a frame or an error.
    pub(crate) fn has_frame(&self) -> bool {
        match self.declared_len() {
            Ok(Some(len)) => self.buffer.len() >= LENGTH_BYTES + len,
            Ok(None) => false,
            Err(BadLength(_)) => true,
        }
    }

    /// The API key of the next frame, if it was received.
    pub(crate) fn next_api_key(&self) -> Option<i16> {
        let key = self.buffer.get(LENGTH_BYTES..LENGTH_BYTES + API_KEY_BYTES)?;
        Some(i16::from_be_bytes(key.try_into().ok()?))
    }

    /// Whether part of a frame was received.
    pub(crate) fn is_partial(&self) -> bool {
        !self.buffer.is_empty()
    }

    /// Whether reading waits for the byte budget.
    pub(crate) fn waits_for_budget(&self) -> bool {
        self.grant.is_waiting()
    }

    /// Whether the buffer is so small that the budget does not count it.
    pub(crate) fn is_uncounted(&self) -> bool {
        counted(self.allocated) == 0
    }

    /// Takes memory from another grant from now on. Only for a buffer that is not counted.
    pub(crate) fn replace_grant(&mut self, grant: Grant) {
        self.grant = grant;
    }

    /// See [`Grant::poll_peer`].
    pub(crate) fn poll_peer(
        &mut self,
        context: &mut Context<'_>,
        stream: &Stream,
        awaited: Awaited,
    ) -> Result<(), Stalled> {
        self.grant.poll_peer(context, "kafka", awaited, || stream.socket())
    }

    /// Reads from the socket. Returns the number of bytes, 0 at the end of the stream. Allocates only
    /// once the socket is readable.
    pub(crate) fn poll_receive(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut Stream,
    ) -> Poll<io::Result<usize>> {
        let received = self.poll_read(context, stream);
        if received.is_pending() && self.buffer.len() <= SMALL_BYTES {
            self.shrink();
        }
        received
    }

    /// Frees unused memory. For a connection that stops reading for now.
    pub(crate) fn shrink(&mut self) {
        if self.allocated > 2 * self.buffer.len() {
            self.reallocate(0);
        }
        self.grant.leave_line();
        self.grant.shrink(counted(self.allocated));
    }

    /// Reads from the socket into the buffer, once the memory budget allows it. Returns the number of bytes, or 0 at the end.
    fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut Stream,
    ) -> Poll<io::Result<usize>> {
        ready!(stream.poll_readable(context))?;
        ready!(self.poll_room(context));

        let room = self.buffer.capacity() - self.buffer.len();
        let received = ready!(pin!(stream.read_buf(&mut self.buffer)).poll(context))?;
        self.grant.note_received(received);

        // Adapts the size of the next read to the traffic.
        if received == room {
            self.read_bytes = (self.read_bytes.max(FIRST_BYTES) * 2).min(READ_BYTES_MAX);
        } else if received < self.read_bytes / 4 {
            self.read_bytes /= 2;
        }
        Poll::Ready(Ok(received))
    }

    /// Makes room for the next read, once the budget allows it.
    fn poll_room(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let held = self.buffer.len();
        let frame_rest = match self.declared_len() {
            Ok(Some(len)) => (LENGTH_BYTES + len).saturating_sub(held),
            Ok(None) | Err(BadLength(_)) => 0,
        };
        let needed = growth(held, frame_rest);
        let preferred = needed.max(self.read_bytes.saturating_sub(held));
        let room = self.buffer.capacity() - held;
        if room >= preferred {
            return Poll::Ready(());
        }

        // Reuse the space of earlier frames: cheaper than a new buffer.
        let is_fitting = self.allocated <= self.read_bytes.max(FREE_INPUT_BYTES);
        let reclaimable = self.allocated.saturating_sub(held);
        if is_fitting
            && reclaimable >= ROOM_BYTES_MIN
            && self.buffer.try_reclaim(preferred.min(reclaimable))
        {
            return Poll::Ready(());
        }
        if room >= ROOM_BYTES_MIN || (frame_rest > 0 && room >= frame_rest) {
            return Poll::Ready(());
        }

        let bytes = if preferred > needed && self.grant.try_hold(counted(held + preferred)) {
            held + preferred
        } else {
            let bytes = held + needed;
            ready!(self.grant.poll_hold(context, counted(bytes), counted(held + frame_rest)));
            bytes
        };

        self.reallocate(bytes - held);
        if !self.grant.borrows() {
            self.grant.shrink(counted(self.allocated));
        }
        Poll::Ready(())
    }

    /// Moves the received bytes to a new buffer, with `room` bytes of free space.
    fn reallocate(&mut self, room: usize) {
        let mut buffer = BytesMut::with_capacity(self.buffer.len() + room);
        buffer.extend_from_slice(&self.buffer);
        self.allocated = buffer.capacity();
        self.buffer = buffer;
    }

    /// The length that the next frame declares. `None` until its length prefix has arrived.
    fn declared_len(&self) -> Result<Option<usize>, BadLength> {
        let Some(prefix) = self.buffer.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let declared = i32::from_be_bytes(*prefix);
        match usize::try_from(declared) {
            Ok(len) if len > 0 && len <= self.frame_bytes_max => Ok(Some(len)),
            _ => Err(BadLength(declared)),
        }
    }
}

/// How much free space to add to a buffer that has `held` bytes of a frame and lacks `rest` bytes of it. The growth is at most
/// proportional to what was received, and takes few large steps, because each step copies.
fn growth(held: usize, rest: usize) -> usize {
    rest.min(held.saturating_mul(4)).max(FIRST_BYTES.saturating_sub(held))
}

/// The part of an allocation that the budget counts.
fn counted(allocated: usize) -> usize {
    allocated.saturating_sub(FREE_INPUT_BYTES)
}

#[cfg(test)]
mod tests;
