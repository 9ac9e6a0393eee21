//! Copies a partition to another log directory while it is in use.
//!
//! The copy grows in a directory that is named like a deleted partition, so the next start removes what a crash
//! leaves of it. A [`Segment`] only ever grows: truncation and compaction make a new one. So what was copied
//! stays valid as long as the log has the same segment. At the end the log is closed, and the rest is copied.
//!
//! The source is never deleted here. After [`Transfer::finish`] both directories have the whole partition, and
//! the metadata says which one counts.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use env::File;
use env::disk::OpenMode;
use records::Offset;
use uuid::Uuid;

use super::LogDir;
use crate::catalogue::{CatalogueEntry, Key};
use crate::error::LogError;
use crate::files;
use crate::log::Log;
use crate::names;
use crate::pace::Pace;
use crate::segment::Segment;

/// The bytes that are copied in one step.
const STEP_BYTES: u64 = 256 << 10;

/// A copy is synced after this many steps, so that commits on its disk never wait for much.
const STEPS_PER_SYNC: u64 = 32;

/// The progress of a transfer.
#[derive(Debug, Default)]
pub struct TransferProgress {
    /// The size of the copied records.
    pub bytes: AtomicU64,
    /// All records before this offset are copied. It moves a segment at a time.
    pub end: AtomicI64,
}

/// An unfinished copy of a partition. If it is dropped, [`LogDir::remove_deleted`] removes its files.
#[derive(Debug)]
pub struct Transfer<'a> {
    target: &'a LogDir,
    topic: &'a str,
    key: Key,
    staging: PathBuf,
    /// The files so far, each with the segment that it belongs to and its durable length.
    copied: BTreeMap<String, (Weak<Segment>, u64)>,
}

