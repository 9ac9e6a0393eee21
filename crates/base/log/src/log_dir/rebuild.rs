//! Rebuilds a missing catalogue from the partition directories.
//!
//! Without its entry, recovery would consider nothing of a partition durable, and truncate it at the first gap. So every valid batch
//! that is there counts as durable. Recovery then reads all batches that the journal does not cover, and builds everything else from
//! them. The log start comes from the name of the `.start` file or of the first segment.

use std::path::Path;

use env::disk::OpenMode;
use env::{Disk, File};
use records::Offset;

use crate::catalogue::{Catalogue, Marks};
use crate::error::LogError;
use crate::examine::{ExamineError, SegmentToCheck, examine};
use crate::names;
use crate::partition_metadata::parse_metadata;
use crate::walk::HeaderWalk;

/// Largest `partition.metadata` that is read.
const METADATA_MAX: u64 = 1024;

/// Reads the marks of every partition from its directory and merges them into `catalogue`, which has what the journal's replay found.
/// Then syncs the file system, because those records now count as durable.
pub(super) fn rebuild(
    disk: &dyn Disk,
    path: &Path,
    catalogue: &mut Catalogue,
) -> Result<(), LogError> {
    let mut partitions = 0_usize;
    for entry in disk.read_dir(path).map_err(|error| LogError::io(path, "list", error))? {
        if !entry.is_dir {
            continue;
        }
        let Some((topic, partition)) = names::parse_partition_dir(&entry.name) else { continue };
        let dir = path.join(&entry.name);
        let metadata = dir.join(names::PARTITION_METADATA);
        if !disk.exists(&metadata) {
            continue;
        }

        let bytes = disk.read(&metadata, METADATA_MAX);
        let bytes = bytes.map_err(|error| LogError::io(&metadata, "read", error))?;
        let Some((topic_id, found)) = parse_metadata(&bytes).zip(marks_of(disk, &dir)?) else {
            continue;
        };

        let marks = &mut catalogue.entry((topic_id, partition), topic).marks;
        *marks = marks.highest(found);
        partitions += 1;
    }

    if partitions > 0 {
        disk.sync_all(path).map_err(|error| LogError::io(path, "sync", error))?;
        tracing::warn!(
            dir = %path.display(), partitions,
            "the catalogue is missing and was rebuilt; each partition is checked when it is opened"
        );
    }
    Ok(())
}

/// The marks that the files of a partition show. `None` if it has no segment.
fn marks_of(disk: &dyn Disk, dir: &Path) -> Result<Option<Marks>, LogError> {
    let entries = disk.read_dir(dir).map_err(|error| LogError::io(dir, "list", error))?;
    let bases = || names::offsets_of(&entries, names::LOG);
    let Some((first, last)) = bases().min().zip(bases().max()) else { return Ok(None) };
    let path = dir.join(names::segment_file(last, names::LOG));
    let file =
        disk.open(&path, OpenMode::Read).map_err(|error| LogError::io(&path, "open", error))?;
    let durable_end = end_of(&*file, &path, last)?;
    let log_start = names::offsets_of(&entries, names::START).fold(first, Offset::max);
    Ok(Some(Marks { log_start: log_start.min(durable_end), recovery_point: first, durable_end }))
}

/// The offset after the last valid batch of a segment.
fn end_of(file: &dyn File, path: &Path, base: Offset) -> Result<Offset, LogError> {
    let failed = |error| LogError::io(path, "read", error);
    let size = u32::try_from(file.len().map_err(failed)?).unwrap_or(u32::MAX);
    let end = Offset::MAX;
    let contiguous_from = Offset::MAX;
    let to_check = SegmentToCheck {
        file,
        base,
        size,
        end,
        is_exact: false,
        contiguous_from,
        epoch_of: &|_| None,
    };
    let flaws = match examine(&to_check, &mut |_| true) {
        Ok(flaws) => flaws,
        Err(ExamineError::Io(error)) => return Err(failed(error)),
        Err(ExamineError::Stopped) => return Err(LogError::Closed),
    };
    let (from, mut end) = match flaws.last() {
        Some(torn) if torn.end_position >= size => return Ok(torn.first),
        Some(flaw) => (flaw.end_position, flaw.end),
        None => (0, base),
    };
    let mut walk = HeaderWalk::new(file, from, size);
    while let Some((_, header)) = walk.next().map_err(|error| error.in_file(path, end))? {
        end = header.next_offset();
    }
    Ok(end)
}
