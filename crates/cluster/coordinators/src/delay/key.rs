//! The key that orders the timers of a log.

use records::{Offset, Timestamp};

use crate::schema::cursor::{Malformed, Reader};

/// Timers fire in the order of their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[deprecated = "RN:pub:5603918:Key:FiringKey"]
pub struct Key {
    /// When the timer fires.
    #[deprecated = "RN:pub:5039911:due:due_time"]
    pub due: Timestamp,
    /// The offset at which it was first stored.
    #[deprecated = "RN:pub:3658690:origin:original_offset"]
    pub origin: Offset,
}

impl Key {
    pub(super) const MAX: Key = Key { due: Timestamp(i64::MAX), origin: Offset::MAX };

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Key, Malformed> {
        Ok(Key { due: Timestamp(reader.i64()?), origin: Offset(reader.i64()?) })
    }
}
