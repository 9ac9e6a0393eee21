//! How far a partition has been exported.

use std::fmt::{self, Display};

use uuid::Uuid;

/// The offset at which the export of a partition continues, and the data that detects a truncation
/// of its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(crate) next_offset: i64,
    /// The leader epoch of the offset before `next_offset`, or a later one. It shows whether the
    /// log was truncated and has grown again.
    pub(crate) leader_epoch: Option<i32>,
    /// The offset and the checksum of the last exported record. They reveal a truncation within one
    /// epoch.
    pub(crate) last_record: Option<(i64, u32)>,
    /// No record below `next_offset` had a later timestamp. Finding one there reveals a truncation,
    /// even if `last_record` is gone.
    pub(crate) max_timestamp_ms: i64,
    /// Nil if the broker has no topic ids.
    pub(crate) topic_id: Uuid,
}

impl Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}.{}.{}",
            self.next_offset,
            self.truncation_check(),
            self.topic_id.simple()
        )
    }
}

impl Cursor {
    /// A cursor that no record has moved yet.
    pub(crate) fn new(next_offset: i64, max_timestamp_ms: i64, topic_id: Uuid) -> Cursor {
        Cursor {
            next_offset,
            leader_epoch: None,
            last_record: None,
            max_timestamp_ms,
            topic_id,
        }
    }

    /// The fields that detect a truncation, as text: `EPOCH_NEWEST`, or
    /// `EPOCH_NEWEST_OFFSET_CHECKSUM`.
    pub(crate) fn truncation_check(&self) -> String {
        let last = self
            .last_record
            .map(|(offset, checksum)| format!("_{offset}_{checksum:08x}"));
        format!(
            "{}_{}{}",
            self.leader_epoch.unwrap_or(-1),
            self.max_timestamp_ms,
            last.unwrap_or_default()
        )
    }

    /// Parses a cursor from its three parts in a file name or a Parquet footer. `truncation_check`
    /// is `EPOCH_MAXTIMESTAMP`, optionally followed by `_OFFSET_CHECKSUM` of the last exported
    /// record.
    pub(crate) fn parse(
        next_offset: &str,
        truncation_check: &str,
        topic_id: &str,
    ) -> Option<Cursor> {
        let (epoch, max_timestamp, last_record) =
            match truncation_check.split('_').collect::<Vec<_>>()[..] {
                [epoch, max_timestamp] => (epoch, max_timestamp, None),
                [epoch, max_timestamp, offset, checksum] => (
                    epoch,
                    max_timestamp,
                    Some((
                        offset.parse().ok()?,
                        u32::from_str_radix(checksum, 16).ok()?,
                    )),
                ),
                _ => return None,
            };
        Some(Cursor {
            last_record,
            max_timestamp_ms: max_timestamp
                .parse()
                .ok()
                .filter(|timestamp_ms| *timestamp_ms >= 0)?,
            next_offset: next_offset.parse().ok().filter(|offset| *offset >= 0)?,
            leader_epoch: Some(epoch.parse().ok()?).filter(|epoch| *epoch >= 0),
            topic_id: topic_id.parse().ok()?,
        })
    }
}
