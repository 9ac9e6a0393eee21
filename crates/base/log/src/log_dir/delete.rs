//! Deletes partitions: first in the journal, which makes the deletion durable, then by renaming
//! their directories, and finally by removing their files.
//!
//! Removing files takes time, because large files are truncated step by step first, unless somebody
//! reads them ([`files::shrink_while`]). [`LogDir::remove_deleted`] does that separately, and stops
//! early if the log directory is closed or fenced.
//!
//! If a crash or a stop interrupts a deletion, the next start finishes it: the directory's new name
//! is enough ([`DeletedPartitions::find_interrupted`](crate::log_dir::deleted::DeletedPartitions::find_interrupted)).
//! The directory of an unknown topic is reported and left alone.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use records::Offset;
use uuid::Uuid;

use super::LogDir;
use crate::catalogue::Key;
use crate::dump;
use crate::error::LogError;
use crate::files;
use crate::log::Log;
use crate::names;
use crate::partition_metadata::parse_metadata;
use crate::segment::Segment;

/// What becomes of the files of a partition that leaves the log directory.
#[derive(Clone, Copy, Debug)]
pub(super) enum Disposal {
    Delete,
    /// See [`super::replaced`].
    KeepUntilReplaced,
}

impl LogDir {
    /// Deletes a log and its partition directory.
    pub fn delete_log(&self, log: &Log) -> Result<(), LogError> {
        let open_entry = self.logs.lock().open.iter().find_map(|(key, (topic, open))| {
            std::ptr::eq(&**open, log).then(|| (topic.clone(), *key))
        });
        match open_entry {
            Some((topic, key)) => {
                self.delete_all(&topic, key.0, &[key.1])?;
                self.remove_deleted()
            }
            None => log.delete(),
        }
    }

    /// Deletes a partition directory, whether or not its log is open, and whatever topic id it has.
    pub fn delete_partition(&self, topic: &str, partition: i32) -> Result<(), LogError> {
        let dir = self.path.join(names::partition_dir(topic, partition));
        let metadata = self.env.disk.read(&dir.join(names::PARTITION_METADATA), 1024);
        let found = metadata.ok().and_then(|bytes| parse_metadata(&bytes));
        let listed: Vec<Uuid> = {
            let logs = self.logs.lock();
            let all = logs.catalogue.iter();
            let named = all.filter(|(key, name, _)| key.1 == partition && *name == topic);
            named.map(|(key, ..)| key.0).chain(found).collect()
        };

        // The first call removes the directory. The other topic ids had the same directory name
        // before.
        for topic_id in listed {
            self.delete_all(topic, topic_id, &[partition])?;
        }

        self.delete_all(topic, Uuid::nil(), &[partition])?;
        self.remove_deleted()
    }

    /// Finds partitions of unknown topics. If such a partition has no directory, the deletion of
    /// its topic was interrupted, and it is dropped from the catalogue. If it has a directory, that
    /// is left alone and returned. This includes directories that the catalogue no longer lists,
    /// because a deletion is recorded in the journal before the directory is renamed.
    pub fn forget_missing(&self, is_known: impl Fn(Uuid) -> bool) -> Vec<PathBuf> {
        let unknown: Vec<(Key, PathBuf)> = {
            let logs = self.logs.lock();
            let unknown = logs.catalogue.iter().filter(|(key, ..)| !is_known(key.0));
            let dir = |name, number| self.path.join(names::partition_dir(name, number));
            unknown.map(|(key, name, _)| (key, dir(name, key.1))).collect()
        };

        let mut orphaned = Vec::new();
        for (key, dir) in unknown {
            if self.env.disk.exists(&dir) {
                orphaned.push(dir);
            } else {
                self.logs.lock().catalogue.remove(key);
            }
        }

        orphaned
            .extend(self.unlisted_dirs().filter(|(id, _)| !is_known(*id)).map(|(_, path)| path));
        orphaned
    }

    /// Deletes the partitions of topics that were deleted while this directory was not in use. No log may be open.
    pub fn delete_topics(&self, is_deleted: impl Fn(Uuid) -> bool) -> Result<(), LogError> {
        let mut dirs: Vec<PathBuf> =
            self.unlisted_dirs().filter(|(id, _)| is_deleted(*id)).map(|(_, path)| path).collect();
        let path =
            |(key, name, _): (Key, &str, _)| self.path.join(names::partition_dir(name, key.1));
        dirs.extend(
            self.logs.lock().catalogue.iter().filter(|(key, ..)| is_deleted(key.0)).map(path),
        );

        let mut topics: BTreeMap<(String, Uuid), Vec<i32>> = BTreeMap::new();
        for dir in dirs {
            // Check the topic id in the directory itself. A later topic of the same name may have taken it over.
            let metadata = self.env.disk.read(&dir.join(names::PARTITION_METADATA), 1024);
            let id =
                metadata.ok().and_then(|bytes| parse_metadata(&bytes)).filter(|id| is_deleted(*id));
            let named = dir.file_name().and_then(|name| names::parse_partition_dir(name.to_str()?));
            if let Some((id, (topic, number))) = id.zip(named) {
                topics.entry((topic.to_owned(), id)).or_default().push(number);
            }
        }
        topics.iter().try_for_each(|((topic, id), numbers)| self.delete_all(topic, *id, numbers))
    }

