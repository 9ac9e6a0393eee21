//! The receive buffer of a connection, and the frames in it.
//!
//! The buffer grows with the bytes received, never by the length that a frame declares, and is
//! freed between frames. Frames are slices of it, so nothing is copied. If reads keep filling the
//! buffer, it gets larger while the byte budget allows, so that one read takes a large request or
//! many small ones.
//!
//! Invariant: the byte budget counts the whole allocation, except for a small free allowance, and
//! including the part that earlier frames were taken from.

use std::io;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use broker::budget::{AwaitedFromPeer, PeerStalled, RequestReservation};
use broker::limits::FREE_INPUT_BYTES;
use bytes::{Buf, Bytes, BytesMut};
use env::net::Stream;
use tokio::io::AsyncReadExt;

/// Size of a connection's first buffer.
const INITIAL_BUFFER_BYTES: usize = 16 * 1024;

/// With less free space than this, the buffer grows before a read, unless the frame ends in it.
const FREE_BYTES_MIN: usize = INITIAL_BUFFER_BYTES / 4;

/// The largest read of a busy connection: a batch of Kafka's default maximum size. Larger reads are
/// not faster.
const READ_BYTES_MAX: usize = 1024 * 1024 + INITIAL_BUFFER_BYTES;

/// A partial frame up to this size keeps no space for the rest, which may never come.
const SMALL_PARTIAL_FRAME_BYTES: usize = 1024;

/// A frame begins with its length.
const LENGTH_BYTES: usize = 4;

/// The API key follows the length.
const API_KEY_BYTES: usize = 2;

/// A frame declares an invalid length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BadLength(pub(crate) i32);

/// The receive buffer.
#[derive(Debug)]
pub(crate) struct ReceiveBuffer {
    buffer: BytesMut,
    /// Size of the buffer's allocation.
    allocated: usize,
    /// How much to read at once, from the size of recent reads; 0 for the least.
    target_read_bytes: usize,
    frame_bytes_max: usize,
    memory_grant: RequestReservation,
}

impl ReceiveBuffer {
    pub(crate) fn new(grant: RequestReservation, frame_bytes_max: usize) -> ReceiveBuffer {
        ReceiveBuffer {
            buffer: BytesMut::new(),
            allocated: 0,
            target_read_bytes: 0,
            frame_bytes_max,
            memory_grant: grant,
        }
    }

    /// Takes the next complete request frame out of the buffer, without its length prefix. `None`
    /// until all of it has arrived.
    pub(crate) fn next_frame(&mut self) -> Result<Option<Bytes>, BadLength> {
        let Some(len) = self.declared_len()? else {
            return Ok(None);
        };
        if self.buffer.len() < LENGTH_BYTES + len {
            return Ok(None);
        }

        self.buffer.advance(LENGTH_BYTES);
        let frame = self.buffer.split_to(len).freeze();
        if self.memory_grant.has_loan() {
            // The buffer has borrowed from the memory reserve that exists to finish half-received
            // requests. Give that back now, because other connections may wait for it.
            self.shrink();
        }
        Ok(Some(frame))
    }

    /// Whether [`ReceiveBuffer::next_frame`] returns a frame or an error.
    pub(crate) fn has_frame(&self) -> bool {
        match self.declared_len() {
            Ok(Some(len)) => self.buffer.len() >= LENGTH_BYTES + len,
            Ok(None) => false,
            Err(BadLength(_)) => true,
        }
    }

    /// The API key of the next frame, if it was received.
    pub(crate) fn next_api_key(&self) -> Option<i16> {
        let key = self
            .buffer
            .get(LENGTH_BYTES..LENGTH_BYTES + API_KEY_BYTES)?;
        Some(i16::from_be_bytes(key.try_into().ok()?))
    }

    /// Whether part of a frame was received.
    pub(crate) fn has_partial_frame(&self) -> bool {
        !self.buffer.is_empty()
    }

    /// Whether reading waits for the byte budget.
    pub(crate) fn waits_for_budget(&self) -> bool {
        self.memory_grant.is_waiting()
    }

    /// Whether the buffer is so small that the budget does not count it.
    pub(crate) fn is_within_free_allowance(&self) -> bool {
        budgeted_bytes(self.allocated) == 0
    }

    /// Takes memory from another grant from now on. Only for a buffer that is not counted.
    pub(crate) fn replace_grant(&mut self, grant: RequestReservation) {
        self.memory_grant = grant;
    }

    /// Tells the memory budget what this connection awaits from its peer. Fails if the peer has
    /// stalled. See [`RequestReservation::poll_peer_progress`].
    pub(crate) fn poll_peer(
        &mut self,
        context: &mut Context<'_>,
        stream: &Stream,
        awaited: AwaitedFromPeer,
    ) -> Result<(), PeerStalled> {
        self.memory_grant
            .poll_peer_progress(context, "kafka", awaited, || stream.socket())
    }

