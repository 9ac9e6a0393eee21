//! Deletes partitions: first in the journal, which makes the deletion durable, then by renaming
//! their directories, and finally by removing their files.
//!
//! Removing files takes time, because large files are truncated step by step first, unless somebody
//! reads them ([`files::shrink_while`]). [`LogDir::remove_deleted_files`] does that separately, and
//! stops early if the log directory is closed or fenced.
//!
//! If a crash or a stop interrupts a deletion, the next start finishes it: the directory's new name
//! is enough
//! ([`DeletedPartitions::find_interrupted`](crate::log_dir::deleted::DeletedPartitions::find_interrupted)).
//! The directory of an unknown topic is reported and left alone.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use records::Offset;
use uuid::Uuid;

use super::LogDir;
use crate::catalogue::TopicIdPartition;
use crate::dump;
use crate::error::LogError;
use crate::files;
use crate::log::Log;
use crate::names;
use crate::partition_metadata::parse_topic_id;
use crate::segment::Segment;

/// What becomes of the files of a partition that leaves the log directory.
#[derive(Clone, Copy, Debug)]
pub(super) enum Disposal {
    Delete,
    /// See [`super::replaced`].
    KeepUntilReplaced,
}

impl LogDir {
    /// Deletes a log and its partition directory, and waits until the files are removed.
    pub fn delete_log(&self, log: &Log) -> Result<(), LogError> {
        let open_entry = self
            .logs
            .lock()
            .open
            .iter()
            .find_map(|(key, (topic, open_log))| {
                std::ptr::eq(&**open_log, log).then(|| (topic.clone(), *key))
            });
        match open_entry {
            Some((topic, (topic_id, partition))) => {
                self.delete_partitions(&topic, topic_id, &[partition])?;
                self.remove_deleted_files()
            }
            None => log.delete(),
        }
    }

    /// Deletes a partition directory, whether or not its log is open, and whatever topic id it has.
    /// Also drops the stored state of every topic id that has used this name.
    pub fn delete_partition(&self, topic: &str, partition: i32) -> Result<(), LogError> {
        let dir = self.path.join(names::partition_dir(topic, partition));
        let metadata = self
            .env
            .disk
            .read(&dir.join(names::PARTITION_METADATA), 1024);
        let dir_topic_id = metadata.ok().and_then(|bytes| parse_topic_id(&bytes));
        let topic_ids: Vec<Uuid> = {
            let logs = self.logs.lock();
            let entries = logs.catalogue.iter();
            let same_name =
                entries.filter(|((_, index), name, _)| *index == partition && *name == topic);
            same_name
                .map(|((topic_id, _), ..)| topic_id)
                .chain(dir_topic_id)
                .collect()
        };

        // The first call removes the directory. The other topic ids had the same directory name
        // before.
        for topic_id in topic_ids {
            self.delete_partitions(topic, topic_id, &[partition])?;
        }

        // Removes the directory even if no topic id is known for it.
        self.delete_partitions(topic, Uuid::nil(), &[partition])?;
        self.remove_deleted_files()
    }

    /// Returns the directories of partitions whose topic ids fail `is_known`, and leaves them
    /// alone. If such a partition is in the catalogue (the stored list of partitions) but has no
    /// directory, the deletion of its topic was interrupted, and its entry is dropped. The result
    /// includes directories that the catalogue no longer lists, because a deletion is recorded
    /// before the directory is renamed.
    pub fn find_orphaned_dirs(&self, is_known: impl Fn(Uuid) -> bool) -> Vec<PathBuf> {
        let unknown_partitions: Vec<(TopicIdPartition, PathBuf)> = {
            let logs = self.logs.lock();
            let unknown_partitions = logs
                .catalogue
                .iter()
                .filter(|((topic_id, _), ..)| !is_known(*topic_id));
            let dir = |topic, (_, partition): TopicIdPartition| {
                self.path.join(names::partition_dir(topic, partition))
            };
            unknown_partitions
                .map(|(key, topic, _)| (key, dir(topic, key)))
                .collect()
        };

        let mut orphaned_dirs = Vec::new();
        for (key, dir) in unknown_partitions {
            if self.env.disk.exists(&dir) {
                orphaned_dirs.push(dir);
            } else {
                self.logs.lock().catalogue.remove(key);
            }
        }

        orphaned_dirs.extend(
            self.uncatalogued_dirs()
                .filter(|(id, _)| !is_known(*id))
                .map(|(_, path)| path),
        );
        orphaned_dirs
    }

