//! Blanks the `:authority` of requests before hyper sees it.
//!
//! With several addresses, gRPC's C core (under the Python client) sends the whole list as the authority. That is
//! no valid URI, and hyper resets the stream. The core writes this header as a plain literal, so it can be
//! overwritten in place. Its length stays, and so both header tables stay in step. Nothing here needs its value.

#[cfg(test)]
mod tests;

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use env::net::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const PREFACE_LEN: usize = 24;
const FRAME_HEAD_LEN: usize = 9;
const HEADERS: u8 = 1;

/// The name with its length. That is a line feed, which no value may contain.
const NAME: &[u8] = b"\x0a:authority";

/// A connection whose input passes a [`Scanner`].
pub(crate) struct Blanked(Stream, Scanner);

impl Blanked {
    pub(crate) fn new(stream: Stream) -> Blanked {
        Blanked(stream, Scanner::new())
    }
}

/// Follows the frames of HTTP/2.
struct Scanner {
    head: Vec<u8>,
    /// The rest of the current payload.
    left: usize,
    /// `None` outside of a frame with headers.
    place: Option<Place>,
}

#[derive(Clone, Copy)]
enum Place {
    /// After so many bytes of [`NAME`].
    Name(usize),
    /// In a length of several bytes: the sum so far, and the weight of the next byte.
    Length(usize, usize),
    /// Before so many bytes of the value.
    Value(usize),
}

impl Scanner {
    fn new() -> Scanner {
        Scanner { head: Vec::new(), left: PREFACE_LEN, place: None }
    }

    fn scan(&mut self, mut bytes: &mut [u8]) {
        while let Some(payload) = bytes.split_off_mut(..self.left.min(bytes.len())) {
            self.left -= payload.len();
            self.place = self.place.map(|place| payload.iter_mut().fold(place, Place::pass));
            let wanted = (FRAME_HEAD_LEN - self.head.len()).min(bytes.len());
            self.head.extend_from_slice(bytes.split_off_mut(..wanted).unwrap_or_default());
            let Some(&[a, b, c, kind, ..]) = self.head.first_chunk::<FRAME_HEAD_LEN>() else {
                return;
            };
            self.left = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
            self.place = (kind == HEADERS).then_some(Place::Name(0));
            self.head.clear();
        }
    }
}

impl Place {
    fn pass(self, byte: &mut u8) -> Place {
        let (low, is_high) = (usize::from(*byte & 0x7f), *byte > 0x7f);
        match self {
            Place::Name(seen) if NAME.get(seen) == Some(byte) => Place::Name(seen + 1),
            // The high bit would mean Huffman coding.
            Place::Name(seen) if seen == NAME.len() && !is_high => {
                if low == 0x7f {
                    Place::Length(low, 1)
                } else {
                    Place::Value(low)
                }
            }
            Place::Length(sum, weight) => {
                let sum = sum.saturating_add(low.saturating_mul(weight));
                if is_high {
                    Place::Length(sum, weight.saturating_mul(0x80))
                } else {
                    Place::Value(sum)
                }
            }
            Place::Value(left @ 1..) => {
                *byte = b'x';
                Place::Value(left - 1)
            }
            Place::Name(_) | Place::Value(_) => Place::Name(0),
        }
    }
}

impl AsyncRead for Blanked {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.0).poll_read(cx, buffer))?;
        self.1.scan(buffer.filled_mut().get_mut(before..).unwrap_or_default());
        Poll::Ready(Ok(()))
    }
}

type Written = Poll<io::Result<usize>>;

impl AsyncWrite for Blanked {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Written {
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
    ) -> Written {
        Pin::new(&mut self.0).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }
}
