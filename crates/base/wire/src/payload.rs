//! [`Records`]: the record payload of Produce and Fetch, which is never parsed or copied.
//!
//! The payload of a response is a list of pieces. Each piece is either bytes in memory or an
//! external region, such as part of a file, that only the sender of the frame can access. An
//! external region is described by a token and its length.

use bytes::Bytes;
use smallvec::SmallVec;

/// A part of the data to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Piece {
    /// Bytes in memory.
    Bytes(Bytes),
    /// Bytes that the sender of the frame inserts here.
    External {
        /// Identifies the region to the sender.
        token: u32,
        /// The length in bytes.
        len: u32,
    },
}

impl Piece {
    /// The length in bytes.
    pub fn len(&self) -> usize {
        match self {
            Piece::Bytes(bytes) => bytes.len(),
            // A 32-bit length fits into `usize` on all supported platforms.
            Piece::External { len, .. } => usize::try_from(*len).unwrap_or(usize::MAX),
        }
    }

    /// Whether the length is zero.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Record batches in their wire and disk format, which is not parsed here.
///
/// After decoding, this is a single slice of the receive buffer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Records {
    pieces: SmallVec<Piece, 1>,
}

impl Records {
    /// An empty payload, which is not the same as null.
    pub fn empty() -> Self {
        Records::default()
    }

    /// Creates a payload from pieces, in their order.
    pub fn from_pieces(pieces: impl IntoIterator<Item = Piece>) -> Self {
        Records {
            pieces: pieces
                .into_iter()
                .filter(|piece| !piece.is_empty())
                .collect(),
        }
    }

    /// The length in bytes.
    pub fn len(&self) -> usize {
        self.pieces.iter().map(Piece::len).sum()
    }

    /// Whether the payload is empty.
    pub fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// The pieces in order. None of them is empty.
    pub fn pieces(&self) -> &[Piece] {
        &self.pieces
    }

    /// Returns the bytes, or `None` if a piece is external. Copies only if there is more than one
    /// piece.
    pub fn to_bytes(&self) -> Option<Bytes> {
        concat_pieces(&self.pieces)
    }
}

impl From<Bytes> for Records {
    fn from(bytes: Bytes) -> Self {
        if bytes.is_empty() {
            return Records::empty();
        }
        Records {
            pieces: SmallVec::from([Piece::Bytes(bytes)]),
        }
    }
}

/// Concatenates the pieces of a payload. `None` if one is external, such as a file region that only
/// the sender can read. Copies only if there is more than one piece.
pub(crate) fn concat_pieces(pieces: &[Piece]) -> Option<Bytes> {
    match pieces {
        [] => Some(Bytes::new()),
        [Piece::Bytes(bytes)] => Some(bytes.clone()),
        [Piece::External { .. }] => None,
        pieces => {
            let mut buffer = Vec::with_capacity(pieces.iter().map(Piece::len).sum());
            for piece in pieces {
                match piece {
                    Piece::Bytes(bytes) => buffer.extend_from_slice(bytes),
                    Piece::External { .. } => return None,
                }
            }
            Some(Bytes::from(buffer))
        }
    }
}
