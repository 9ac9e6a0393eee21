//! Writes replayed batches into the segments of their partitions.
//!
//! This module keeps the state of these partitions during a replay, and knows which topics own
//! their directories. [`super::replay_producer_state`] hands over the writes of one window of the
//! journal at a time and then has all of them done, partition by partition. Consecutive writes to a
//! segment share one open file, and adjacent ones are joined. No file stays open afterwards: the
//! system enlarges a process's file table in steps, and one step can take as long as opening a
//! thousand files again.
//!
//! If the disk has no space for the writes of a partition, the partition is left as it is and the
//! others continue. What it lacks stays in the journal and is written once there is space.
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

use crate::catalogue::TopicIdPartition;
use crate::error::LogError;
use crate::files;
use crate::names;
use crate::partition_metadata::{format_partition_metadata, parse_topic_id};

/// If more files than this were written, the whole file system is synced instead.
const INDIVIDUAL_SYNCS_MAX: usize = 64;

/// At most this many writes are joined, because the system limits the parts of one call.
const COALESCED_WRITES_MAX: usize = 512;

/// The work is divided into this many shards per thread, because some take longer than others.
const SHARDS_PER_THREAD: usize = 8;
/// A thread is worth starting for at least this many partitions.
const PARTITIONS_PER_THREAD_MIN: usize = 32;

/// Largest `partition.metadata` that is read.
const METADATA_BYTES_MAX: u64 = 1024;

/// A partition during the replay.
#[derive(Debug)]
pub(super) struct PartitionReplay {
    pub key: TopicIdPartition,
    pub topic: String,
    path: PathBuf,
    dir_state: DirState,
    /// Writes that are not done yet.
    pending_writes: Vec<SegmentWrite>,
    /// Base offsets of the segments that were written to. One that was written to again after
    /// another is listed again.
    written_segments: Vec<Offset>,
    /// The offset after the last replayed batch, until [`PartitionReplay::take_end_offset`] is
    /// called.
    end_offset: Option<Offset>,
    /// The disk had no space for some of the writes.
    pub lacks_space: bool,
}

/// Batches that belong at a position of a segment.
#[derive(Clone, Debug)]
pub(super) struct SegmentWrite {
    pub base_offset: Offset,
    pub position: u32,
    /// Where the batches are in the window of the journal.
    pub batch_range: Range<usize>,
}

/// A segment that is open for writing.
#[derive(Debug)]
struct OpenSegment {
    base_offset: Offset,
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
    OtherTopic,
}

impl DirState {
    fn for_topic_id(dir_topic_id: Uuid, key: TopicIdPartition) -> DirState {
        if dir_topic_id == key.0 {
            DirState::Ready
        } else {
            DirState::OtherTopic
        }
    }
}

/// The topic ids of partition directories, by directory name. Nothing is known about names that are
/// not listed.
#[derive(Debug, Default)]
pub(super) struct DirTopicIds(BTreeMap<String, Uuid>);

impl DirTopicIds {
    /// Reads the topic id from the `partition.metadata` in the directory of each of these
    /// partitions, without changing anything. Leaves out directories that are missing, have no
    /// valid id, or would lie outside of the log directory `dir`.
    pub fn read(
        disk: &dyn Disk,
        dir: &Path,
        partitions: impl Iterator<Item = (TopicIdPartition, String)>,
    ) -> DirTopicIds {
        let mut topic_ids = BTreeMap::new();
        for ((_, partition), topic) in partitions {
            let name = names::partition_dir(&topic, partition);
            let path = dir.join(&name);
            if !leaves_log_dir(dir, &topic, &path)
                && !topic_ids.contains_key(&name)
                && let Some(topic_id) = read_topic_id(disk, &path)
            {
                topic_ids.insert(name, topic_id);
            }
        }
        DirTopicIds(topic_ids)
    }
}

/// Whether the topic's name leads out of the log directory.
fn leaves_log_dir(dir: &Path, topic: &str, path: &Path) -> bool {
    topic.contains('/') || path.parent() != Some(dir)
}

/// Reads which topic owns a partition directory, if it exists and says so.
fn read_topic_id(disk: &dyn Disk, path: &Path) -> Option<Uuid> {
    let metadata = disk
        .read(&path.join(names::PARTITION_METADATA), METADATA_BYTES_MAX)
        .ok()?;
    parse_topic_id(&metadata)
}

