//! Copies a partition to another log directory while it is in use.
//!
//! The copy grows in a directory that is named like a deleted partition, so the next start removes
//! what a crash leaves of it. A [`Segment`] only ever grows: truncation and compaction make a new
//! one. So what was copied stays valid as long as the log has the same segment. At the end the log
//! is closed, and the rest is copied.
//!
//! The source is never deleted here. After [`PartitionTransfer::finish`] both directories have the
//! whole partition, and the metadata says which one counts.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use env::File;
use env::disk::OpenMode;
use records::Offset;
use uuid::Uuid;

use super::{JournalEntries, LogDir};
use crate::catalogue::{CatalogueEntry, TopicIdPartition};
use crate::error::LogError;
use crate::files;
use crate::log::Log;
use crate::names;
use crate::segment::Segment;
use crate::throttle::IoThrottle;

/// The bytes that are copied in one step.
const STEP_BYTES: u64 = 256 << 10;

/// A copy is synced after this many steps, so that commits on its disk never wait for much.
const STEPS_PER_SYNC: u64 = 32;

/// The progress of a transfer.
#[derive(Debug, Default)]
pub struct TransferProgress {
    /// The size of the copied records.
    pub bytes_copied: AtomicU64,
    /// All records before this offset are copied. It moves a segment at a time.
    pub copied_end: AtomicI64,
}

/// An unfinished copy of a partition. If it is dropped, [`LogDir::remove_deleted_files`] removes
/// its files.
#[derive(Debug)]
pub struct PartitionTransfer<'a> {
    target: &'a LogDir,
    topic: &'a str,
    key: TopicIdPartition,
    staging_dir: PathBuf,
    /// The files so far, each with the segment that it belongs to and its durable length.
    copied_files: BTreeMap<String, (Weak<Segment>, u64)>,
}

