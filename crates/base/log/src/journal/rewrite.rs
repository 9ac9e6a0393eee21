//! Writes replayed batches into the segments of their partitions.
//!
//! This module keeps the state of these partitions during a replay, and knows which topics own
//! their directories. [`super::replay`] hands over the writes of one window of the journal at a
//! time and then has all of them done, partition by partition. Consecutive writes to a segment
//! share one open file, and adjacent ones are joined. No file stays open afterwards: the system
//! enlarges a process's file table in steps, and one step can take as long as opening a thousand
//! files again.
//!
//! If the disk has no room for the writes of a partition, the partition is left as it is and the
//! others continue. What it lacks stays in the journal and is written once there is room.
//!
//! Several threads share the work if the disk is faster with more than one. All writes to one
//! directory are done by the same thread, in the order of the journal.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::disk::OpenMode;
use env::{Disk, File};
use parking_lot::Mutex;
use records::{BatchHeader, Offset};
use uuid::Uuid;

use crate::catalogue::Key;
use crate::error::LogError;
use crate::files;
use crate::names;
use crate::partition_metadata::{metadata_text, parse_metadata};

/// If more files than this were written, the whole file system is synced instead.
const SYNCED_ONE_BY_ONE_MAX: usize = 64;

/// At most this many writes are joined, because the system limits the parts of one call.
const JOINED_MAX: usize = 512;

/// The work is divided into this many pieces per thread, because some take longer than others.
const PIECES_PER_THREAD: usize = 8;
/// A thread is worth starting for at least this many partitions.
const PARTITIONS_PER_THREAD_MIN: usize = 32;

/// Largest `partition.metadata` that is read.
const METADATA_MAX: u64 = 1024;

/// A partition during the replay.
#[derive(Debug)]
pub(super) struct PartitionReplay {
    pub key: Key,
    pub topic: String,
    path: PathBuf,
    state: DirState,
    /// Writes that are not done yet.
    due: Vec<Write>,
    /// Base offsets of the segments that were written to. One that was written to again after
    /// another is listed again.
    touched: Vec<Offset>,
    /// The offset after the last replayed batch, until [`PartitionReplay::take_end`] is called.
    end: Option<Offset>,
    /// The disk had no room for some of the writes.
    pub lacks_room: bool,
}

/// Batches that belong at a position of a segment.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub base: Offset,
    pub position: u32,
    /// Where the batches are in the window of the journal.
    pub batches: Range<usize>,
}

/// A segment that is open for writing.
#[derive(Debug)]
struct OpenSegment {
    base: Offset,
    path: PathBuf,
    file: Arc<dyn File>,
    len: u64,
    /// When the segment was last written to before the replay. Records without a timestamp expire
    /// by this time.
    modified_ms: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DirState {
    /// Not looked up yet.
    Unknown,
    /// The directory exists and belongs to the topic.
    Ready,
    /// The directory belongs to another topic, so nothing is written to it.
    Foreign,
}

impl DirState {
    fn of(owner: Uuid, key: Key) -> DirState {
        if owner == key.0 { DirState::Ready } else { DirState::Foreign }
    }
}

/// Which topics own partition directories, by directory name. Nothing is known about names that are
/// not listed.
#[derive(Debug, Default)]
pub(super) struct Owners(BTreeMap<String, Uuid>);

impl Owners {
    /// Looks up the owners of these partitions' directories, without changing anything.
    pub fn find(
        disk: &dyn Disk,
        dir: &Path,
        partitions: impl Iterator<Item = (Key, String)>,
    ) -> Owners {
        let mut owners = BTreeMap::new();
        for ((_, number), topic) in partitions {
            let name = names::partition_dir(&topic, number);
            let path = dir.join(&name);
            if !leaves_log_dir(dir, &topic, &path)
                && !owners.contains_key(&name)
                && let Some(owner) = owner(disk, &path)
            {
                owners.insert(name, owner);
            }
        }
        Owners(owners)
    }
}

/// Whether the topic's name leads out of the log directory.
fn leaves_log_dir(dir: &Path, topic: &str, path: &Path) -> bool {
    topic.contains('/') || path.parent() != Some(dir)
}

/// Reads which topic owns a partition directory, if it exists and says so.
fn owner(disk: &dyn Disk, path: &Path) -> Option<Uuid> {
    let metadata = disk.read(&path.join(names::PARTITION_METADATA), METADATA_MAX).ok()?;
    parse_metadata(&metadata)
}

/// The result of [`write_due`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct WriteStats {
    pub bytes: u64,
    /// Writes were skipped because the partition directory belongs to another topic.
    pub skipped: bool,
}

impl WriteStats {
    fn add(&mut self, more: WriteStats) {
        self.bytes += more.bytes;
        self.skipped |= more.skipped;
    }
}

