//! Errors of encoding and decoding.
//!
//! They contain data: which field, where, and why. How to answer the peer is up to the front end,
//! which maps them to protocol error codes.

/// Why a value cannot be encoded in the requested version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EncodeError {
    /// The message does not exist in this version.
    #[error("{message} has no version {version}")]
    Version {
        /// The name of the message.
        message: &'static str,
        /// The requested version.
        version: i16,
    },
    /// This version lacks the field, and its value cannot be dropped.
    #[error("{field} cannot be sent in version {version}")]
    Unsupported {
        /// `Struct.field`.
        field: &'static str,
        /// The requested version.
        version: i16,
    },
    /// A field is null, which this version does not allow.
    #[error("{field} cannot be null in version {version}")]
    Null {
        /// `Struct.field`.
        field: &'static str,
        /// The requested version.
        version: i16,
    },
    /// A text, byte field, array or frame is too long for its length field.
    #[error("a {what} of length {len} is too long to encode")]
    TooLong {
        /// The kind of value.
        what: &'static str,
        /// Its length.
        len: usize,
    },
}

/// Why bytes could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field} at byte {position}: {reason}")]
pub struct DecodeError {
    /// The innermost field that was being decoded, as `Struct.field`.
    pub field: &'static str,
    /// The position of the error in the decoded bytes.
    pub position: usize,
    /// What was wrong.
    pub reason: DecodeReason,
}

/// What was wrong with the bytes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeReason {
    /// The value is longer than the remaining bytes.
    #[error("{needed} bytes needed, but only {left} left")]
    Truncated {
        /// The size of the value.
        needed: usize,
        /// The number of remaining bytes.
        left: usize,
    },
    /// A negative length that does not mean null, or a length above the limit.
    #[error("invalid length {0}")]
    Length(i32),
    /// The remaining bytes cannot hold this many array entries.
    #[error("an array of {declared} entries cannot fit into {left} bytes")]
    ArrayLength {
        /// The declared number of entries.
        declared: usize,
        /// The number of remaining bytes.
        left: usize,
    },
    /// The value is null, which this version does not allow.
    #[error("null is not allowed")]
    Null,
    /// A text is not valid UTF-8.
    #[error("the text is not valid UTF-8")]
    Utf8,
    /// A variable-length integer has too many bytes or exceeds 32 bits.
    #[error("malformed variable-length integer")]
    Varint,
    /// A tagged field is longer or shorter than its declared size.
    #[error("the size of tagged field {tag} differs from the declared {declared} bytes")]
    TaggedSize {
        /// The tag.
        tag: u32,
        /// The declared size.
        declared: usize,
    },
    /// The decoded arrays would take more memory than a message of this length may use.
    #[error("the arrays need more than {budget} bytes of memory")]
    Budget {
        /// The memory limit of this message in bytes.
        budget: usize,
    },
    /// The message does not exist in this version.
    #[error("there is no version {0}")]
    Version(i16),
    /// The API key is unknown or was removed.
    #[error("unknown API key {0}")]
    UnknownApi(i16),
    /// Extra bytes follow the message.
    #[error("{0} bytes left over")]
    Trailing(usize),
}
