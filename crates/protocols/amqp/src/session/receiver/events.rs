//! What a receiver gives to its client, and how the client names and limits a subscription.

use std::sync::Arc;

use broker::topology::Queue;
use bytes::Bytes;
use fields::{Properties, TableBuilder, Value};
use gateway::Error;
use messages::full_message_id;
use records::Timestamp;

use crate::driver::rpc::DispatchedRecord;
use crate::message::Message;
use crate::naming::DIRECT_REPLY_QUEUE;

/// Names a subscription within its receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SubscriptionId(pub(super) u64);

/// How many messages a subscription gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlowControl {
    /// The subscription has at most so many unsettled messages. Zero means any number.
    Prefetch(u32),
    /// The subscription gets so many more messages.
    Credit(u32),
}

/// What happens to the subscriptions.
#[derive(Debug)]
pub enum ReceiverEvent {
    /// A message.
    Delivery(Delivery),
    /// A subscription has ended by itself. [`Kind::NotFound`] says that its queue was deleted.
    Ended(SubscriptionId, Error),
    /// A subscription has got all that there was when it was drained. Its credit is gone.
    Drained(SubscriptionId),
}

/// A message for a client.
#[derive(Debug)]
pub struct Delivery {
    /// Its subscription.
    pub subscription: SubscriptionId,
    /// Counts the deliveries of the receiver, from 1.
    pub tag: u64,
    /// `None` for a direct reply.
    pub queue: Option<Arc<Queue>>,
    pub(super) dispatched: DispatchedRecord,
    /// The topic and the partition of its record. `None` for a direct reply.
    pub(super) topic_partition: Option<(Arc<str>, i32)>,
}

impl Delivery {
    /// Decodes the delivered message. A message from a queue always gets an id, and one from a
    /// stream queue also its offset.
    #[must_use]
    pub fn message(&self) -> Message<'_> {
        let queue = self
            .queue
            .as_ref()
            .map_or(DIRECT_REPLY_QUEUE, |queue| &queue.declaration.name.local);
        let record = gateway::stored::parse_record(&self.dispatched.record);
        let dispatched = &self.dispatched;
        let message = Message::from_record(&record, Timestamp(dispatched.timestamp), queue);
        let Some((topic, partition)) = &self.topic_partition else {
            return message;
        };
        let message = message.with_default_id(|| {
            full_message_id(
                &record,
                (topic, *partition),
                dispatched.offset,
                dispatched.timestamp,
            )
        });

        match self
            .queue
            .as_ref()
            .filter(|queue| queue.arguments.is_stream())
        {
            Some(queue) => {
                let shows_partition = *partition > 0 || !queue.owns_topic;
                with_stream_offset(
                    &message,
                    dispatched.offset,
                    shows_partition.then_some(*partition),
                )
            }
            None => message,
        }
    }

    /// The encoded record, of which the message's body is a slice.
    #[must_use]
    pub fn record_bytes(&self) -> &Bytes {
        &self.dispatched.record
    }

    /// How many earlier deliveries of the message have failed.
    #[must_use]
    pub fn failed_deliveries(&self) -> u32 {
        self.dispatched.failed_deliveries.unsigned_abs().into()
    }

    /// Whether no consumer has had it before, not even one that gave it back unseen.
    #[must_use]
    pub fn is_first_acquirer(&self) -> bool {
        self.dispatched.is_first_delivery && !self.is_redelivered()
    }

    /// Whether a client may have seen it before.
    #[must_use]
    pub fn is_redelivered(&self) -> bool {
        self.dispatched.failed_deliveries > 0 || self.dispatched.is_from_earlier_leader
    }
}

/// Adds the headers that tell a consumer of a stream queue the message's offset and, if given, its
/// partition. They replace any that the publisher has set.
fn with_stream_offset<'a>(
    message: &Message<'a>,
    offset: i64,
    partition: Option<i32>,
) -> Message<'a> {
    const OFFSET: &[u8] = b"x-stream-offset";
    const PARTITION: &[u8] = b"x-stream-partition";

    let properties = message.parsed_properties();
    let old_headers = properties.headers.into_iter().flatten();
    let mut headers: TableBuilder = old_headers
        .filter(|(name, _)| ![OFFSET, PARTITION].contains(name))
        .collect();
    headers.put(OFFSET, Value::long(offset));
    if let Some(partition) = partition {
        headers.put(PARTITION, Value::long(partition.into()));
    }

    let properties = Properties {
        headers: Some(headers.table()),
        ..properties
    }
    .encode();
    Message {
        properties: properties.into(),
        ..*message
    }
}
