//! Adapts `wire` to stored records. They begin with their version, and their encoding cannot fail.

use wire::value::{TEXT_LEN_MAX, decode_nullable_str, encode_str};
use wire::{DecodeError, DecodeReason, EncodeError, Message, Reader, Str, Value, Version};

/// The encoding with lengths of a fixed width, which all keys have.
pub(crate) const FIXED: Version = Version::new(0, false);
/// The encoding with compact lengths and tagged fields.
pub(crate) const FLEXIBLE: Version = Version::new(0, true);

/// Why bytes cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MalformedRecord {
    /// The bytes end early, or a length is larger than what is left.
    #[error("the bytes end early")]
    Truncated,
    /// A string is not UTF-8.
    #[error("a string is not UTF-8")]
    NotUtf8,
    /// A required field is null, or a length is negative.
    #[error("a length is invalid")]
    InvalidLength,
    /// A number is outside of the range of its field.
    #[error("a number is out of range")]
    OutOfRange,
    /// The version is unknown.
    #[error("unknown version {0}")]
    UnknownVersion(i16),
}

impl From<DecodeError> for MalformedRecord {
    fn from(error: DecodeError) -> MalformedRecord {
        match error.reason {
            DecodeReason::Truncated { .. } | DecodeReason::ArrayLength { .. } => Self::Truncated,
            DecodeReason::Utf8 => Self::NotUtf8,
            _ => Self::InvalidLength,
        }
    }
}

/// Decodes a number, or another value in the encoding [`FIXED`].
pub(crate) fn read<T: Value>(reader: &mut Reader<'_>) -> Result<T, DecodeError> {
    T::decode_value(reader, FIXED)
}

/// Decodes a string in the encoding [`FIXED`].
pub(crate) fn read_string<'a>(reader: &mut Reader<'a>) -> Result<&'a str, MalformedRecord> {
    decode_nullable_str(reader, FIXED)?.ok_or(MalformedRecord::InvalidLength)
}

/// Decodes a record's value, and returns it with its version.
pub(crate) fn read_value<M: Message>(reader: &mut Reader<'_>) -> Result<(M, i16), MalformedRecord> {
    let number = read(reader)?;
    let version = M::version(number).ok_or(MalformedRecord::UnknownVersion(number))?;
    Ok((M::decode_value(reader, version)?, number))
}

/// Appends a record's value, whose strings have to come from [`stored_string`].
pub(crate) fn put_value(out: &mut Vec<u8>, value: &impl Message, version: i16) {
    out.extend(version.to_be_bytes());
    assert_encoded(value.encode_to(version, out));
}

/// Appends a string in the encoding [`FIXED`].
pub(crate) fn put_string(out: &mut Vec<u8>, text: &str) {
    assert_encoded(encode_str(truncate_string(text), out, FIXED));
}

/// Copies a string for a record's value.
pub(crate) fn stored_string(text: &str) -> Str {
    truncate_string(text).into()
}

/// The longest prefix of `text` that Kafka's schemas can hold. Requests have the same limit, so
/// their strings fit.
fn truncate_string(text: &str) -> &str {
    text.split_at(text.floor_char_boundary(TEXT_LEN_MAX)).0
}

fn assert_encoded(result: Result<(), EncodeError>) {
    if let Err(error) = result {
        unreachable!("strings are truncated, and all else is far below its limit: {error}");
    }
}
