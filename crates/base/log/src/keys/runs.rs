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

use super::file::Head;
use super::runs;
use crate::names;
use crate::segment::Segment;

/// The state that `index_keys` keeps between calls. If nothing has changed, the next call skips the search for gaps.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The log end, the number of runs and the number of damaged ranges when a call last found nothing to do.
    pub(super) settled: Option<(Offset, usize, usize)>,
    pub(super) retry_at: Duration,
}

/// What a log knows about its index.
#[derive(Debug, Default)]
pub(crate) struct Keys {
    pub(super) runs: Mutex<Runs>,
    /// The log may have files of the index, which have to be removed if it should have no index.
    pub(super) has_files: AtomicBool,
    /// The log end and the segments before the last call of `index_keys`, if that call left nothing to do.
    pub(super) seen: Mutex<Option<IndexedState>>,
    pub(super) progress: Mutex<runs::Progress>,
}

type IndexedState = (Offset, Weak<Vec<Arc<Segment>>>);

#[derive(Debug, Default)]
pub(super) struct Runs {
    /// Files that were not checked yet.
    pub(super) unchecked: Vec<Range<Offset>>,
    /// In the order of their offsets.
    pub(super) checked: Vec<Run>,
    /// Files to remove. Only the thread that writes files removes them.
    pub(super) void: Vec<Range<Offset>>,
}

#[derive(Clone, Debug)]
pub(super) struct Run {
    pub(super) head: Head,
    pub(super) segment: Weak<Segment>,
}

impl Keys {
    /// The index of a log that is being opened. It reads no file yet.
    pub fn found(names: &[DirEntry], log_end: Offset) -> Keys {
        // A run beyond the log end is invalid: a crash has taken its records, and other records will get their offsets.
        let (unchecked, void) = files_in(names).partition(|offsets| offsets.end <= log_end);
        let runs = Mutex::new(Runs { unchecked, void, checked: Vec::new() });
        Keys { runs, has_files: files_in(names).next().is_some().into(), ..Keys::default() }
    }

    /// Discards a run whose file cannot be read. The next call of `index_keys` builds it again.
    pub(super) fn give_up(&self, dir: &Path, head: &Head, error: &io::Error) {
        let mut runs = self.runs.lock();
        // It may have been merged into a larger one meanwhile.
        let Some(at) = runs.checked.iter().position(|run| run.head == *head) else { return };
        runs.checked.remove(at);
        *self.seen.lock() = None;
        runs.void.push(head.offsets.clone());
        let file = dir.join(names::keys_file(&head.offsets));
        tracing::warn!(file = %file.display(), %error, "a part of the index of keys is built again");
    }
}

pub(super) fn files_in(names: &[DirEntry]) -> impl Iterator<Item = Range<Offset>> {
    names.iter().filter_map(|entry| names::parse_keys_file(&entry.name))
}
