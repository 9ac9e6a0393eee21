//! [`Value`]: the wire format of each field type. It depends on the [`Version`].
//!
//! In flexible versions, lengths are compact (a variable-length integer of the length plus one,
//! with zero for null), and every struct ends with a section of tagged fields. In other versions,
//! lengths have a fixed width, and `-1` means null.
//!
//! The derive implements [`Value`] for structs; this file implements it for all other types.

use bytes::Bytes;
use uuid::Uuid;

use crate::error::{DecodeError, DecodeReason, EncodeError};
use crate::payload::{Piece, Records};
use crate::reader::Reader;
use crate::sink::{Counter, Sink};
use crate::text::Str;

#[cfg(test)]
mod tests;

/// The longest text, in all versions.
pub const TEXT_LEN_MAX: usize = 0x7fff;

/// Initial allocation for a long array, in bytes. It grows as entries are decoded.
const INITIAL_ARRAY_BYTES: usize = 4096;

/// The version of a message, and whether that version is flexible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version {
    number: i16,
    flexible: bool,
}

impl Version {
    /// Creates a version.
    pub const fn new(number: i16, flexible: bool) -> Self {
        Version { number, flexible }
    }

    /// The version number.
    pub const fn number(self) -> i16 {
        self.number
    }

    /// Whether lengths are compact and structs have tagged fields.
    pub const fn flexible(self) -> bool {
        self.flexible
    }

    /// Whether the version is in the range, both ends inclusive.
    pub const fn within(self, min: i16, max: i16) -> bool {
        min <= self.number && self.number <= max
    }
}

/// A value that can be part of a message.
pub trait Value: Sized {
    /// The smallest possible encoded size, used to limit arrays.
    fn min_size(version: Version) -> usize;

    /// Encodes the value.
    ///
    /// # Errors
    /// If the value cannot be encoded in this version.
    fn encode_value<S: Sink>(&self, sink: &mut S, version: Version) -> Result<(), EncodeError>;

    /// Decodes a value.
    ///
    /// # Errors
    /// If the bytes are not a valid value.
    fn decode_value(reader: &mut Reader<'_>, version: Version) -> Result<Self, DecodeError>;

    /// The first error code in the value that is not 0, at any depth.
    fn first_error(&self) -> Option<i16> {
        None
    }
}

/// A value that can be null in a message. The default implementation is for structs.
pub trait Nullable: Value {
    /// The smallest possible encoded size of a value or null.
    fn min_size_nullable(_version: Version) -> usize {
        1
    }

    /// Encodes a value or null.
    ///
    /// # Errors
    /// If the value cannot be encoded in this version.
    fn encode_nullable<S: Sink>(
        value: Option<&Self>,
        sink: &mut S,
        version: Version,
    ) -> Result<(), EncodeError> {
        match value {
            Some(value) => {
                sink.put(&1_i8.to_be_bytes());
                value.encode_value(sink, version)
            }
            None => {
                sink.put(&(-1_i8).to_be_bytes());
                Ok(())
            }
        }
    }

    /// Decodes a value or null.
    ///
    /// # Errors
    /// If the bytes are neither.
    fn decode_nullable(
        reader: &mut Reader<'_>,
        version: Version,
    ) -> Result<Option<Self>, DecodeError> {
        let null_marker = i8::from_be_bytes(reader.read_array()?);
        if null_marker < 0 {
            Ok(None)
        } else {
            Self::decode_value(reader, version).map(Some)
        }
    }
}

impl<T: Nullable> Value for Option<T> {
    fn min_size(version: Version) -> usize {
        T::min_size_nullable(version)
    }

    fn encode_value<S: Sink>(&self, sink: &mut S, version: Version) -> Result<(), EncodeError> {
        T::encode_nullable(self.as_ref(), sink, version)
    }

    fn decode_value(reader: &mut Reader<'_>, version: Version) -> Result<Self, DecodeError> {
        T::decode_nullable(reader, version)
    }
}

/// Encodes a value that may be null in other versions, but not in this one. Called by derived code.
///
/// # Errors
/// If the value is null or cannot be encoded in this version.
pub fn put_required<T: Value, S: Sink>(
    value: Option<&T>,
    sink: &mut S,
    version: Version,
    field: &'static str,
) -> Result<(), EncodeError> {
    match value {
        Some(value) => value.encode_value(sink, version),
        None => Err(EncodeError::Null {
            field,
            version: version.number(),
        }),
    }
}

/// Encodes a tagged field. Called by derived code.
///
/// # Errors
/// If the value cannot be encoded in this version.
pub fn put_tagged<T: Value, S: Sink>(
    tag: u32,
    value: &T,
    sink: &mut S,
    version: Version,
) -> Result<(), EncodeError> {
    let mut size = Counter::default();
    value.encode_value(&mut size, version)?;
    let len = size.total();
    sink.put_uvarint(tag);
    sink.put_uvarint(u32::try_from(len).map_err(|_| EncodeError::TooLong {
        what: "tagged field",
        len,
    })?);
    value.encode_value(sink, version)
}

macro_rules! fixed_width {
    ($($ty:ty)*) => {$(
        impl Value for $ty {
            fn min_size(_version: Version) -> usize {
                size_of::<$ty>()
            }

            fn encode_value<S: Sink>(
                &self,
                sink: &mut S,
                _version: Version,
            ) -> Result<(), EncodeError> {
                sink.put(&self.to_be_bytes());
                Ok(())
            }

            fn decode_value(
                reader: &mut Reader<'_>,
                _version: Version,
            ) -> Result<Self, DecodeError> {
                Ok(<$ty>::from_be_bytes(reader.read_array()?))
            }
        }
    )*};
}

fixed_width!(i8 i16 u16 i32 u32 i64 f64);

impl Value for bool {
    fn min_size(_version: Version) -> usize {
        1
    }

