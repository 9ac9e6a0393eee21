//! The key that orders the timers of a log.

use records::{Cursor, Offset, Timestamp};

/// Timers fire in the order of their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FiringKey {
    /// When the timer fires.
    pub due_time: Timestamp,
    /// The offset at which it was first stored.
    pub original_offset: Offset,
}

impl FiringKey {
    pub(super) const MAX: FiringKey = FiringKey {
        due_time: Timestamp(i64::MAX),
        original_offset: Offset::MAX,
    };

    pub(super) fn decode(reader: &mut Cursor<'_>) -> Option<FiringKey> {
        Some(FiringKey {
            due_time: Timestamp(reader.i64()?),
            original_offset: Offset(reader.i64()?),
        })
    }
}
