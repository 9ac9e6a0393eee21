//! Keeps other local users from reading the records in a log directory.
//!
//! The journal and the directories of partitions are private from their creation. Earlier releases
//! left their permissions to the umask, so each start corrects them. The log directory itself keeps
//! its permissions, because clients read the CA's certificate below it.

use std::path::Path;

use env::Disk;
use env::disk::DirEntry;

use crate::{journal, names};

/// Makes the directories with records private. `entries` lists the log directory `path`.
///
/// Only logs the first failure, because the node can still serve those records.
pub(super) fn make_record_dirs_private(disk: &dyn Disk, path: &Path, entries: &[DirEntry]) {
    let mut first_failure = None;
    for entry in entries.iter().filter(|entry| holds_records(entry)) {
        let dir = path.join(&entry.name);
        if let Err(error) = disk.make_private(&dir) {
            first_failure.get_or_insert((dir, error));
        }
    }

    if let Some((dir, error)) = first_failure {
        tracing::warn!(
            path = %dir.display(),
            %error,
            "cannot keep other users from reading the records; run 'chmod o=' on this directory"
        );
    }
}

/// Whether an entry is the journal, or the directory of a current, deleted or stray partition.
fn holds_records(entry: &DirEntry) -> bool {
    let is_partition = names::parse_partition_dir(&entry.name).is_some()
        || entry.name.ends_with(names::DELETED_DIR)
        || entry.name.ends_with(names::STRAY_DIR);
    entry.name == journal::DIR_NAME || (entry.is_dir && is_partition)
}
