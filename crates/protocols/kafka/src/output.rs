//! The send queue of a connection: buffers and regions of files, in order.
//!
//! Consecutive buffers are sent with one vectored write. A fresh region is sent from the page
//! cache, without a copy in this process. If the peer is so slow that the region is no longer
//! fresh, another thread loads and verifies one part at a time. The connection waits for that, and
//! its worker serves other connections. Damage found this late ends the connection.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use broker::limits::COLD_READ_BYTES;
use broker::{ColdReads, Region};
use bytes::{Buf, Bytes};
use env::disk::CachedOnly;
use env::net::Stream;
use tokio::io::AsyncWrite;

/// One thing to send.
#[derive(Debug)]
pub(crate) enum Piece {
    /// Bytes in memory.
    Bytes(Bytes),
    /// A region of a segment file.
    File(FilePiece),
}

/// A region of a segment file.
#[derive(Clone, Debug)]
pub(crate) struct FilePiece {
    pub(crate) region: Region,
    /// How many of its first bytes were fresh and in the page cache at the last check.
    in_memory: usize,
    /// Its first bytes, if they had to be loaded.
    read: Bytes,
}

/// Buffers in one vectored write: enough for a burst of small replies, and the array fits on the stack.
const SLICES_MAX: usize = 64;

/// How much a connection sends before its worker serves other connections: a quarter of a millisecond.
const TURN_BYTES_MAX: usize = 1 << 20;

/// How much a connection sends before it yields the core to another thread. The kernel would let this
/// thread run for milliseconds, and does not interrupt a call that sends.
const YIELD_BYTES: usize = 256 << 10;

/// Memory of a piece besides its bytes. Without this, a million empty replies would cost nothing.
const PIECE_BYTES: usize = 128;

impl Piece {
    /// The memory that the piece takes, in bytes.
    pub(crate) fn cost(&self) -> usize {
        match self {
            Piece::Bytes(bytes) => bytes.len() + PIECE_BYTES,
            Piece::File(file) => file.read.len() + PIECE_BYTES,
        }
    }

    fn is_empty(&self) -> bool {
        match self {
            Piece::Bytes(bytes) => bytes.is_empty(),
            Piece::File(piece) => piece.region.len == 0,
        }
    }

    /// Removes up to `sent` bytes from the front. Returns how many it removed.
    fn advance(&mut self, sent: usize) -> usize {
        match self {
            Piece::Bytes(bytes) => {
                let taken = sent.min(bytes.len());
                bytes.advance(taken);
                taken
            }
            Piece::File(FilePiece { region, in_memory, read }) => {
                let taken = sent.min(region.len);
                *in_memory = in_memory.saturating_sub(taken);
                read.advance(taken.min(read.len()));
                region.position += taken as u64;
                region.len -= taken;
                taken
            }
        }
    }
}

impl FilePiece {
    pub(crate) fn new(region: Region) -> FilePiece {
        FilePiece { region, in_memory: 0, read: Bytes::new() }
    }

    /// Makes sure that the next bytes are in memory.
    fn poll_load(
        &mut self,
        context: &mut Context<'_>,
        cold_read: &mut Option<ColdRead>,
        cold_reads: &ColdReads,
    ) -> Poll<io::Result<()>> {
        if self.in_memory > 0 || !self.read.is_empty() {
            return Poll::Ready(Ok(()));
        }

        let current = match cold_read {
            Some(cold_read) => cold_read,
            None if self.region.is_sendable(COLD_READ_BYTES) => {
                self.in_memory = COLD_READ_BYTES;
                return Poll::Ready(Ok(()));
            }
            None => {
                let part = self.region.prefix(COLD_READ_BYTES);
                cold_read.insert(Box::pin(cold_reads.run(move || part.load())))
            }
        };

        let read = ready!(current.as_mut().poll(context));
        *cold_read = None;
        self.read = read??;
        Poll::Ready(Ok(()))
    }

    /// Sends bytes that are in memory.
    fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut Stream,
    ) -> Poll<io::Result<usize>> {
        if !self.read.is_empty() {
            let count = self.read.len().min(YIELD_BYTES);
            return Pin::new(stream)
                .poll_write(context, self.read.get(..count).unwrap_or_default());
        }

        let count = self.in_memory.min(self.region.len).min(YIELD_BYTES);
        let sent = match self.region.fresh_file() {
            Some(file) => {
                stream.poll_send_file(context, &CachedOnly(file), self.region.position, count)
            }
            None => Poll::Ready(Err(io::ErrorKind::WouldBlock.into())),
        };
        match sent {
            // The file is shorter than expected, so the reply cannot be completed.
            Poll::Ready(Ok(0)) => Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
            // The region has stopped being fresh since the last check. The next poll loads it.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => {
                self.in_memory = 0;
                context.waker().wake_by_ref();
                Poll::Pending
            }
            Poll::Ready(sent) => Poll::Ready(sent),
            Poll::Pending => {
                // The bytes may have left the page cache by the time the peer reads on.
                self.in_memory = 0;
                Poll::Pending
            }
        }
    }
}

