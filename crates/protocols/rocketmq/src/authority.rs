//! Blanks the `:authority` of requests before hyper sees it.
//!
//! With several addresses, gRPC's C core (under the Python client) sends the whole list as the
//! authority. That is no valid URI, and hyper resets the stream. The core writes this header as a
//! plain literal, so it can be overwritten in place. Its length stays, and so both header tables
//! stay in step. Nothing here needs its value.

mod scanner;
#[cfg(test)]
mod tests;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use env::net::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::scanner::Scanner;

/// A connection whose incoming `:authority` headers are overwritten by a [`Scanner`].
pub(crate) struct AuthorityMaskingStream(Stream, Scanner);

impl AuthorityMaskingStream {
    pub(crate) fn new(stream: Stream) -> AuthorityMaskingStream {
        AuthorityMaskingStream(stream, Scanner::new())
    }
}

impl AsyncRead for AuthorityMaskingStream {
    /// Reads from the socket, and overwrites the value of any HTTP/2 `:authority` header in the new
    /// bytes. gRPC's C core can send a value that hyper would reject.
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let previously_filled = buffer.filled().len();
        ready!(Pin::new(&mut self.0).poll_read(cx, buffer))?;
        let scanner = &mut self.1;
        scanner.scan(
            buffer
                .filled_mut()
                .get_mut(previously_filled..)
                .unwrap_or_default(),
        );
        Poll::Ready(Ok(()))
    }
}

type WriteResult = Poll<io::Result<usize>>;

impl AsyncWrite for AuthorityMaskingStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> WriteResult {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> WriteResult {
        Pin::new(&mut self.0).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }
}