    /// The topic id and partition number of each partition in the catalogue, and of each partition directory that the catalogue does
    /// not list.
    #[must_use]
    pub fn stored_partitions(&self) -> Vec<(Uuid, i32)> {
        let unlisted = self.unlisted_dirs().filter_map(|(id, path)| {
            Some((id, names::parse_partition_dir(path.file_name()?.to_str()?)?.1))
        });
        let mut all: Vec<_> = unlisted.collect();
        all.extend(self.logs.lock().catalogue.iter().map(|(key, ..)| key));
        all
    }

    /// Whether a partition has no files here, or files whose records end at `end`. Does not open its log.
    #[must_use]
    pub fn is_absent_or_ends_at(&self, topic: &str, partition: i32, end: Offset) -> bool {
        let dir = self.path.join(names::partition_dir(topic, partition));
        !self.env.disk.exists(&dir) || self.end_of_files(&dir) == Some(end)
    }

    /// Reads the last segment in a partition directory and returns the offset after its last batch. `None` if there is no segment or it
    /// cannot be read.
    fn end_of_files(&self, dir: &Path) -> Option<Offset> {
        let entries = self.env.disk.read_dir(dir).ok()?;
        let files = entries.iter().filter_map(|entry| names::parse_segment_file(&entry.name));
        let (base, _) = files.filter(|(_, kind)| *kind == names::LOG).max()?;
        let mut batches =
            dump::open(&*self.env.disk, &dir.join(names::segment_file(base, names::LOG))).ok()?;
        batches.try_fold(base, |_, entry| match entry {
            dump::Entry::Batch(batch) => Some(batch.header.next_offset()),
            _ => None,
        })
    }

    /// Partition directories that are not in the catalogue, with their topic ids.
    pub(super) fn unlisted_dirs(&self) -> impl Iterator<Item = (Uuid, PathBuf)> {
        let entries = self.env.disk.read_dir(&self.path).unwrap_or_default();
        let listed: BTreeSet<String> = {
            let logs = self.logs.lock();
            let all = logs.catalogue.iter();
            all.map(|(key, topic, _)| names::partition_dir(topic, key.1)).collect()
        };
        entries.into_iter().filter_map(move |entry| {
            if names::parse_partition_dir(&entry.name).is_none() || listed.contains(&entry.name) {
                return None;
            }

            let path = self.path.join(&entry.name);
            let metadata = self.env.disk.read(&path.join(names::PARTITION_METADATA), 1024);
            Some((parse_metadata(&metadata.ok()?)?, path))
        })
    }

    /// Deletes partitions durably by renaming their directories. [`LogDir::remove_deleted`] removes
    /// the files.
    pub fn delete_all(
        &self,
        topic: &str,
        topic_id: Uuid,
        partitions: &[i32],
    ) -> Result<(), LogError> {
        self.remove_all(topic, topic_id, partitions, Disposal::Delete)
    }

    /// Durably takes partitions out of the log directory, and renames their directories.
    pub(super) fn remove_all(
        &self,
        topic: &str,
        topic_id: Uuid,
        partitions: &[i32],
        disposal: Disposal,
    ) -> Result<(), LogError> {
        let keys: Vec<Key> = partitions.iter().map(|number| (topic_id, *number)).collect();
        for key in &keys {
            let open = self.logs.lock().open.get(key).map(|(_, log)| log.clone());
            if let Some(log) = open {
                log.close_for_deletion();
            }
        }

        match self.journal.forget(&keys, Offset::MAX) {
            // On a full disk, delete the files first, because that may free the space that the
            // journal needs, and record the deletion later. After a crash in between, the journal
            // restores the records that it has, in a directory that belongs to no topic.
            Err(error) if error.is_full() => {
                self.journal.forget_later(&keys);
                self.deleted.is_unrecorded.store(true, Ordering::Release);
            }
            forgotten => forgotten?,
        }

        self.forget_unwritten(&keys);
        let mut doomed = Vec::new();
        for key in &keys {
            let dir = self.path.join(names::partition_dir(topic, key.1));
            if self.env.disk.exists(&dir) {
                let moved = match disposal {
                    Disposal::Delete => crate::log::rename_for_deletion(&self.env, &dir)?,
                    Disposal::KeepUntilReplaced => self.rename_as_replaced(&dir, *key)?,
                };
                let open = self.logs.lock().open.get(key).map(|(_, log)| log.clone());
                if let Some(log) = open {
                    log.note_moved_to(&moved);
                }
                doomed.push((moved, *key));
            }
        }

        if !doomed.is_empty() {
            files::sync_dir(&*self.env.disk, &self.path)?;
        }

        let mut logs = self.logs.lock();
        let mut open = |key| logs.open.remove(&key).map(|(_, log)| log);
        let gone: Vec<_> = doomed.into_iter().map(|(dir, key)| (key, dir, open(key))).collect();
        for key in &keys {
            logs.open.remove(key);
            logs.catalogue.remove(*key);
        }

        drop(logs);
        for (key, dir, log) in gone {
            match disposal {
                Disposal::Delete => self.deleted.waiting.lock().push_back((dir, log)),
                Disposal::KeepUntilReplaced => self.deleted.replaced.lock().push((key, dir)),
            }
        }
        Ok(())
    }

