//! Overwrites a damaged range with the same batches from another replica.
//!
//! Replicas store batches verbatim. So batches that have the range's offsets, epochs and size are the bytes that were there. Anything
//! else is refused: compaction has changed one of the two logs, or a file has lost bytes. A gap in the offsets is accepted only if one
//! response spans the whole range. Otherwise an old batch could replace a later one of the same size.
//!
//! The range stays quarantined until all of it is written and synced. A crash before that leaves it as damaged as it was.

use std::io::IoSlice;

use env::disk::OpenMode;
use records::{Offset, batches};

use super::Log;
use crate::damage::Damage;
use crate::error::LogError;

/// The progress of the repair of one damaged range, which is overwritten from its beginning on.
#[derive(Debug)]
pub struct Repair {
    damage: Damage,
    position: u32,
    next: Offset,
}

/// The result of one step of a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairOutcome {
    /// More batches are needed.
    Partly,
    /// The range can be read again.
    Wholly,
    /// The batches are refused. They differ from those that were there, or they are transactional and the log's transaction state was
    /// rebuilt without them.
    Misfit,
    /// The log no longer has this range.
    Gone,
}

impl Repair {
    /// Begins the repair of `damage`. Nothing is written yet.
    #[must_use]
    pub fn of(damage: Damage) -> Repair {
        Repair { position: damage.position, next: damage.first, damage }
    }

    /// The offsets that are still missing.
    #[must_use]
    pub fn missing(&self) -> std::ops::Range<Offset> {
        self.next..self.damage.end
    }
}

impl Log {
    /// Checks that `bytes`, batches from another replica, fit the next part of the damaged range, then writes and syncs them there.
    /// Once the whole range is written, lifts its quarantine.
    pub fn repair(&self, repair: &mut Repair, bytes: &[u8]) -> Result<RepairOutcome, LogError> {
        let _one_at_a_time = self.syncing.lock();
        self.check_open()?;
        let damage = &repair.damage;
        let segments = self.segments.load_full();
        if !self.damages().contains(damage) {
            return Ok(RepairOutcome::Gone);
        }

        let mut next = repair.next;
        let mut has_gap = false;
        for batch in batches(bytes) {
            let Ok(header) = batch.and_then(|batch| batch.check_crc().map(|()| batch.header))
            else {
                return Ok(RepairOutcome::Misfit);
            };

            if header.base_offset < next
                || self.epoch_of(header.base_offset) != Some(header.leader_epoch)
                || (self.has_missed(damage) && header.attributes.is_transactional())
            {
                return Ok(RepairOutcome::Misfit);
            }

            has_gap |= header.base_offset > next;
            next = header.next_offset();
        }

        let end = u64::from(repair.position) + bytes.len() as u64;
        let is_whole = end == u64::from(damage.end_position);
        let fits = if is_whole {
            next == damage.end && (!has_gap || repair.position == damage.position)
        } else {
            end < u64::from(damage.end_position) && next < damage.end && !has_gap
        };
        let segment = segments.iter().find(|segment| segment.base == damage.segment);

        let Some(segment) =
            segment.filter(|it| fits && !bytes.is_empty() && self.env.disk.exists(&it.path()))
        else {
            return Ok(RepairOutcome::Misfit);
        };

        let path = segment.path();
        let write = || {
            let file = self.env.disk.open(&path, OpenMode::Write)?;
            // The age of a segment without timestamps counts from this time.
            let modified = file.modified_ms()?;
            file.write_all_at(&[IoSlice::new(bytes)], repair.position.into())?;
            file.set_modified_ms(modified)?;
            file.sync_data()
        };

        self.fenced_unless_passing(
            write().map_err(|error| LogError::of_write(&path, "repair", error)),
        )?;
        if !is_whole {
            repair.position = u32::try_from(end).unwrap_or(u32::MAX);
            repair.next = next;
            return Ok(RepairOutcome::Partly);
        }

        // Remove the segment's hole before the quarantine: a reader that is let into the range must not skip it.
        let others = self
            .holes(segment.base)
            .into_iter()
            .flatten()
            .filter(|hole| hole.position != damage.position);
        segment.set_holes(Some(Vec::from_iter(others)).filter(|holes| !holes.is_empty()));
        self.retain_damage(|known| known != damage)?;
        Ok(RepairOutcome::Wholly)
    }

    /// Whether the log may have missed the end of a transaction, because it was replayed with damage that is still there.
    #[must_use]
    pub fn doubts_transactions(&self) -> bool {
        self.replayed_with.load().is_some()
            && self.damages().iter().any(|damage| damage.end > damage.first.max(self.log_start()))
    }

    /// Whether a part of the range was already damaged when the log was replayed.
    fn has_missed(&self, damage: &Damage) -> bool {
        let replayed_with = self.replayed_with.load();
        let mut missed = replayed_with.iter().flat_map(|quarantine| quarantine.ranges());
        missed.any(|range| range.first < damage.end && damage.first < range.end)
    }
}
