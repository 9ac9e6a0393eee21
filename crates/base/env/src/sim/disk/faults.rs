//! The faults that a test has injected into a simulated disk.
//!
//! Faults occur once, are reported to the caller, and are dropped by a crash. Skipped syncs are not reported and persist: they simulate a program that forgot to sync.

use std::path::{Path, PathBuf};

/// Syncs that report success without making anything durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated = "RN:pub:9995266:Lie:SkippedSyncs"]
pub enum Lie {
    /// Syncs of files whose names have this suffix.
    Files(&'static str),
    /// Syncs of directories.
    Directories,
}

impl Lie {
    pub(super) fn applies_to_file(self, path: &Path) -> bool {
        match self {
            Lie::Files(suffix) => path.to_string_lossy().ends_with(suffix),
            Lie::Directories => false,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct InjectedFaults {
    /// Number of writes until one fails.
    #[deprecated = "RN:pub:5032907:write:writes_until_failure"]
    pub write: Option<u64>,
    /// Number of syncs until one fails.
    #[deprecated = "RN:pub:9518721:sync:syncs_until_failure"]
    pub sync: Option<u64>,
    /// Number of changes of any kind until one fails.
    #[deprecated = "RN:pub:6536431:change:changes_until_failure"]
    pub change: Option<u64>,
    /// The number of the change at which the machine stops.
    pub stop_at: Option<u64>,
    /// The directory below which all changes fail.
    #[deprecated = "RN:pub:4806324:broken:broken_dir"]
    pub broken: Option<PathBuf>,
    /// The size of the disk.
    #[deprecated = "RN:pub:2782771:space:capacity_bytes"]
    pub space: Option<u64>,
    /// The number of the change at which another program takes all free space.
    pub fill_at: Option<u64>,
    pub read_bytes_max: Option<usize>,
    /// Whether reads from the disk fail.
    pub reads_fail: bool,
    /// The limit on open files.
    #[deprecated = "RN:pub:6081146:handles:open_files_max"]
    pub handles: Option<usize>,
    /// The number of faults that have occurred.
    pub delivered: u64,
}

/// Counts one operation toward an injected fault. Returns true, and clears the countdown, if this operation has to fail.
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
        let fails = count_down(&mut self.write);
        self.count_if(fails)
    }

    pub fn sync_fails(&mut self) -> bool {
        let fails = count_down(&mut self.sync);
        self.count_if(fails)
    }

    pub fn change_fails(&mut self) -> bool {
        let fails = count_down(&mut self.change);
        self.count_if(fails)
    }

    pub fn is_broken(&mut self, path: &Path) -> bool {
        let broken = self.broken.as_ref().is_some_and(|broken| path.starts_with(broken));
        self.count_if(broken)
    }

    /// Whether the disk is too small for `used` bytes.
    #[deprecated = "RN:pub:7244912:full_with:exceeds_capacity"]
    pub fn full_with(&self, used: u64) -> bool {
        self.space.is_some_and(|space| used > space)
    }
}
