//! Zero-copy parsing of the records in an uncompressed record section.
//!
//! [`Records`] iterates over a section, and each [`Record`] borrows its key, value and headers from
//! it. A record is checked completely, headers included, before it is returned, so iterating over
//! its headers cannot fail. [`check_records`] does the checks that a leader needs before it accepts
//! a batch: the offset deltas are 0, 1, 2 and so on, the count matches the header, and no bytes are
//! left over.

use crate::header::{BatchHeader, TimestampType};
use crate::ids::Timestamp;
use crate::stamps::table::stamp_rule;
use crate::varint;
use thiserror::Error;

/// Why a record section is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum RecordError {
    /// The section ends before the last record that the header counts.
    #[error("the batch should have {declared} records, but ends after {found}")]
    TooFew {
        /// The record count in the header.
        declared: i32,
        /// The number of records found.
        found: i32,
    },
    /// Bytes are left over after the last record.
    #[error("{bytes} bytes are left over after the last of {declared} records")]
    TrailingBytes {
        /// The record count in the header.
        declared: i32,
        /// The number of extra bytes.
        bytes: usize,
    },
    /// A record's length is negative or exceeds the remaining bytes.
    #[error("record {index} has an invalid length")]
    BadLength {
        /// The index of the record, starting at 0.
        index: i32,
    },
    /// A field does not fit into the record, or its value is not allowed.
    #[error("the {field} of record {index} is malformed")]
    BadField {
        /// The index of the record, starting at 0.
        index: i32,
        /// The malformed field.
        field: Field,
    },
    /// A record has extra bytes after its last field.
    #[error("record {index} is longer than its fields")]
    LongRecord {
        /// The index of the record, starting at 0.
        index: i32,
    },
    /// The offset deltas of a produced batch are not 0, 1, 2 and so on.
    #[error("record {index} has offset delta {delta}")]
    BadOffsetDelta {
        /// The index of the record, starting at 0.
        index: i32,
        /// Its offset delta.
        delta: i32,
    },
    /// The header's last offset delta does not match the record count.
    #[error("the last offset delta {last_offset_delta} does not match the record count {count}")]
    BadLastOffsetDelta {
        /// The record count in the header.
        count: i32,
        /// The last offset delta in the header.
        last_offset_delta: i32,
    },
}

/// A part of a record, for error messages.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Field {
    /// The attribute byte.
    Attributes,
    /// The timestamp delta.
    TimestampDelta,
    /// The offset delta.
    OffsetDelta,
    /// The key.
    Key,
    /// The value.
    Value,
    /// The number of headers.
    HeaderCount,
    /// The key of a header.
    HeaderKey,
    /// The value of a header.
    HeaderValue,
}

impl std::fmt::Display for Field {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Attributes => "attributes",
            Self::TimestampDelta => "timestamp delta",
            Self::OffsetDelta => "offset delta",
            Self::Key => "key",
            Self::Value => "value",
            Self::HeaderCount => "header count",
            Self::HeaderKey => "header key",
            Self::HeaderValue => "header value",
        })
    }
}

/// A record, borrowed from a record section.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Record<'a> {
    /// The offset, relative to the batch's base offset.
    pub offset_delta: i32,
    /// The timestamp, relative to the batch's base timestamp.
    pub timestamp_delta: i64,
    /// The key. `None` and an empty key are different.
    pub key: Option<&'a [u8]>,
    /// The value. `None` is a tombstone.
    pub value: Option<&'a [u8]>,
    /// The headers.
    pub headers: Headers<'a>,
}

impl Record<'_> {
    /// The record's own timestamp, or the batch's if the broker set the append time.
    #[must_use]
    pub fn timestamp(&self, header: &BatchHeader) -> Timestamp {
        match header.attributes.timestamp_type() {
            TimestampType::LogAppendTime => header.max_timestamp,
            TimestampType::CreateTime if !header.base_timestamp.is_some() => Timestamp::NONE,
            TimestampType::CreateTime => header.base_timestamp.plus_ms(self.timestamp_delta),
        }
    }
}

/// The headers of a record, in order; keys may repeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Headers<'a> {
    raw: &'a [u8],
    count: i32,
}

impl<'a> Headers<'a> {
    /// The number of headers.
    #[must_use]
    pub fn len(&self) -> usize {
        usize::try_from(self.count).unwrap_or(0)
    }

    /// Whether there are no headers.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The encoded headers, without their count.
    #[must_use]
    pub fn raw(&self) -> &'a [u8] {
        self.raw
    }
}

impl<'a> Iterator for Headers<'a> {
    type Item = (&'a [u8], Option<&'a [u8]>);

    fn next(&mut self) -> Option<Self::Item> {
        if self.count == 0 {
            return None;
        }
        self.count -= 1;
        let key = read_bytes(&mut self.raw).ok()??;
        let value = read_bytes(&mut self.raw).ok()?;
        Some((key, value))
    }
}

/// Iterates over the records of a section, and ends after the first error.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    rest: &'a [u8],
    count: i32,
    index: i32,
}

impl<'a> Records<'a> {
    /// Iterates over the `count` records in the uncompressed section `bytes`.
    #[must_use]
    pub fn new(bytes: &'a [u8], count: i32) -> Self {
        Self {
            rest: bytes,
            count,
            index: 0,
        }
    }

