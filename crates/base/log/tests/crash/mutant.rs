//! Planted bugs, which the checks must detect. Most are a disk that ignores one kind of sync, as if
//! the code had forgotten it.

use std::io;
use std::path::Path;

use env::disk::OpenMode;
use env::sim::SkippedSyncs;
use records::Offset;

use crate::common::machine::LOG_DIR;
use crate::trial::Trial;

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    None,
    /// Records are acknowledged when they are appended.
    AcknowledgeAtAppend,
    /// Records are acknowledged when they are written to the journal, before it is synced.
    AcknowledgeBeforeSync,
    /// Directories are not synced.
    SkipDirSync,
    /// Journal files are reused although the segments were not synced.
    ReuseJournalEarly,
    /// The catalogue lists partitions that were in use as closed cleanly, with their current files.
    TrustUnclean,
    /// Recovery takes any damage for the end of the log.
    CutAtDamage,
    /// Recovery takes a gap that a follower copied for a torn write.
    CutAtGap,
    /// Records that were appended during a sync are acknowledged when it ends.
    AcknowledgeDuringStall,
}

impl Mutant {
    pub const PLANTED: [(Mutant, &str); 8] = [
        (
            Mutant::AcknowledgeAtAppend,
            "acknowledge records that are only appended",
        ),
        (
            Mutant::AcknowledgeBeforeSync,
            "acknowledge before the journal is synced",
        ),
        (Mutant::SkipDirSync, "skip the sync of directories"),
        (
            Mutant::ReuseJournalEarly,
            "reuse a journal file before the segments are synced",
        ),
        (
            Mutant::TrustUnclean,
            "trust partitions that were not closed cleanly",
        ),
        (
            Mutant::CutAtDamage,
            "truncate at any damage, durable or not",
        ),
        (
            Mutant::CutAtGap,
            "truncate a copy of a compacted log at a gap",
        ),
        (
            Mutant::AcknowledgeDuringStall,
            "acknowledge records that were appended while a sync stalled",
        ),
    ];

    /// A part of the error message, if only one message is right.
    pub fn noticed_by(self) -> &'static str {
        match self {
            Mutant::AcknowledgeAtAppend | Mutant::AcknowledgeDuringStall | Mutant::CutAtGap => {
                "acknowledged up to"
            }
            Mutant::CutAtDamage => "nobody was told",
            _ => "",
        }
    }

    /// The kind of sync that the disk has to ignore.
    pub fn lie(self) -> Option<SkippedSyncs> {
        match self {
            Mutant::AcknowledgeBeforeSync => Some(SkippedSyncs::Files(".journal")),
            Mutant::SkipDirSync => Some(SkippedSyncs::Directories),
            Mutant::ReuseJournalEarly => Some(SkippedSyncs::Files(".log")),
            Mutant::None
            | Mutant::AcknowledgeAtAppend
            | Mutant::AcknowledgeDuringStall
            | Mutant::TrustUnclean
            | Mutant::CutAtDamage
            | Mutant::CutAtGap => None,
        }
    }
}

impl Trial {
    /// Makes the catalogue claim that the partition was closed cleanly with its current files. Does
    /// this only if there is a single partition, because the same state is written for all.
    pub fn claim_rest(&self) -> io::Result<()> {
        let [part] = &self.parts[..] else {
            return Ok(());
        };
        let path = Path::new(LOG_DIR).join("catalogue");
        let dir = Path::new(LOG_DIR).join(format!("{}-{}", part.topic, part.number));
        let files = self.env.disk.read_dir(&dir).unwrap_or_default().into_iter();
        let last = files
            .map(|entry| entry.name)
            .rfind(|name| name.ends_with(".log"));
        let Some(last) = last else { return Ok(()) };
        let base = Offset(last.trim_end_matches(".log").parse().unwrap());
        let size = self
            .env
            .disk
            .open(&dir.join(&last), OpenMode::Read)?
            .len()?;
        let size = u32::try_from(size).unwrap();
        let Ok(known) = self.env.disk.read(&path, u64::MAX) else {
            return Ok(());
        };
        match log::reread::catalogue_at_rest(&known, base, base, size) {
            Some(claimed) => self.env.disk.replace(&path, &claimed),
            None => Ok(()),
        }
    }
}