/// What the writing threads share.
struct Work<'a> {
    disk: &'a dyn Disk,
    /// The window of the journal that the writes refer to.
    bytes: &'a [u8],
}

/// Does all writes that are due, with at most `threads` threads. After an error, only some are
/// done.
pub(super) fn write_due(
    disk: &dyn Disk,
    threads: usize,
    partitions: &mut [PartitionReplay],
    bytes: &[u8],
) -> Result<WriteStats, LogError> {
    let work = Work { disk, bytes };
    let mut due: Vec<_> = partitions.iter_mut().filter(|it| !it.due.is_empty()).collect();
    // If two topics claim the same directory, the first one to write gets it.
    due.sort_by_key(|partition| partition.due.first().map(|write| write.batches.start));

    let threads = threads.min(due.len() / PARTITIONS_PER_THREAD_MIN).max(1);
    if threads == 1 {
        return work.write(due);
    }

    let mut pieces: Vec<Vec<&mut PartitionReplay>> = Vec::new();
    pieces.resize_with(threads * PIECES_PER_THREAD, Vec::new);
    for partition in due {
        let name = partition.path.as_os_str().as_encoded_bytes();
        let piece = usize::try_from(records::crc::crc32c(name)).unwrap_or(0) % pieces.len();
        if let Some(piece) = pieces.get_mut(piece) {
            piece.push(partition);
        }
    }

    let pieces = Mutex::new(pieces);
    let next = || pieces.lock().pop();
    let write_pieces = || {
        let mut done = WriteStats::default();
        while let Some(piece) = next() {
            done.add(work.write(piece)?);
        }
        Ok(done)
    };

    std::thread::scope(|scope| {
        let spawn =
            |_| std::thread::Builder::new().name("replay".into()).spawn_scoped(scope, write_pieces);
        // If a thread cannot be started, the others do its work.
        let others: Vec<_> = (1..threads).filter_map(|n| spawn(n).ok()).collect();
        let own_result = write_pieces();
        others.into_iter().fold(own_result, |all, other| {
            let more = other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            let mut all = all?;
            let more = more?;
            all.add(more);
            Ok(all)
        })
    })
}

impl Work<'_> {
    /// Does the pending writes of these partitions. A full disk is no error: it sets `lacks_room` on the partition.
    fn write(&self, partitions: Vec<&mut PartitionReplay>) -> Result<WriteStats, LogError> {
        let mut done = WriteStats::default();
        for partition in partitions {
            let due = std::mem::take(&mut partition.due);
            match self.write_one(partition, &due, &mut done) {
                Err(error) if error.is_full() => partition.lacks_room = true,
                written => written?,
            }
        }
        Ok(done)
    }

    /// Does the writes `due` of one partition, after creating its directory if necessary, and adds to the statistics in `done`. Skips a
    /// directory that belongs to another topic.
    fn write_one(
        &self,
        partition: &mut PartitionReplay,
        due: &[Write],
        done: &mut WriteStats,
    ) -> Result<(), LogError> {
        if partition.state == DirState::Unknown && !partition.lacks_room {
            let made = partition.create_dir(self.disk);
            partition.lacks_room = made.as_ref().is_err_and(LogError::is_full);
            if !partition.lacks_room {
                made?;
            }
        }

        if partition.state == DirState::Foreign {
            done.skipped = true;
            return Ok(());
        }

        let batches = |write: &Write| self.bytes.get(write.batches.clone()).unwrap_or_default();
        let end = due.iter().filter_map(|write| end_of(batches(write))).max();
        partition.end = partition.end.max(end);
        if partition.lacks_room {
            return Ok(());
        }

        let mut remaining = due;
        let mut segment = None;
        while !remaining.is_empty() {
            let (joined, rest) = remaining.split_at(joined(remaining));
            done.bytes += partition.write(self, &mut segment, joined)?;
            remaining = rest;
        }
        Ok(())
    }
}

/// Counts how many of these writes, from the first one on, are adjacent in the same segment.
fn joined(writes: &[Write]) -> usize {
    let follows = |(before, after): (&Write, &Write)| {
        let end = u64::from(before.position) + before.batches.len() as u64;
        before.base == after.base && end == u64::from(after.position)
    };
    let pairs = writes.iter().zip(writes.iter().skip(1)).take(JOINED_MAX - 1);
    1 + pairs.take_while(|pair| follows(*pair)).count()
}

impl PartitionReplay {
    /// Creates the state of a partition, with what is known about the owner of its directory.
    pub fn new(dir: &Path, key: Key, topic: &str, owners: &Owners) -> PartitionReplay {
        let name = names::partition_dir(topic, key.1);
        let path = dir.join(&name);
        let state = match owners.0.get(&name) {
            // Walser never writes to a name that leads out of the log directory.
            _ if leaves_log_dir(dir, topic, &path) => DirState::Foreign,
            Some(owner) => DirState::of(*owner, key),
            None => DirState::Unknown,
        };

        PartitionReplay {
            key,
            topic: topic.to_owned(),
            path,
            state,
            due: Vec::new(),
            touched: Vec::new(),
            end: None,
            lacks_room: false,
        }
    }