    /// Removes the files of deleted partitions, including those deleted before the last start. The
    /// next start removes whatever is left. This can take long, so nobody should wait for it.
    pub fn remove_deleted(&self) -> Result<(), LogError> {
        let next = || self.deleted.waiting.lock().pop_front();
        let is_done = || self.deleted.waiting.lock().is_empty() || !self.may_remove();
        let mut failed = None;

        // If another thread is already removing files, leave the rest to it. It checks for new work
        // before it ends. Otherwise, deleting many topics would block a thread for each.
        while !is_done()
            && let Some(_one_at_a_time) = self.deleted.removing.try_lock()
        {
            while self.may_remove()
                && let Some((dir, log)) = next()
            {
                if let Err(error) = self.remove_partition_dir(&dir, log) {
                    failed = Some(error);
                }
            }
        }

        if self.deleted.is_unrecorded.swap(false, Ordering::AcqRel)
            && let Err(error) = self.journal.commit()
        {
            // The disk is still full. The next journal entry will record the deletions.
            failed = failed.or(Some(error).filter(|error| !error.is_full()));
        }
        failed.map_or(Ok(()), Err)
    }

    /// Waits until no files are being removed. The caller has already closed the log directory.
    pub(super) fn wait_for_removal(&self) {
        drop(self.deleted.removing.lock());
    }

    fn may_remove(&self) -> bool {
        self.fence.get().is_none() && !self.logs.lock().closed
    }

    /// Removes the renamed directory of a deleted partition. First shrinks, step by step, the segment files that nobody reads. Stops
    /// early if the log directory is closed or fenced.
    fn remove_partition_dir(&self, dir: &Path, log: Option<Arc<Log>>) -> Result<(), LogError> {
        let disk = &*self.env.disk;
        let in_use = log.map(files_in_use).unwrap_or_default();
        let entries = disk.read_dir(dir).map_err(|error| LogError::io(dir, "list", error))?;
        for entry in entries {
            // All other files are small. If the log is not open, its readers are not known. One
            // that is still reading after such a long time reaches the end of the file early.
            let is_large = matches!(names::parse_segment_file(&entry.name), Some((_, kind))
                if kind.starts_with(names::LOG));
            if is_large && !in_use.contains(&OsString::from(&entry.name)) {
                let path = dir.join(&entry.name);
                files::shrink_while(&self.env, &path, || self.may_remove());
                if !self.may_remove() {
                    return Ok(());
                }
                files::remove(disk, &path)?;
            }
        }
        disk.remove_dir_all(dir).map_err(|error| LogError::io(dir, "remove", error))
    }
}

/// The names of a log's segment files that somebody reads or may still read. No reader can open one
/// by its old name any more, because the partition directory was renamed. But the file of the
/// active segment stays open while somebody holds the log.
fn files_in_use(log: Arc<Log>) -> BTreeSet<OsString> {
    *log.warm.lock() = crate::segment::SegmentCache::default();
    let doomed = std::mem::take(&mut *log.doomed.lock());
    let doomed = doomed.into_iter().flat_map(|doomed| doomed.segments).map(|(segment, _)| segment);
    let segments: Vec<Arc<Segment>> = log.segments.load().iter().cloned().chain(doomed).collect();
    drop(log);

    let is_read = |segment: Arc<Segment>| {
        let name = segment.path().file_name()?.to_owned();
        let file = segment.open_file().map(|file| Arc::downgrade(&file))?;
        // Dropping the segment also closes the file that it holds open itself.
        drop(segment);
        (file.strong_count() > 0).then_some(name)
    };
    segments.into_iter().filter_map(is_read).collect()
}

#[cfg(test)]
mod tests;
