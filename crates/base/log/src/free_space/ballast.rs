//! The ballast: a file in the log directory that is removed when the disk is full.
//!
//! Another program may use up the disk, including the reserve. A start must then still write into
//! the segments what only the journal has, and a deletion must be recorded before it frees
//! anything. So an unused file occupies a few megabytes. It is removed when almost nothing else is
//! left, and created again once there is space.
//!
//! The file has blocks but no content. Log directories of older versions do not have it, so it is
//! created there.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use env::Disk;
use env::disk::{DiskSpace, OpenMode};

use crate::names::BALLAST;

/// The size of the file,
const BYTES_MAX: u64 = 16 << 20;
/// but never more than the size of the disk divided by this.
const DISK_DIVISOR_MIN: u64 = 50;

/// What to do with the ballast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BallastAction {
    /// Remove it: the disk is almost full.
    Release,
    /// Create it: there is space for it above the reserve.
    Create { size: u64 },
}

#[derive(Debug)]
pub(super) struct Ballast {
    path: PathBuf,
    exists: AtomicBool,
}

impl Ballast {
    pub fn new(disk: &dyn Disk, dir: &Path) -> Ballast {
        let path = dir.join(BALLAST);
        let exists = AtomicBool::new(disk.exists(&path));
        Ballast { path, exists }
    }

    /// Decides what to do with the ballast, a placeholder file that keeps a few megabytes for a
    /// full disk. It is released when almost nothing else is left, and created when twice its size
    /// is free above the `reserve`.
    pub fn next_action(&self, space: DiskSpace, reserve: u64) -> Option<BallastAction> {
        let size = size_for_disk(space.total);
        match self.exists.load(Ordering::Acquire) {
            true if is_exhausted(space) => Some(BallastAction::Release),
            false if size > 0 && space.available >= reserve.saturating_add(2 * size) => {
                Some(BallastAction::Create { size })
            }
            _ => None,
        }
    }

    /// Removes the placeholder file, which frees its few megabytes on a full disk. If that fails,
    /// the next call tries again.
    pub fn release(&self, disk: &dyn Disk) {
        match disk.remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(file = %self.path.display(), %error, "cannot remove the ballast");
            }
            _ => {
                self.exists.store(false, Ordering::Release);
                tracing::warn!(
                    file = %self.path.display(),
                    "the disk is full: removed this file, so that topics and records can be deleted"
                );
            }
        }
    }

    /// Creates the placeholder file that keeps `size` bytes for when the disk is full. Everything
    /// works without it, so after an error the next call tries again.
    pub fn create(&self, disk: &dyn Disk, size: u64) {
        let file = disk.open(&self.path, OpenMode::Create);
        let result = file.and_then(|file| file.allocate(0, size));
        if let Err(error) = &result {
            tracing::debug!(file = %self.path.display(), %error, "cannot create the ballast");
            let _ = disk.remove_file(&self.path);
        }
        self.exists.store(result.is_ok(), Ordering::Release);
    }
}

/// Whether so little space is left that the ballast is needed.
pub(super) fn is_exhausted(space: DiskSpace) -> bool {
    space.available < size_for_disk(space.total) / 4
}

fn size_for_disk(total: u64) -> u64 {
    (total / DISK_DIVISOR_MIN).min(BYTES_MAX)
}
