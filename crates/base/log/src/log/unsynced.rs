//! Tracks everything in a log that is not durable yet: bytes in segments, small files, and file
//! names.
//!
//! Appends add to it. A sync takes all of it ([`Unsynced::take`]) and puts back what it could not
//! make durable. [`Unsynced::truncate`] resets it after a truncation. The append lock guards it.

use std::sync::Arc;

use env::File;
use records::Offset;

use crate::handles::HeldFile;
use crate::index::Index;
use crate::segment::Segment;
use crate::transactions::aborted::Entry;

/// A file that the next sync writes.
#[derive(Debug)]
pub(crate) enum Pending {
    /// The index files of a segment.
    Indexes(Arc<Segment>, Arc<Index>),
    /// The aborted transactions whose markers are in a segment. Must come before the next producer
    /// snapshot.
    Aborted(Arc<Segment>, Arc<Vec<Entry>>),
    /// A producer snapshot.
    Snapshot(Offset, Vec<u8>),
}

/// Everything in a log that the next sync has to make durable.
#[derive(Debug, Default)]
pub(crate) struct Unsynced {
    /// The active segment has bytes that are not synced.
    pub active: bool,
    /// The bytes that only the journal has made durable.
    pub journaled_bytes: u64,
    /// Other files with unsynced bytes, mostly those of sealed segments.
    pub files: Vec<HeldFile>,
    /// There are more such files, but they are not held open. Only a sync of the whole file system
    /// covers them.
    pub unheld: bool,
    /// Small files that were written but not synced. They do not matter until the log has records.
    pub small: Vec<Arc<dyn File>>,
    /// `partition.metadata` was written but not synced. It is not held open; the sync opens it.
    pub metadata: bool,
    /// Small files that the next sync has to write first.
    pub pending: Vec<Pending>,
    /// Whether file names in the partition directory are not synced, and whether the name of the
    /// partition directory itself is not.
    pub names: bool,
    pub directory: bool,
    /// Appends that are not in the journal.
    pub unjournaled: Unjournaled,
}

/// Appends that are not in the journal, so only a sync of their segment makes them durable.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Unjournaled {
    /// The end offset of the last such append. It may already be durable.
    pub end: Offset,
    /// Bytes of such appends since the last sync of the segment began.
    pub bytes: u64,
    /// Bytes of such appends since the synced end was last recorded in the journal.
    pub unmarked_bytes: u64,
    /// The last sync carried so many of these bytes that the following appends skip the journal,
    /// too.
    pub is_busy: bool,
    /// More such appends arrived during the last sync, so the log is under a steady load.
    pub is_steady: bool,
}

/// The part of [`Unsynced`] that one sync has taken over and will make durable.
#[derive(Debug)]
pub(super) struct SyncBatch {
    pub files: Vec<Arc<dyn File>>,
    pub unheld: bool,
    pub pending: Vec<Pending>,
    pub names: bool,
    pub directory: bool,
}

impl Unsynced {
    /// Whether there are unsynced records, or unsynced files that belong to them.
    pub fn has_records(&self) -> bool {
        self.active || !self.files.is_empty() || self.unheld || !self.pending.is_empty()
    }

    /// Takes everything for a sync. `active` is the file of the active segment.
    pub(super) fn take(&mut self, active: &Arc<dyn File>) -> SyncBatch {
        let mut files: Vec<_> = self.files.drain(..).map(|held| held.file).collect();
        files.append(&mut self.small);
        if std::mem::take(&mut self.active) {
            files.push(active.clone());
        }

        self.journaled_bytes = 0;
        let pending = std::mem::take(&mut self.pending);
        SyncBatch {
            files,
            unheld: std::mem::take(&mut self.unheld),
            names: std::mem::take(&mut self.names) || !pending.is_empty(),
            directory: std::mem::take(&mut self.directory),
            pending,
        }
    }

    /// Puts back what a sync has taken but not made durable, so that the next sync does it.
    pub(super) fn put_back(&mut self, taken: SyncBatch) {
        self.files.extend(taken.files.into_iter().map(HeldFile::from));
        self.unheld |= taken.unheld;
        self.pending.splice(..0, taken.pending);
        self.names |= taken.names;
        self.directory |= taken.directory;
    }

    /// Resets the state after a truncation to `end`. The log was synced before the truncation, and
    /// the truncation itself was synced, so nothing before `end` is left to sync.
    pub fn truncate(&mut self, end: Offset) {
        let end = self.unjournaled.end.min(end);
        *self = Unsynced {
            unjournaled: Unjournaled { end, ..Unjournaled::default() },
            ..Unsynced::default()
        };
    }
}
