//! Overwrites a damaged range with the same batches from another replica.
//!
//! Replicas store batches verbatim. So batches that have the range's offsets, epochs and size are
//! the bytes that were there. Anything else is rejected: compaction has changed one of the two
//! logs, or a file has lost bytes. A gap in the offsets is accepted only if one response spans the
//! whole range. Otherwise an old batch could replace a later one of the same size.
//!
//! The range stays quarantined until all of it is written and synced. A crash before that leaves it
//! as damaged as it was.

use std::io::IoSlice;

use env::disk::OpenMode;
use records::{Offset, batches};

use super::Log;
use crate::damage::DamagedRange;
use crate::error::LogError;
use crate::segment::Segment;
use crate::{files, names};

/// The progress of the repair of one damaged range, which is overwritten from its beginning on.
#[derive(Debug)]
pub struct RangeRepair {
    damage: DamagedRange,
    position: u32,
    next_offset: Offset,
}

/// The result of one step of a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairOutcome {
    /// More batches are needed.
    Incomplete,
    /// The range can be read again.
    Complete,
    /// The batches are rejected. They differ from those that were there, or they are transactional
    /// and the log's transaction state was rebuilt without them.
    Rejected,
    /// The log no longer has this range.
    RangeGone,
}

impl RangeRepair {
    /// Begins the repair of `damage`. Nothing is written yet.
    #[must_use]
    pub fn new(damage: DamagedRange) -> RangeRepair {
        RangeRepair {
            position: damage.position,
            next_offset: damage.start_offset,
            damage,
        }
    }

    /// The offsets that are still missing.
    #[must_use]
    pub fn missing_offsets(&self) -> std::ops::Range<Offset> {
        self.next_offset..self.damage.end_offset
    }
}

impl Log {
    /// Overwrites the next part of a quarantined (damaged) range with `bytes`, batches from another
    /// replica, and syncs them. They must match the range in offsets, leader epochs and size. Once
    /// the whole range is written, it is served again.
    pub fn repair(
        &self,
        repair: &mut RangeRepair,
        bytes: &[u8],
    ) -> Result<RepairOutcome, LogError> {
        let _guard = self.sync_lock.lock();
        self.ensure_writable()?;
        let damage = &repair.damage;
        let segments = self.segments.load_full();
        if !self.damaged_ranges().contains(damage) {
            return Ok(RepairOutcome::RangeGone);
        }

        let mut next_offset = repair.next_offset;
        let mut has_gap = false;
        for batch in batches(bytes) {
            let Ok(header) = batch.and_then(|batch| batch.check_crc().map(|()| batch.header))
            else {
                return Ok(RepairOutcome::Rejected);
            };

            // The transaction state was rebuilt without this range, so it would not know of
            // transactional batches there.
            if header.base_offset < next_offset
                || self.epoch_for_offset(header.base_offset) != Some(header.leader_epoch)
                || (self.was_skipped_by_replay(damage) && header.attributes.is_transactional())
            {
                return Ok(RepairOutcome::Rejected);
            }

            has_gap |= header.base_offset > next_offset;
            next_offset = header.next_offset();
        }

        let end_position = u64::from(repair.position) + bytes.len() as u64;
        let completes_range = end_position == u64::from(damage.end_position);
        // A gap in the offsets is accepted only if `bytes` span the whole range. Otherwise an old
        // batch could replace a later one of the same size.
        let fits = if completes_range {
            next_offset == damage.end_offset && (!has_gap || repair.position == damage.position)
        } else {
            end_position < u64::from(damage.end_position)
                && next_offset < damage.end_offset
                && !has_gap
        };
        let segment = segments
            .iter()
            .find(|segment| segment.base_offset == damage.segment_base_offset);

        let Some(segment) = segment
            .filter(|segment| fits && !bytes.is_empty() && self.env.disk.exists(&segment.path()))
        else {
            return Ok(RepairOutcome::Rejected);
        };

        self.include_timestamps(segment, bytes)?;
        let path = segment.path();
        let write = || {
            let file = self.env.disk.open(&path, OpenMode::Write)?;
            // The age of a segment without timestamps counts from this time.
            let modified_ms = file.modified_ms()?;
            file.write_all_at(&[IoSlice::new(bytes)], repair.position.into())?;
            file.set_modified_ms(modified_ms)?;
            file.sync_data()
        };

        self.fence_dir_unless_transient(
            write().map_err(|error| LogError::from_write(&path, "repair", error)),
        )?;
        if !completes_range {
            repair.position = u32::try_from(end_position).unwrap_or(u32::MAX);
            repair.next_offset = next_offset;
            return Ok(RepairOutcome::Incomplete);
        }

        // Update the segment before the quarantine: a reader that is let into the range must not
        // skip it.
        let other_regions = self
            .damaged_regions(segment.base_offset)
            .into_iter()
            .flatten()
            .filter(|region| region.position != damage.position);
        segment.set_damaged_regions(
            Some(Vec::from_iter(other_regions))
                .filter(|damaged_regions| !damaged_regions.is_empty()),
        );
        self.retain_damaged_ranges(|range| range != damage)?;
        Ok(RepairOutcome::Complete)
    }

    /// Makes a segment's age count the batches in `bytes`. Removes its time index if that would
    /// hide one of them after a restart.
    fn include_timestamps(&self, segment: &Segment, bytes: &[u8]) -> Result<(), LogError> {
        let disk = &*self.env.disk;
        // A sealed segment loads its greatest timestamp on demand.
        segment.max_timestamp(disk, &self.segment_cache)?;
        for batch in batches(bytes).flatten() {
            if segment.include_timestamp_of(&batch.header) {
                files::remove(disk, &segment.path_with_extension(names::TIME_INDEX))?;
                self.sync_partition_dir()?;
            }
        }
        Ok(())
    }

    /// Whether the log may have missed the end of a transaction, because its state was rebuilt
    /// despite damage that is still there.
    #[must_use]
    pub fn may_have_missed_markers(&self) -> bool {
        self.quarantine_at_replay.load().is_some()
            && self
                .damaged_ranges()
                .iter()
                .any(|damage| damage.end_offset > damage.start_offset.max(self.log_start()))
    }

    /// Whether a part of the range was already damaged when the log last rebuilt its producer and
    /// transaction state.
    fn was_skipped_by_replay(&self, damage: &DamagedRange) -> bool {
        let quarantine_at_replay = self.quarantine_at_replay.load();
        let mut skipped_ranges = quarantine_at_replay
            .iter()
            .flat_map(|quarantine| quarantine.ranges());
        skipped_ranges.any(|range| {
            range.start_offset < damage.end_offset && damage.start_offset < range.end_offset
        })
    }
}
