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
pub(crate) enum Chunk {
    /// Bytes in memory.
    Bytes(Bytes),
    /// A region of a segment file.
    File(FileChunk),
}

/// A region of a segment file.
#[derive(Clone, Debug)]
pub(crate) struct FileChunk {
    pub(crate) region: Region,
    /// How many of its first bytes could be sent from the page cache at the last check.
    cached_bytes: usize,
    /// Its first bytes, if they had to be loaded.
    loaded: Bytes,
}

/// Buffers in one vectored write: enough for a burst of small replies, and the array fits on the
/// stack.
const SLICES_MAX: usize = 64;

/// How much a connection sends before its worker serves other connections: a quarter of a
/// millisecond.
const BYTES_PER_POLL_MAX: usize = 1 << 20;

/// How much a connection sends before it yields the core to another thread. The kernel would let
/// this thread run for milliseconds, and does not interrupt a call that sends.
const YIELD_BYTES: usize = 256 << 10;

/// Memory of a chunk besides its bytes. Without this, a million empty responses would cost nothing.
const CHUNK_OVERHEAD_BYTES: usize = 128;

impl Chunk {
    pub(crate) fn memory_bytes(&self) -> usize {
        match self {
            Chunk::Bytes(bytes) => bytes.len() + CHUNK_OVERHEAD_BYTES,
            Chunk::File(file) => file.loaded.len() + CHUNK_OVERHEAD_BYTES,
        }
    }

    fn is_empty(&self) -> bool {
        match self {
            Chunk::Bytes(bytes) => bytes.is_empty(),
            Chunk::File(file) => file.region.len == 0,
        }
    }

    /// Removes up to `sent` bytes from the front. Returns how many it removed.
    fn advance(&mut self, sent: usize) -> usize {
        match self {
            Chunk::Bytes(bytes) => {
                let taken = sent.min(bytes.len());
                bytes.advance(taken);
                taken
            }
            Chunk::File(FileChunk {
                region,
                cached_bytes,
                loaded,
            }) => {
                let taken = sent.min(region.len);
                *cached_bytes = cached_bytes.saturating_sub(taken);
                loaded.advance(taken.min(loaded.len()));
                region.position += taken as u64;
                region.len -= taken;
                taken
            }
        }
    }
}

impl FileChunk {
    pub(crate) fn new(region: Region) -> FileChunk {
        FileChunk {
            region,
            cached_bytes: 0,
            loaded: Bytes::new(),
        }
    }

    /// Makes sure that the next `COLD_READ_BYTES` of the file region can be sent without blocking
    /// on the disk. Either they are in the page cache, or a thread of the `cold_reads` pool loads
    /// them into a buffer. `cold_read` holds that load while it runs.
    fn poll_load(
        &mut self,
        context: &mut Context<'_>,
        cold_read: &mut Option<ColdRead>,
        cold_reads: &ColdReads,
    ) -> Poll<io::Result<()>> {
        if self.cached_bytes > 0 || !self.loaded.is_empty() {
            return Poll::Ready(Ok(()));
        }

        let pending_read = match cold_read {
            Some(cold_read) => cold_read,
            None if self.region.is_sendable(COLD_READ_BYTES) => {
                self.cached_bytes = COLD_READ_BYTES;
                return Poll::Ready(Ok(()));
            }
            None => {
                let part = self.region.prefix(COLD_READ_BYTES);
                cold_read.insert(Box::pin(cold_reads.run(move || part.load())))
            }
        };

        let result = ready!(pending_read.as_mut().poll(context));
        *cold_read = None;
        self.loaded = result??;
        Poll::Ready(Ok(()))
    }

    /// Sends the next bytes of the file region: from the buffer if they were loaded, and otherwise
    /// with `sendfile` from the page cache. Returns how many it sent. That is at most
    /// `YIELD_BYTES`, so that one call does not keep the core for long.
    fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut Stream,
    ) -> Poll<io::Result<usize>> {
        if !self.loaded.is_empty() {
            let count = self.loaded.len().min(YIELD_BYTES);
            return Pin::new(stream)
                .poll_write(context, self.loaded.get(..count).unwrap_or_default());
        }

        let count = self.cached_bytes.min(self.region.len).min(YIELD_BYTES);
        let sent = match self.region.zero_copy_file() {
            Some(file) => {
                stream.poll_send_file(context, &CachedOnly(file), self.region.position, count)
            }
            None => Poll::Ready(Err(io::ErrorKind::WouldBlock.into())),
        };
        match sent {
            // The file is shorter than expected, so the reply cannot be completed.
            Poll::Ready(Ok(0)) => Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
            // The region can no longer be sent from the page cache. The next poll loads it.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => {
                self.cached_bytes = 0;
                context.waker().wake_by_ref();
                Poll::Pending
            }
            Poll::Ready(sent) => Poll::Ready(sent),
            Poll::Pending => {
                // The bytes may have left the page cache by the time the peer reads on.
                self.cached_bytes = 0;
                Poll::Pending
            }
        }
    }
}