/// The result of [`write_pending`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct WriteStats {
    pub bytes: u64,
    /// Writes were skipped because the partition directory belongs to another topic.
    pub has_skipped_writes: bool,
}

impl WriteStats {
    fn add(&mut self, other: WriteStats) {
        self.bytes += other.bytes;
        self.has_skipped_writes |= other.has_skipped_writes;
    }
}

/// What the writing threads share.
struct ReplayWriter<'a> {
    disk: &'a dyn Disk,
    /// The window of the journal that the writes refer to.
    journal_bytes: &'a [u8],
}

/// Does the pending writes of all `partitions` during a replay of the journal, with at most
/// `threads` threads. The writes refer to ranges of `journal_bytes`. Partitions are sharded by
/// directory name, so that one thread does all writes to a directory. After an error, only some are
/// done.
pub(super) fn write_pending(
    disk: &dyn Disk,
    threads: usize,
    partitions: &mut [PartitionReplay],
    journal_bytes: &[u8],
) -> Result<WriteStats, LogError> {
    let writer = ReplayWriter {
        disk,
        journal_bytes,
    };
    let mut pending_partitions: Vec<_> = partitions
        .iter_mut()
        .filter(|partition| !partition.pending_writes.is_empty())
        .collect();
    // If two topics claim the same directory, the first one to write gets it.
    pending_partitions.sort_by_key(|partition| {
        partition
            .pending_writes
            .first()
            .map(|write| write.batch_range.start)
    });

    let threads = threads
        .min(pending_partitions.len() / PARTITIONS_PER_THREAD_MIN)
        .max(1);
    if threads == 1 {
        return writer.write_partitions(pending_partitions);
    }

    let mut shards: Vec<Vec<&mut PartitionReplay>> = Vec::new();
    shards.resize_with(threads * SHARDS_PER_THREAD, Vec::new);
    for partition in pending_partitions {
        let name = partition.path.as_os_str().as_encoded_bytes();
        let shard_index = usize::try_from(records::crc::crc32c(name)).unwrap_or(0) % shards.len();
        if let Some(shard) = shards.get_mut(shard_index) {
            shard.push(partition);
        }
    }

    let shards = Mutex::new(shards);
    let next_shard = || shards.lock().pop();
    let write_shards = || {
        let mut stats = WriteStats::default();
        while let Some(shard) = next_shard() {
            stats.add(writer.write_partitions(shard)?);
        }
        Ok(stats)
    };

    std::thread::scope(|scope| {
        let spawn = |_| {
            std::thread::Builder::new()
                .name("replay".into())
                .spawn_scoped(scope, write_shards)
        };
        // If a thread cannot be started, the others do its work.
        let helper_threads: Vec<_> = (1..threads).filter_map(|n| spawn(n).ok()).collect();
        let local_result = write_shards();
        helper_threads
            .into_iter()
            .fold(local_result, |total, thread| {
                let thread_stats = thread
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
                let mut total = total?;
                let thread_stats = thread_stats?;
                total.add(thread_stats);
                Ok(total)
            })
    })
}

