//! The runs of a log's key index, and how far their building has come.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use env::disk::DirEntry;
use parking_lot::Mutex;
use records::Offset;

use super::file::RunHeader;
use super::runs;
use crate::config::IndexedTerms;
use crate::names;
use crate::segment::Segment;

/// The state that `index_keys` keeps between calls. If nothing has changed, the next call skips the
/// search for gaps.
#[derive(Debug, Default)]
pub(super) struct IndexingProgress {
    /// The log end, the number of runs and the number of damaged ranges when a call last found
    /// nothing to do.
    pub(super) idle_state: Option<(Offset, usize, usize)>,
    pub(super) retry_at: Duration,
}

/// What a log knows about its index.
#[derive(Debug, Default)]
pub(crate) struct KeyIndex {
    pub(super) runs: Mutex<IndexRuns>,
    /// The log may have files of the index, which have to be removed if it should have no index.
    pub(super) has_files: AtomicBool,
    /// The log end and the segments before the last call of `index_keys`, if that call left nothing
    /// to do.
    pub(super) caught_up_with: Mutex<Option<IndexedState>>,
    pub(super) progress: Mutex<runs::IndexingProgress>,
}

type IndexedState = (Offset, Weak<Vec<Arc<Segment>>>);

#[derive(Debug, Default)]
pub(super) struct IndexRuns {
    /// Files that were not checked yet.
    pub(super) unchecked: Vec<Range<Offset>>,
    /// In the order of their offsets.
    pub(super) checked: Vec<IndexRun>,
    /// Files to remove. Only the thread that writes files removes them.
    pub(super) obsolete: Vec<Range<Offset>>,
}

#[derive(Clone, Debug)]
pub(super) struct IndexRun {
    pub(super) header: RunHeader,
    pub(super) terms: IndexedTerms,
    pub(super) segment: Weak<Segment>,
}

impl KeyIndex {
    /// The key index of a log that is being opened, from the names in its directory. Each of its
    /// files is a *run*, which covers a range of offsets. It reads no file yet.
    pub fn from_dir_entries(entries: &[DirEntry], log_end: Offset) -> KeyIndex {
        // A run beyond the log end is invalid: a crash has taken its records, and other records
        // will get their offsets.
        let (unchecked, obsolete) =
            run_ranges_in(entries).partition(|offsets| offsets.end <= log_end);
        let runs = Mutex::new(IndexRuns {
            unchecked,
            obsolete,
            checked: Vec::new(),
        });
        KeyIndex {
            runs,
            has_files: run_ranges_in(entries).next().is_some().into(),
            ..KeyIndex::default()
        }
    }

    /// Discards a run (one file of the key index) that cannot be read. The next call of
    /// `index_keys` builds it again.
    pub(super) fn discard_run(&self, dir: &Path, header: &RunHeader, error: &io::Error) {
        let mut runs = self.runs.lock();
        // It may have been merged into a larger one meanwhile.
        let Some(index) = runs.checked.iter().position(|run| run.header == *header) else {
            return;
        };
        runs.checked.remove(index);
        *self.caught_up_with.lock() = None;
        runs.obsolete.push(header.offsets.clone());
        let file = dir.join(names::keys_file(&header.offsets));
        tracing::warn!(file = %file.display(), %error, "a part of the index of keys is built again");
    }
}

pub(super) fn run_ranges_in(entries: &[DirEntry]) -> impl Iterator<Item = Range<Offset>> {
    entries
        .iter()
        .filter_map(|entry| names::parse_keys_file(&entry.name))
}
