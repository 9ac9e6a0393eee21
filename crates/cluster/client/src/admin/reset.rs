//! Works out where a reset moves a group's offset. It does no I/O.

use std::ops::RangeInclusive;

/// Where a reset moves a group's offset in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResetTarget {
    /// To the log start offset.
    Start,
    /// To the log end offset.
    End,
    /// To this offset.
    Offset(i64),
    /// To the first record at or after a time, whose offset the caller has looked up. Without such
    /// a record, to the end.
    FirstAtTime(Option<i64>),
    /// Forward or back by this many offsets.
    Shift(i64),
}

/// The result of a reset in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannedOffset {
    /// The offset that the target names.
    pub requested: i64,
    /// The nearest offset within the log.
    pub offset: i64,
}

impl ResetTarget {
    /// Plans the reset of a partition in which the group has the offset `committed`. `log` reaches
    /// from its log start offset to its end. `None` for a shift without an offset to start from.
    #[must_use]
    pub fn plan(self, committed: Option<i64>, log: RangeInclusive<i64>) -> Option<PlannedOffset> {
        let (start, end) = log.into_inner();
        let requested = match self {
            ResetTarget::Start => start,
            ResetTarget::End => end,
            ResetTarget::Offset(offset) => offset,
            ResetTarget::FirstAtTime(offset) => offset.unwrap_or(end),
            ResetTarget::Shift(distance) => committed?.saturating_add(distance),
        };
        // The bounds come from two requests, so a trim in between can put the start after the end.
        let offset = requested.min(end).max(start);
        Some(PlannedOffset { requested, offset })
    }
}

#[cfg(test)]
mod tests {
    use super::ResetTarget::{End, FirstAtTime, Offset, Shift, Start};

    #[test]
    fn a_reset_stays_within_the_log() {
        for (target, committed, expected) in [
            (Start, None, Some(10)),
            (End, Some(12), Some(20)),
            (Offset(3), None, Some(10)),
            (FirstAtTime(Some(15)), None, Some(15)),
            (FirstAtTime(None), None, Some(20)),
            (Shift(-1), Some(12), Some(11)),
            (Shift(i64::MAX), Some(12), Some(20)),
            (Shift(1), None, None),
        ] {
            let planned = target.plan(committed, 10..=20);
            assert_eq!(
                planned.map(|planned| planned.offset),
                expected,
                "{target:?}"
            );
        }
    }
}