    /// Deletes the partitions of topics that were deleted while this directory was not in use. No
    /// log may be open.
    pub fn delete_topics(&self, is_deleted: impl Fn(Uuid) -> bool) -> Result<(), LogError> {
        let mut dirs: Vec<PathBuf> = self
            .uncatalogued_dirs()
            .filter(|(topic_id, _)| is_deleted(*topic_id))
            .map(|(_, path)| path)
            .collect();
        let dir_of = |((_, partition), topic, _): (TopicIdPartition, &str, _)| {
            self.path.join(names::partition_dir(topic, partition))
        };
        dirs.extend(
            self.logs
                .lock()
                .catalogue
                .iter()
                .filter(|((topic_id, _), ..)| is_deleted(*topic_id))
                .map(dir_of),
        );

        let mut topics: BTreeMap<(String, Uuid), Vec<i32>> = BTreeMap::new();
        for dir in dirs {
            // Check the topic id in the directory itself. A later topic of the same name may have
            // taken it over.
            let metadata = self
                .env
                .disk
                .read(&dir.join(names::PARTITION_METADATA), 1024);
            let topic_id = metadata
                .ok()
                .and_then(|bytes| parse_topic_id(&bytes))
                .filter(|topic_id| is_deleted(*topic_id));
            let parsed_name = dir
                .file_name()
                .and_then(|name| names::parse_partition_dir(name.to_str()?));
            if let Some((topic_id, (topic, partition))) = topic_id.zip(parsed_name) {
                topics
                    .entry((topic.to_owned(), topic_id))
                    .or_default()
                    .push(partition);
            }
        }
        topics
            .iter()
            .try_for_each(|((topic, topic_id), partitions)| {
                self.delete_partitions(topic, *topic_id, partitions)
            })
    }

    /// The topic id and index of every partition in this log directory: those in the catalogue, its
    /// stored list of partitions, and those that only have a directory.
    #[must_use]
    pub fn stored_partitions(&self) -> Vec<(Uuid, i32)> {
        let unlisted = self.uncatalogued_dirs().filter_map(|(topic_id, path)| {
            let (_, partition) = names::parse_partition_dir(path.file_name()?.to_str()?)?;
            Some((topic_id, partition))
        });
        let mut partitions: Vec<_> = unlisted.collect();
        partitions.extend(self.logs.lock().catalogue.iter().map(|(key, ..)| key));
        partitions
    }

    /// Whether a partition has no files here, or files whose records end at `end`. Does not open
    /// its log.
    #[must_use]
    pub fn is_absent_or_ends_at(&self, topic: &str, partition: i32, end: Offset) -> bool {
        let dir = self.path.join(names::partition_dir(topic, partition));
        !self.env.disk.exists(&dir) || self.read_end_offset(&dir) == Some(end)
    }

    /// Reads the last segment in a partition directory and returns the offset after its last batch.
    /// `None` if there is no segment or it cannot be read.
    fn read_end_offset(&self, dir: &Path) -> Option<Offset> {
        let entries = self.env.disk.read_dir(dir).ok()?;
        let segment_files = entries
            .iter()
            .filter_map(|entry| names::parse_segment_file(&entry.name));
        let (base_offset, _) = segment_files
            .filter(|(_, extension)| *extension == names::LOG)
            .max()?;
        let mut batches = dump::open(
            &*self.env.disk,
            &dir.join(names::segment_file(base_offset, names::LOG)),
        )
        .ok()?;
        batches.try_fold(base_offset, |_, entry| match entry {
            dump::DumpEntry::Batch(batch) => Some(batch.header.next_offset()),
            _ => None,
        })
    }