impl<'a> PartitionTransfer<'a> {
    /// Begins moving a partition to the log directory `target`, by creating an empty staging
    /// directory there. It is named like a deleted partition, so that the next start removes what a
    /// crash leaves of it.
    pub fn begin(
        target: &'a LogDir,
        topic: &'a str,
        topic_id: Uuid,
        partition: i32,
    ) -> Result<PartitionTransfer<'a>, LogError> {
        target.ensure_not_fenced()?;
        let unique = names::format_id(Uuid::from_bytes(target.env.random.id()));
        let name = names::renamed_dir(
            &names::partition_dir(topic, partition),
            &unique,
            names::DELETED_DIR,
        );
        let staging_dir = target.path.join(name);
        let created = target.env.disk.create_private_dir(&staging_dir);
        created.map_err(|error| LogError::from_write(&staging_dir, "create", error))?;
        Ok(PartitionTransfer {
            target,
            topic,
            key: (topic_id, partition),
            staging_dir,
            copied_files: BTreeMap::new(),
        })
    }

    /// Copies what the log has now to the target log directory, while the log stays in use. Returns
    /// the number of bytes that are still to copy because the log has grown meanwhile, or
    /// [`LogError::Closed`] if `throttle` stops the copy.
    pub fn catch_up(
        &mut self,
        log: &Log,
        throttle: &dyn IoThrottle,
        progress: &TransferProgress,
    ) -> Result<u64, LogError> {
        self.remove_outdated_copies(log)?;
        progress.bytes_copied.store(0, Ordering::Relaxed);
        // Weak, so that a long copy does not keep deleted segments.
        let segments: Vec<_> = log.segments.load().iter().map(Arc::downgrade).collect();
        for segment in segments.iter().filter_map(Weak::upgrade) {
            match self.copy_segment(log, &segment, throttle, progress) {
                // Retention or compaction has removed the segment, and its files may be gone.
                Err(LogError::Io { .. }) if !log.has_segment(&segment) => {}
                result => result?,
            }
        }

        self.remove_outdated_copies(log)?;
        let missing_bytes = |segment: &Arc<Segment>| {
            let copied_len =
                self.copied_len_of(&names::segment_file(segment.base_offset, names::LOG));
            u64::from(segment.end().size).saturating_sub(copied_len)
        };
        Ok(log.segments.load().iter().map(missing_bytes).sum())
    }

    /// Copies the part of a segment that the target log directory does not have yet, and its index
    /// files once they are final.
    fn copy_segment(
        &mut self,
        log: &Log,
        segment: &Arc<Segment>,
        throttle: &dyn IoThrottle,
        progress: &TransferProgress,
    ) -> Result<(), LogError> {
        let disk = &*log.env.disk;
        let synced_end = log.synced_end();
        let segment_end = segment.end();
        let name = names::segment_file(segment.base_offset, names::LOG);
        let copied_len = self.copied_len_of(&name);
        let segment_len = u64::from(segment_end.size);
        progress
            .bytes_copied
            .fetch_add(copied_len, Ordering::Relaxed);

        if copied_len < segment_len {
            // Listed before the copy begins, so that a partial file is removed if the segment goes
            // away.
            self.copied_files
                .insert(name.clone(), (Arc::downgrade(segment), copied_len));
            self.copy_file(
                &*segment.file(disk, &log.segment_cache)?,
                &name,
                copied_len,
                segment_len,
                |bytes| {
                    // A log that is closed as idle gets new segments, which would all be copied
                    // again.
                    log.touch();
                    progress.bytes_copied.fetch_add(bytes, Ordering::Relaxed);
                    throttle.continue_after(bytes)
                },
            )?;
            self.copied_files
                .insert(name, (Arc::downgrade(segment), segment_len));
        }

        progress
            .copied_end
            .store(segment_end.next_offset.0, Ordering::Relaxed);
        // The indexes are final once a later record is synced.
        if segment_end.next_offset >= synced_end {
            return Ok(());
        }
        for extension in [names::INDEX, names::TIME_INDEX] {
            let name = names::segment_file(segment.base_offset, extension);
            if !self.copied_files.contains_key(&name)
                && let Some((file, len)) = open_index(log, segment, extension)
            {
                self.copied_files
                    .insert(name.clone(), (Arc::downgrade(segment), 0));
                self.copy_file(&*file, &name, 0, len, |bytes| {
                    throttle.continue_after(bytes)
                })?;
                self.copied_files
                    .insert(name, (Arc::downgrade(segment), len));
            }
        }
        Ok(())
    }

    /// Completes the move of a partition to another log directory: closes the log, copies the rest,
    /// and durably makes the copy a partition of the target. Nobody may append to the log or open
    /// it again.
    pub fn finish(mut self, source: &LogDir, log: &Arc<Log>) -> Result<(), LogError> {
        let catalogue_entry = source.close_for_transfer(self.key, log)?;
        self.remove_outdated_copies(log)?;
        let disk = &*source.env.disk;
        let entries = disk
            .read_dir(&log.dir)
            .map_err(|error| LogError::io(&log.dir, "list", error))?;

        for dir_entry in entries {
            // The target builds its own index of keys. Copying it would keep the partition closed
            // for longer.
            if dir_entry.is_dir
                || [names::DELETED, names::CLEANED, names::KEYS, ".tmp"]
                    .iter()
                    .any(|suffix| dir_entry.name.ends_with(suffix))
            {
                continue;
            }

            let path = log.dir.join(&dir_entry.name);
            let to_error = |error| LogError::io(&path, "read", error);
            let file = disk.open(&path, OpenMode::Read).map_err(to_error)?;
            let copied_len = self.copied_len_of(&dir_entry.name);
            let len = file.len().map_err(to_error)?;

            // An empty file has to be created too. Only segments are append-only, so any other file
            // is copied from its start.
            if copied_len != len || len == 0 {
                let has_grown = copied_len < len && dir_entry.name.ends_with(names::LOG);
                let start_position = if has_grown { copied_len } else { 0 };
                self.copy_file(&*file, &dir_entry.name, start_position, len, |_| true)?;
            }
        }

        files::sync_dir(disk, &self.staging_dir)?;
        self.install(catalogue_entry)
    }

    /// Makes the finished copy a partition of the target log directory: stores `entry` in its
    /// catalogue (the file with every partition's state), then renames the staging directory. After
    /// a failure, deletes the partition from the target again.
    fn install(&self, entry: CatalogueEntry) -> Result<(), LogError> {
        let target = self.target;
        let disk = &*self.target.env.disk;
        let (topic_id, partition) = self.key;
        let dir = target
            .path
            .join(names::partition_dir(self.topic, partition));
        if disk.exists(&dir) {
            let stray_dir = target.rename_as_stray(&dir, self.key)?;
            tracing::warn!(
                moved_to = %stray_dir.display(),
                "a directory was in the way of a partition; delete it unless you need it"
            );
        }

        // The partition may have been in this log directory before. The journal's records from that
        // time must not be replayed.
        target.journal.forget_segments(&[self.key], Offset::MAX)?;
        target.forget_unwritten(&[self.key]);
        let next_sequence = target.journal.begin_replay_point();
        {
            let mut logs = target.logs.lock();
            logs.catalogue.offsets_replay_start =
                logs.catalogue.offsets_replay_start.max(next_sequence);
            *logs.catalogue.entry(self.key, self.topic) = entry;
        }

        // Other partitions may still need the journal's entries.
        let result = target
            .write_catalogue(next_sequence, JournalEntries::Retain)
            .and_then(|()| {
                disk.rename(&self.staging_dir, &dir)
                    .map_err(|error| LogError::io(&dir, "rename", error))?;
                files::sync_dir(disk, &target.path)
            });
        if result.is_err() {
            // If this fails too, the next start removes the copy.
            let _ = target.delete_partitions(self.topic, topic_id, &[partition]);
        }
        result
    }

    fn copied_len_of(&self, name: &str) -> u64 {
        self.copied_files.get(name).map_or(0, |(_, len)| *len)
    }

    /// Removes the copied files of segments that retention, truncation or compaction has since
    /// taken from the log.
    fn remove_outdated_copies(&mut self, log: &Log) -> Result<(), LogError> {
        for (name, (segment, len)) in std::mem::take(&mut self.copied_files) {
            if segment
                .upgrade()
                .is_some_and(|segment| log.has_segment(&segment))
            {
                self.copied_files.insert(name, (segment, len));
            } else {
                files::remove(&*log.env.disk, &self.staging_dir.join(name))?;
            }
        }
        Ok(())
    }

    /// Makes the file `name` in the staging directory a durable copy of the first `end_position`
    /// bytes of `source`. The bytes before `position` are already copied. Syncs now and then, so
    /// that other syncs on the disk never wait for much. Calls `continue_after` after each step,
    /// and fails with [`LogError::Closed`] if that returns false.
    fn copy_file(
        &self,
        source: &(dyn File + 'static),
        name: &str,
        mut position: u64,
        end_position: u64,
        continue_after: impl Fn(u64) -> bool,
    ) -> Result<(), LogError> {
        let path = self.staging_dir.join(name);
        let to_error = |error: io::Error| LogError::from_write(&path, "copy to", error);
        let file = self
            .target
            .env
            .disk
            .open(&path, OpenMode::Create)
            .map_err(to_error)?;
        file.set_len(position).map_err(to_error)?;

        let mut buffer = Vec::new();
        while position < end_position {
            self.target.ensure_not_fenced()?;
            if self.target.is_full() {
                return Err(LogError::Full {
                    path,
                    doing: "copy to",
                });
            }

            let len = STEP_BYTES.min(end_position - position);
            buffer.resize(usize::try_from(len).unwrap_or_default(), 0);
            source
                .read_exact_at(&mut buffer, position)
                .map_err(to_error)?;
            file.write_all_at(&[IoSlice::new(&buffer)], position)
                .map_err(to_error)?;
            position += len;
            if position < end_position && (position / STEP_BYTES).is_multiple_of(STEPS_PER_SYNC) {
                file.sync_data().map_err(to_error)?;
            }
            if !continue_after(len) {
                return Err(LogError::Closed);
            }
        }

        // The age of a segment without timestamps counts from this time.
        source
            .modified_ms()
            .and_then(|ms| file.set_modified_ms(ms))
            .map_err(to_error)?;
        file.sync_data().map_err(to_error)
    }
}

