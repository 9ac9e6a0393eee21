//! Finds the entries at the end of the journal that are not intact, and saves a copy of their
//! bytes.

use std::path::Path;

use env::Disk;
use uuid::Uuid;

use super::{EntryChain, JournalFile};
use crate::error::LogError;
use crate::journal::entry::{ALIGNMENT, EntryHeader, HEADER_LEN};
use crate::journal::ring;
use crate::{names, torn};

impl EntryChain {
    /// Saves a copy of the broken entry at which the write-ahead journal ends, if there is one, and
    /// of whatever follows it in its file. It counts as a torn write but may be damage, so an
    /// operator can still recover records that were only there.
    pub fn save_torn_tail(
        &self,
        disk: &dyn Disk,
        journal_dir: &Path,
        directory_id: Uuid,
    ) -> Result<(), LogError> {
        let (position, sequence) = self.tail.unwrap_or_default();
        if let Some(last_file) = self.files.last()
            && (self.orphans_from.is_some()
                || last_file.has_torn_entry(position, sequence, directory_id)?)
        {
            return last_file.save_copy_from(disk, position, sequence);
        }

        // The broken entry may be the first of another file, or of the same file after a restart.
        let sequence = sequence.max(self.first_needed).max(1);
        for path in ring::list_journal_files(disk, journal_dir)? {
            let file = JournalFile::open(disk, path, directory_id)?;
            if file
                .read_header_bytes(0)?
                .is_some_and(|header_bytes| EntryHeader::has_sequence(&header_bytes, sequence))
            {
                return file.save_copy_from(disk, 0, sequence);
            }
        }
        Ok(())
    }
}

impl JournalFile {
    fn read_header_bytes(&self, position: u64) -> Result<Option<[u8; HEADER_LEN]>, LogError> {
        let mut header_bytes = [0; HEADER_LEN];
        Ok(self
            .try_read_exact(&mut header_bytes, position)?
            .then_some(header_bytes))
    }

    /// Whether the remains of the journal entry `sequence` are at `position`, and not zeros or
    /// older entries.
    fn has_torn_entry(
        &self,
        position: u64,
        sequence: u64,
        directory_id: Uuid,
    ) -> Result<bool, LogError> {
        let Some(header_bytes) = self.read_header_bytes(position)? else {
            return Ok(false);
        };
        if EntryHeader::has_sequence(&header_bytes, sequence) {
            return Ok(true);
        }

        // The sequence number itself may be damaged.
        let is_header = EntryHeader::parse(&header_bytes)
            .is_some_and(|header| header.directory_id == directory_id);
        Ok(is_header && self.read_entry(position, directory_id, |_| true)?.is_none())
    }

    /// Copies the torn end of this journal file to a `.torn` file beside it, from `position` on,
    /// where the entry `sequence` begins.
    fn save_copy_from(
        &self,
        disk: &dyn Disk,
        position: u64,
        sequence: u64,
    ) -> Result<(), LogError> {
        // The name depends on the content, so that the next start makes no second copy.
        let checksum =
            records::crc::crc32c(&self.read_header_bytes(position)?.unwrap_or([0; HEADER_LEN]));
        let name = format!("entry-{sequence}.{checksum:08x}{}", names::TORN);
        let copy_path = self.path.with_file_name(name);
        if !disk.exists(&copy_path) {
            let end_position = self.torn_tail_end(position, sequence)?;
            torn::save_copy(
                disk,
                &*self.file,
                &self.path,
                position..end_position,
                &copy_path,
            );
        }
        Ok(())
    }

    /// The position after the last journal entry from `position` on whose sequence number is at
    /// least `sequence`. The file is reused, so older entries may follow. They stay out of a copy
    /// of the torn end, because their records may have been deleted since.
    fn torn_tail_end(&self, position: u64, sequence: u64) -> Result<u64, LogError> {
        let mut end_position = position + ALIGNMENT;
        let mut page_position = position;
        while let Some(header_bytes) = self.read_header_bytes(page_position)? {
            if let Some(header) = EntryHeader::parse(&header_bytes)
                && (page_position == position || header.sequence >= sequence)
            {
                end_position = end_position.max(page_position + header.padded_len());
            }
            page_position += ALIGNMENT;
        }
        Ok(end_position.min(self.len))
    }
}