    fn encode_value<S: Sink>(&self, sink: &mut S, _version: Version) -> Result<(), EncodeError> {
        sink.put(&[u8::from(*self)]);
        Ok(())
    }

    fn decode_value(reader: &mut Reader<'_>, _version: Version) -> Result<Self, DecodeError> {
        let [byte] = reader.read_array()?;
        Ok(byte != 0)
    }
}

impl Value for Uuid {
    fn min_size(_version: Version) -> usize {
        16
    }

    fn encode_value<S: Sink>(&self, sink: &mut S, _version: Version) -> Result<(), EncodeError> {
        sink.put(self.as_bytes());
        Ok(())
    }

    fn decode_value(reader: &mut Reader<'_>, _version: Version) -> Result<Self, DecodeError> {
        Ok(Uuid::from_bytes(reader.read_array()?))
    }
}

/// The width of a length that is not compact.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LengthPrefix {
    /// Two bytes, for texts.
    Int16,
    /// Four bytes, for everything else.
    Int32,
}

impl LengthPrefix {
    fn min_size(self, version: Version) -> usize {
        match (version.flexible(), self) {
            (true, _) => 1,
            (false, LengthPrefix::Int16) => 2,
            (false, LengthPrefix::Int32) => 4,
        }
    }

    /// Writes the length of a string, byte string or array, where `None` means null. Flexible
    /// versions write the length plus 1 as a varint. `what` names the value in an error.
    fn write_len<S: Sink>(
        self,
        len: Option<usize>,
        sink: &mut S,
        version: Version,
        what: &'static str,
    ) -> Result<(), EncodeError> {
        let wire_len = match (len, self) {
            (None, _) => -1,
            (Some(len), LengthPrefix::Int16) if len > TEXT_LEN_MAX => {
                return Err(EncodeError::TooLong { what, len });
            }
            (Some(len), _) => i32::try_from(len).map_err(|_| EncodeError::TooLong { what, len })?,
        };

        if version.flexible() {
            // The smallest length is -1, so the sum is never negative.
            sink.put_uvarint(wire_len.wrapping_add(1).cast_unsigned());
            return Ok(());
        }

        match self {
            LengthPrefix::Int16 => match i16::try_from(wire_len) {
                Ok(wire_len) => sink.put(&wire_len.to_be_bytes()),
                Err(_) => {
                    return Err(EncodeError::TooLong {
                        what,
                        len: TEXT_LEN_MAX + 1,
                    });
                }
            },
            LengthPrefix::Int32 => sink.put(&wire_len.to_be_bytes()),
        }
        Ok(())
    }

    /// Reads the length of a string, byte string or array. `None` means null.
    fn read_len(
        self,
        reader: &mut Reader<'_>,
        version: Version,
    ) -> Result<Option<usize>, DecodeError> {
        let len = match (version.flexible(), self) {
            (true, _) => match reader.read_uvarint()?.checked_sub(1) {
                None => return Ok(None),
                Some(len) => reader.length(len)?,
            },
            (false, width) => {
                let wire_len = match width {
                    LengthPrefix::Int16 => i32::from(i16::from_be_bytes(reader.read_array()?)),
                    LengthPrefix::Int32 => i32::from_be_bytes(reader.read_array()?),
                };
                if wire_len == -1 {
                    return Ok(None);
                }
                reader.length(wire_len)?
            }
        };
        if self == LengthPrefix::Int16 && len > TEXT_LEN_MAX {
            return reader.fail(DecodeReason::Length(i32::try_from(len).unwrap_or(i32::MAX)));
        }
        Ok(Some(len))
    }
}

/// Encodes a borrowed text like a [`Str`].
///
/// # Errors
/// If it is longer than [`TEXT_LEN_MAX`].
pub fn encode_str<S: Sink>(text: &str, sink: &mut S, version: Version) -> Result<(), EncodeError> {
    LengthPrefix::Int16.write_len(Some(text.len()), sink, version, "text")?;
    sink.put(text.as_bytes());
    Ok(())
}

