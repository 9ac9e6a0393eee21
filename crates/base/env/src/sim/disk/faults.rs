//! The faults that a test has injected into a simulated disk.
//!
//! Faults occur once, are reported to the caller, and are dropped by a crash. Skipped syncs are not
//! reported and persist: they simulate a program that forgot to sync.

use std::path::{Path, PathBuf};

/// Syncs that report success without making anything durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkippedSyncs {
    /// Syncs of files whose names have this suffix.
    Files(&'static str),
    /// Syncs of directories.
    Directories,
}

impl SkippedSyncs {
    pub(super) fn applies_to_file(self, path: &Path) -> bool {
        match self {
            SkippedSyncs::Files(suffix) => path.to_string_lossy().ends_with(suffix),
            SkippedSyncs::Directories => false,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct InjectedFaults {
    /// Number of writes until one fails.
    pub writes_until_failure: Option<u64>,
    /// Number of syncs until one fails.
    pub syncs_until_failure: Option<u64>,
    /// Number of changes of any kind until one fails.
    pub changes_until_failure: Option<u64>,
    /// The number of the change at which the machine stops.
    pub stop_at: Option<u64>,
    /// The directory below which all changes fail.
    pub broken_dir: Option<PathBuf>,
    /// The size of the disk.
    pub capacity_bytes: Option<u64>,
    /// The number of the change at which another program takes all free space.
    pub fill_at: Option<u64>,
    pub read_bytes_max: Option<usize>,
    /// Whether reads from the disk fail.
    pub reads_fail: bool,
    /// The limit on open files.
    pub open_files_max: Option<usize>,
    /// The number of faults that have occurred.
    pub delivered: u64,
}

/// Counts one operation toward an injected fault. Returns true, and clears the countdown, if this
/// operation has to fail.
fn count_down(countdown: &mut Option<u64>) -> bool {
    match countdown {
        Some(0 | 1) => {
            *countdown = None;
            true
        }
        Some(left) => {
            *left -= 1;
            false
        }
        None => false,
    }
}

impl InjectedFaults {
    /// Counts a fault if it has occurred, and returns `occurred`.
    fn count_if(&mut self, occurred: bool) -> bool {
        if occurred {
            self.delivered += 1;
        }
        occurred
    }

    pub fn write_fails(&mut self) -> bool {
        let fails = count_down(&mut self.writes_until_failure);
        self.count_if(fails)
    }

    pub fn sync_fails(&mut self) -> bool {
        let fails = count_down(&mut self.syncs_until_failure);
        self.count_if(fails)
    }

    pub fn change_fails(&mut self) -> bool {
        let fails = count_down(&mut self.changes_until_failure);
        self.count_if(fails)
    }

    pub fn is_broken(&mut self, path: &Path) -> bool {
        let broken = self
            .broken_dir
            .as_ref()
            .is_some_and(|broken| path.starts_with(broken));
        self.count_if(broken)
    }

    /// Whether the disk is too small for `used` bytes.
    pub fn exceeds_capacity(&self, used: u64) -> bool {
        self.capacity_bytes.is_some_and(|space| used > space)
    }
}
