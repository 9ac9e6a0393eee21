//! Seals the active segment before it is full, so that it can be compacted.
//!
//! Compaction only works on sealed segments. Some logs have a few keys that are written again and
//! again, such as the partitions of `__consumer_offsets`. They would grow to `segment.bytes` before
//! the first superseded record is removed. So the active segment of such a log is sealed as soon as
//! that makes the log due for compaction.
//!
//! This costs nothing for an idle log: after a compaction, its active segment is empty and stays
//! so.

use crate::compact::plan::CleanableRange;
use crate::error::LogError;
use crate::log::Log;

/// Sealing a smaller active segment is not worth a compaction,
const EARLY_ROLL_BYTES_MIN: u64 = if cfg!(test) { 2000 } else { 1 << 20 };
/// unless the disk is short of space.
const LOW_SPACE_ROLL_BYTES_MIN: u64 = EARLY_ROLL_BYTES_MIN / 16;

/// If the disk is short of space, a log is compacted when more than this fraction of it is dirty,
/// even if its topic has a higher limit.
const LOW_SPACE_DIRTY_RATIO_MAX: f64 = 0.5;

impl Log {
    /// Whether only the reserve is left on the disk.
    pub(crate) fn is_low_on_disk_space(&self) -> bool {
        self.free_space
            .as_ref()
            .is_some_and(|free_space| free_space.is_full())
    }

    /// The fraction of dirty bytes above which the log is compacted: `min.cleanable.dirty.ratio`,
    /// capped while the disk is nearly full.
    pub(crate) fn dirty_ratio_min(&self) -> f64 {
        let configured = self.config.load().min_cleanable_dirty_ratio;
        if self.is_low_on_disk_space() {
            configured.min(LOW_SPACE_DIRTY_RATIO_MAX)
        } else {
            configured
        }
    }

    /// Rolls the active segment whatever its size, so that it can be compacted. Does nothing if it
    /// is empty, or if an earlier segment cannot be compacted yet.
    pub(crate) fn roll_if_cleanable(&self, cleanable: &CleanableRange) -> Result<(), LogError> {
        let mut writer = self.writer.lock();
        self.ensure_writable()?;
        if writer.active_segment.end().size > 0
            && cleanable.first_uncleanable >= writer.active_segment.base_offset
        {
            self.roll(&mut writer, self.log_end())?;
        }
        Ok(())
    }

    /// Rolls the active segment if that makes the log due for compaction, which only works on
    /// sealed segments. `cleanable` says what can be compacted now. Returns whether the segment was
    /// rolled.
    pub(crate) fn roll_if_dirty(&self, cleanable: &CleanableRange) -> Result<bool, LogError> {
        let bytes_min = if self.is_low_on_disk_space() {
            LOW_SPACE_ROLL_BYTES_MIN
        } else {
            EARLY_ROLL_BYTES_MIN
        };
        let ratio_min = self.dirty_ratio_min();
        let mut writer = self.writer.lock();
        self.ensure_writable()?;

        let active_bytes = u64::from(writer.active_segment.end().size);
        let after_roll = CleanableRange {
            dirty_bytes: cleanable.dirty_bytes + active_bytes,
            ..*cleanable
        };
        // If a sealed segment cannot be compacted yet, for example because of an open transaction,
        // nothing after it can be either. Another sealed segment would not help.
        let is_blocked = cleanable.first_uncleanable < writer.active_segment.base_offset;
        if active_bytes < bytes_min || is_blocked || !after_roll.is_due(ratio_min) {
            return Ok(false);
        }

        self.roll(&mut writer, self.log_end())?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
