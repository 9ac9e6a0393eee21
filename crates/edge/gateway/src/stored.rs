//! Records on their way from a leader to a caller.

use crate::error::Result;
use broker::queues::LeasedRecord;
use broker::{Image, PartitionImage, TopicId, TopicImage};
use records::{Record, Records};
use std::sync::Arc;
use uuid::Uuid;

use broker::budget::DeliveryReservation;
use broker::entries::Entry;
use bytes::Bytes;
use records::{Offset, Timestamp};
use serde::{Deserialize, Serialize};

/// Whether consumers may see a batch at once, or only at its delivery time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// Consumers see the batch at once.
    Immediate,
    /// The records have a header with the time of their delivery.
    Delayed,
}

/// The delivery count of a record that is read without a lease.
pub(crate) const FIRST_DELIVERY: i16 = 1;

/// A topic name and a partition number.
pub type TopicAndPartition = (Arc<str>, i32);

/// A partition of one particular topic. A topic that is created anew has another id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PartitionId {
    /// The id of the topic.
    pub topic: [u8; 16],
    /// The number of the partition.
    pub number: i32,
}

impl PartitionId {
    /// A partition of a topic.
    #[must_use]
    pub fn of(topic: &TopicImage, number: i32) -> PartitionId {
        PartitionId {
            topic: topic.id.0.into_bytes(),
            number,
        }
    }

    /// The id of its topic.
    #[must_use]
    pub fn topic_id(self) -> TopicId {
        TopicId(Uuid::from_bytes(self.topic))
    }

    /// The partition in the metadata. `None` if its topic is deleted.
    #[must_use]
    pub fn in_image(self, image: &Image) -> Option<&PartitionImage> {
        image.topic_by_id(self.topic_id())?.partition(self.number)
    }
}

/// The reply to most requests. Each request fills in the fields that apply to it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Response {
    /// The offset that was written or found.
    pub offset: i64,
    /// The messages that were read.
    pub messages: Vec<StoredRecord>,
    /// A queue that must be read first is still being opened; or a read began before the start of
    /// its log.
    pub is_early: bool,
    /// The time of a stored batch, if the leader has set it or had the batch before.
    pub timestamp: Option<i64>,
}

impl Response {
    /// Its messages, which count against the memory for deliveries.
    pub fn messages(&mut self) -> &mut [StoredRecord] {
        &mut self.messages
    }
}

impl From<Offset> for Response {
    fn from(offset: Offset) -> Response {
        Response {
            offset: offset.0,
            ..Response::default()
        }
    }
}

impl From<Vec<LeasedRecord>> for Response {
    fn from(leased: Vec<LeasedRecord>) -> Response {
        let messages = leased.into_iter().map(|message| {
            StoredRecord::new(message.partition, message.delivery_count, message.entry)
        });
        Response {
            messages: messages.collect(),
            ..Response::default()
        }
    }
}

/// A record with its partition, its offset and its delivery count.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StoredRecord {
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

impl StoredRecord {
    /// A record of a partition that is delivered for the `delivery_count`th time.
    #[must_use]
    pub fn new(partition: i32, delivery_count: i16, entry: Entry) -> StoredRecord {
        StoredRecord {
            partition,
            offset: entry.offset.0,
            timestamp: entry.timestamp.0,
            count: delivery_count,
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

/// Reserves memory for the messages of a read. Returns false if there is not enough. See
/// [`DeliveryReservation::try_attach_to`].
pub fn try_reserve_memory(
    reservation: &mut DeliveryReservation,
    messages: &mut [StoredRecord],
) -> bool {
    reservation.try_attach_to(messages, |message| &mut message.record)
}

/// Runs `read`, and reserves memory in `reservation` for the `messages` of its result. If there is
/// not enough, drops the result, waits for memory and reads again.
pub async fn read_within_budget<T, F: Future<Output = Result<T>>>(
    mut reservation: DeliveryReservation,
    messages: fn(&mut T) -> &mut [StoredRecord],
    mut read: impl FnMut() -> F,
) -> Result<T> {
    loop {
        let mut result = read().await?;
        if try_reserve_memory(&mut reservation, messages(&mut result)) {
            return Ok(result);
        }
        drop(result);
        reservation.wait_for_memory().await;
    }
}

/// Parses bytes that encode one record. Returns an empty record if they are malformed.
#[must_use]
pub fn parse_record(bytes: &[u8]) -> Record<'_> {
    Records::new(bytes, 1)
        .next()
        .and_then(|record| record.ok())
        .unwrap_or_default()
}
