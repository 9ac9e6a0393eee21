//! Seals the active segment before it is full, so that it can be compacted.
//!
//! Compaction only works on sealed segments. Some logs have a few keys that are written again and
//! again, such as the partitions of `__consumer_offsets`. They would grow to `segment.bytes` before
//! the first superseded record is removed. So the active segment of such a log is sealed as soon as
//! that makes the log due for compaction.
//!
//! This costs nothing for an idle log: after a compaction, its active segment is empty and stays
//! so.

use crate::compact::plan::Cleanable;
use crate::error::LogError;
use crate::log::Log;

/// Sealing a smaller active segment is not worth a compaction,
const SEALED_BYTES_MIN: u64 = if cfg!(test) { 2000 } else { 1 << 20 };
/// unless the disk is short of space.
const SEALED_BYTES_MIN_WHEN_SHORT: u64 = SEALED_BYTES_MIN / 16;

/// If the disk is short of space, a log is compacted when more than this fraction of it is dirty, even if its topic has a higher limit.
const DIRTY_RATIO_MAX_WHEN_SHORT: f64 = 0.5;

impl Log {
    /// Whether only the reserve is left on the disk.
    pub(crate) fn is_short_of_room(&self) -> bool {
        self.room.as_ref().is_some_and(|room| room.is_full())
    }

    /// The fraction of dirty bytes above which the log is compacted.
    pub(crate) fn dirty_ratio_min(&self) -> f64 {
        let configured = self.config.load().min_cleanable_dirty_ratio;
        if self.is_short_of_room() {
            configured.min(DIRTY_RATIO_MAX_WHEN_SHORT)
        } else {
            configured
        }
    }

    /// Seals the active segment whatever its size, unless it is empty or an earlier segment cannot be compacted yet.
    pub(crate) fn seal_if_cleanable(&self, plan: &Cleanable) -> Result<(), LogError> {
        let mut writer = self.writer.lock();
        self.check_open()?;
        if writer.active.extent().size > 0 && plan.first_uncleanable >= writer.active.base {
            self.roll(&mut writer, self.log_end())?;
        }
        Ok(())
    }

    /// Seals the active segment if that makes the log due for compaction. `plan` says what can be
    /// compacted now. Returns whether the segment was sealed.
    pub(crate) fn seal_if_dirty(&self, plan: &Cleanable) -> Result<bool, LogError> {
        let bytes_min =
            if self.is_short_of_room() { SEALED_BYTES_MIN_WHEN_SHORT } else { SEALED_BYTES_MIN };
        let ratio_min = self.dirty_ratio_min();
        let mut writer = self.writer.lock();
        self.check_open()?;

        let active_bytes = u64::from(writer.active.extent().size);
        let sealed = Cleanable { dirty_bytes: plan.dirty_bytes + active_bytes, ..*plan };
        // If a sealed segment cannot be compacted yet, for example because of an open transaction,
        // nothing after it can be either. Another sealed segment would not help.
        let is_held_up = plan.first_uncleanable < writer.active.base;
        if active_bytes < bytes_min || is_held_up || !sealed.is_due(ratio_min) {
            return Ok(false);
        }

        self.roll(&mut writer, self.log_end())?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