/// The send queue of one connection. No chunk is empty.
#[derive(Default)]
pub(crate) struct SendQueue {
    chunks: VecDeque<QueuedChunk>,
    memory_bytes: usize,
    /// The read of the next part of the first region, while it runs.
    cold_read: Option<ColdRead>,
}

struct QueuedChunk {
    chunk: Chunk,
    /// What the chunk has added to the memory of the queue.
    memory_bytes: usize,
}

type ColdRead = Pin<Box<dyn Future<Output = io::Result<io::Result<Bytes>>> + Send>>;

impl SendQueue {
    /// Appends a chunk, unless it is empty.
    pub(crate) fn push(&mut self, chunk: Chunk) {
        if chunk.is_empty() {
            return;
        }
        let memory_bytes = chunk.memory_bytes();
        self.memory_bytes += memory_bytes;
        self.chunks.push_back(QueuedChunk {
            chunk,
            memory_bytes,
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// The memory that the queue takes, in bytes. A buffer counts fully until all of it is sent.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Whether the queue waits for the disk, not for the peer.
    pub(crate) fn waits_for_disk(&self) -> bool {
        self.cold_read.is_some()
    }

    /// Sends until the queue is empty, the socket is full, a read from disk is needed, or the
    /// connection has sent [`BYTES_PER_POLL_MAX`] and yields to others. Adds the bytes sent to
    /// `sent`.
    pub(crate) fn poll_flush(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut Stream,
        cold_reads: &ColdReads,
        sent: &mut usize,
    ) -> Poll<io::Result<()>> {
        let mut yielded_at = *sent;
        while !self.chunks.is_empty() {
            let written = ready!(self.poll_write_once(context, stream, cold_reads))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }

            *sent += written;
            self.advance(written);
            if *sent - yielded_at >= YIELD_BYTES {
                // The kernel does not interrupt a send, so give other threads the core now and
                // then.
                env::thread::yield_now();
                yielded_at = *sent;
            }

            if *sent >= BYTES_PER_POLL_MAX && !self.chunks.is_empty() {
                // A fast peer would otherwise keep this worker to itself.
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
        }

        // Free the memory that a burst of responses has left.
        if self.chunks.capacity() > SLICES_MAX {
            self.chunks = VecDeque::new();
        }

        match stream {
            // TLS keeps what the socket did not take.
            Stream::Layered(layer) => Pin::new(layer).poll_flush(context),
            Stream::Tcp(_) | Stream::Simulated(_) => Poll::Ready(Ok(())),
        }
    }

    /// Makes one write: of the file region at the front of the queue, or of the consecutive buffers
    /// there. Returns how many bytes it wrote.
    fn poll_write_once(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut Stream,
        cold_reads: &ColdReads,
    ) -> Poll<io::Result<usize>> {
        if let Some(QueuedChunk {
            chunk: Chunk::File(file),
            memory_bytes,
        }) = self.chunks.front_mut()
        {
            ready!(file.poll_load(context, &mut self.cold_read, cold_reads))?;
            // Until it is sent, a region counts as much memory as the largest part that was loaded
            // from it.
            let extra_bytes =
                (file.loaded.len() + CHUNK_OVERHEAD_BYTES).saturating_sub(*memory_bytes);
            *memory_bytes += extra_bytes;
            self.memory_bytes += extra_bytes;
            return file.poll_send(context, stream);
        }

        match self.chunks.front().map(|queued| &queued.chunk) {
            None | Some(Chunk::File(_)) => Poll::Ready(Ok(0)),
            Some(Chunk::Bytes(buffer)) if self.chunks.len() == 1 => {
                Pin::new(stream).poll_write(context, buffer)
            }
            Some(Chunk::Bytes(_)) => {
                let mut slices = [IoSlice::new(&[]); SLICES_MAX];
                let mut count = 0;
                for (slice, queued) in slices.iter_mut().zip(&self.chunks) {
                    let Chunk::Bytes(bytes) = &queued.chunk else {
                        break;
                    };
                    *slice = IoSlice::new(bytes);
                    count += 1;
                }

                let slices = slices.get(..count).unwrap_or_default();
                if count < self.chunks.len() {
                    // Tell the kernel that more follows, so that it does not send a short packet.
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
            let Some(QueuedChunk {
                chunk,
                memory_bytes,
            }) = self.chunks.front_mut()
            else {
                return;
            };
            sent -= chunk.advance(sent);
            if chunk.is_empty() {
                self.memory_bytes -= *memory_bytes;
                self.chunks.pop_front();
            }
        }
    }
}

#[cfg(test)]
mod tests;
