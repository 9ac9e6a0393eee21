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
const SEALED_FILES_DIVISOR: usize = 6;

/// The state shared by the logs of a log directory.
#[derive(Debug, Default)]
pub(crate) struct FileHandleBudget {
    /// Counts how many logs were opened. Serves as the log directory's clock.
    open_counter: AtomicU64,
    /// Its reference count is one more than the number of sealed files held open.
    sealed_file_counter: Arc<()>,
    /// The number of other log directories in this process.
    other_log_dirs: AtomicUsize,
}

/// An open file that was written but not synced.
#[derive(Debug)]
pub(crate) struct UnsyncedFile {
    pub file: Arc<dyn File>,
    /// Counts this file in [`FileHandleBudget::sealed_file_counter`]. `None` if the file is not
    /// counted.
    _permit: Option<Arc<()>>,
}

impl From<Arc<dyn File>> for UnsyncedFile {
    fn from(file: Arc<dyn File>) -> UnsyncedFile {
        UnsyncedFile {
            file,
            _permit: None,
        }
    }
}

impl FileHandleBudget {
    /// Counts one more opened log.
    pub fn record_log_opened(&self) {
        self.open_counter.fetch_add(1, Ordering::Relaxed);
    }

    /// The current time on the log directory's clock, for finding the least recently used logs.
    pub fn lru_clock(&self) -> u64 {
        self.open_counter.load(Ordering::Relaxed)
    }

    /// Sets the number of log directories in this process. They share the limit on open files.
    pub fn set_log_dir_count(&self, log_dirs: usize) {
        self.other_log_dirs
            .store(log_dirs.saturating_sub(1), Ordering::Relaxed);
    }

    /// The maximum number of open logs.
    pub fn open_logs_max(&self, disk: &dyn Disk) -> usize {
        disk.open_files_max() / (self.other_log_dirs.load(Ordering::Relaxed) + 1)
    }

    /// Keeps a sealed file open until it is synced. Returns `None` if too many are open.
    pub fn try_keep_open(&self, file: Arc<dyn File>, disk: &dyn Disk) -> Option<UnsyncedFile> {
        let counter = self.sealed_file_counter.clone();
        // Two references are not other files: the field itself and this clone.
        (Arc::strong_count(&counter) <= 2 + self.open_logs_max(disk) / SEALED_FILES_DIVISOR).then(
            || UnsyncedFile {
                file,
                _permit: Some(counter),
            },
        )
    }
}