    /// The bytes after the records returned so far.
    #[must_use]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Reads the next record, which begins with its length as a varint.
    fn read(&mut self) -> Result<Record<'a>, RecordError> {
        let index = self.index;
        if self.rest.is_empty() {
            return Err(RecordError::TooFew {
                declared: self.count,
                found: index,
            });
        }

        let len = varint::read_i32(&mut self.rest)
            .and_then(|len| usize::try_from(len).ok())
            .ok_or(RecordError::BadLength { index })?;
        let Some((body, rest)) = self.rest.split_at_checked(len) else {
            return Err(RecordError::BadLength { index });
        };

        let record = parse_record_body(body, index)?;
        self.rest = rest;
        Ok(record)
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, RecordError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.index >= self.count {
            return None;
        }
        let record = self.read();
        match record {
            Ok(_) => self.index += 1,
            Err(_) => self.index = self.count,
        }
        Some(record)
    }
}

impl std::iter::FusedIterator for Records<'_> {}

/// Parses one record after its length field. `index` is its position in the batch, for errors.
fn parse_record_body(mut body: &[u8], index: i32) -> Result<Record<'_>, RecordError> {
    let bad_field = |field| RecordError::BadField { index, field };
    let body = &mut body;
    let (_attributes, after) = body.split_first().ok_or(bad_field(Field::Attributes))?;
    *body = after;

    let timestamp_delta = varint::read_i64(body).ok_or(bad_field(Field::TimestampDelta))?;
    let offset_delta = varint::read_i32(body).ok_or(bad_field(Field::OffsetDelta))?;
    let key = read_bytes(body).map_err(|Malformed| bad_field(Field::Key))?;
    let value = read_bytes(body).map_err(|Malformed| bad_field(Field::Value))?;
    let header_count = varint::read_i32(body).ok_or(bad_field(Field::HeaderCount))?;

    // A header takes at least two bytes.
    if usize::try_from(header_count).map_or(true, |header_count| header_count > body.len() / 2) {
        return Err(bad_field(Field::HeaderCount));
    }

    let headers = Headers {
        raw: body,
        count: header_count,
    };
    for _ in 0..header_count {
        let key = read_bytes(body).map_err(|Malformed| bad_field(Field::HeaderKey))?;
        // A header's key cannot be null.
        key.ok_or(bad_field(Field::HeaderKey))?;
        read_bytes(body).map_err(|Malformed| bad_field(Field::HeaderValue))?;
    }

    if !body.is_empty() {
        return Err(RecordError::LongRecord { index });
    }
    Ok(Record {
        offset_delta,
        timestamp_delta,
        key,
        value,
        headers,
    })
}

struct Malformed;

/// Reads a length and as many bytes. A length of -1 means `None`.
fn read_bytes<'a>(from: &mut &'a [u8]) -> Result<Option<&'a [u8]>, Malformed> {
    let len = varint::read_i32(from).ok_or(Malformed)?;
    if len == -1 {
        return Ok(None);
    }
    let len = usize::try_from(len).map_err(|_| Malformed)?;
    let (bytes, rest) = from.split_at_checked(len).ok_or(Malformed)?;
    *from = rest;
    Ok(Some(bytes))
}

/// What a leader needs to know about the records of a valid batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordsSummary {
    /// The earliest timestamp.
    pub min_timestamp: Timestamp,
    /// The latest timestamp.
    pub max_timestamp: Timestamp,
    /// Offset delta of the first record that has the latest timestamp.
    pub offset_delta_of_max: i32,
    /// The number of records without a key, which compacted topics reject.
    pub keyless_count: i32,
    /// Whether a record has one of the [`stamps`](crate::stamps).
    pub has_stamps: bool,
}

/// Validates the uncompressed record section of a produced batch: the offset deltas count up from
/// 0, and the record count matches the header.
///
/// The summary also says whether a record has a stamp, which is a header that the broker vouches
/// for and so has to check.
pub fn check_records(bytes: &[u8], header: &BatchHeader) -> Result<RecordsSummary, RecordError> {
    let count = header.record_count;
    if header.last_offset_delta != count.saturating_sub(1).max(0) {
        let last_offset_delta = header.last_offset_delta;
        return Err(RecordError::BadLastOffsetDelta {
            count,
            last_offset_delta,
        });
    }

    let mut summary = RecordsSummary {
        min_timestamp: Timestamp(i64::MAX),
        max_timestamp: Timestamp::NONE,
        offset_delta_of_max: 0,
        keyless_count: 0,
        has_stamps: false,
    };

    let mut records = Records::new(bytes, count);
    for (index, record) in (0_i32..).zip(records.by_ref()) {
        let record = record?;
        if record.offset_delta != index {
            return Err(RecordError::BadOffsetDelta {
                index,
                delta: record.offset_delta,
            });
        }

        let timestamp = record.timestamp(header);
        summary.min_timestamp = summary.min_timestamp.min(timestamp);
        if timestamp > summary.max_timestamp {
            summary.max_timestamp = timestamp;
            summary.offset_delta_of_max = record.offset_delta;
        }
        if record.key.is_none() {
            summary.keyless_count += 1;
        }
        let mut headers = record.headers;
        summary.has_stamps |= headers.any(|(name, _)| stamp_rule(name).is_some());
    }

    if count == 0 {
        summary.min_timestamp = Timestamp::NONE;
    }

    match records.rest() {
        [] => Ok(summary),
        rest => Err(RecordError::TrailingBytes {
            declared: count,
            bytes: rest.len(),
        }),
    }
}

#[cfg(test)]
mod tests;
