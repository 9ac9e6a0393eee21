//! [`Reader`]: reads the bytes of a message from an untrusted peer.
//!
//! Invariants: `position <= end <= frame.len()`. Every length is checked against `end` before it is
//! used. The memory that arrays allocate is charged against a budget that depends only on the
//! length of the frame.

use std::num::TryFromIntError;

use bytes::Bytes;

use crate::error::{DecodeError, DecodeReason};
use crate::text::Str;

/// The memory limit for all arrays of a message: 16 times its length, plus 64 KiB so that short
/// messages are never refused.
///
/// The factor is high enough for structs that contain nothing but empty texts. Real messages stay
/// far below it, because their names are distinct and therefore not empty.
pub const fn budget_of(len: usize) -> usize {
    len.saturating_mul(16).saturating_add(64 * 1024)
}

/// Reads a message from start to end.
#[derive(Debug)]
pub struct Reader<'a> {
    frame: &'a [u8],
    /// The owner of `frame`, if decoded values can share its memory.
    shared: Option<&'a Bytes>,
    position: usize,
    end: usize,
    array_bytes: usize,
    array_bytes_max: usize,
    field: &'static str,
}

impl<'a> Reader<'a> {
    /// Starts at the first byte.
    pub fn new(frame: &'a Bytes) -> Self {
        Reader {
            shared: Some(frame),
            ..Reader::from_slice(frame)
        }
    }

    /// Like [`Reader::new`], but decoded texts and byte fields are copies.
    pub fn from_slice(frame: &'a [u8]) -> Self {
        let budget = budget_of(frame.len());
        Reader {
            frame,
            shared: None,
            position: 0,
            end: frame.len(),
            array_bytes: 0,
            array_bytes_max: budget,
            field: "message",
        }
    }

    /// Limits the memory for arrays to `bytes`, however long the frame is.
    pub fn limit_arrays(&mut self, bytes: usize) {
        self.array_bytes_max = self.array_bytes_max.min(bytes);
    }

    /// Sets the field name for error messages.
    pub fn enter(&mut self, field: &'static str) {
        self.field = field;
    }

    /// The number of bytes read so far.
    pub fn position(&self) -> usize {
        self.position
    }

    /// The number of remaining bytes.
    pub fn remaining(&self) -> usize {
        self.end - self.position
    }

    /// Returns an error at the current position.
    pub fn fail<T>(&self, reason: DecodeReason) -> Result<T, DecodeError> {
        Err(DecodeError {
            field: self.field,
            position: self.position,
            reason,
        })
    }

    /// Reads `len` bytes.
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let left = self.remaining();
        let new_position = self
            .position
            .checked_add(len)
            .filter(|end| *end <= self.end);
        match new_position
            .and_then(|end| self.frame.get(self.position..end).map(|bytes| (bytes, end)))
        {
            Some((bytes, end)) => {
                self.position = end;
                Ok(bytes)
            }
            None => self.fail(DecodeReason::Truncated { needed: len, left }),
        }
    }

    /// Reads `N` bytes.
    pub fn read_array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        match self.take(N)?.first_chunk::<N>() {
            Some(bytes) => Ok(*bytes),
            None => self.fail(DecodeReason::Truncated { needed: N, left: 0 }),
        }
    }

    /// Reads `len` bytes, sharing the frame's memory if it can.
    pub fn read_bytes(&mut self, len: usize) -> Result<Bytes, DecodeError> {
        let start = self.position;
        let bytes = self.take(len)?;
        Ok(match self.shared {
            Some(frame) => frame.slice(start..self.position),
            None => Bytes::copy_from_slice(bytes),
        })
    }

    /// Reads `len` bytes as text, sharing the frame's memory if it can.
    pub fn read_str(&mut self, len: usize) -> Result<Str, DecodeError> {
        match Str::from_utf8(self.read_bytes(len)?) {
            Ok(text) => Ok(text),
            Err(_) => self.fail(DecodeReason::Utf8),
        }
    }

    /// Reads an unsigned variable-length integer.
    pub fn read_uvarint(&mut self) -> Result<u32, DecodeError> {
        let mut value = 0_u32;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.read_array()?;
            let bits = u32::from(byte & 0x7f);
            // The fifth byte has only four bits left in a `u32`.
            if shift == 28 && bits > 0x0f {
                break;
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        self.fail(DecodeReason::Varint)
    }

    /// Converts a length read from the message. Negative lengths are an error.
    pub fn length<T>(&self, len: T) -> Result<usize, DecodeError>
    where
        T: Copy + TryInto<usize, Error = TryFromIntError>,
        i32: TryFrom<T>,
    {
        match len.try_into() {
            Ok(len) => Ok(len),
            Err(_) => self.fail(DecodeReason::Length(i32::try_from(len).unwrap_or(i32::MAX))),
        }
    }

    /// Checks that the remaining bytes can hold `declared` entries of at least `min_size` bytes
    /// each.
    pub fn check_array(&self, declared: usize, min_size: usize) -> Result<(), DecodeError> {
        let left = self.remaining();
        if declared.saturating_mul(min_size.max(1)) > left {
            return self.fail(DecodeReason::ArrayLength { declared, left });
        }
        Ok(())
    }

    /// Counts the memory for decoded array entries before it is allocated. Fails once all arrays of
    /// the message exceed their limit, so that a small request cannot take much memory.
    pub fn charge_array_memory(&mut self, bytes: usize) -> Result<(), DecodeError> {
        let budget = self.array_bytes_max;
        self.array_bytes = self.array_bytes.saturating_add(bytes);
        if self.array_bytes > budget {
            return self.fail(DecodeReason::Budget { budget });
        }
        Ok(())
    }

    /// Reads the tagged fields of a struct (KIP-482). `read_field` gets each tag. It either reads
    /// the field and returns true, or returns false to have the field skipped.
    pub fn tagged(
        &mut self,
        mut read_field: impl FnMut(u32, &mut Self) -> Result<bool, DecodeError>,
    ) -> Result<(), DecodeError> {
        for _ in 0..self.read_uvarint()? {
            let tag = self.read_uvarint()?;
            let declared = self.read_uvarint()?;
            let declared = self.length(declared)?;
            let start = self.position;

            // This also checks that the whole field is there.
            self.take(declared)?;
            // Confine the reader to this field while `read_field` runs, and then continue after it.
            let outer_end = std::mem::replace(&mut self.end, self.position);
            let field_end = std::mem::replace(&mut self.position, start);
            let was_read = read_field(tag, self);
            let read_up_to = std::mem::replace(&mut self.position, field_end);
            self.end = outer_end;
            if was_read? && read_up_to != field_end {
                return self.fail(DecodeReason::TaggedSize { tag, declared });
            }
        }
        Ok(())
    }

    /// Skips the tagged fields of a struct without any known tags.
    pub fn skip_tagged(&mut self) -> Result<(), DecodeError> {
        self.tagged(|_, _| Ok(false))
    }
}
