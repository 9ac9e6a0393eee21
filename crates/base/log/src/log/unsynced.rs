//! Tracks everything in a log that is not durable yet: bytes in segments, small files, and file
//! names.
//!
//! Appends add to it. A sync takes all of it ([`UnsyncedState::take_for_sync`]) and puts back what it could not
//! make durable. [`UnsyncedState::truncate`] resets it after a truncation. The append lock guards it.

use std::sync::Arc;

use env::File;
use records::Offset;

use crate::handles::UnsyncedFile;
use crate::index::SegmentIndex;
use crate::segment::Segment;
use crate::transactions::aborted::TxnIndexEntry;

/// A file that the next sync writes.
#[derive(Debug)]
pub(crate) enum PendingFile {
    /// The index files of a segment.
    Indexes(Arc<Segment>, Arc<SegmentIndex>),
    /// The aborted transactions whose markers are in a segment. Must come before the next producer
    /// snapshot.
    TxnIndex(Arc<Segment>, Arc<Vec<TxnIndexEntry>>),
    /// A producer snapshot.
    Snapshot(Offset, Vec<u8>),
}

/// Everything in a log that the next sync has to make durable.
#[derive(Debug, Default)]
pub(crate) struct UnsyncedState {
    /// The active segment has bytes that are not synced.
    #[deprecated = "RN:pub:868125:active:is_active_segment_dirty"]
    pub active: bool,
    /// The bytes that only the journal has made durable.
    pub journaled_bytes: u64,
    /// Other files with unsynced bytes, mostly those of sealed segments.
    pub files: Vec<UnsyncedFile>,
    /// There are more such files, but they are not kept open. Only a sync of the whole file system covers them.
    #[deprecated = "RN:pub:1914072:unheld:has_closed_files"]
    pub unheld: bool,
    /// Small files that were written but not synced. They do not matter until the log has records.
    #[deprecated = "RN:pub:7003640:small:small_files"]
    pub small: Vec<Arc<dyn File>>,
    /// `partition.metadata` was written but not synced. It is not kept open; the sync opens it.
    #[deprecated = "RN:pub:6692230:metadata:is_metadata_dirty"]
    pub metadata: bool,
    /// Small files that the next sync has to write first.
    #[deprecated = "RN:pub:8417775:pending:pending_files"]
    pub pending: Vec<PendingFile>,
    /// Whether file names in the partition directory are not synced, and whether the name of the
    /// partition directory itself is not.
    #[deprecated = "RN:pub:3214991:names:has_new_names"]
    pub names: bool,
    #[deprecated = "RN:pub:4577997:directory:is_new_dir"]
    pub directory: bool,
    /// Appends that are not in the journal.
    pub unjournaled: UnjournaledAppends,
}

/// Appends that are not in the journal, so only a sync of their segment makes them durable.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct UnjournaledAppends {
    /// The end offset of the last such append. It may already be durable.
    #[deprecated = "RN:pub:4896213:end:end_offset"]
    pub end: Offset,
    /// Bytes of such appends since the last sync of the segment began.
    pub bytes: u64,
    /// Bytes of such appends since the synced end was last recorded in the journal.
    #[deprecated = "RN:pub:6603867:unmarked_bytes:unrecorded_bytes"]
    pub unmarked_bytes: u64,
    /// The last sync carried so many of these bytes that the following appends skip the journal,
    /// too.
    #[deprecated = "RN:pub:557912:is_busy:is_high_volume"]
    pub is_busy: bool,
    /// More such appends arrived during the last sync, so the log is under a steady load.
    #[deprecated = "RN:pub:9724103:is_steady:is_under_steady_load"]
    pub is_steady: bool,
}

/// The part of [`UnsyncedState`] that one sync has taken over and will make durable.
#[derive(Debug)]
pub(super) struct SyncBatch {
    pub files: Vec<Arc<dyn File>>,
    #[deprecated = "RN:pub:2139651:unheld:has_closed_files"]
    pub unheld: bool,
    #[deprecated = "RN:pub:5282318:pending:pending_files"]
    pub pending: Vec<PendingFile>,
    #[deprecated = "RN:pub:1562978:names:has_new_names"]
    pub names: bool,
    #[deprecated = "RN:pub:8795765:directory:is_new_dir"]
    pub directory: bool,
}

impl UnsyncedState {
    /// Whether there are unsynced records, or unsynced files that belong to them.
    pub fn has_records(&self) -> bool {
        self.active || !self.files.is_empty() || self.unheld || !self.pending.is_empty()
    }

    /// Hands all unsynced files and directory changes of a log over to a sync, and resets this state. `active_file` is the file of the active segment.
    pub(super) fn take_for_sync(&mut self, active_file: &Arc<dyn File>) -> SyncBatch {
        let mut files: Vec<_> =
            self.files.drain(..).map(|unsynced_file| unsynced_file.file).collect();
        files.append(&mut self.small);
        if std::mem::take(&mut self.active) {
            files.push(active_file.clone());
        }

        self.journaled_bytes = 0;
        let pending_files = std::mem::take(&mut self.pending);
        SyncBatch {
            files,
            unheld: std::mem::take(&mut self.unheld),
            // Writing the pending files creates names too.
            names: std::mem::take(&mut self.names) || !pending_files.is_empty(),
            directory: std::mem::take(&mut self.directory),
            pending: pending_files,
        }
    }

    /// Puts back what a sync has taken but not made durable, so that the next sync does it.
    pub(super) fn put_back(&mut self, batch: SyncBatch) {
        self.files.extend(batch.files.into_iter().map(UnsyncedFile::from));
        self.unheld |= batch.unheld;
        self.pending.splice(..0, batch.pending);
        self.names |= batch.names;
        self.directory |= batch.directory;
    }

    /// Resets the state after a truncation to `end`. The log was synced before the truncation, and
    /// the truncation itself was synced, so nothing before `end` is left to sync.
    pub fn truncate(&mut self, end_offset: Offset) {
        let end_offset = self.unjournaled.end.min(end_offset);
        *self = UnsyncedState {
            unjournaled: UnjournaledAppends { end: end_offset, ..UnjournaledAppends::default() },
            ..UnsyncedState::default()
        };
    }
}