impl ReplayWriter<'_> {
    /// Writes the batches that the journal's replay has queued for these partitions into their
    /// segments. A full disk is no error: it sets `lacks_space` on the partition, and the others
    /// continue.
    fn write_partitions(
        &self,
        partitions: Vec<&mut PartitionReplay>,
    ) -> Result<WriteStats, LogError> {
        let mut stats = WriteStats::default();
        for partition in partitions {
            let writes = std::mem::take(&mut partition.pending_writes);
            match self.write_partition(partition, &writes, &mut stats) {
                Err(error) if error.is_full() => partition.lacks_space = true,
                result => result?,
            }
        }
        Ok(stats)
    }

    /// Writes batches from the journal into the segments of one partition, after creating its
    /// directory if necessary, and adds to `stats`. Skips a directory that belongs to another
    /// topic. Adjacent writes are done as one.
    fn write_partition(
        &self,
        partition: &mut PartitionReplay,
        writes: &[SegmentWrite],
        stats: &mut WriteStats,
    ) -> Result<(), LogError> {
        if partition.dir_state == DirState::Unknown && !partition.lacks_space {
            let created = partition.ensure_dir(self.disk);
            partition.lacks_space = created.as_ref().is_err_and(LogError::is_full);
            if !partition.lacks_space {
                created?;
            }
        }

        if partition.dir_state == DirState::OtherTopic {
            stats.has_skipped_writes = true;
            return Ok(());
        }

        let batches = |write: &SegmentWrite| {
            self.journal_bytes
                .get(write.batch_range.clone())
                .unwrap_or_default()
        };
        // Even if they cannot be written now, the records are durable in the journal.
        let end_offset = writes
            .iter()
            .filter_map(|write| end_offset_of(batches(write)))
            .max();
        partition.end_offset = partition.end_offset.max(end_offset);
        if partition.lacks_space {
            return Ok(());
        }

        let mut remaining = writes;
        let mut segment = None;
        while !remaining.is_empty() {
            let (adjacent, rest) = remaining.split_at(count_adjacent_writes(remaining));
            stats.bytes += partition.write_adjacent(self, &mut segment, adjacent)?;
            remaining = rest;
        }
        Ok(())
    }
}

/// Counts how many of these writes, from the first one on, are adjacent in the same segment, so
/// that one system call can do them.
fn count_adjacent_writes(writes: &[SegmentWrite]) -> usize {
    let is_adjacent = |(previous, next): (&SegmentWrite, &SegmentWrite)| {
        let end = u64::from(previous.position) + previous.batch_range.len() as u64;
        previous.base_offset == next.base_offset && end == u64::from(next.position)
    };
    let pairs = writes
        .iter()
        .zip(writes.iter().skip(1))
        .take(COALESCED_WRITES_MAX - 1);
    1 + pairs.take_while(|pair| is_adjacent(*pair)).count()
}

impl PartitionReplay {
    /// Creates the state of a partition for a replay of the journal. `dir_topic_ids` tells whether
    /// its directory in the log directory `dir` belongs to this topic, if that was already looked
    /// up.
    pub fn new(
        dir: &Path,
        key: TopicIdPartition,
        topic: &str,
        dir_topic_ids: &DirTopicIds,
    ) -> PartitionReplay {
        let (_, partition) = key;
        let name = names::partition_dir(topic, partition);
        let path = dir.join(&name);
        let dir_state = match dir_topic_ids.0.get(&name) {
            // Walser never writes to a name that leads out of the log directory.
            _ if leaves_log_dir(dir, topic, &path) => DirState::OtherTopic,
            Some(dir_topic_id) => DirState::for_topic_id(*dir_topic_id, key),
            None => DirState::Unknown,
        };

        PartitionReplay {
            key,
            topic: topic.to_owned(),
            path,
            dir_state,
            pending_writes: Vec::new(),
            written_segments: Vec::new(),
            end_offset: None,
            lacks_space: false,
        }
    }

    /// Adds a write for the next [`write_pending`].
    pub fn add(&mut self, write: SegmentWrite) {
        self.pending_writes.push(write);
    }

    /// Returns the end of what was written since the last call.
    pub fn take_end_offset(&mut self) -> Option<Offset> {
        self.end_offset.take()
    }

    /// Writes the batches of adjacent journal `writes` into their segment with one call, and
    /// returns their size. `segment` caches the open file between calls. Keeps the file's
    /// modification time, by which records without a timestamp expire.
    fn write_adjacent(
        &mut self,
        writer: &ReplayWriter<'_>,
        segment: &mut Option<OpenSegment>,
        writes: &[SegmentWrite],
    ) -> Result<u64, LogError> {
        let Some(first_write) = writes.first() else {
            return Ok(0);
        };
        let batches = |write: &SegmentWrite| {
            writer
                .journal_bytes
                .get(write.batch_range.clone())
                .unwrap_or_default()
        };
        let position = u64::from(first_write.position);
        let open_segment = match segment
            .take()
            .filter(|cached| cached.base_offset == first_write.base_offset)
        {
            Some(cached) => cached,
            None => self.open_segment(writer.disk, first_write.base_offset)?,
        };
        let OpenSegment {
            path,
            file,
            len,
            modified_ms,
            ..
        } = segment.insert(open_segment);

        if position > *len {
            // What belongs there was synced, or was in a journal entry that is damaged. Recovery
            // quarantines the missing range, and keeps the records after it.
            tracing::error!(
                segment = %path.display(), position,
                "durable records are missing before this position"
            );
        }

        let buffers: Vec<_> = writes
            .iter()
            .map(|write| IoSlice::new(batches(write)))
            .collect();
        file.write_all_at(&buffers, position)
            .map_err(|error| LogError::from_write(path, "write", error))?;
        // If the time cannot be set, the records are only kept for longer.
        let _ = file.set_modified_ms(*modified_ms);
        let bytes_written: u64 = buffers.iter().map(|buffer| buffer.len() as u64).sum();
        *len = (position + bytes_written).max(*len);
        Ok(bytes_written)
    }

