//! What a receiver gives to its client, and how the client names and limits a subscription.

use std::sync::Arc;

use broker::topology::Queue;
use bytes::Bytes;
use fields::{Properties, TableBuilder, Value};
use gateway::Error;
use messages::full_id_of;
use records::Timestamp;

use crate::driver::rpc::Dealt;
use crate::message::Message;
use crate::naming::REPLY_QUEUE;

/// Names a subscription within its receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Subscription(pub(super) u64);

/// How many messages a subscription gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Allowance {
    /// It has no more than so many that are not settled. Zero means any number.
    Prefetch(u32),
    /// It gets so many more.
    Credit(u32),
}

/// What happens to the subscriptions.
#[derive(Debug)]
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
    pub(super) dealt: Dealt,
    /// The topic and the partition of its record. `None` for a direct reply.
    pub(super) place: Option<(Arc<str>, i32)>,
}

impl Delivery {
    /// The message. One from a queue always has an id.
    #[must_use]
    pub fn message(&self) -> Message<'_> {
        let queue = self.queue.as_ref().map_or(REPLY_QUEUE, |it| &it.declared.name.local);
        let record = gateway::stored::parse(&self.dealt.record);
        let dealt = &self.dealt;
        let message = Message::of(&record, Timestamp(dealt.timestamp), queue);
        let Some((topic, partition)) = &self.place else { return message };
        let message = message
            .named(|| full_id_of(&record, (topic, *partition), dealt.offset, dealt.timestamp));

        match self.queue.as_ref().filter(|it| it.rules.is_stream()) {
            Some(queue) => with_offset(
                &message,
                dealt.offset,
                (*partition > 0 || !queue.owns_topic).then_some(*partition),
            ),
            None => message,
        }
    }

    /// The bytes in which the body of the message lies.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.dealt.record
    }

    /// The deliveries before this one that count.
    #[must_use]
    pub fn failures(&self) -> u32 {
        self.dealt.failures.unsigned_abs().into()
    }

    /// Whether no consumer has had it before, not even one that gave it back unseen.
    #[must_use]
    pub fn is_first(&self) -> bool {
        self.dealt.is_first && !self.is_redelivered()
    }

    /// Whether a client may have seen it before.
    #[must_use]
    pub fn is_redelivered(&self) -> bool {
        self.dealt.failures > 0 || self.dealt.is_inherited
    }
}

/// Tells a consumer of a stream queue where the message is. A topic that was made for the queue usually has only one partition.
fn with_offset<'a>(message: &Message<'a>, offset: i64, partition: Option<i32>) -> Message<'a> {
    const OFFSET: &[u8] = b"x-stream-offset";
    const PARTITION: &[u8] = b"x-stream-partition";

    let properties = message.parsed();
    let given = properties.headers.into_iter().flatten();
    let mut headers: TableBuilder =
        given.filter(|it| ![OFFSET, PARTITION].contains(&it.0)).collect();
    headers.put(OFFSET, Value::long(offset));
    if let Some(partition) = partition {
        headers.put(PARTITION, Value::long(partition.into()));
    }

    let properties = Properties { headers: Some(headers.table()), ..properties }.encode();
    Message { properties: properties.into(), ..*message }
}
