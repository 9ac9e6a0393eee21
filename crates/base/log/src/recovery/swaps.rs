//! Cleans up after a compaction or a restart at another offset that a crash interrupted. A swap of
//! segments and a restart are finished if they were past the point of no return. Otherwise, their
//! new files are removed.
//!
//! This runs before anything else looks at the files, and leaves only regular segments. See
//! `compact/swap.rs` and `restart.rs` for the order in which files change.

use env::disk::DirEntry;
use records::Offset;

use super::opening::LogRecovery;
use crate::compact::swap::SwapFile;
use crate::error::LogError;
use crate::names;
use crate::restart;

impl LogRecovery<'_> {
    /// If a crash interrupted a full truncation, which removes all records and restarts the log at
    /// another offset, finishes it. Returns that offset, or `None` if there was no such truncation.
    pub(super) fn finish_restart(
        &mut self,
        entries: &[DirEntry],
    ) -> Result<Option<Offset>, LogError> {
        let Some(start) = restart::find_unfinished_truncation(entries) else {
            return Ok(None);
        };
        self.ensure_not_fenced()?;
        restart::finish_truncation(self.disk(), self.dir, self.journal, start)?;

        // What is known about the log is about records that are gone.
        self.is_clean = false;
        self.recovery_point = start;
        self.durable_end = start;
        self.epochs_valid_end = start;
        self.stored_index_checksum = None;
        self.stored_epochs = None;
        Ok(Some(start))
    }

    /// Cleans up after an interrupted compaction: removes its incomplete `.cleaned` files, and lets
    /// each complete `.swap` file replace the old segments.
    pub(super) fn finish_swaps(&mut self, entries: &[DirEntry]) -> Result<(), LogError> {
        let mut swaps = Vec::new();
        for entry in entries {
            if !is_compaction_leftover(&entry.name) {
                continue;
            }
            let swap_file = SwapFile::read(
                self.disk(),
                self.dir,
                &entry.name,
                self.index_interval_bytes,
            )?;
            match swap_file.filter(|_| entry.name.ends_with(names::SWAP)) {
                Some(swap) => swaps.push(swap),
                None => self.remove_file(&self.dir.join(&entry.name))?,
            }
        }

        for swap in swaps {
            self.ensure_not_fenced()?;
            for entry in entries {
                if let Some((base_offset, extension)) = names::parse_segment_file(&entry.name)
                    && swap.replaces(base_offset, extension)
                {
                    self.remove_file(&self.dir.join(&entry.name))?;
                }
            }
            swap.finish(self.disk(), self.dir)?;
        }
        Ok(())
    }
}

/// Whether an interrupted compaction left the file behind.
pub(super) fn is_compaction_leftover(name: &str) -> bool {
    name.ends_with(names::CLEANED) || name.ends_with(names::SWAP)
}