    /// Finds out whether the partition directory belongs to this topic or another. If a crash took
    /// the directory or its `partition.metadata`, creates them again.
    fn ensure_dir(&mut self, disk: &dyn Disk) -> Result<(), LogError> {
        self.dir_state = match read_topic_id(disk, &self.path) {
            Some(topic_id) => DirState::for_topic_id(topic_id, self.key),
            None => {
                disk.create_private_dir(&self.path)
                    .map_err(|error| LogError::from_write(&self.path, "create", error))?;
                let metadata_path = self.path.join(names::PARTITION_METADATA);
                let (topic_id, _) = self.key;
                files::write(
                    disk,
                    &metadata_path,
                    format_partition_metadata(topic_id).as_bytes(),
                )?;
                DirState::Ready
            }
        };
        Ok(())
    }

    /// Opens a segment file for the journal's replay, or creates it if a crash took it. Remembers
    /// it, so that it is synced later.
    fn open_segment(
        &mut self,
        disk: &dyn Disk,
        base_offset: Offset,
    ) -> Result<OpenSegment, LogError> {
        let path = self.path.join(names::segment_file(base_offset, names::LOG));
        let to_error = |error| LogError::from_write(&path, "open", error);
        let file = disk.open(&path, OpenMode::Create).map_err(to_error)?;
        let len = file.len().map_err(to_error)?;
        let modified_ms = file.modified_ms().map_err(to_error)?;
        if self.written_segments.last() != Some(&base_offset) {
            self.written_segments.push(base_offset);
        }
        Ok(OpenSegment {
            base_offset,
            path,
            file,
            len,
            modified_ms,
        })
    }
}

/// Syncs the segments that a replay of the journal has written, with the metadata files and
/// directories that it may have created again. For many files, syncs the whole file system instead.
pub(super) fn sync_replayed_files(
    disk: &dyn Disk,
    dir: &Path,
    partitions: &[PartitionReplay],
) -> Result<(), LogError> {
    let mut paths = Vec::new();
    let written_partitions = || {
        partitions
            .iter()
            .filter(|partition| partition.dir_state == DirState::Ready)
    };
    for partition in written_partitions() {
        let name = |base_offset: &Offset| names::segment_file(*base_offset, names::LOG);
        paths.push(partition.path.join(names::PARTITION_METADATA));
        paths.extend(
            partition
                .written_segments
                .iter()
                .map(|base_offset| partition.path.join(name(base_offset))),
        );
    }

    paths.sort();
    paths.dedup();
    if paths.len() > INDIVIDUAL_SYNCS_MAX {
        return disk
            .sync_all(dir)
            .map_err(|error| LogError::io(dir, "sync", error));
    }

    for path in &paths {
        let file = disk.open(path, OpenMode::Write);
        file.and_then(|file| file.sync_data())
            .map_err(|error| LogError::io(path, "sync", error))?;
    }

    for partition in written_partitions() {
        files::sync_dir(disk, &partition.path)?;
    }
    if paths.is_empty() {
        Ok(())
    } else {
        files::sync_dir(disk, dir)
    }
}

/// Returns the offset after the last of these batches.
fn end_offset_of(mut batches: &[u8]) -> Option<Offset> {
    let mut end_offset = None;
    while let Ok(header) = BatchHeader::parse(batches) {
        end_offset = Some(header.next_offset());
        batches = batches.get(header.size_in_bytes()..).unwrap_or_default();
    }
    end_offset
}

#[cfg(test)]
mod tests;
