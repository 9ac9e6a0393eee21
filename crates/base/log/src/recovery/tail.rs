//! Reads a segment that cannot be trusted as it is, and truncates everything after the last valid
//! batch unless it is known to have been durable.
//!
//! Durable records are only read. An error says where they are damaged, and `damage.rs` decides
//! what to do about it.

use std::io::IoSlice;
use std::sync::Arc;

use env::File;
use env::disk::OpenMode;
use records::{BatchHeader, Offset};

use super::opening::Opening;
use super::segments::SegmentFile;
use crate::config::Durability;
use crate::error::LogError;
use crate::index::{self, Index};
use crate::segment::{BatchSummary, Segment, read_index_files};
use crate::torn;
use crate::truncate::resume;
use crate::walk::{WalkError, to_usize};

/// How many bytes of a tail are rewritten at once.
const REWRITTEN_AT_ONCE: u32 = 1 << 20;

impl Opening<'_> {
    /// Reads as much of a segment as necessary: only headers for durable records that are not
    /// indexed, and whole batches for everything that may not be durable.
    pub(super) fn read_segment(
        &mut self,
        found: &SegmentFile,
        next_base: Option<Offset>,
        is_examined: bool,
    ) -> Result<(Arc<Segment>, Arc<dyn File>), LogError> {
        let path = &found.path;
        let file = self
            .disk()
            .open(path, OpenMode::Write)
            .map_err(|error| LogError::io(path, "open", error))?;
        let modified = file.modified_ms().map_err(|error| LogError::io(path, "read", error))?;
        let segment = Segment::active(path.clone(), found.base, file.clone());
        segment.set_holes(self.quarantine.holes(found.base));
        let interval = self.interval;
        let trusted = self.trusted();
        self.resume(&segment, &*file, found, trusted);
        if !self.clean {
            // After the recovery point, the index files may describe lost records. They are written
            // again when the segment is sealed.
            self.remove_indexes(found.base)?;
        }

        let mut walk = segment.headers(&*file, segment.extent().size, found.size);
        loop {
            segment.skip_hole();
            if segment.extent().next >= trusted {
                break;
            }

            // A wrong base offset must not be mistaken for the end of the durable records.
            let end = next_base.unwrap_or(Offset::MAX).min(self.known_end());
            let step = walk.next().and_then(|step| match step {
                Some((position, header))
                    if header.base_offset < segment.extent().next || header.next_offset() > end =>
                {
                    let what = format!("a batch with the unexpected offset {}", header.base_offset);
                    Err(WalkError::Damaged { position, what })
                }
                step => Ok(step),
            });

            match step.map_err(|error| error.in_file(path, segment.extent().next))? {
                Some((_, header)) => segment.publish(&[BatchSummary::of(&header)], interval),
                None => break,
            }
        }

        segment.skip_hole();
        let mut walk = segment.batches(&*file, segment.extent().size, found.size);
        let mut durable_size = segment.extent().size;
        loop {
            segment.skip_hole();
            let extent = segment.extent();
            if extent.next <= self.durable {
                durable_size = extent.size;
            }

            let mut is_durable = extent.next < self.durable;
            let step = walk.next().and_then(|step| match step {
                Some((position, batch)) if !self.may_follow(&segment, &batch.header) => {
                    // If the batch is durable, its offset shows that an earlier one is wrong. If
                    // not, the batch is torn.
                    is_durable |= !is_examined && batch.header.base_offset < self.durable;
                    let what = format!("the next batch has offset {}", batch.header.base_offset);
                    Err(WalkError::Damaged { position, what })
                }
                step => Ok(step),
            });

            match step {
                Ok(Some((_, batch))) => {
                    segment.publish(&[BatchSummary::of(&batch.header)], interval);
                }
                Ok(None) => break,
                Err(error @ WalkError::Io(_)) => return Err(error.in_file(path, extent.next)),
                Err(error) if is_durable => {
                    return Err(error.in_file(path, extent.next));
                }
                Err(WalkError::Damaged { position, what }) => {
                    tracing::info!(
                        segment = %path.display(), position, offset = %extent.next, what,
                        bytes = found.size - extent.size,
                        "truncated an invalid batch after the durable end"
                    );
                    if let Some(copy) = self.torn_copy(extent.next) {
                        let bytes = u64::from(extent.size)..u64::from(found.size);
                        torn::keep(self.disk(), &*file, path, bytes, &copy);
                    }
                    file.set_len(u64::from(extent.size))
                        .map_err(|error| LogError::io(path, "truncate", error))?;
                    self.cut = true;
                    break;
                }
            }
        }
        if !self.clean && self.durability == Durability::Fsync {
            rewrite(&*file, durable_size, segment.extent().size)
                .map_err(|error| LogError::io(path, "write", error))?;
        }
        if !self.clean {
            // The age of records without a timestamp counts from the file's modification time. If
            // it cannot be set, they are kept longer.
            let _ = file.set_modified_ms(modified);
        }
        if !self.clean && (self.cut || segment.extent().next > self.recovery_point) {
            self.synced.push(file.clone());
        } else if !self.clean {
            // A truncation may have been interrupted, so the file's length may not be durable.
            self.small.push(file.clone());
        }
        Ok((Arc::new(segment), file))
    }

    /// Whether a valid batch can be the next one of a segment. If the leader's log is compacted, a
    /// follower's has gaps, which can look as if batches were lost.
    ///
    /// Below the durable end, a gap is plausible if a batch still ends exactly there, because the
    /// durable end is always the end of a batch. After it, only compacted topics may have gaps. In
    /// others, a follower gets the records again that are truncated here.
    fn may_follow(&self, segment: &Segment, header: &BatchHeader) -> bool {
        let base = header.base_offset;
        let end = segment.extent().next;
        if base <= end {
            return base == end;
        }
        let is_plausible = if end < self.durable {
            header.next_offset() <= self.durable
        } else {
            self.is_compacted
        };
        is_plausible && header.last_offset() - segment.base <= i64::from(i32::MAX)
    }

    /// Uses the index files for the trusted part of the segment. They were overwritten as the
    /// segment grew, and a crash may have torn them. The checksum tells whether they are the
    /// durable ones.
    fn resume(&mut self, segment: &Segment, file: &dyn File, found: &SegmentFile, trusted: Offset) {
        self.covered = 0;
        let Some((offsets, times)) = read_index_files(self.disk(), &found.path, found.base) else {
            return;
        };

        let checksum = index::checksum(found.base, &offsets, &times);
        let is_known = self.index == Some(checksum);
        // An older version wrote no checksum. Trust its index files only if the log was closed
        // cleanly.
        if !is_known && (self.index.is_some() || !self.clean) {
            return;
        }

        self.indexed = if self.clean { self.index } else { None };
        if let Some(index) = Index::decode(&offsets, &times, found.size) {
            self.covered = index.offsets.last().map_or(0, |last| last.position);
            resume(segment, file, index, is_known, trusted, found.size);
        }
    }
}

/// Writes a part of a file again. After a failed sync and a restart, the page cache may hold data
/// as clean that never reached the disk, and the next sync would skip it.
fn rewrite(file: &dyn File, mut from: u32, to: u32) -> std::io::Result<()> {
    let mut bytes = vec![0; to_usize((to - from).min(REWRITTEN_AT_ONCE))];
    while from < to {
        let len = (to - from).min(REWRITTEN_AT_ONCE);
        let part = bytes.get_mut(..to_usize(len)).unwrap_or_default();
        file.read_exact_at(part, u64::from(from))?;
        file.write_all_at(&[IoSlice::new(part)], u64::from(from))?;
        from += len;
    }
    Ok(())
}