impl<'a> Transfer<'a> {
    /// Begins an empty copy in `target`.
    pub fn begin(
        target: &'a LogDir,
        topic: &'a str,
        topic_id: Uuid,
        partition: i32,
    ) -> Result<Transfer<'a>, LogError> {
        target.check_fence()?;
        let unique = names::id_text(Uuid::from_bytes(target.env.random.id()));
        let name =
            names::moved_dir(&names::partition_dir(topic, partition), &unique, names::DELETED_DIR);
        let staging = target.path.join(name);
        let created = target.env.disk.create_private_dir(&staging);
        created.map_err(|error| LogError::of_write(&staging, "create", error))?;
        Ok(Transfer { target, topic, key: (topic_id, partition), staging, copied: BTreeMap::new() })
    }

    /// Copies what the log has now. Returns the number of bytes that are still to copy because the log has grown meanwhile, or
    /// [`LogError::Closed`] if `pace` stops the copy.
    pub fn catch_up(
        &mut self,
        log: &Log,
        pace: &dyn Pace,
        progress: &TransferProgress,
    ) -> Result<u64, LogError> {
        self.remove_outdated(log)?;
        progress.bytes.store(0, Ordering::Relaxed);
        // Weak, so that a long copy does not keep deleted segments.
        let segments: Vec<_> = log.segments.load().iter().map(Arc::downgrade).collect();
        for segment in segments.iter().filter_map(Weak::upgrade) {
            match self.copy_segment(log, &segment, pace, progress) {
                // Its files may be gone.
                Err(LogError::Io { .. }) if !log.has_segment(&segment) => {}
                copied => copied?,
            }
        }

        self.remove_outdated(log)?;
        let missing = |segment: &Arc<Segment>| {
            let copied = self.len_of(&names::segment_file(segment.base, names::LOG));
            u64::from(segment.extent().size).saturating_sub(copied)
        };
        Ok(log.segments.load().iter().map(missing).sum())
    }

    /// Copies the part of a segment that is not copied yet, and its index files once they are final.
    fn copy_segment(
        &mut self,
        log: &Log,
        segment: &Arc<Segment>,
        pace: &dyn Pace,
        progress: &TransferProgress,
    ) -> Result<(), LogError> {
        let disk = &*log.env.disk;
        let synced_end = log.synced_end();
        let extent = segment.extent();
        let name = names::segment_file(segment.base, names::LOG);
        let from = self.len_of(&name);
        let to = u64::from(extent.size);
        progress.bytes.fetch_add(from, Ordering::Relaxed);

        if from < to {
            self.copied.insert(name.clone(), (Arc::downgrade(segment), from));
            self.copy(&*segment.file(disk, &log.warm)?, &name, from, to, |bytes| {
                // A log that is closed as idle gets new segments, which would all be copied again.
                log.touch();
                progress.bytes.fetch_add(bytes, Ordering::Relaxed);
                pace.spent(bytes)
            })?;
            self.copied.insert(name, (Arc::downgrade(segment), to));
        }

        progress.end.store(extent.next.0, Ordering::Relaxed);
        // The indexes are final once a later record is synced.
        if extent.next >= synced_end {
            return Ok(());
        }
        for kind in [names::INDEX, names::TIME_INDEX] {
            let name = names::segment_file(segment.base, kind);
            if !self.copied.contains_key(&name)
                && let Some((file, len)) = open_index(log, segment, kind)
            {
                self.copied.insert(name.clone(), (Arc::downgrade(segment), 0));
                self.copy(&*file, &name, 0, len, |bytes| pace.spent(bytes))?;
                self.copied.insert(name, (Arc::downgrade(segment), len));
            }
        }
        Ok(())
    }

    /// Closes the log, copies the rest, and makes the copy a partition of the target, durably. Nobody may
    /// append to the log or open it again.
    pub fn finish(mut self, source: &LogDir, log: &Arc<Log>) -> Result<(), LogError> {
        let listed = source.close_for_transfer(self.key, log)?;
        self.remove_outdated(log)?;
        let disk = &*source.env.disk;
        let entries =
            disk.read_dir(&log.dir).map_err(|error| LogError::io(&log.dir, "list", error))?;

        for entry in entries {
            // The target builds its own index of keys. Copying it would keep the partition closed for longer.
            if entry.is_dir
                || [names::DELETED, names::CLEANED, names::KEYS, ".tmp"]
                    .iter()
                    .any(|end| entry.name.ends_with(end))
            {
                continue;
            }

            let path = log.dir.join(&entry.name);
            let failed = |error| LogError::io(&path, "read", error);
            let file = disk.open(&path, OpenMode::Read).map_err(failed)?;
            let copied = self.len_of(&entry.name);
            let len = file.len().map_err(failed)?;

            if copied != len || len == 0 {
                let has_grown = copied < len && entry.name.ends_with(names::LOG);
                let from = if has_grown { copied } else { 0 };
                self.copy(&*file, &entry.name, from, len, |_| true)?;
            }
        }

        files::sync_dir(disk, &self.staging)?;
        self.install(listed)
    }

    /// Makes the finished copy a partition of the target: writes its catalogue entry, then renames the staging directory. After a
    /// failure, deletes the partition from the target again.
    fn install(&self, listed: CatalogueEntry) -> Result<(), LogError> {
        let target = self.target;
        let disk = &*self.target.env.disk;
        let dir = target.path.join(names::partition_dir(self.topic, self.key.1));
        if disk.exists(&dir) {
            let aside = target.set_aside(&dir, self.key)?;
            tracing::warn!(
                moved_to = %aside.display(),
                "a directory was in the way of a partition; delete it unless you need it"
            );
        }

        // The partition may have been in this log directory before. The journal's records from that time must not be replayed.
        target.journal.forget(&[self.key], Offset::MAX)?;
        target.forget_unwritten(&[self.key]);
        let next = target.journal.next_entry();
        {
            let mut logs = target.logs.lock();
            logs.catalogue.marks_from = logs.catalogue.marks_from.max(next);
            *logs.catalogue.entry(self.key, self.topic) = listed;
        }

        let covers_whole_entries = false;
        let installed = target.write_catalogue(next, covers_whole_entries).and_then(|()| {
            disk.rename(&self.staging, &dir)
                .map_err(|error| LogError::io(&dir, "rename", error))?;
            files::sync_dir(disk, &target.path)
        });
        if installed.is_err() {
            // If this fails too, the next start removes the copy.
            let _ = target.delete_all(self.topic, self.key.0, &[self.key.1]);
        }
        installed
    }

    fn len_of(&self, name: &str) -> u64 {
        self.copied.get(name).map_or(0, |(_, len)| *len)
    }

    /// Removes the copies of segments that the log no longer has.
    fn remove_outdated(&mut self, log: &Log) -> Result<(), LogError> {
        for (name, (segment, len)) in std::mem::take(&mut self.copied) {
            if segment.upgrade().is_some_and(|segment| log.has_segment(&segment)) {
                self.copied.insert(name, (segment, len));
            } else {
                files::remove(&*log.env.disk, &self.staging.join(name))?;
            }
        }
        Ok(())
    }

    /// Makes the file `name` a durable copy of the first `end` bytes of `source`. The bytes before `at` are already copied. Calls
    /// `spent` after each step, and fails with [`LogError::Closed`] if that returns false.
    fn copy(
        &self,
        source: &(dyn File + 'static),
        name: &str,
        mut at: u64,
        end: u64,
        spent: impl Fn(u64) -> bool,
    ) -> Result<(), LogError> {
        let path = self.staging.join(name);
        let failed = |error: io::Error| LogError::of_write(&path, "copy to", error);
        let file = self.target.env.disk.open(&path, OpenMode::Create).map_err(failed)?;
        file.set_len(at).map_err(failed)?;

        let mut buffer = Vec::new();
        while at < end {
            self.target.check_fence()?;
            if self.target.is_full() {
                return Err(LogError::Full { path, doing: "copy to" });
            }

            let len = STEP_BYTES.min(end - at);
            buffer.resize(usize::try_from(len).unwrap_or_default(), 0);
            source.read_exact_at(&mut buffer, at).map_err(failed)?;
            file.write_all_at(&[IoSlice::new(&buffer)], at).map_err(failed)?;
            at += len;
            if at < end && (at / STEP_BYTES).is_multiple_of(STEPS_PER_SYNC) {
                file.sync_data().map_err(failed)?;
            }
            if !spent(len) {
                return Err(LogError::Closed);
            }
        }

        // The age of a segment without timestamps counts from this time.
        source.modified_ms().and_then(|ms| file.set_modified_ms(ms)).map_err(failed)?;
        file.sync_data().map_err(failed)
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        if self.target.env.disk.exists(&self.staging) {
            self.target.deleted.add(std::mem::take(&mut self.staging));
        }
    }
}

/// An index file and its length, if there is one.
fn open_index(log: &Log, segment: &Segment, kind: &str) -> Option<(Arc<dyn File>, u64)> {
    // Compaction publishes a segment before its indexes have their names.
    let _no_swap = log.syncing.lock();
    let file = log.env.disk.open(&segment.sibling(kind), OpenMode::Read).ok()?;
    let len = file.len().ok()?;
    Some((file, len))
}

impl LogDir {
    /// Closes a log, or waits for the thread that closes it. Returns its entry in the catalogue.
    fn close_for_transfer(&self, key: Key, log: &Arc<Log>) -> Result<CatalogueEntry, LogError> {
        self.rest_again(log);
        let mut logs = self.logs.lock();
        while logs.busy.contains(&key) {
            self.busy_changed.wait(&mut logs);
        }
        self.check_fence()?;
        let listed = logs.catalogue.get(key).filter(|listed| listed.rest.is_some()).cloned();
        listed.ok_or_else(|| LogError::io(&log.dir, "close", io::ErrorKind::ResourceBusy.into()))
    }
}
