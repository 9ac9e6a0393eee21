//! How far a partition has been exported.

use std::fmt::{self, Display};

use uuid::Uuid;

/// Where a partition continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(crate) next: i64,
    /// The leader epoch of the offset before `next`, or a later one. It shows whether the log was truncated and has grown again.
    pub(crate) epoch: Option<i32>,
    /// The offset and the checksum of the last exported record. They reveal a truncation within one epoch.
    pub(crate) last: Option<(i64, u32)>,
    /// No record below `next` had a later timestamp. Finding one there reveals a truncation, even if the `last` record is gone.
    pub(crate) newest_ms: i64,
    /// Nil if the broker has no topic ids.
    pub(crate) topic: Uuid,
}

impl Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.next, self.check(), self.topic.simple())
    }
}

impl Cursor {
    /// A cursor that no record has moved yet.
    pub(crate) fn at(next: i64, newest_ms: i64, topic: Uuid) -> Cursor {
        Cursor { next, epoch: None, last: None, newest_ms, topic }
    }

    /// The fields that detect a truncation, as text: `EPOCH_NEWEST`, or `EPOCH_NEWEST_OFFSET_CHECKSUM`.
    pub(crate) fn check(&self) -> String {
        let last = self.last.map(|(offset, sum)| format!("_{offset}_{sum:08x}"));
        format!("{}_{}{}", self.epoch.unwrap_or(-1), self.newest_ms, last.unwrap_or_default())
    }

    /// Parses the three parts of a cursor's text. The middle one has the form of [`Cursor::check`].
    pub(crate) fn parse(next: &str, check: &str, topic: &str) -> Option<Cursor> {
        let (epoch, newest, last) = match check.split('_').collect::<Vec<_>>()[..] {
            [epoch, newest] => (epoch, newest, None),
            [epoch, newest, offset, sum] => {
                (epoch, newest, Some((offset.parse().ok()?, u32::from_str_radix(sum, 16).ok()?)))
            }
            _ => return None,
        };
        Some(Cursor {
            last,
            newest_ms: newest.parse().ok().filter(|it| *it >= 0)?,
            next: next.parse().ok().filter(|it| *it >= 0)?,
            epoch: Some(epoch.parse().ok()?).filter(|it| *it >= 0),
            topic: topic.parse().ok()?,
        })
    }
}