/// Decodes a text or null like an `Option<Str>`, but borrows it.
///
/// # Errors
/// If the bytes are neither.
pub fn decode_nullable_str<'a>(
    reader: &mut Reader<'a>,
    version: Version,
) -> Result<Option<&'a str>, DecodeError> {
    let Some(len) = LengthPrefix::Int16.read_len(reader, version)? else {
        return Ok(None);
    };
    match str::from_utf8(reader.take(len)?) {
        Ok(text) => Ok(Some(text)),
        Err(_) => reader.fail(DecodeReason::Utf8),
    }
}

/// Decodes the declared length of an array, for a caller that decodes the entries itself.
///
/// # Errors
/// If the length is invalid, or the array is null.
pub fn decode_array_len(reader: &mut Reader<'_>, version: Version) -> Result<usize, DecodeError> {
    match LengthPrefix::Int32.read_len(reader, version)? {
        Some(len) => Ok(len),
        None => reader.fail(DecodeReason::Null),
    }
}

/// Implements both traits for types whose length field can be null.
macro_rules! with_length {
    ([$($generics:tt)*] $ty:ty, $width:expr, $what:literal,
     |$value:ident, $sink:ident, $put_version:ident| $put:expr,
     |$len:ident, $reader:ident, $get_version:ident| $get:expr) => {
        impl<$($generics)*> Value for $ty {
            fn min_size(version: Version) -> usize {
                $width.min_size(version)
            }

            fn encode_value<S: Sink>(
                &self,
                sink: &mut S,
                version: Version,
            ) -> Result<(), EncodeError> {
                Self::encode_nullable(Some(self), sink, version)
            }

            fn decode_value(
                reader: &mut Reader<'_>,
                version: Version,
            ) -> Result<Self, DecodeError> {
                match Self::decode_nullable(reader, version)? {
                    Some(value) => Ok(value),
                    None => reader.fail(DecodeReason::Null),
                }
            }
        }

        impl<$($generics)*> Nullable for $ty {
            fn min_size_nullable(version: Version) -> usize {
                $width.min_size(version)
            }

            fn encode_nullable<S: Sink>(
                value: Option<&Self>,
                $sink: &mut S,
                $put_version: Version,
            ) -> Result<(), EncodeError> {
                $width.write_len(value.map(|value| value.len()), $sink, $put_version, $what)?;
                if let Some($value) = value {
                    $put
                }
                Ok(())
            }

            fn decode_nullable(
                $reader: &mut Reader<'_>,
                $get_version: Version,
            ) -> Result<Option<Self>, DecodeError> {
                match $width.read_len($reader, $get_version)? {
                    Some($len) => $get.map(Some),
                    None => Ok(None),
                }
            }
        }
    };
}

with_length!([] Str, LengthPrefix::Int16, "text",
    |value, sink, _version| sink.put(value.as_str().as_bytes()),
    |len, reader, _version| reader.read_str(len));

with_length!([] Bytes, LengthPrefix::Int32, "byte field",
    |value, sink, _version| sink.put_shared(value),
    |len, reader, _version| reader.read_bytes(len));

with_length!([] Records, LengthPrefix::Int32, "record payload",
    |value, sink, _version| {
        for piece in value.pieces() {
            match piece {
                Piece::Bytes(bytes) => sink.put_shared(bytes),
                Piece::External { token, len } => sink.put_external(*token, *len),
            }
        }
    },
    |len, reader, _version| reader.read_bytes(len).map(Records::from));

with_length!([T: Value] Vec<T>, LengthPrefix::Int32, "array",
    |value, sink, version| {
        for entry in value {
            entry.encode_value(sink, version)?;
        }
    },
    |len, reader, version| decode_array_entries(len, reader, version));

/// Decodes the `len` entries of an array. The peer declares `len`, so this allocates a little at
/// first and doubles that as entries are decoded. All of it counts against the reader's memory
/// limit.
fn decode_array_entries<T: Value>(
    len: usize,
    reader: &mut Reader<'_>,
    version: Version,
) -> Result<Vec<T>, DecodeError> {
    reader.check_array(len, T::min_size(version))?;
    let mut entries = Vec::new();
    let mut growth = len.min(INITIAL_ARRAY_BYTES / size_of::<T>().max(1)).max(1);
    for _ in 0..len {
        if entries.len() == entries.capacity() {
            let additional = growth.min(len - entries.len());
            reader.charge_array_memory(additional.saturating_mul(size_of::<T>()))?;
            entries.reserve_exact(additional);
            growth = entries.capacity();
        }
        entries.push(T::decode_value(reader, version)?);
    }
    Ok(entries)
}
