//! The destinations of encoded bytes: [`Counter`] computes the size, [`Encoder`] writes, and
//! [`Encoded`] is the result.
//!
//! Invariant: for the same value and version, [`Counter`] counts exactly what [`Encoder`] writes.
//! An encoder with that capacity never grows its buffer.

use bytes::{Bytes, BytesMut};
use smallvec::SmallVec;

use crate::payload::{Piece, concat_pieces};

#[cfg(test)]
mod tests;

/// Shared bytes shorter than this are copied. An additional element in a vectored write costs about
/// as much as copying a kilobyte.
pub const SHARE_MIN: usize = 1024;

/// Receives encoded bytes in order.
pub trait Sink {
    /// Appends a copy of the bytes.
    fn put(&mut self, bytes: &[u8]);

    /// Appends the bytes, without copying if they are at least [`SHARE_MIN`] long.
    fn put_shared(&mut self, bytes: &Bytes);

    /// Appends a region that the sender of the frame fills in.
    fn put_external(&mut self, token: u32, len: u32);

    /// Appends an unsigned variable-length integer: seven bits per byte, lowest bits first.
    fn put_uvarint(&mut self, value: u32) {
        let mut rest = value;
        while rest >= 0x80 {
            let [low, ..] = rest.to_le_bytes();
            self.put(&[low | 0x80]);
            rest >>= 7;
        }
        let [low, ..] = rest.to_le_bytes();
        self.put(&[low]);
    }
}

/// Copies everything into one buffer. Only for messages without external payloads.
impl Sink for Vec<u8> {
    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }

    fn put_shared(&mut self, bytes: &Bytes) {
        self.extend_from_slice(bytes);
    }

    fn put_external(&mut self, _token: u32, _len: u32) {}
}

/// A sink that only counts bytes.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Counter {
    copied: usize,
    zero_copy: usize,
}

impl Counter {
    /// The total number of bytes.
    pub fn total(&self) -> usize {
        self.copied.saturating_add(self.zero_copy)
    }

    /// The number of bytes that an [`Encoder`] copies into its buffer.
    pub fn copied(&self) -> usize {
        self.copied
    }
}

impl Sink for Counter {
    fn put(&mut self, bytes: &[u8]) {
        self.copied = self.copied.saturating_add(bytes.len());
    }

    fn put_shared(&mut self, bytes: &Bytes) {
        if bytes.len() < SHARE_MIN {
            self.put(bytes);
        } else {
            self.zero_copy = self.zero_copy.saturating_add(bytes.len());
        }
    }

    fn put_external(&mut self, token: u32, len: u32) {
        let len = Piece::External { token, len }.len();
        self.zero_copy = self.zero_copy.saturating_add(len);
    }
}

/// A sink that writes into a buffer. Shared and external pieces split the buffer instead of being
/// copied.
#[derive(Debug, Default)]
pub struct Encoder {
    buffer: BytesMut,
    pieces: SmallVec<Piece, 1>,
    len: usize,
}

impl Encoder {
    /// Creates an encoder with capacity for `copied` bytes ([`Counter::copied`]).
    pub fn with_capacity(copied: usize) -> Self {
        Encoder {
            buffer: BytesMut::with_capacity(copied),
            ..Encoder::default()
        }
    }

    /// Reserves capacity for `copied` more bytes.
    pub fn reserve(&mut self, copied: usize) {
        self.buffer.reserve(copied);
    }

    /// The number of bytes appended so far.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether nothing has been appended.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns everything appended since the last call. The encoder keeps the rest of its buffer
    /// for further use.
    pub fn take(&mut self) -> Encoded {
        self.flush();
        let len = std::mem::take(&mut self.len);
        Encoded {
            pieces: std::mem::take(&mut self.pieces),
            len,
        }
    }

    /// Returns everything appended.
    pub fn finish(mut self) -> Encoded {
        if !self.buffer.is_empty() {
            let last = std::mem::take(&mut self.buffer).freeze();
            self.pieces.push(Piece::Bytes(last));
        }
        Encoded {
            pieces: self.pieces,
            len: self.len,
        }
    }

    fn flush(&mut self) {
        if !self.buffer.is_empty() {
            self.pieces.push(Piece::Bytes(self.buffer.split().freeze()));
        }
    }
}

impl Sink for Encoder {
    fn put(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
        self.len = self.len.saturating_add(bytes.len());
    }

    fn put_shared(&mut self, bytes: &Bytes) {
        if bytes.len() < SHARE_MIN {
            self.put(bytes);
        } else {
            self.flush();
            self.len = self.len.saturating_add(bytes.len());
            self.pieces.push(Piece::Bytes(bytes.clone()));
        }
    }

    fn put_external(&mut self, token: u32, len: u32) {
        self.flush();
        let piece = Piece::External { token, len };
        self.len = self.len.saturating_add(piece.len());
        self.pieces.push(piece);
    }
}

/// Encoded bytes as a list of pieces. A response without a large payload is a single piece.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Encoded {
    pieces: SmallVec<Piece, 1>,
    len: usize,
}

impl Encoded {
    /// The total length in bytes, including external pieces.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the length is zero.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The pieces in the order in which to send them.
    pub fn pieces(&self) -> &[Piece] {
        &self.pieces
    }

    /// Returns the pieces by value.
    pub fn into_pieces(self) -> impl Iterator<Item = Piece> {
        self.pieces.into_iter()
    }

    /// Returns the bytes, or `None` if a piece is external. Copies only if there is more than one
    /// piece.
    pub fn to_bytes(&self) -> Option<Bytes> {
        concat_pieces(&self.pieces)
    }
}
