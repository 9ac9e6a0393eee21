//! An open connection: a socket, a simulated pipe, or a layer such as TLS over one of them.

use std::fmt::Debug;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, Interest, ReadBuf};

use super::tcp::{Socket, Tcp};
use crate::disk::File;
use crate::os;

/// A protocol between a socket and its user, such as TLS. It may hold written bytes until it is
/// flushed.
pub trait Layer: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {
    /// See [`Stream::poll_readable`].
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// See [`Stream::record_bytes`].
    fn record_bytes(&self) -> Option<usize> {
        None
    }

    /// See [`Stream::socket`].
    fn socket(&self) -> Option<Arc<Socket>> {
        None
    }

    /// The stream below it, if there is one. What is not flushed is dropped.
    fn into_inner(self: Box<Self>) -> Option<Stream> {
        None
    }
}

/// A connection.
#[derive(Debug)]
pub enum Stream {
    /// A TCP socket.
    Tcp(Tcp),
    /// A pipe inside this process.
    Simulated(DuplexStream),
    /// Another stream below a [`Layer`].
    Layered(Box<dyn Layer>),
}

impl Stream {
    /// Whether a read may return data. Readers check this before they allocate a buffer, so that an
    /// idle connection holds none.
    pub fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Stream::Tcp(tcp) => tcp.stream().poll_read_ready(context),
            Stream::Simulated(_) => Poll::Ready(Ok(())),
            Stream::Layered(stream) => stream.poll_readable(context),
        }
    }

    /// The size of the records in which a layer such as TLS sends. Written bytes then reach the
    /// socket only after a flush, and the peer can read a write of at most this size either
    /// completely or not at all. `None` if writes go straight to the socket.
    #[must_use]
    pub fn record_bytes(&self) -> Option<usize> {
        match self {
            Stream::Tcp(_) | Stream::Simulated(_) => None,
            Stream::Layered(stream) => stream.record_bytes(),
        }
    }

    /// The socket below all layers. What they have not flushed never reaches it.
    #[must_use]
    pub fn into_socket(self) -> Option<Stream> {
        match self {
            Stream::Layered(stream) => stream.into_inner()?.into_socket(),
            socket => Some(socket),
        }
    }

    /// The shared handle for traffic counts and shutdown, if there is a TCP connection below all
    /// layers.
    #[must_use]
    pub fn socket(&self) -> Option<Arc<Socket>> {
        match self {
            Stream::Tcp(tcp) => Some(tcp.socket.clone()),
            Stream::Simulated(_) => None,
            Stream::Layered(stream) => stream.socket(),
        }
    }

    /// Waits for the first byte of a TCP connection, and says whether it begins a TLS handshake.
    /// The byte is not consumed. False for other kinds of streams.
    pub async fn starts_with_tls(&self) -> bool {
        const HANDSHAKE_RECORD: u8 = 22;
        let Stream::Tcp(tcp) = self else { return false };
        let mut first = [0];
        tcp.stream().peek(&mut first).await.is_ok() && first == [HANDSHAKE_RECORD]
    }

    /// Sends buffers that are followed by more data right away, such as part of a file. The kernel
    /// holds back an incomplete packet until then, so that the peer is not woken for the first part
    /// alone.
    pub fn poll_write_more(
        &mut self,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Stream::Tcp(tcp) = self else {
            return Pin::new(self).poll_write_vectored(context, parts);
        };
        tcp.poll_send(context, |stream| {
            stream.try_io(Interest::WRITABLE, || os::send_more(stream, parts))
        })
    }

    /// Sends up to `len` bytes of a file starting at `position`, directly from the page cache if
    /// the kernel can. Returns the number of bytes sent.
    pub fn poll_send_file(
        &mut self,
        context: &mut Context<'_>,
        file: &dyn File,
        position: u64,
        len: usize,
    ) -> Poll<io::Result<usize>> {
        if let (Stream::Tcp(tcp), Some(fd)) = (&mut *self, file.fd()) {
            return tcp.poll_send(context, |stream| {
                stream.try_io(Interest::WRITABLE, || {
                    os::send_file(stream, fd, position, len)
                })
            });
        }
        // Without `sendfile`, as with TLS or a simulated file, copy through a buffer.
        let mut bytes = vec![0; len.min(COPY_BYTES)];
        let read_len = file.read_at(&mut bytes, position)?;
        Pin::new(self).poll_write(context, bytes.get(..read_len).unwrap_or_default())
    }
}

/// The number of bytes to copy at a time if the kernel cannot send from the file.
const COPY_BYTES: usize = 64 * 1024;

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Tcp(tcp) => tcp.poll_read(context, buffer),
            Stream::Simulated(stream) => Pin::new(stream).poll_read(context, buffer),
            Stream::Layered(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Tcp(tcp) => tcp.poll_send(context, |socket| socket.try_write(bytes)),
            Stream::Simulated(stream) => Pin::new(stream).poll_write(context, bytes),
            Stream::Layered(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Tcp(tcp) => tcp.poll_send(context, |socket| socket.try_write_vectored(parts)),
            Stream::Simulated(stream) => Pin::new(stream).poll_write_vectored(context, parts),
            Stream::Layered(stream) => Pin::new(stream).poll_write_vectored(context, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        !matches!(self, Stream::Simulated(_))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            // A plain socket buffers nothing in this process.
            Stream::Tcp(_) => Poll::Ready(Ok(())),
            Stream::Simulated(stream) => Pin::new(stream).poll_flush(context),
            Stream::Layered(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Tcp(tcp) => Poll::Ready(tcp.shut_down_write()),
            Stream::Simulated(stream) => Pin::new(stream).poll_shutdown(context),
            Stream::Layered(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
