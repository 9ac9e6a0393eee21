//! Rebuilds a missing catalogue from the partition directories.
//!
//! Without its entry, recovery would consider nothing of a partition durable, and truncate it at
//! the first gap. So every valid batch that is there counts as durable. Recovery then reads all
//! batches that the journal does not cover, and builds everything else from them. The log start
//! comes from the name of the `.start` file or of the first segment.

use std::path::Path;

use env::disk::OpenMode;
use env::{Disk, File};
use records::Offset;

use crate::catalogue::{Catalogue, CheckpointOffsets};
use crate::error::LogError;
use crate::examine::{ExamineError, SegmentToCheck, find_damaged_parts};
use crate::names;
use crate::partition_metadata::parse_topic_id;
use crate::walk::HeaderWalk;

/// Largest `partition.metadata` that is read.
const METADATA_BYTES_MAX: u64 = 1024;

/// Rebuilds a lost catalogue, the file with every partition's state. Derives each partition's log
/// start, recovery point and durable end from its segments, and merges them into `catalogue`, which
/// has what the replay of the journal found. Then syncs the file system, because those records now
/// count as durable.
pub(super) fn rebuild_catalogue(
    disk: &dyn Disk,
    path: &Path,
    catalogue: &mut Catalogue,
) -> Result<(), LogError> {
    let mut partition_count = 0_usize;
    for entry in disk
        .read_dir(path)
        .map_err(|error| LogError::io(path, "list", error))?
    {
        if !entry.is_dir {
            continue;
        }
        let Some((topic, partition)) = names::parse_partition_dir(&entry.name) else {
            continue;
        };
        let dir = path.join(&entry.name);
        let metadata_path = dir.join(names::PARTITION_METADATA);
        if !disk.exists(&metadata_path) {
            continue;
        }

        let bytes = disk.read(&metadata_path, METADATA_BYTES_MAX);
        let bytes = bytes.map_err(|error| LogError::io(&metadata_path, "read", error))?;
        let Some((topic_id, file_offsets)) =
            parse_topic_id(&bytes).zip(offsets_from_files(disk, &dir)?)
        else {
            continue;
        };

        let offsets = &mut catalogue.entry((topic_id, partition), topic).offsets;
        *offsets = offsets.max_per_field(file_offsets);
        partition_count += 1;
    }

    if partition_count > 0 {
        disk.sync_all(path)
            .map_err(|error| LogError::io(path, "sync", error))?;
        tracing::warn!(
            dir = %path.display(), partitions = partition_count,
            "the catalogue is missing and was rebuilt; each partition is checked when it is opened"
        );
    }
    Ok(())
}

/// Derives a partition's checkpoint offsets from its files alone. Every valid batch counts as
/// durable, and the recovery point is the first segment, so that recovery checks all batches.
/// `None` if it has no segment.
fn offsets_from_files(disk: &dyn Disk, dir: &Path) -> Result<Option<CheckpointOffsets>, LogError> {
    let entries = disk
        .read_dir(dir)
        .map_err(|error| LogError::io(dir, "list", error))?;
    let base_offsets = || names::file_offsets(&entries, names::LOG);
    let Some((first_base, last_base)) = base_offsets().min().zip(base_offsets().max()) else {
        return Ok(None);
    };
    let path = dir.join(names::segment_file(last_base, names::LOG));
    let file = disk
        .open(&path, OpenMode::Read)
        .map_err(|error| LogError::io(&path, "open", error))?;
    let durable_end = find_valid_end(&*file, &path, last_base)?;
    let log_start = names::file_offsets(&entries, names::START).fold(first_base, Offset::max);
    Ok(Some(CheckpointOffsets {
        log_start: log_start.min(durable_end),
        recovery_point: first_base,
        durable_end,
    }))
}

/// The offset after the last valid batch of a segment. Verifies the whole file, and looks past
/// damage in its middle.
fn find_valid_end(file: &dyn File, path: &Path, base_offset: Offset) -> Result<Offset, LogError> {
    let to_error = |error| LogError::io(path, "read", error);
    let size = u32::try_from(file.len().map_err(to_error)?).unwrap_or(u32::MAX);
    let end_offset = Offset::MAX;
    let contiguous_from = Offset::MAX;
    let to_check = SegmentToCheck {
        file,
        base_offset,
        size,
        end_offset,
        is_end_exact: false,
        contiguous_from,
        epoch_for_offset: &|_| None,
    };
    let damaged_parts = match find_damaged_parts(&to_check, &mut |_| true) {
        Ok(damaged_parts) => damaged_parts,
        Err(ExamineError::Io(error)) => return Err(to_error(error)),
        // Cannot happen, because the callback never stops the check.
        Err(ExamineError::Stopped) => return Err(LogError::Closed),
    };
    let (start_position, mut end_offset) = match damaged_parts.last() {
        Some(torn_tail) if torn_tail.end_position >= size => return Ok(torn_tail.start_offset),
        Some(damaged_part) => (damaged_part.end_position, damaged_part.end_offset),
        None => (0, base_offset),
    };
    let mut walk = HeaderWalk::new(file, start_position, size);
    while let Some((_, header)) = walk
        .next()
        .map_err(|error| error.into_log_error(path, end_offset))?
    {
        end_offset = header.next_offset();
    }
    Ok(end_offset)
}
