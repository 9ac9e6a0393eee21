//! One record on its way from a leader to a caller.

use crate::error::Result;
use std::sync::Arc;

use broker::budget::Room;
use broker::entries::Entry;
use bytes::Bytes;
use records::{Offset, Timestamp};
use serde::{Deserialize, Serialize};

/// A topic and a partition.
pub type Place = (Arc<str>, i32);

/// A record with its place and its delivery count.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Stored {
    /// Its partition.
    pub partition: i32,
    /// Its offset.
    pub offset: i64,
    /// Its timestamp.
    pub timestamp: i64,
    /// How often it was delivered, including this time.
    pub count: i16,
    /// The record as its batch encodes it.
    pub record: Bytes,
}

impl Stored {
    pub(crate) fn new(partition: i32, count: i16, entry: Entry) -> Stored {
        Stored {
            partition,
            offset: entry.offset.0,
            timestamp: entry.timestamp.0,
            count,
            record: entry.bytes,
        }
    }

    /// The record without its partition.
    #[must_use]
    pub fn entry(&self) -> Entry {
        Entry {
            offset: Offset(self.offset),
            timestamp: Timestamp(self.timestamp),
            bytes: self.record.clone(),
        }
    }
}

/// [`Room::keep`] for the messages of a read.
pub(crate) fn keep(room: &mut Room, messages: &mut [Stored]) -> bool {
    room.keep(messages, |it| &mut it.record)
}

/// Reads for a consumer, again if the node had no room for the messages.
pub(crate) async fn within<T, F: Future<Output = Result<T>>>(
    mut room: Room,
    messages: fn(&mut T) -> &mut [Stored],
    mut read: impl FnMut() -> F,
) -> Result<T> {
    loop {
        let mut found = read().await?;
        if keep(&mut room, messages(&mut found)) {
            return Ok(found);
        }
        drop(found);
        room.turn().await;
    }
}
