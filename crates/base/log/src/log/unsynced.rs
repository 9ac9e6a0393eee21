//! Tracks everything in a log that is not durable yet: bytes in segments, small files, and file
//! names.
//!
//! Appends add to it. A sync takes all of it ([`UnsyncedState::take_for_sync`]) and puts back what
//! it could not make durable. [`UnsyncedState::truncate`] resets it after a truncation. The append
//! lock guards it.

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
    pub is_active_segment_dirty: bool,
    /// The bytes that only the journal has made durable.
    pub journaled_bytes: u64,
    /// Other files with unsynced bytes, mostly those of sealed segments.
    pub files: Vec<UnsyncedFile>,
    /// There are more such files, but they are not kept open. Only a sync of the whole file system
    /// covers them.
    pub has_closed_files: bool,
    /// Small files that were written but not synced. They do not matter until the log has records.
    pub small_files: Vec<Arc<dyn File>>,
    /// `partition.metadata` was written but not synced. It is not kept open; the sync opens it.
    pub is_metadata_dirty: bool,
    /// Small files that the next sync has to write first.
    pub pending_files: Vec<PendingFile>,
    /// Whether file names in the partition directory are not synced, and whether the name of the
    /// partition directory itself is not.
    pub has_new_names: bool,
    pub is_new_dir: bool,
    /// Appends that are not in the journal.
    pub unjournaled: UnjournaledAppends,
}

/// Appends that are not in the journal, so only a sync of their segment makes them durable.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct UnjournaledAppends {
    /// The end offset of the last such append. It may already be durable.
    pub end_offset: Offset,
    /// Bytes of such appends since the last sync of the segment began.
    pub bytes: u64,
    /// Bytes of such appends since the synced end was last recorded in the journal.
    pub unrecorded_bytes: u64,
    /// The last sync carried so many of these bytes that the following appends skip the journal,
    /// too.
    pub is_high_volume: bool,
    /// More such appends arrived during the last sync, so the log is under a steady load.
    pub is_under_steady_load: bool,
}

/// The part of [`UnsyncedState`] that one sync has taken over and will make durable.
#[derive(Debug)]
pub(super) struct SyncBatch {
    pub files: Vec<Arc<dyn File>>,
    pub has_closed_files: bool,
    pub pending_files: Vec<PendingFile>,
    pub has_new_names: bool,
    pub is_new_dir: bool,
}

impl UnsyncedState {
    /// Whether there are unsynced records, or unsynced files that belong to them.
    pub fn has_records(&self) -> bool {
        self.is_active_segment_dirty
            || !self.files.is_empty()
            || self.has_closed_files
            || !self.pending_files.is_empty()
    }

    /// Hands all unsynced files and directory changes of a log over to a sync, and resets this
    /// state. `active_file` is the file of the active segment.
    pub(super) fn take_for_sync(&mut self, active_file: &Arc<dyn File>) -> SyncBatch {
        let mut files: Vec<_> = self
            .files
            .drain(..)
            .map(|unsynced_file| unsynced_file.file)
            .collect();
        files.append(&mut self.small_files);
        if std::mem::take(&mut self.is_active_segment_dirty) {
            files.push(active_file.clone());
        }

        self.journaled_bytes = 0;
        let pending_files = std::mem::take(&mut self.pending_files);
        SyncBatch {
            files,
            has_closed_files: std::mem::take(&mut self.has_closed_files),
            // Writing the pending files creates names too.
            has_new_names: std::mem::take(&mut self.has_new_names) || !pending_files.is_empty(),
            is_new_dir: std::mem::take(&mut self.is_new_dir),
            pending_files,
        }
    }

    /// Puts back what a sync has taken but not made durable, so that the next sync does it.
    pub(super) fn put_back(&mut self, batch: SyncBatch) {
        self.files
            .extend(batch.files.into_iter().map(UnsyncedFile::from));
        self.has_closed_files |= batch.has_closed_files;
        self.pending_files.splice(..0, batch.pending_files);
        self.has_new_names |= batch.has_new_names;
        self.is_new_dir |= batch.is_new_dir;
    }

    /// Resets the state after a truncation to `end`. The log was synced before the truncation, and
    /// the truncation itself was synced, so nothing before `end` is left to sync.
    pub fn truncate(&mut self, end_offset: Offset) {
        let end_offset = self.unjournaled.end_offset.min(end_offset);
        *self = UnsyncedState {
            unjournaled: UnjournaledAppends {
                end_offset,
                ..UnjournaledAppends::default()
            },
            ..UnsyncedState::default()
        };
    }
}
