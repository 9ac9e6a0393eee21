//! Tracks the open files of all logs in a log directory: which log was used when, and how many
//! sealed segments are waiting for a sync.
//!
//! [`crate::log_dir`] limits the number of open logs. In addition, a log that rolls faster than it
//! is synced holds one more file open with each segment. Beyond a limit, such files are closed. The
//! next sync of that log then syncs the whole file system, which also reports the write errors of
//! files that are closed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use env::{Disk, File};

/// The limit on unsynced sealed files that stay open is the limit on open logs divided by this.
const SEALED_PART: usize = 6;

/// The state shared by the logs of a log directory.
#[derive(Debug, Default)]
pub(crate) struct Handles {
    /// Counts how many logs were opened. Serves as the log directory's clock.
    openings: AtomicU64,
    /// Its reference count is one more than the number of sealed files held open.
    sealed: Arc<()>,
    /// The number of other log directories in this process.
    others: AtomicUsize,
}

/// An open file that was written but not synced.
#[derive(Debug)]
pub(crate) struct HeldFile {
    pub file: Arc<dyn File>,
    /// Counts this file in [`Handles::sealed`]. `None` if the file is not counted.
    _place: Option<Arc<()>>,
}

impl From<Arc<dyn File>> for HeldFile {
    fn from(file: Arc<dyn File>) -> HeldFile {
        HeldFile { file, _place: None }
    }
}

impl Handles {
    /// Counts one more opened log.
    pub fn count_opening(&self) {
        self.openings.fetch_add(1, Ordering::Relaxed);
    }

    /// The current time on the log directory's clock, for finding the least recently used logs.
    pub fn now(&self) -> u64 {
        self.openings.load(Ordering::Relaxed)
    }

    /// Sets the number of log directories in this process. They share the limit on open files.
    pub fn share(&self, log_dirs: usize) {
        self.others.store(log_dirs.saturating_sub(1), Ordering::Relaxed);
    }

    /// The maximum number of open logs.
    pub fn open_max(&self, disk: &dyn Disk) -> usize {
        disk.handles_max() / (self.others.load(Ordering::Relaxed) + 1)
    }

    /// Keeps a sealed file open until it is synced. Returns `None` if too many are open.
    pub fn hold(&self, file: Arc<dyn File>, disk: &dyn Disk) -> Option<HeldFile> {
        let counter = self.sealed.clone();
        (Arc::strong_count(&counter) <= 2 + self.open_max(disk) / SEALED_PART)
            .then(|| HeldFile { file, _place: Some(counter) })
    }
}
