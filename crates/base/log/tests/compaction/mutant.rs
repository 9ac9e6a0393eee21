//! Bugs that are planted to test whether the checks notice them.

use std::path::Path;

use env::disk::OpenMode;
use env::sim::SkippedSyncs;

use crate::common::machine::LOG_DIR;
use crate::trial::Trial;

/// The planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    None,
    /// Compaction removes a record that no later one replaces.
    LoseLastRecord,
    /// Recovery removes an unfinished swap instead of completing it.
    DropSwap,
    /// A replaced segment reappears next to the new one.
    KeepOldSegment,
    /// A segment replaces others before it is synced.
    SwapBeforeSync,
    /// Directories are not synced.
    SkipDirSync,
    /// An append that a full disk refused counts as done.
    CountRefused,
    /// Records appended while a compaction stalled count as synced by it.
    AcknowledgeDuringStall,
    /// A reader that stalled does not get the last record.
    SkipForReader,
}

impl Mutant {
    pub const PLANTED: [(Mutant, &str); 8] = [
        (
            Mutant::LoseLastRecord,
            "compact away the last record of a key",
        ),
        (
            Mutant::DropSwap,
            "undo a swap of segments after its point of no return",
        ),
        (Mutant::KeepOldSegment, "keep a replaced segment"),
        (
            Mutant::SwapBeforeSync,
            "swap in a segment before it is synced",
        ),
        (
            Mutant::SkipDirSync,
            "swap segments without syncing the directory",
        ),
        (
            Mutant::CountRefused,
            "count appends that a full disk refused",
        ),
        (
            Mutant::AcknowledgeDuringStall,
            "acknowledge records appended while a compaction stalled",
        ),
        (Mutant::SkipForReader, "skip a record for a stalled reader"),
    ];

    /// Part of the error message that the bug must cause, if there is only one correct one.
    pub fn noticed_by(self) -> &'static str {
        match self {
            Mutant::CountRefused => "the log ends at",
            Mutant::AcknowledgeDuringStall => "acknowledged up to",
            Mutant::SkipForReader => "was behind",
            _ => "",
        }
    }

    /// The syncs that the disk has to ignore to simulate the bug.
    pub fn lie(self) -> Option<SkippedSyncs> {
        match self {
            Mutant::SwapBeforeSync => Some(SkippedSyncs::Files(".log.cleaned")),
            Mutant::SkipDirSync => Some(SkippedSyncs::Directories),
            _ => None,
        }
    }
}

impl Trial {
    /// Counts the swaps that recovery will find, and plants the bugs that consist in changed files.
    pub fn change_files(&mut self) -> std::io::Result<()> {
        let dirs: Vec<String> = self.parts.iter().map(|part| part.dir_name()).collect();
        for dir in dirs {
            let dir = Path::new(LOG_DIR).join(dir);
            for entry in self.env.disk.read_dir(&dir).unwrap_or_default() {
                let path = dir.join(&entry.name);
                if entry.name.ends_with(".swap") {
                    self.work.count("swaps finished", 1);
                    if self.mutant == Mutant::DropSwap {
                        self.env.disk.remove_file(&path)?;
                    }
                }
                if self.mutant == Mutant::KeepOldSegment
                    && let Some((log, _)) = entry.name.split_once(".log.")
                    && entry.name.ends_with(".deleted")
                {
                    let old = dir.join(format!("{log}.log"));
                    if self.env.disk.open(&old, OpenMode::Read).is_err() {
                        self.env.disk.rename(&path, &old)?;
                    }
                }
            }
        }
        Ok(())
    }
}
