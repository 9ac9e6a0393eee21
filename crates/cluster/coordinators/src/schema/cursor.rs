//! Encodes and decodes the primitive types of Kafka's schemas. Decoding never reads past the end,
//! and does not trust a count.

use std::str;

use records::Cursor;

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

/// Decodes from the front of a byte slice.
pub(crate) struct Reader<'a> {
    remaining: Cursor<'a>,
}

impl<'a> Reader<'a> {
    pub(crate) const fn new(bytes: &'a [u8]) -> Self {
        Self {
            remaining: Cursor(bytes),
        }
    }

    pub(crate) fn take(&mut self, len: usize) -> Result<&'a [u8], MalformedRecord> {
        self.remaining.take(len).ok_or(MalformedRecord::Truncated)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], MalformedRecord> {
        self.remaining.array().ok_or(MalformedRecord::Truncated)
    }

    pub(crate) fn i8(&mut self) -> Result<i8, MalformedRecord> {
        self.array().map(i8::from_be_bytes)
    }

    pub(crate) fn i16(&mut self) -> Result<i16, MalformedRecord> {
        self.array().map(i16::from_be_bytes)
    }

    pub(crate) fn i32(&mut self) -> Result<i32, MalformedRecord> {
        self.array().map(i32::from_be_bytes)
    }

    pub(crate) fn i64(&mut self) -> Result<i64, MalformedRecord> {
        self.array().map(i64::from_be_bytes)
    }

    pub(crate) fn uuid(&mut self) -> Result<[u8; 16], MalformedRecord> {
        self.array()
    }

    /// An unsigned varint of at most five bytes.
    pub(crate) fn varint(&mut self) -> Result<u32, MalformedRecord> {
        let mut value = 0_u64;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.array()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return u32::try_from(value).map_err(|_| MalformedRecord::InvalidLength);
            }
        }
        Err(MalformedRecord::InvalidLength)
    }

    fn text(&mut self, len: usize) -> Result<&'a str, MalformedRecord> {
        str::from_utf8(self.take(len)?).map_err(|_| MalformedRecord::NotUtf8)
    }

    pub(crate) fn nullable_string(&mut self) -> Result<Option<&'a str>, MalformedRecord> {
        match self.i16()? {
            -1 => Ok(None),
            len => {
                let len = usize::try_from(len).map_err(|_| MalformedRecord::InvalidLength)?;
                self.text(len).map(Some)
            }
        }
    }

    pub(crate) fn string(&mut self) -> Result<&'a str, MalformedRecord> {
        self.nullable_string()?
            .ok_or(MalformedRecord::InvalidLength)
    }

    /// The length of a compact string, byte field or array; `None` if the field is null.
    pub(crate) fn compact_len(&mut self) -> Result<Option<usize>, MalformedRecord> {
        let len = self.varint()?.checked_sub(1);
        len.map(usize::try_from)
            .transpose()
            .map_err(|_| MalformedRecord::InvalidLength)
    }

    pub(crate) fn compact_nullable_string(&mut self) -> Result<Option<&'a str>, MalformedRecord> {
        self.compact_len()?.map(|len| self.text(len)).transpose()
    }

    pub(crate) fn compact_string(&mut self) -> Result<&'a str, MalformedRecord> {
        self.compact_nullable_string()?
            .ok_or(MalformedRecord::InvalidLength)
    }

    /// The length of a byte field or array with a length of four bytes.
    pub(crate) fn len(&mut self) -> Result<usize, MalformedRecord> {
        usize::try_from(self.i32()?).map_err(|_| MalformedRecord::InvalidLength)
    }

    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], MalformedRecord> {
        let len = self.len()?;
        self.take(len)
    }

    pub(crate) fn compact_bytes(&mut self) -> Result<&'a [u8], MalformedRecord> {
        let len = self.compact_len()?.ok_or(MalformedRecord::InvalidLength)?;
        self.take(len)
    }

    /// Reads the tagged fields at the end of a flexible structure, and calls `visit` with the tag
    /// and the bytes of each.
    pub(crate) fn tagged_fields(
        &mut self,
        mut visit: impl FnMut(u32, &'a [u8]) -> Result<(), MalformedRecord>,
    ) -> Result<(), MalformedRecord> {
        for _ in 0..self.varint()? {
            let tag = self.varint()?;
            let len =
                usize::try_from(self.varint()?).map_err(|_| MalformedRecord::InvalidLength)?;
            visit(tag, self.take(len)?)?;
        }
        Ok(())
    }
}

/// Appends an unsigned varint.
pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u32) {
    while value >= 0x80 {
        out.push(u8::try_from(value & 0x7f).unwrap_or(0) | 0x80);
        value >>= 7;
    }
    out.push(u8::try_from(value).unwrap_or(0));
}

/// Appends a string with a length of two bytes. Requests use the same length, so strings fit. A
/// longer one is truncated at a character boundary.
pub(crate) fn put_string(out: &mut Vec<u8>, text: &str) {
    let text = truncate_string(text);
    out.extend_from_slice(&i16::try_from(text.len()).unwrap_or(i16::MAX).to_be_bytes());
    out.extend_from_slice(text.as_bytes());
}

/// Appends a string with a length of two bytes, or null.
pub(crate) fn put_nullable_string(out: &mut Vec<u8>, text: Option<&str>) {
    match text {
        Some(text) => put_string(out, text),
        None => out.extend_from_slice(&(-1_i16).to_be_bytes()),
    }
}

/// Appends a compact string.
pub(crate) fn put_compact_string(out: &mut Vec<u8>, text: &str) {
    let text = truncate_string(text);
    put_varint(
        out,
        u32::try_from(text.len()).unwrap_or(0).saturating_add(1),
    );
    out.extend_from_slice(text.as_bytes());
}

/// Appends a length of four bytes.
pub(crate) fn put_len(out: &mut Vec<u8>, len: usize) {
    out.extend_from_slice(&i32::try_from(len).unwrap_or(i32::MAX).to_be_bytes());
}

/// Appends bytes with a length of four bytes.
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_len(out, bytes.len());
    out.extend_from_slice(bytes);
}

/// The longest prefix of `text` that fits a length of two bytes.
fn truncate_string(text: &str) -> &str {
    const MAX: usize = 0x7fff;
    if text.len() <= MAX {
        return text;
    }
    let end = (0..=MAX)
        .rev()
        .find(|&end| text.is_char_boundary(end))
        .unwrap_or(0);
    text.get(..end).unwrap_or("")
}
