//! Tells a crash from a clean stop: the file [`IN_USE`] exists from the opening of a log directory until it is closed.
//!
//! The catalogue and the journal cannot tell. A closed log may be reopened, and receive appends that bypass the journal, long before
//! the next catalogue says so.

use std::path::Path;

use env::Disk;
use env::disk::OpenMode;
use records::Offset;

use crate::catalogue::{Catalogue, CleanClose};
use crate::error::LogError;
use crate::files;
use crate::names::{self, IN_USE};

/// Creates the in-use file. Returns true if it already exists, which means that the last process crashed. The caller syncs the
/// directory.
pub(super) fn mark(disk: &dyn Disk, dir: &Path) -> Result<bool, LogError> {
    let path = dir.join(IN_USE);
    if disk.exists(&path) {
        return Ok(true);
    }

    match files::write(disk, &path, &[]) {
        // A node has to start on a full disk, so that a person can delete topics.
        Err(error) if error.is_full() => Ok(false),
        created => created.map(|_| false),
    }
}

pub(super) fn unmark(disk: &dyn Disk, dir: &Path) -> Result<(), LogError> {
    files::remove(disk, &dir.join(IN_USE))?;
    files::sync_dir(disk, dir)
}

/// After a crash, finds the logs that the catalogue lists as closed cleanly but that were written to since. Clears that state in their
/// entries, so that they are recovered.
pub(super) fn find_reopened(disk: &dyn Disk, dir: &Path, catalogue: &mut Catalogue) {
    for topic in catalogue.topics.values_mut() {
        for (number, listed) in &mut topic.partitions {
            let dir = dir.join(names::partition_dir(&topic.name, *number));
            let end = listed.marks.recovery_point;
            listed.rest.take_if(|rest| has_changed(disk, &dir, rest, end));
        }
    }
}

/// Whether a log's files differ from `rest`, its state at a clean close with the log end `end`: the last segment has another size, or a
/// new segment follows it.
fn has_changed(disk: &dyn Disk, dir: &Path, rest: &CleanClose, end: Offset) -> bool {
    let segment = |base| dir.join(names::segment_file(base, names::LOG));
    let size = disk.open(&segment(rest.last_base), OpenMode::Read).and_then(|file| file.len());
    let has_rolled = end > rest.last_base && disk.exists(&segment(end));
    has_rolled || size.ok() != Some(rest.last_size.into())
}