    /// Adds a write for the next [`write_due`].
    pub fn add(&mut self, write: Write) {
        self.due.push(write);
    }

    /// Returns the end of what was written since the last call.
    pub fn take_end(&mut self) -> Option<Offset> {
        self.end.take()
    }

    /// Does adjacent writes as one. Returns their size.
    fn write(
        &mut self,
        work: &Work<'_>,
        segment: &mut Option<OpenSegment>,
        joined: &[Write],
    ) -> Result<u64, LogError> {
        let Some(first) = joined.first() else { return Ok(0) };
        let batches = |write: &Write| work.bytes.get(write.batches.clone()).unwrap_or_default();
        let position = u64::from(first.position);
        let target = match segment.take().filter(|open| open.base == first.base) {
            Some(open) => open,
            None => self.open(work.disk, first.base)?,
        };
        let OpenSegment { path, file, len, modified_ms, .. } = segment.insert(target);

        if position > *len {
            // What belongs there was synced, or was in a journal entry that is damaged. Recovery
            // quarantines the hole, and keeps the records after it.
            tracing::error!(
                segment = %path.display(), position,
                "durable records are missing before this position"
            );
        }

        let parts: Vec<_> = joined.iter().map(|write| IoSlice::new(batches(write))).collect();
        file.write_all_at(&parts, position)
            .map_err(|error| LogError::of_write(path, "write", error))?;
        // If the time cannot be set, the records are only kept for longer.
        let _ = file.set_modified_ms(*modified_ms);
        let written: u64 = parts.iter().map(|part| part.len() as u64).sum();
        *len = (position + written).max(*len);
        Ok(written)
    }

    /// Creates the partition directory if the crash took it, unless it belongs to another topic.
    fn create_dir(&mut self, disk: &dyn Disk) -> Result<(), LogError> {
        self.state = match owner(disk, &self.path) {
            Some(owner) => DirState::of(owner, self.key),
            None => {
                disk.create_private_dir(&self.path)
                    .map_err(|error| LogError::of_write(&self.path, "create", error))?;
                let metadata = self.path.join(names::PARTITION_METADATA);
                files::write(disk, &metadata, metadata_text(self.key.0).as_bytes())?;
                DirState::Ready
            }
        };
        Ok(())
    }

    fn open(&mut self, disk: &dyn Disk, base: Offset) -> Result<OpenSegment, LogError> {
        let path = self.path.join(names::segment_file(base, names::LOG));
        let failed = |error| LogError::of_write(&path, "open", error);
        let file = disk.open(&path, OpenMode::Create).map_err(failed)?;
        let len = file.len().map_err(failed)?;
        let modified_ms = file.modified_ms().map_err(failed)?;
        if self.touched.last() != Some(&base) {
            self.touched.push(base);
        }
        Ok(OpenSegment { base, path, file, len, modified_ms })
    }
}

/// Syncs everything that was written, with the names and directories that the crash could have
/// taken.
pub(super) fn sync(
    disk: &dyn Disk,
    dir: &Path,
    partitions: &[PartitionReplay],
) -> Result<(), LogError> {
    let mut touched = Vec::new();
    let ready = || partitions.iter().filter(|partition| partition.state == DirState::Ready);
    for partition in ready() {
        let name = |base: &Offset| names::segment_file(*base, names::LOG);
        touched.push(partition.path.join(names::PARTITION_METADATA));
        touched.extend(partition.touched.iter().map(|base| partition.path.join(name(base))));
    }

    touched.sort();
    touched.dedup();
    if touched.len() > SYNCED_ONE_BY_ONE_MAX {
        return disk.sync_all(dir).map_err(|error| LogError::io(dir, "sync", error));
    }

    for path in &touched {
        let file = disk.open(path, OpenMode::Write);
        file.and_then(|file| file.sync_data())
            .map_err(|error| LogError::io(path, "sync", error))?;
    }

    for partition in ready() {
        files::sync_dir(disk, &partition.path)?;
    }
    if touched.is_empty() { Ok(()) } else { files::sync_dir(disk, dir) }
}

/// Returns the offset after the last of these batches.
fn end_of(mut batches: &[u8]) -> Option<Offset> {
    let mut end = None;
    while let Ok(header) = BatchHeader::parse(batches) {
        end = Some(header.next_offset());
        batches = batches.get(header.size_in_bytes()..).unwrap_or_default();
    }
    end
}

#[cfg(test)]
mod tests;
