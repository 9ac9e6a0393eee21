//! The directories of deleted partitions whose files are not removed yet.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use env::disk::DirEntry;
use parking_lot::Mutex;

use crate::catalogue::Key;
use crate::log::Log;
use crate::names;

/// Deleted partitions whose files still exist.
#[derive(Debug, Default)]
pub(super) struct DeletedPartitions {
    /// The renamed partition directories, with their logs if those were open.
    pub(super) waiting: Mutex<VecDeque<(PathBuf, Option<Arc<Log>>)>>,
    /// The directories that stay until the new copy of their partition is complete.
    pub(super) replaced: Mutex<Vec<(Key, PathBuf)>>,
    /// Held while files are removed. [`LogDir::wait_for_removal`](crate::LogDir::wait_for_removal) takes it to wait for that.
    pub(super) removing: Mutex<()>,
    /// Some deletions are not in the journal yet, because the disk was full.
    pub(super) is_unrecorded: AtomicBool,
}

impl DeletedPartitions {
    /// Adds a directory that no log uses.
    pub fn add(&self, dir: PathBuf) {
        self.waiting.lock().push_back((dir, None));
    }

    /// Finds the interrupted deletions among the entries of the log directory `path`. No log of these partitions is open.
    pub fn find_interrupted(path: &Path, entries: Vec<DirEntry>) -> DeletedPartitions {
        let replaced = Mutex::new(find_replaced(path, &entries));
        let doomed = |entry: &DirEntry| entry.is_dir && entry.name.ends_with(names::DELETED_DIR);
        let left = entries.into_iter().filter(doomed).map(|entry| (path.join(entry.name), None));
        DeletedPartitions {
            waiting: Mutex::new(left.collect()),
            replaced,
            ..DeletedPartitions::default()
        }
    }
}

/// Finds the replaced partitions among the entries of the log directory `path`.
fn find_replaced(path: &Path, entries: &[DirEntry]) -> Vec<(Key, PathBuf)> {
    let parse = |entry: &DirEntry| Some((replaced_key(&entry.name)?, path.join(&entry.name)));
    entries.iter().filter_map(parse).collect()
}

fn replaced_key(name: &str) -> Option<Key> {
    let mut parts = name.strip_suffix(names::REPLACED_DIR)?.rsplit('.').skip(1);
    let partition = parts.next()?.parse().ok()?;
    Some((names::parse_id(parts.next()?)?, partition))
}
