//! Cleans up after a compaction or a restart at another offset that a crash interrupted. A swap of
//! segments and a restart are finished if they were past the point of no return. Otherwise, their
//! new files are removed.
//!
//! This runs before anything else looks at the files, and leaves only regular segments. See
//! `compact/swap.rs` and `restart.rs` for the order in which files change.

use env::disk::DirEntry;
use records::Offset;

use super::opening::Opening;
use crate::compact::swap::SwapFile;
use crate::error::LogError;
use crate::names;
use crate::restart;

impl Opening<'_> {
    /// Finishes a restart of the log at another offset. Returns that offset.
    pub(super) fn finish_restart(
        &mut self,
        entries: &[DirEntry],
    ) -> Result<Option<Offset>, LogError> {
        let Some(start) = restart::find_unfinished(entries) else { return Ok(None) };
        self.check_fence()?;
        restart::finish(self.disk(), self.dir, self.journal, start)?;

        // What is known about the log is about records that are gone.
        self.clean = false;
        self.recovery_point = start;
        self.durable = start;
        self.epochs_to = start;
        self.index = None;
        self.epochs = None;
        Ok(Some(start))
    }

    /// Removes `.cleaned` files and finishes swaps.
    pub(super) fn finish_swaps(&mut self, entries: &[DirEntry]) -> Result<(), LogError> {
        let mut swaps = Vec::new();
        for entry in entries {
            if !is_left(&entry.name) {
                continue;
            }
            let found = SwapFile::read(self.disk(), self.dir, &entry.name, self.interval)?;
            match found.filter(|_| entry.name.ends_with(names::SWAP)) {
                Some(swap) => swaps.push(swap),
                None => self.remove(&self.dir.join(&entry.name))?,
            }
        }

        for swap in swaps {
            self.check_fence()?;
            for entry in entries {
                if let Some((base, kind)) = names::parse_segment_file(&entry.name)
                    && swap.replaces(base, kind)
                {
                    self.remove(&self.dir.join(&entry.name))?;
                }
            }
            swap.finish(self.disk(), self.dir)?;
        }
        Ok(())
    }
}

/// Whether an interrupted compaction left the file behind.
pub(super) fn is_left(name: &str) -> bool {
    name.ends_with(names::CLEANED) || name.ends_with(names::SWAP)
}
