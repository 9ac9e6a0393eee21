//! The ballast: a file in the log directory that is removed when the disk is full.
//!
//! Another program may use up the disk, including the reserve. A start must then still write into
//! the segments what only the journal has, and a deletion must be recorded before it frees
//! anything. So an unused file occupies a few megabytes. It is removed when almost nothing else is
//! left, and created again once there is room.
//!
//! The file has blocks but no content. Log directories of older versions do not have it, so it is
//! created there.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use env::Disk;
use env::disk::{OpenMode, Space};

use crate::names::BALLAST;

/// The size of the file,
const BYTES_MAX: u64 = 16 << 20;
/// but never more than the size of the disk divided by this.
const DISK_DIVISOR_MIN: u64 = 50;

/// What to do with the ballast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BallastAction {
    /// Remove it: the disk is almost full.
    GiveUp,
    /// Create it: there is room for it above the reserve.
    Make { size: u64 },
}

#[derive(Debug)]
pub(super) struct Ballast {
    path: PathBuf,
    is_there: AtomicBool,
}

impl Ballast {
    pub fn of(disk: &dyn Disk, dir: &Path) -> Ballast {
        let path = dir.join(BALLAST);
        let is_there = AtomicBool::new(disk.exists(&path));
        Ballast { path, is_there }
    }

    /// Decides what to do with the ballast now.
    pub fn due(&self, space: Space, reserve: u64) -> Option<BallastAction> {
        let size = size_on(space.total);
        match self.is_there.load(Ordering::Acquire) {
            true if is_used_up(space) => Some(BallastAction::GiveUp),
            false if size > 0 && space.available >= reserve.saturating_add(2 * size) => {
                Some(BallastAction::Make { size })
            }
            _ => None,
        }
    }

    /// Removes the file. If that fails, the next call tries again.
    pub fn give_up(&self, disk: &dyn Disk) {
        match disk.remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(file = %self.path.display(), %error, "cannot remove the ballast");
            }
            _ => {
                self.is_there.store(false, Ordering::Release);
                tracing::warn!(
                    file = %self.path.display(),
                    "the disk is full: removed this file, so that topics and records can be deleted"
                );
            }
        }
    }

    /// Creates the file. Everything works without it, so after an error the next call tries again.
    pub fn make(&self, disk: &dyn Disk, size: u64) {
        let file = disk.open(&self.path, OpenMode::Create);
        let made = file.and_then(|file| file.allocate(0, size));
        if let Err(error) = &made {
            tracing::debug!(file = %self.path.display(), %error, "cannot create the ballast");
            let _ = disk.remove_file(&self.path);
        }
        self.is_there.store(made.is_ok(), Ordering::Release);
    }
}

/// Whether so little space is left that the ballast is needed.
pub(super) fn is_used_up(space: Space) -> bool {
    space.available < size_on(space.total) / 4
}

fn size_on(total: u64) -> u64 {
    (total / DISK_DIVISOR_MIN).min(BYTES_MAX)
}
