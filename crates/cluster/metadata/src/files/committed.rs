//! The newest entry that this node knows to be committed, kept in a small file beside the segments.
//!
//! A voter learns from its leader what is committed. Without this file it would start with the
//! image of its newest snapshot, and act on it until a leader is found. The file is not synced
//! ([`super::in_place`]): an old value only makes the image older. An entry is on stable storage
//! here before it is recorded, and a value that names no entry of the log is ignored.

use std::path::Path;

use env::Disk;
use records::Cursor;

use super::entry::{put_log_id, take_log_id};
use super::error::FileError;
use super::in_place::{self, InPlaceFile};
use crate::quorum::types::LogId;

const MAGIC: [u8; 8] = *b"WALSCOMM";
const VERSION: u16 = 1;
/// Magic, version, log id, checksum.
const LEN: usize = 8 + 2 + 21 + 4;

/// The file, kept open.
#[derive(Debug, Default)]
pub(crate) struct CommittedFile(InPlaceFile);

impl CommittedFile {
    /// Records `id` as the newest committed entry. A failure is only logged.
    pub(crate) fn put(&mut self, disk: &dyn Disk, dir: &Path, id: &LogId) {
        let mut bytes = Vec::with_capacity(LEN);
        bytes.extend(MAGIC);
        bytes.extend(VERSION.to_be_bytes());
        put_log_id(Some(id), &mut bytes);
        let consequence = "until this works again, the node starts with older cluster metadata";
        self.0
            .put(disk, &dir.join("committed"), &bytes, consequence);
    }
}

/// Reads the id of the newest metadata log entry known to be committed. `None` if the file is
/// missing or invalid.
pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<LogId>, FileError> {
    let bytes = in_place::read::<LEN>(disk, &dir.join("committed"))?;
    Ok(bytes.and_then(|bytes| {
        let mut cursor = Cursor(&bytes);
        if cursor.take(MAGIC.len())? != MAGIC || cursor.u16()? != VERSION {
            return None;
        }
        take_log_id(&mut cursor)?
    }))
}