    /// The partition directories that the catalogue, the stored list of partitions, does not have,
    /// with their topic ids. Leaves out those without a readable `partition.metadata`.
    pub(super) fn uncatalogued_dirs(&self) -> impl Iterator<Item = (Uuid, PathBuf)> {
        let entries = self.env.disk.read_dir(&self.path).unwrap_or_default();
        let catalogued_names: BTreeSet<String> = {
            let logs = self.logs.lock();
            let partitions = logs.catalogue.iter();
            partitions
                .map(|((_, index), topic, _)| names::partition_dir(topic, index))
                .collect()
        };
        entries.into_iter().filter_map(move |entry| {
            if names::parse_partition_dir(&entry.name).is_none()
                || catalogued_names.contains(&entry.name)
            {
                return None;
            }

            let path = self.path.join(&entry.name);
            let metadata = self
                .env
                .disk
                .read(&path.join(names::PARTITION_METADATA), 1024);
            Some((parse_topic_id(&metadata.ok()?)?, path))
        })
    }

    /// Deletes partitions durably by renaming their directories. [`LogDir::remove_deleted_files`]
    /// removes the files.
    pub fn delete_partitions(
        &self,
        topic: &str,
        topic_id: Uuid,
        partitions: &[i32],
    ) -> Result<(), LogError> {
        self.remove_partitions(topic, topic_id, partitions, Disposal::Delete)
    }

    /// Durably takes partitions of one topic out of the log directory: closes their logs, voids
    /// their records in the write-ahead journal, renames their directories, and drops their stored
    /// state. `disposal` says when the files are removed.
    pub(super) fn remove_partitions(
        &self,
        topic: &str,
        topic_id: Uuid,
        partitions: &[i32],
        disposal: Disposal,
    ) -> Result<(), LogError> {
        let keys: Vec<TopicIdPartition> =
            partitions.iter().map(|index| (topic_id, *index)).collect();
        for key in &keys {
            let open_log = self.logs.lock().open.get(key).map(|(_, log)| log.clone());
            if let Some(log) = open_log {
                log.close_for_deletion();
            }
        }

        match self.journal.forget_segments(&keys, Offset::MAX) {
            // On a full disk, delete the files first, because that may free the space that the
            // journal needs, and record the deletion later. After a crash in between, the journal
            // restores the records that it has, in a directory that belongs to no topic.
            Err(error) if error.is_full() => {
                self.journal.queue_forget_partitions(&keys);
                self.deleted.has_unrecorded.store(true, Ordering::Release);
            }
            result => result?,
        }

        self.forget_unwritten(&keys);
        let mut renamed_dirs = Vec::new();
        for (key, partition) in keys.iter().zip(partitions) {
            let dir = self.path.join(names::partition_dir(topic, *partition));
            if self.env.disk.exists(&dir) {
                let new_dir = match disposal {
                    Disposal::Delete => crate::log::rename_for_deletion(&self.env, &dir)?,
                    Disposal::KeepUntilReplaced => self.rename_as_replaced(&dir, *key)?,
                };
                let open_log = self.logs.lock().open.get(key).map(|(_, log)| log.clone());
                if let Some(log) = open_log {
                    log.update_dir_path(&new_dir);
                }
                renamed_dirs.push((new_dir, *key));
            }
        }

        if !renamed_dirs.is_empty() {
            files::sync_dir(&*self.env.disk, &self.path)?;
        }

        let mut logs = self.logs.lock();
        let mut take_log = |key| logs.open.remove(&key).map(|(_, log)| log);
        let removed_partitions: Vec<_> = renamed_dirs
            .into_iter()
            .map(|(dir, key)| (key, dir, take_log(key)))
            .collect();
        for key in &keys {
            logs.open.remove(key);
            logs.catalogue.remove(*key);
        }

        drop(logs);
        for (key, dir, log) in removed_partitions {
            match disposal {
                Disposal::Delete => self.deleted.pending_removal.lock().push_back((dir, log)),
                Disposal::KeepUntilReplaced => self.deleted.replaced.lock().push((key, dir)),
            }
        }
        Ok(())
    }

