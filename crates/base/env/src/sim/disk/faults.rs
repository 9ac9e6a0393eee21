//! The faults and lies that a test has requested from a simulated disk.
//!
//! Faults occur once, are reported to the caller, and are dropped by a crash. Lies are not reported
//! and persist: a lying disk simulates a program that forgot to sync.

use std::path::{Path, PathBuf};

/// Syncs that report success without making anything durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lie {
    /// Syncs of files whose names have this suffix.
    Files(&'static str),
    /// Syncs of directories.
    Directories,
}

impl Lie {
    pub(super) fn concerns_file(self, path: &Path) -> bool {
        match self {
            Lie::Files(ending) => path.to_string_lossy().ends_with(ending),
            Lie::Directories => false,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Faults {
    /// Number of writes until one fails.
    pub write: Option<u64>,
    /// Number of syncs until one fails.
    pub sync: Option<u64>,
    /// Number of changes of any kind until one fails.
    pub change: Option<u64>,
    /// The number of the change at which the machine stops.
    pub stop_at: Option<u64>,
    /// The directory below which all changes fail.
    pub broken: Option<PathBuf>,
    /// The size of the disk.
    pub space: Option<u64>,
    /// The number of the change at which another program takes all free space.
    pub fill_at: Option<u64>,
    pub read_bytes_max: Option<usize>,
    /// Whether reads from the disk fail.
    pub reads_fail: bool,
    /// The limit on open files.
    pub handles: Option<usize>,
    /// The number of faults that have occurred.
    pub delivered: u64,
}

/// Counts down to a fault. Returns true when it is due.
fn due(countdown: &mut Option<u64>) -> bool {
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

impl Faults {
    fn count(&mut self, due: bool) -> bool {
        self.delivered += u64::from(due);
        due
    }

    pub fn write_fails(&mut self) -> bool {
        let due = due(&mut self.write);
        self.count(due)
    }

    pub fn sync_fails(&mut self) -> bool {
        let due = due(&mut self.sync);
        self.count(due)
    }

    pub fn change_fails(&mut self) -> bool {
        let due = due(&mut self.change);
        self.count(due)
    }

    pub fn is_broken(&mut self, path: &Path) -> bool {
        let broken = self.broken.as_ref().is_some_and(|broken| path.starts_with(broken));
        self.count(broken)
    }

    /// Whether the disk is too small for `used` bytes.
    pub fn full_with(&self, used: u64) -> bool {
        self.space.is_some_and(|space| used > space)
    }
}