/// The send queue of one connection. No piece is empty.
#[derive(Default)]
pub(crate) struct Output {
    pieces: VecDeque<QueuedPiece>,
    cost: usize,
    /// The read of the next part of the first region, while it runs.
    cold_read: Option<ColdRead>,
}

struct QueuedPiece {
    piece: Piece,
    /// What the piece has added to the cost of the queue.
    cost: usize,
}

type ColdRead = Pin<Box<dyn Future<Output = io::Result<io::Result<Bytes>>> + Send>>;

impl Output {
    /// Appends a piece, unless it is empty.
    pub(crate) fn push(&mut self, piece: Piece) {
        if piece.is_empty() {
            return;
        }
        let cost = piece.cost();
        self.cost += cost;
        self.pieces.push_back(QueuedPiece { piece, cost });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// The memory that the queue takes, in bytes. A buffer counts fully until all of it is sent.
    pub(crate) fn cost(&self) -> usize {
        self.cost
    }

    /// Whether the queue waits for the disk, not for the peer.
    pub(crate) fn waits_for_disk(&self) -> bool {
        self.cold_read.is_some()
    }

    /// Sends until the queue is empty, the socket is full, a read from disk is needed, or the connection has sent
    /// [`TURN_BYTES_MAX`] and yields to others. Adds the bytes sent to `sent`.
    pub(crate) fn poll_flush(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut Stream,
        cold_reads: &ColdReads,
        sent: &mut usize,
    ) -> Poll<io::Result<()>> {
        let mut yielded_at = *sent;
        while !self.pieces.is_empty() {
            let written = ready!(self.poll_write_once(context, stream, cold_reads))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }

            *sent += written;
            self.advance(written);
            if *sent - yielded_at >= YIELD_BYTES {
                env::thread::yield_now();
                yielded_at = *sent;
            }

            if *sent >= TURN_BYTES_MAX && !self.pieces.is_empty() {
                // A fast peer would otherwise keep this worker to itself.
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
        }

        if self.pieces.capacity() > SLICES_MAX {
            self.pieces = VecDeque::new();
        }

        match stream {
            // TLS keeps what the socket did not take.
            Stream::Layered(layer) => Pin::new(layer).poll_flush(context),
            Stream::Tcp(_) | Stream::Simulated(_) => Poll::Ready(Ok(())),
        }
    }

    /// Makes one write: of the region at the front of the queue, or of the consecutive buffers there.
    fn poll_write_once(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut Stream,
        cold_reads: &ColdReads,
    ) -> Poll<io::Result<usize>> {
        if let Some(QueuedPiece { piece: Piece::File(piece), cost }) = self.pieces.front_mut() {
            ready!(piece.poll_load(context, &mut self.cold_read, cold_reads))?;
            // A region costs as much as its largest part so far, until it is sent.
            let more = (piece.read.len() + PIECE_BYTES).saturating_sub(*cost);
            *cost += more;
            self.cost += more;
            return piece.poll_send(context, stream);
        }

        match self.pieces.front().map(|queued| &queued.piece) {
            None | Some(Piece::File(_)) => Poll::Ready(Ok(0)),
            Some(Piece::Bytes(only)) if self.pieces.len() == 1 => {
                Pin::new(stream).poll_write(context, only)
            }
            Some(Piece::Bytes(_)) => {
                let mut slices = [IoSlice::new(&[]); SLICES_MAX];
                let mut count = 0;
                for (slice, queued) in slices.iter_mut().zip(&self.pieces) {
                    let Piece::Bytes(bytes) = &queued.piece else { break };
                    *slice = IoSlice::new(bytes);
                    count += 1;
                }

                let slices = slices.get(..count).unwrap_or_default();
                if count < self.pieces.len() {
                    stream.poll_write_more(context, slices)
                } else {
                    Pin::new(stream).poll_write_vectored(context, slices)
                }
            }
        }
    }

    /// Removes `sent` bytes from the front of the queue.
    fn advance(&mut self, mut sent: usize) {
        while sent > 0 {
            let Some(QueuedPiece { piece, cost }) = self.pieces.front_mut() else { return };
            sent -= piece.advance(sent);
            if piece.is_empty() {
                self.cost -= *cost;
                self.pieces.pop_front();
            }
        }
    }
}

#[cfg(test)]
mod tests;
