//! Tells a crash from a clean stop: the file [`IN_USE`] exists from the opening of a log directory
//! until it is closed.
//!
//! The catalogue and the journal cannot tell. A closed log may be reopened, and receive appends
//! that bypass the journal, long before the next catalogue says so.

use std::path::Path;

use env::Disk;
use env::disk::OpenMode;
use records::Offset;

use crate::catalogue::{Catalogue, CleanClose};
use crate::error::LogError;
use crate::files;
use crate::names::{self, IN_USE};

/// Creates the `.in-use` file, which exists until a clean shutdown. Returns true if it already
/// exists, which means that the last process crashed. The caller syncs the directory.
pub(super) fn create_marker(disk: &dyn Disk, dir: &Path) -> Result<bool, LogError> {
    let path = dir.join(IN_USE);
    if disk.exists(&path) {
        return Ok(true);
    }

    match files::write(disk, &path, &[]) {
        // A node has to start on a full disk, so that a person can delete topics.
        Err(error) if error.is_full() => Ok(false),
        result => result.map(|_| false),
    }
}

pub(super) fn remove_marker(disk: &dyn Disk, dir: &Path) -> Result<(), LogError> {
    files::remove(disk, &dir.join(IN_USE))?;
    files::sync_dir(disk, dir)
}

/// After a crash, finds the logs that the catalogue, the stored state of all partitions, lists as
/// closed cleanly but that were written to since. Clears that state in their entries, so that they
/// are recovered.
pub(super) fn invalidate_stale_closes(disk: &dyn Disk, dir: &Path, catalogue: &mut Catalogue) {
    for topic in catalogue.topics.values_mut() {
        for (partition, entry) in &mut topic.partitions {
            let dir = dir.join(names::partition_dir(&topic.name, *partition));
            let log_end = entry.offsets.recovery_point;
            entry
                .clean_close
                .take_if(|clean_close| has_changed(disk, &dir, clean_close, log_end));
        }
    }
}

/// Whether a log's files differ from its state at a clean close with the end offset `log_end`: the
/// last segment has another size, or a new segment follows it.
fn has_changed(disk: &dyn Disk, dir: &Path, clean_close: &CleanClose, log_end: Offset) -> bool {
    let segment_path = |base_offset| dir.join(names::segment_file(base_offset, names::LOG));
    let size = disk
        .open(&segment_path(clean_close.last_base_offset), OpenMode::Read)
        .and_then(|file| file.len());
    let has_rolled = log_end > clean_close.last_base_offset && disk.exists(&segment_path(log_end));
    has_rolled || size.ok() != Some(clean_close.last_segment_size.into())
}
