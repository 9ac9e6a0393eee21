//! Finds the entries at the end of the journal that are not whole, and keeps their bytes.

use std::path::Path;

use env::Disk;
use uuid::Uuid;

use super::{Chain, JournalFile};
use crate::error::LogError;
use crate::journal::entry::{ALIGNMENT, HEADER_LEN, Header};
use crate::journal::ring;
use crate::{names, torn};

impl Chain {
    /// Copies the broken entry at which the chain ends, if there is one, and whatever follows it in
    /// its file. Records that were only there can still be recovered by hand then.
    pub fn keep_torn_end(
        &self,
        disk: &dyn Disk,
        journal_dir: &Path,
        directory: Uuid,
    ) -> Result<(), LogError> {
        let (position, number) = self.end.unwrap_or_default();
        if let Some(last) = self.files.last()
            && (self.orphans_from.is_some() || last.has_broken(position, number, directory)?)
        {
            return last.keep_from(disk, position, number);
        }

        // The broken entry may be the first of another file, or of the same file after a restart.
        let number = number.max(self.start).max(1);
        for path in ring::paths(disk, journal_dir)? {
            let file = JournalFile::open(disk, path, directory)?;
            if file.head(0)?.is_some_and(|head| Header::has_sequence(&head, number)) {
                return file.keep_from(disk, 0, number);
            }
        }
        Ok(())
    }
}

impl JournalFile {
    fn head(&self, position: u64) -> Result<Option<[u8; HEADER_LEN]>, LogError> {
        let mut head = [0; HEADER_LEN];
        Ok(self.read(&mut head, position)?.then_some(head))
    }

    /// Whether the remains of the entry `number` are at `position`, and not zeros or older entries.
    fn has_broken(&self, position: u64, number: u64, directory: Uuid) -> Result<bool, LogError> {
        let Some(head) = self.head(position)? else { return Ok(false) };
        if Header::has_sequence(&head, number) {
            return Ok(true);
        }

        // The number itself may be damaged.
        let is_header = Header::parse(&head).is_some_and(|header| header.directory == directory);
        Ok(is_header && self.entry(position, directory, |_| true)?.is_none())
    }

    /// Copies the file from `position` on, where the entry `number` begins.
    fn keep_from(&self, disk: &dyn Disk, position: u64, number: u64) -> Result<(), LogError> {
        // The name depends on the content, so that the next start makes no second copy.
        let checksum = records::crc::crc32c(&self.head(position)?.unwrap_or([0; HEADER_LEN]));
        let name = format!("entry-{number}.{checksum:08x}{}", names::TORN);
        let copy = self.path.with_file_name(name);
        if !disk.exists(&copy) {
            let end = self.end_of_entries(position, number)?;
            torn::keep(disk, &*self.file, &self.path, position..end, &copy);
        }
        Ok(())
    }

    /// The position after the last entry from `position` on whose number is at least `number`.
    /// Older entries stay out of the copy, because their records may have been deleted since.
    fn end_of_entries(&self, position: u64, number: u64) -> Result<u64, LogError> {
        let mut end = position + ALIGNMENT;
        let mut at = position;
        while let Some(head) = self.head(at)? {
            if let Some(header) = Header::parse(&head)
                && (at == position || header.sequence >= number)
            {
                end = end.max(at + header.footprint());
            }
            at += ALIGNMENT;
        }
        Ok(end.min(self.len))
    }
}