impl Drop for PartitionTransfer<'_> {
    fn drop(&mut self) {
        if self.target.env.disk.exists(&self.staging_dir) {
            self.target
                .deleted
                .add(std::mem::take(&mut self.staging_dir));
        }
    }
}

/// An index file and its length, if there is one.
fn open_index(log: &Log, segment: &Segment, extension: &str) -> Option<(Arc<dyn File>, u64)> {
    // Compaction publishes a segment before its indexes have their names.
    let _sync_guard = log.sync_lock.lock();
    let file = log
        .env
        .disk
        .open(&segment.path_with_extension(extension), OpenMode::Read)
        .ok()?;
    let len = file.len().ok()?;
    Some((file, len))
}

impl LogDir {
    /// Closes a log that is moving to another log directory, or waits for the thread that closes
    /// it. Returns its stored state. Fails unless it was closed cleanly.
    fn close_for_transfer(
        &self,
        key: TopicIdPartition,
        log: &Arc<Log>,
    ) -> Result<CatalogueEntry, LogError> {
        self.close_log(log);
        let mut logs = self.logs.lock();
        while logs.in_transition.contains(&key) {
            self.transition_ended.wait(&mut logs);
        }
        self.ensure_not_fenced()?;
        let entry = logs
            .catalogue
            .get(key)
            .filter(|entry| entry.clean_close.is_some())
            .cloned();
        entry.ok_or_else(|| LogError::io(&log.dir, "close", io::ErrorKind::ResourceBusy.into()))
    }
}