    /// Removes the files of deleted partitions, including those deleted before the last start. The
    /// next start removes whatever is left. This can take long, so nobody should wait for it.
    pub fn remove_deleted_files(&self) -> Result<(), LogError> {
        let next_dir = || self.deleted.pending_removal.lock().pop_front();
        let is_done = || self.deleted.pending_removal.lock().is_empty() || !self.may_remove_files();
        let mut failure = None;

        // If another thread is already removing files, leave the rest to it. It checks for new work
        // before it ends. Otherwise, deleting many topics would block a thread for each.
        while !is_done()
            && let Some(_guard) = self.deleted.removal_lock.try_lock()
        {
            while self.may_remove_files()
                && let Some((dir, log)) = next_dir()
            {
                if let Err(error) = self.remove_partition_dir(&dir, log) {
                    failure = Some(error);
                }
            }
        }

        // Deletions that did not fit into the write-ahead journal may fit now.
        let has_unrecorded = self.deleted.has_unrecorded.swap(false, Ordering::AcqRel);
        if has_unrecorded && let Err(error) = self.journal.commit() {
            // The disk is still full. The next journal entry will record the deletions.
            failure = failure.or(Some(error).filter(|error| !error.is_full()));
        }
        failure.map_or(Ok(()), Err)
    }

    /// Waits until no files are being removed. The caller has already closed the log directory.
    pub(super) fn wait_for_removal(&self) {
        drop(self.deleted.removal_lock.lock());
    }

    fn may_remove_files(&self) -> bool {
        self.fatal_error.get().is_none() && !self.logs.lock().is_dir_closed
    }

    /// Removes the renamed directory of a deleted partition. First truncates, step by step, the
    /// segment files that nobody reads, because freeing a large file at once would stall syncs.
    /// Stops early if the log directory is closed or has failed.
    fn remove_partition_dir(&self, dir: &Path, log: Option<Arc<Log>>) -> Result<(), LogError> {
        let disk = &*self.env.disk;
        let in_use = log.map(files_in_use).unwrap_or_default();
        let entries = disk
            .read_dir(dir)
            .map_err(|error| LogError::io(dir, "list", error))?;
        for entry in entries {
            // All other files are small. If the log is not open, its readers are not known. One
            // that is still reading after such a long time reaches the end of the file early.
            let is_segment = matches!(names::parse_segment_file(&entry.name), Some((_, extension))
                if extension.starts_with(names::LOG));
            if is_segment && !in_use.contains(&OsString::from(&entry.name)) {
                let path = dir.join(&entry.name);
                files::shrink_while(&self.env, self.disk_budget(), &path, || {
                    self.may_remove_files()
                });
                if !self.may_remove_files() {
                    return Ok(());
                }
                files::remove(disk, &path)?;
            }
        }
        disk.remove_dir_all(dir)
            .map_err(|error| LogError::io(dir, "remove", error))
    }
}

/// The names of a log's segment files that somebody reads or may still read. No reader can open one
/// by its old name any more, because the partition directory was renamed. But the file of the
/// active segment stays open while somebody holds the log.
fn files_in_use(log: Arc<Log>) -> BTreeSet<OsString> {
    *log.segment_cache.lock() = crate::segment::SegmentCache::default();
    let pending_deletions = std::mem::take(&mut *log.pending_deletions.lock());
    let deleted_segments = pending_deletions
        .into_iter()
        .flat_map(|deleted| deleted.segments)
        .map(|(segment, _)| segment);
    let segments: Vec<Arc<Segment>> = log
        .segments
        .load()
        .iter()
        .cloned()
        .chain(deleted_segments)
        .collect();
    drop(log);

    let name_if_in_use = |segment: Arc<Segment>| {
        let name = segment.path().file_name()?.to_owned();
        let file = segment
            .raw_file_if_open()
            .map(|file| Arc::downgrade(&file))?;
        // Dropping the segment also closes the file that it holds open itself.
        drop(segment);
        (file.strong_count() > 0).then_some(name)
    };
    segments.into_iter().filter_map(name_if_in_use).collect()
}

#[cfg(test)]
mod tests;
