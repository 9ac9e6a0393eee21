//! Reads a segment that cannot be trusted as it is, and truncates everything after the last valid
//! batch unless it is known to have been durable.
//!
//! Durable records are only read. An error says where they are damaged, and `damage.rs` decides
//! what to do about it.

use std::io::IoSlice;
use std::sync::Arc;

use env::File;
use env::disk::OpenMode;
use records::{Batch, BatchHeader, Offset};

use super::opening::LogRecovery;
use super::segments::SegmentFile;
use crate::config::Durability;
use crate::error::LogError;
use crate::index::{self, SegmentIndex};
use crate::segment::{Segment, read_index_files};
use crate::torn;
use crate::truncate::{IndexTrust, resume_from_index};
use crate::walk::{WalkError, to_usize};

/// How many bytes of a tail are rewritten at once.
const REWRITE_STEP_BYTES: u32 = 1 << 20;

/// Whether recovery has already searched a segment for damage when it reads it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadAttempt {
    First,
    /// All damage in the segment's durable records is quarantined.
    AfterDamageScan,
}

impl LogRecovery<'_> {
    /// Rebuilds a segment's indexes and end offset during recovery, and returns it with its open
    /// file. Verifies all batches that the index files do not cover. An invalid batch after the
    /// durable end is a torn write, and is truncated. One before it is an error.
    pub(super) fn scan_segment(
        &mut self,
        segment_file: &SegmentFile,
        next_base_offset: Option<Offset>,
        attempt: ReadAttempt,
    ) -> Result<(Arc<Segment>, Arc<dyn File>), LogError> {
        let path = &segment_file.path;
        let file = self
            .disk()
            .open(path, OpenMode::Write)
            .map_err(|error| LogError::io(path, "open", error))?;
        let modified_ms = file
            .modified_ms()
            .map_err(|error| LogError::io(path, "read", error))?;
        let segment = Segment::new_active(path.clone(), segment_file.base_offset, file.clone());
        segment.set_damaged_regions(self.quarantine.damaged_regions(segment_file.base_offset));
        let index_interval_bytes = self.index_interval_bytes;
        let trusted_end = self.trusted_end();
        self.resume_from_index_files(&segment, &*file, segment_file, trusted_end);
        if next_base_offset.is_none() {
            self.skip_to_resume_point(&segment, &*file, segment_file);
        }
        if !self.is_clean {
            // After the recovery point, the index files may describe lost records. They are written
            // again when the segment is sealed.
            self.remove_indexes(segment_file.base_offset)?;
        }

        let mut walk = segment.batches(&*file, segment.end().size, segment_file.size);
        loop {
            segment.skip_damaged_region();
            if segment.end().next_offset >= trusted_end {
                break;
            }

            // A wrong base offset must not be mistaken for the end of the durable records.
            let offset_limit = next_base_offset
                .unwrap_or(Offset::MAX)
                .min(self.durable_end_bound());
            let next_batch = walk.next().and_then(|next_batch| match next_batch {
                Some((position, Batch { header, .. }))
                    if header.base_offset < segment.end().next_offset
                        || header.next_offset() > offset_limit =>
                {
                    let what = format!("a batch with the unexpected offset {}", header.base_offset);
                    Err(WalkError::Damaged { position, what })
                }
                next_batch => Ok(next_batch),
            });

            match next_batch
                .map_err(|error| error.into_log_error(path, segment.end().next_offset))?
            {
                Some((_, batch)) => segment.publish_read(&batch, index_interval_bytes),
                None => break,
            }
        }

        segment.skip_damaged_region();
        let mut walk = segment.batches(&*file, segment.end().size, segment_file.size);
        let mut durable_size = segment.end().size;
        loop {
            segment.skip_damaged_region();
            let segment_end = segment.end();
            if segment_end.next_offset <= self.durable_end {
                durable_size = segment_end.size;
            }

            let mut is_durable = segment_end.next_offset < self.durable_end;
            let next_batch = walk.next().and_then(|next_batch| match next_batch {
                Some((position, batch)) if !self.can_be_next_batch(&segment, &batch.header) => {
                    // If the batch is durable, its offset shows that an earlier one is wrong. If
                    // not, the batch is torn.
                    is_durable |= attempt == ReadAttempt::First
                        && batch.header.base_offset < self.durable_end;
                    let what = format!("the next batch has offset {}", batch.header.base_offset);
                    Err(WalkError::Damaged { position, what })
                }
                next_batch => Ok(next_batch),
            });

            match next_batch {
                Ok(Some((_, batch))) => segment.publish_read(&batch, index_interval_bytes),
                Ok(None) => break,
                Err(error @ WalkError::Io(_)) => {
                    return Err(error.into_log_error(path, segment_end.next_offset));
                }
                Err(error) if is_durable => {
                    return Err(error.into_log_error(path, segment_end.next_offset));
                }
                Err(WalkError::Damaged { position, what }) => {
                    tracing::info!(
                        segment = %path.display(), position, offset = %segment_end.next_offset, what,
                        bytes = segment_file.size - segment_end.size,
                        "truncated an invalid batch after the durable end"
                    );
                    if let Some(copy_path) = self.torn_copy_path(segment_end.next_offset) {
                        let bytes = u64::from(segment_end.size)..u64::from(segment_file.size);
                        torn::save_copy(self.disk(), &*file, path, bytes, &copy_path);
                    }
                    file.set_len(u64::from(segment_end.size))
                        .map_err(|error| LogError::io(path, "truncate", error))?;
                    self.has_truncated = true;
                    break;
                }
            }
        }
        if !self.is_clean && self.durability == Durability::Fsync {
            rewrite_in_place(&*file, durable_size, segment.end().size)
                .map_err(|error| LogError::io(path, "write", error))?;
        }
        if !self.is_clean && (self.has_truncated || durable_size < segment.end().size) {
            // The age of records without a timestamp counts from the file's modification time. If
            // it cannot be set, they are kept longer.
            let _ = file.set_modified_ms(modified_ms);
        }
        if !self.is_clean && (self.has_truncated || segment.end().next_offset > self.recovery_point)
        {
            self.unsynced_segments.push(file.clone());
        } else if !self.is_clean {
            // A truncation may have been interrupted, so the file's length may not be durable.
            self.small_files.push(file.clone());
        }
        Ok((Arc::new(segment), file))
    }

    /// Whether a valid batch can be the next one of a segment during recovery. If the leader's log
    /// is compacted, a follower's has gaps, which can look as if batches were lost.
    ///
    /// Below the durable end, a gap is plausible if a batch can still end exactly there, because
    /// the durable end is always the end of a batch. After it, only compacted topics may have gaps.
    /// In others, a follower gets the records again that are truncated here.
    fn can_be_next_batch(&self, segment: &Segment, header: &BatchHeader) -> bool {
        let base_offset = header.base_offset;
        let previous_end = segment.end().next_offset;
        if base_offset <= previous_end {
            return base_offset == previous_end;
        }
        let is_plausible = if previous_end < self.durable_end {
            header.next_offset() <= self.durable_end
        } else {
            self.is_compacted
        };
        is_plausible && header.last_offset() - segment.base_offset <= i64::from(i32::MAX)
    }

    /// Loads a segment's index files for its batches before `trusted_end`, so that recovery need
    /// not read those. The files were overwritten as the segment grew, and a crash may have torn
    /// them. So they are used only if they match the stored checksum.
    fn resume_from_index_files(
        &mut self,
        segment: &Segment,
        file: &dyn File,
        segment_file: &SegmentFile,
        trusted_end: Offset,
    ) {
        self.indexed_position = 0;
        let Some((offsets, times)) =
            read_index_files(self.disk(), &segment_file.path, segment_file.base_offset)
        else {
            return;
        };

        let checksum = index::checksum(segment_file.base_offset, &offsets, &times);
        let matches_checksum = self.stored_index_checksum == Some(checksum);
        if !matches_checksum && !self.accepts_index_without_checksum() {
            return;
        }

        self.valid_index_checksum = if self.is_clean {
            self.stored_index_checksum
        } else {
            None
        };
        if let Some(index) = SegmentIndex::decode(&offsets, &times, segment_file.size) {
            self.indexed_position = index.offsets.last().map_or(0, |last| last.position);
            let trust = if matches_checksum {
                IndexTrust::Trusted
            } else {
                IndexTrust::Unverified
            };
            resume_from_index(segment, file, index, trust, trusted_end, segment_file.size);
        }
    }
}

/// Writes a part of a file again. After a failed sync and a restart, the page cache may hold data
/// as clean that never reached the disk, and the next sync would skip it.
fn rewrite_in_place(file: &dyn File, mut position: u32, end_position: u32) -> std::io::Result<()> {
    let mut bytes = vec![0; to_usize((end_position - position).min(REWRITE_STEP_BYTES))];
    while position < end_position {
        let len = (end_position - position).min(REWRITE_STEP_BYTES);
        let chunk = bytes.get_mut(..to_usize(len)).unwrap_or_default();
        file.read_exact_at(chunk, u64::from(position))?;
        file.write_all_at(&[IoSlice::new(chunk)], u64::from(position))?;
        position += len;
    }
    Ok(())
}
