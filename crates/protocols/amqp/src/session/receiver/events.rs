//! What a receiver gives to its client, and how the client names and limits a subscription.

use std::sync::Arc;

use broker::topology::Queue;
use bytes::Bytes;
use fields::{Properties, TableBuilder, Value};
use gateway::Error;
use messages::full_id_of;
use records::Timestamp;

use crate::driver::rpc::DispatchedRecord;
use crate::message::Message;
use crate::naming::REPLY_QUEUE;

/// Names a subscription within its receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[deprecated = "RN:pub:3380295:Subscription:SubscriptionId"]
pub struct Subscription(pub(super) u64);

/// How many messages a subscription gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated = "RN:pub:8004567:Allowance:FlowControl"]
pub enum Allowance {
    /// The subscription has at most so many unsettled messages. Zero means any number.
    Prefetch(u32),
    /// The subscription gets so many more messages.
    Credit(u32),
}

/// What happens to the subscriptions.
#[derive(Debug)]
#[deprecated = "RN:pub:3801740:Event:ReceiverEvent"]
pub enum Event {
    /// A message.
    Delivery(Delivery),
    /// A subscription has ended by itself. [`Kind::NotFound`] says that its queue was deleted.
    Ended(Subscription, Error),
    /// A subscription has got all that there was when it was drained. Its credit is gone.
    Drained(Subscription),
}

/// A message for a client.
#[derive(Debug)]
pub struct Delivery {
    /// Its subscription.
    pub subscription: Subscription,
    /// Counts the deliveries of the receiver, from 1.
    pub tag: u64,
    /// `None` for a direct reply.
    pub queue: Option<Arc<Queue>>,
    pub(super) dispatched: DispatchedRecord,
    /// The topic and the partition of its record. `None` for a direct reply.
    pub(super) topic_partition: Option<(Arc<str>, i32)>,
}

impl Delivery {
    /// Decodes the delivered message. A message from a queue always gets an id, and one from a stream queue also its offset.
    #[must_use]
    pub fn message(&self) -> Message<'_> {
        let queue = self.queue.as_ref().map_or(REPLY_QUEUE, |queue| &queue.declared.name.local);
        let record = gateway::stored::parse(&self.dispatched.record);
        let dispatched = &self.dispatched;
        let message = Message::from_record(&record, Timestamp(dispatched.timestamp), queue);
        let Some((topic, partition)) = &self.topic_partition else { return message };
        let message = message.with_default_id(|| {
            full_id_of(&record, (topic, *partition), dispatched.offset, dispatched.timestamp)
        });

        match self.queue.as_ref().filter(|queue| queue.rules.is_stream()) {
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
    #[deprecated = "RN:pub:290253:bytes:record_bytes"]
    pub fn bytes(&self) -> &Bytes {
        &self.dispatched.record
    }

    /// How many earlier deliveries of the message have failed.
    #[must_use]
    #[deprecated = "RN:pub:358033:failures:failed_deliveries"]
    pub fn failures(&self) -> u32 {
        self.dispatched.failures.unsigned_abs().into()
    }

    /// Whether no consumer has had it before, not even one that gave it back unseen.
    #[must_use]
    #[deprecated = "RN:pub:7406698:is_first:is_first_acquirer"]
    pub fn is_first(&self) -> bool {
        self.dispatched.is_first && !self.is_redelivered()
    }

    /// Whether a client may have seen it before.
    #[must_use]
    pub fn is_redelivered(&self) -> bool {
        self.dispatched.failures > 0 || self.dispatched.is_inherited
    }
}

/// Adds the headers that tell a consumer of a stream queue the message's offset and, if given, its partition. They replace any that the publisher has set.
fn with_stream_offset<'a>(
    message: &Message<'a>,
    offset: i64,
    partition: Option<i32>,
) -> Message<'a> {
    const OFFSET: &[u8] = b"x-stream-offset";
    const PARTITION: &[u8] = b"x-stream-partition";

    let properties = message.parsed();
    let old_headers = properties.headers.into_iter().flatten();
    let mut headers: TableBuilder =
        old_headers.filter(|(name, _)| ![OFFSET, PARTITION].contains(name)).collect();
    headers.put(OFFSET, Value::long(offset));
    if let Some(partition) = partition {
        headers.put(PARTITION, Value::long(partition.into()));
    }

    let properties = Properties { headers: Some(headers.table()), ..properties }.encode();
    Message { properties: properties.into(), ..*message }
}