    /// Reads from the socket, and frees the buffer if there is nothing to read and it is nearly
    /// empty. Returns the number of bytes, 0 at the end of the stream.
    pub(crate) fn poll_receive(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut Stream,
    ) -> Poll<io::Result<usize>> {
        let received = self.poll_read(context, stream);
        if received.is_pending() && self.buffer.len() <= SMALL_PARTIAL_FRAME_BYTES {
            self.shrink();
        }
        received
    }

    /// Frees unused memory. For a connection that stops reading for now.
    pub(crate) fn shrink(&mut self) {
        if self.allocated > 2 * self.buffer.len() {
            self.reallocate(0);
        }
        self.memory_grant.leave_queue();
        self.memory_grant.shrink(budgeted_bytes(self.allocated));
    }

    /// Reads from the socket into the buffer, once the memory budget allows it. Returns the number
    /// of bytes, or 0 at the end.
    fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut Stream,
    ) -> Poll<io::Result<usize>> {
        ready!(stream.poll_readable(context))?;
        ready!(self.poll_reserve(context));

        let free_bytes = self.buffer.capacity() - self.buffer.len();
        let received = ready!(pin!(stream.read_buf(&mut self.buffer)).poll(context))?;
        self.memory_grant.record_received(received);

        // Adapt the size of the next read to the traffic: double it after a read that filled the
        // buffer, and halve it after a much smaller one.
        if received == free_bytes {
            self.target_read_bytes =
                (self.target_read_bytes.max(INITIAL_BUFFER_BYTES) * 2).min(READ_BYTES_MAX);
        } else if received < self.target_read_bytes / 4 {
            self.target_read_bytes /= 2;
        }
        Poll::Ready(Ok(received))
    }

    /// Makes sure that the buffer has free space for the next read, by reusing its allocation or by
    /// growing. Pending while the broker's memory budget cannot grant the growth.
    fn poll_reserve(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let buffered = self.buffer.len();
        let missing_bytes = match self.declared_len() {
            Ok(Some(len)) => (LENGTH_BYTES + len).saturating_sub(buffered),
            Ok(None) | Err(BadLength(_)) => 0,
        };
        let needed = growth_bytes(buffered, missing_bytes);
        let preferred = needed.max(self.target_read_bytes.saturating_sub(buffered));
        let free_bytes = self.buffer.capacity() - buffered;
        if free_bytes >= preferred {
            return Poll::Ready(());
        }

        // Reuse the space of earlier frames: cheaper than a new buffer.
        let is_not_oversized = self.allocated <= self.target_read_bytes.max(FREE_INPUT_BYTES);
        let reclaimable = self.allocated.saturating_sub(buffered);
        if is_not_oversized
            && reclaimable >= FREE_BYTES_MIN
            && self.buffer.try_reclaim(preferred.min(reclaimable))
        {
            return Poll::Ready(());
        }
        if free_bytes >= FREE_BYTES_MIN || (missing_bytes > 0 && free_bytes >= missing_bytes) {
            return Poll::Ready(());
        }

        // Take the preferred size only if the budget has it right away. Wait only for the size that
        // is needed.
        let new_size = if preferred > needed
            && self
                .memory_grant
                .try_reserve_optional(budgeted_bytes(buffered + preferred))
        {
            buffered + preferred
        } else {
            let new_size = buffered + needed;
            ready!(self.memory_grant.poll_reserve(
                context,
                budgeted_bytes(new_size),
                budgeted_bytes(buffered + missing_bytes)
            ));
            new_size
        };

        self.reallocate(new_size - buffered);
        if !self.memory_grant.has_loan() {
            self.memory_grant.shrink(budgeted_bytes(self.allocated));
        }
        Poll::Ready(())
    }

    /// Moves the received bytes to a new buffer, with `free_bytes` of free space.
    fn reallocate(&mut self, free_bytes: usize) {
        let mut buffer = BytesMut::with_capacity(self.buffer.len() + free_bytes);
        buffer.extend_from_slice(&self.buffer);
        self.allocated = buffer.capacity();
        self.buffer = buffer;
    }

    /// The length that the next frame declares. `None` until its length prefix has arrived.
    fn declared_len(&self) -> Result<Option<usize>, BadLength> {
        let Some(prefix) = self.buffer.first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let declared = i32::from_be_bytes(*prefix);
        match usize::try_from(declared) {
            Ok(len) if len > 0 && len <= self.frame_bytes_max => Ok(Some(len)),
            _ => Err(BadLength(declared)),
        }
    }
}

/// How much free space to add to a buffer that has `buffered` bytes of a frame and lacks `missing`
/// bytes of it. It adds at most four times what was received, so that a false length cannot claim
/// much memory. The steps are that large because each one copies.
fn growth_bytes(buffered: usize, missing: usize) -> usize {
    missing
        .min(buffered.saturating_mul(4))
        .max(INITIAL_BUFFER_BYTES.saturating_sub(buffered))
}

/// The part of an allocation that the budget counts.
fn budgeted_bytes(allocated: usize) -> usize {
    allocated.saturating_sub(FREE_INPUT_BYTES)
}

#[cfg(test)]
mod tests;
