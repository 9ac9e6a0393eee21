//! The directories of deleted partitions whose files are not removed yet.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use env::disk::DirEntry;
use parking_lot::Mutex;

use crate::catalogue::TopicIdPartition;
use crate::log::Log;
use crate::names;

/// Deleted partitions whose files still exist.
#[derive(Debug, Default)]
pub(super) struct DeletedPartitions {
    /// The renamed partition directories, with their logs if those were open.
    pub(super) pending_removal: Mutex<VecDeque<(PathBuf, Option<Arc<Log>>)>>,
    /// The directories that stay until the new copy of their partition is complete.
    pub(super) replaced: Mutex<Vec<(TopicIdPartition, PathBuf)>>,
    /// Held while files are removed. [`LogDir::wait_for_removal`](crate::LogDir::wait_for_removal)
    /// takes it to wait for that.
    pub(super) removal_lock: Mutex<()>,
    /// Some deletions are not in the journal yet, because the disk was full.
    pub(super) has_unrecorded: AtomicBool,
}

impl DeletedPartitions {
    /// Adds a directory that no log uses.
    pub fn add(&self, dir: PathBuf) {
        self.pending_removal.lock().push_back((dir, None));
    }

    /// Finds, among the `entries` of the log directory `path`, the renamed partition directories
    /// whose files the last process did not remove: deleted ones, and the old copies of replicas
    /// that are being copied anew.
    pub fn find_interrupted(path: &Path, entries: Vec<DirEntry>) -> DeletedPartitions {
        let replaced = Mutex::new(find_replaced(path, &entries));
        let is_deleted =
            |entry: &DirEntry| entry.is_dir && entry.name.ends_with(names::DELETED_DIR);
        let deleted_dirs = entries
            .into_iter()
            .filter(is_deleted)
            .map(|entry| (path.join(entry.name), None));
        DeletedPartitions {
            pending_removal: Mutex::new(deleted_dirs.collect()),
            replaced,
            ..DeletedPartitions::default()
        }
    }
}

/// Finds the replaced partitions among the entries of the log directory `path`.
fn find_replaced(path: &Path, entries: &[DirEntry]) -> Vec<(TopicIdPartition, PathBuf)> {
    let parse = |entry: &DirEntry| Some((parse_replaced_dir(&entry.name)?, path.join(&entry.name)));
    entries.iter().filter_map(parse).collect()
}

/// Parses the topic id and the partition index from a name like
/// `TOPIC-PARTITION.TOPIC_ID.PARTITION.UNIQUE-replaced`.
fn parse_replaced_dir(name: &str) -> Option<TopicIdPartition> {
    let mut parts = name.strip_suffix(names::REPLACED_DIR)?.rsplit('.').skip(1);
    let partition = parts.next()?.parse().ok()?;
    Some((names::parse_id(parts.next()?)?, partition))
}
