//! Reads and writes frames that have a length of four bytes.

use std::io::{self, ErrorKind};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use env::net::Stream;
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWrite};

const LEN_BYTES: usize = 4;
/// The buffer space for one read, while the length of the next frame is unknown.
const READ_BYTES_MIN: usize = 32 << 10;
/// The buffer grows by at most this for one read, whatever length a frame declares.
const READ_BYTES_MAX: usize = 4 << 20;
/// One write takes no further frame once it has this size.
const WRITE_BYTES: usize = 1 << 20;

/// Splits the bytes of a socket into frames.
#[derive(Debug)]
pub struct FrameReader {
    buffer: BytesMut,
    len_max: usize,
}

impl FrameReader {
    /// A reader that fails on a frame with more than `len_max` bytes.
    #[must_use]
    pub fn with_limit(len_max: usize) -> FrameReader {
        FrameReader {
            buffer: BytesMut::new(),
            len_max,
        }
    }

    /// Reads from the socket until a whole frame has arrived, and returns it without its length.
    pub fn poll_next(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut Stream,
    ) -> Poll<io::Result<Bytes>> {
        loop {
            if let Some(frame) = self.take_frame()? {
                return Poll::Ready(Ok(frame));
            }
            ready!(self.poll_read(context, stream))?;
        }
    }

    /// Reads from the stream once, after reserving buffer space for the rest of the next frame. The
    /// caller has taken all complete frames.
    fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut Stream,
    ) -> Poll<io::Result<()>> {
        ready!(stream.poll_readable(context))?;
        let missing = self
            .next_len()
            .map_or(READ_BYTES_MIN, |len| LEN_BYTES + len - self.buffer.len());
        self.buffer.reserve(missing.min(READ_BYTES_MAX));
        match ready!(pin!(stream.read_buf(&mut self.buffer)).poll(context))? {
            0 => Poll::Ready(Err(ErrorKind::UnexpectedEof.into())),
            _ => Poll::Ready(Ok(())),
        }
    }

    /// Removes the next frame from the buffer, and returns it without its length prefix. `None`
    /// until all of it has arrived. Fails if it declares more than `len_max` bytes.
    pub fn take_frame(&mut self) -> io::Result<Option<Bytes>> {
        let Some(len) = self.next_len() else {
            return Ok(None);
        };
        if len > self.len_max {
            return Err(ErrorKind::InvalidData.into());
        }
        if self.buffer.len() - LEN_BYTES < len {
            return Ok(None);
        }

        self.buffer.advance(LEN_BYTES);
        let frame = self.buffer.split_to(len).freeze();
        if self.buffer.is_empty() && self.buffer.capacity() > 8 * READ_BYTES_MIN.max(len) {
            // The buffer is many times larger than needed, so free the capacity that an earlier,
            // large frame has left.
            self.buffer = BytesMut::new();
        }
        Ok(Some(frame))
    }

    /// The bytes that have arrived and are not taken yet.
    #[must_use]
    pub fn buffered_len(&self) -> usize {
        self.buffer.len()
    }

    fn next_len(&self) -> Option<usize> {
        usize::try_from(u32::from_be_bytes(*self.buffer.first_chunk()?)).ok()
    }
}

/// What [`Socket::poll`] has achieved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SocketProgress {
    /// Bytes have arrived, perhaps only a part of a frame.
    Received,
    /// All frames are written.
    Flushed,
}

/// A connection that reads and writes at the same time.
pub(crate) struct Socket<'a> {
    stream: &'a mut Stream,
    pub(crate) input: FrameReader,
    output: Vec<u8>,
    written: usize,
}

impl Socket<'_> {
    pub(crate) fn new(stream: &mut Stream) -> Socket<'_> {
        Socket {
            stream,
            input: FrameReader::with_limit(usize::MAX),
            output: Vec::new(),
            written: 0,
        }
    }

    /// Whether nothing waits to be written.
    pub(crate) fn is_flushed(&self) -> bool {
        self.output.is_empty()
    }

    /// Whether the next write takes another frame.
    pub(crate) fn has_capacity(&self) -> bool {
        self.output.len() < WRITE_BYTES
    }

    /// Adds a frame to the next write: a length prefix, `head`, and whatever `write_payload`
    /// appends.
    pub(crate) fn push_frame(
        &mut self,
        head: &impl Serialize,
        write_payload: impl FnOnce(&mut Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        let start = self.output.len();
        self.output.extend([0; LEN_BYTES]);
        postcard::to_extend(head, &mut self.output).map_err(io::Error::other)?;
        write_payload(&mut self.output)?;

        let len = u32::try_from(self.output.len() - start - LEN_BYTES).map_err(io::Error::other)?;
        self.output[start..start + LEN_BYTES].copy_from_slice(&len.to_be_bytes());
        Ok(())
    }

    /// Writes the buffered frames and reads at the same time. Is ready once bytes have arrived, or
    /// all frames are written.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<SocketProgress>> {
        let has_flushed = !self.is_flushed() && self.poll_flush(context)?.is_ready();
        // Read in every call, so that steady writes do not starve reading.
        match self.input.poll_read(context, self.stream)? {
            Poll::Ready(()) => Poll::Ready(Ok(SocketProgress::Received)),
            Poll::Pending if has_flushed => Poll::Ready(Ok(SocketProgress::Flushed)),
            Poll::Pending => Poll::Pending,
        }
    }

    /// Writes all buffered frames to the stream, and then empties the buffer.
    pub(crate) fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.output.len() {
            let unwritten = &self.output[self.written..];
            match ready!(Pin::new(&mut *self.stream).poll_write(context, unwritten))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
        }
        ready!(Pin::new(&mut *self.stream).poll_flush(context))?;

        self.written = 0;
        self.output.clear();
        // Keep enough capacity for usual writes, but not for a rare, large frame.
        self.output.shrink_to(2 * WRITE_BYTES);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_above_the_limit_is_refused_before_it_has_arrived() {
        let mut frames = FrameReader::with_limit(10);
        frames.buffer.extend([0, 0, 0, 1, 7, 0, 0, 0, 11]);
        assert_eq!(frames.take_frame().unwrap().unwrap(), [7][..]);
        assert!(frames.take_frame().is_err());
    }
}
