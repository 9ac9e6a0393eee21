//! The format of a log segment: a header followed by frames.
//!
//! A frame holds the entries of one append, made durable by one sync. Either the frame is complete,
//! or it was never acknowledged.
//!
//! The header's `previous` names the last entry before this segment. Entries in older segments
//! after `previous` are void. To resolve a conflict with a new leader, the log therefore starts a
//! new segment and never overwrites durable bytes.

use std::path::{Path, PathBuf};

use records::Cursor;
use records::crc::{crc32c, crc32c_parts};

use super::bytes::put_sized;
use super::entry::{self, put_log_id, take_log_id};
use super::error::FileError;
use crate::limits::FRAME_BYTES_MAX;
use crate::quorum::types::{Entry, LogId};

const MAGIC: [u8; 8] = *b"WALSMETA";
const VERSION: u16 = 1;
const FRAME_MAGIC: [u8; 4] = *b"WMFR";

/// Magic, version, origin, sequence, previous, checksum.
pub(crate) const HEADER_LEN: usize = 8 + 2 + 1 + 8 + 21 + 4;
/// Magic, length, checksum.
const FRAME_HEADER_LEN: usize = 4 + 4 + 4;

/// Why a segment was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RollReason {
    /// The previous segment was full, or this is the first.
    Full,
    /// The log was truncated after `previous`.
    Truncated,
    /// A snapshot past the end of the log was installed, and the log continues after it.
    Snapshot,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) sequence: u64,
    pub(crate) roll_reason: RollReason,
    /// The entry before the first one in this segment.
    pub(crate) previous: Option<LogId>,
}

pub(crate) fn path(dir: &Path, sequence: u64) -> PathBuf {
    dir.join(format!("{sequence:020}.log"))
}

/// Parses the sequence number from a segment's file name.
pub(crate) fn parse_sequence(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".log")?;
    (digits.len() == 20).then(|| digits.parse().ok())?
}

impl Header {
    /// Encodes the header of a metadata log segment, followed by its checksum.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_LEN);
        bytes.extend(MAGIC);
        bytes.extend(VERSION.to_be_bytes());
        bytes.push(match self.roll_reason {
            RollReason::Full => 0,
            RollReason::Truncated => 1,
            RollReason::Snapshot => 2,
        });
        bytes.extend(self.sequence.to_be_bytes());
        put_log_id(self.previous.as_ref(), &mut bytes);
        let crc = crc32c(&bytes);
        bytes.extend(crc.to_be_bytes());
        bytes
    }

    /// Decodes the header of a metadata log segment. Returns `None` if it is incomplete or its
    /// checksum does not match, and an error if the checksum matches but this version cannot read
    /// it.
    pub(crate) fn decode(path: &Path, bytes: &[u8]) -> Result<Option<Header>, FileError> {
        let Some((covered, crc)) = bytes
            .get(..HEADER_LEN)
            .and_then(|header| header.split_at_checked(HEADER_LEN - 4))
        else {
            return Ok(None);
        };

        if crc32c(covered).to_be_bytes() != crc {
            return Ok(None);
        }

        let mut cursor = Cursor(covered);
        if cursor.take(MAGIC.len()) != Some(&MAGIC) {
            return Err(FileError::damaged(
                path,
                0,
                "not a segment of a metadata log",
            ));
        }

        let version = cursor.u16();
        if version != Some(VERSION) {
            let reason = format!("format version {version:?}, this broker reads {VERSION}");
            return Err(FileError::damaged(path, MAGIC.len(), reason));
        }

        let fields = (|| {
            let origin = match cursor.u8()? {
                0 => RollReason::Full,
                1 => RollReason::Truncated,
                2 => RollReason::Snapshot,
                _ => return None,
            };
            let sequence = cursor.u64()?;
            Some(Header {
                sequence,
                roll_reason: origin,
                previous: take_log_id(&mut cursor)?,
            })
        })();

        match fields {
            Some(header) => Ok(Some(header)),
            None => Err(FileError::damaged(path, 0, "invalid fields in the header")),
        }
    }
}

/// Encodes the Raft entries of one append as a checksummed frame. Their indexes are consecutive.
pub(crate) fn encode_frame(entries: &[Entry]) -> Vec<u8> {
    let mut bytes = vec![0; FRAME_HEADER_LEN];
    let first = entries.first().map_or(0, |entry| entry.log_id.index);
    bytes.extend(first.to_be_bytes());
    bytes.extend(
        u32::try_from(entries.len())
            .unwrap_or(u32::MAX)
            .to_be_bytes(),
    );
    for entry in entries {
        put_sized(&mut bytes, |bytes| entry::encode(entry, bytes));
    }

    if let Some((header, body)) = bytes.split_at_mut_checked(FRAME_HEADER_LEN) {
        let len = u32::try_from(body.len()).unwrap_or(u32::MAX).to_be_bytes();
        let crc = crc32c_parts(&[&len, body]).to_be_bytes();
        header.copy_from_slice(&[FRAME_MAGIC, len, crc].concat());
    }
    bytes
}

/// Reads the frame at the start of `bytes`, which holds the entries of one append to the metadata
/// log. Returns its body and its total length, or `None` if it is incomplete or damaged.
pub(crate) fn read_frame(bytes: &[u8]) -> Option<(&[u8], usize)> {
    let mut cursor = Cursor(bytes);
    if cursor.take(4)? != FRAME_MAGIC {
        return None;
    }

    let len_bytes = cursor.take(4)?;
    let crc = cursor.u32()?;
    let body_len = usize::try_from(Cursor(len_bytes).u32()?).ok()?;
    if body_len > FRAME_BYTES_MAX {
        return None;
    }

    let body = cursor.take(body_len)?;
    (crc32c_parts(&[len_bytes, body]) == crc).then_some((body, FRAME_HEADER_LEN + body_len))
}

/// Whether a valid frame starts anywhere in `bytes`.
pub(crate) fn contains_frame(bytes: &[u8]) -> bool {
    let magic_at = |position: &usize| {
        bytes
            .get(*position..)
            .is_some_and(|rest| rest.starts_with(&FRAME_MAGIC))
    };
    (0..bytes.len()).filter(magic_at).any(|position| {
        bytes
            .get(position..)
            .is_some_and(|rest| read_frame(rest).is_some())
    })
}

/// Decodes the Raft entries in the body of a frame, which holds one append.
pub(crate) fn decode_entries(body: &[u8]) -> Result<Vec<Entry>, String> {
    let mut cursor = Cursor(body);
    let truncated = || "frame is truncated".to_owned();
    let first_index = cursor.u64().ok_or_else(truncated)?;
    let count = cursor.u32().ok_or_else(truncated)?;
    let mut entries = Vec::new();
    for delta in 0..u64::from(count) {
        let bytes = cursor.length_prefixed().ok_or_else(truncated)?;
        let index = first_index
            .checked_add(delta)
            .ok_or("entry index overflows")?;
        entries.push(entry::decode(bytes, index)?);
    }
    if cursor.0.is_empty() {
        Ok(entries)
    } else {
        Err("frame has extra bytes".to_owned())
    }
}
