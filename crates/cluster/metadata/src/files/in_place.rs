//! A small file that is overwritten in place and never synced, for values that may be old.
//!
//! Nobody waits for it. After a killed process it holds the newest value. After a power loss it may
//! hold an older one or fail its checksum, which counts as no value.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use env::disk::OpenMode;
use env::{Disk, File};
use records::crc::crc32c;

use super::error::FileError;

/// Writes the file and keeps it open.
#[derive(Debug, Default)]
pub(super) struct InPlaceFile {
    file: Option<Arc<dyn File>>,
    /// Whether the last write failed, so that repeated failures are logged only once.
    failed: bool,
}

impl InPlaceFile {
    /// Overwrites the file with `content` and its checksum, without a sync. Only the first of
    /// consecutive failures is logged, with its `consequence`.
    pub(super) fn put(&mut self, disk: &dyn Disk, path: &Path, content: &[u8], consequence: &str) {
        let result = self.try_put(disk, path, content);
        if let Err(error) = &result
            && !self.failed
        {
            tracing::warn!(file = %path.display(), %error, "cannot write this file; {consequence}");
        }
        self.failed = result.is_err();
    }

    /// Overwrites the file with `content` and its checksum. Opens it on first use.
    fn try_put(&mut self, disk: &dyn Disk, path: &Path, content: &[u8]) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(disk.open(path, OpenMode::Create)?),
        };
        let crc = crc32c(content).to_be_bytes();
        file.write_all_at(&[IoSlice::new(content), IoSlice::new(&crc)], 0)
    }
}

/// Reads `LEN` bytes, the last four of which are the checksum. Returns `None` if the file is
/// missing, too short or damaged.
pub(super) fn read<const LEN: usize>(
    disk: &dyn Disk,
    path: &Path,
) -> Result<Option<[u8; LEN]>, FileError> {
    if !disk.exists(path) {
        return Ok(None);
    }
    let mut bytes = [0; LEN];
    let file = disk
        .open(path, OpenMode::Read)
        .map_err(FileError::io(path))?;
    match file.read_exact_at(&mut bytes, 0) {
        Ok(()) => Ok(has_valid_checksum(&bytes).then_some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(error) => Err(FileError::io(path)(error)),
    }
}

/// Whether the last four bytes are the checksum of those before them.
pub(super) fn has_valid_checksum(bytes: &[u8]) -> bool {
    let parts = bytes
        .len()
        .checked_sub(4)
        .and_then(|crc_start| bytes.split_at_checked(crc_start));
    parts.is_some_and(|(covered, crc)| crc32c(covered).to_be_bytes() == crc)
}
