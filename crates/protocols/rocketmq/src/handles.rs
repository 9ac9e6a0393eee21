//! The strings with which a client refers to a message later. Each contains the message's partition
//! and offset.
//!
//! The leader checks a handle against its queue or against the stored record, so a forged one
//! changes nothing.

use std::fmt;
use std::sync::Arc;

use broker::queues::keyed;

use crate::message::check_lite_topic;
use crate::status::{Code, Result};

/// Names one lease of a message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Receipt {
    pub partition: i32,
    pub offset: i64,
    /// Identifies the owner of the lease. It is a new random number for each response.
    pub token: i64,
    /// The delivery count if a push consumer has the message, else 0.
    pub push_deliveries: i16,
    /// Set if a lite consumer has the message.
    pub lite_topic: Option<String>,
}

impl Receipt {
    /// Parses a receipt handle, which a consumer presents to acknowledge a message. The name of a
    /// lite topic (a record key) may follow it, after a slash.
    pub(crate) fn parse(text: &str) -> Result<Receipt> {
        let (text, lite_topic) = match text.split_once('/') {
            Some((handle, lite_topic)) => (handle, Some(lite_topic)),
            None => (text, None),
        };
        lite_topic.map(check_lite_topic).transpose()?;
        let receipt = split_handle(text).and_then(|(partition, offset, token, push_deliveries)| {
            Some(Receipt {
                partition,
                offset,
                token: token.parse().ok()?,
                push_deliveries: push_deliveries.parse().ok()?,
                lite_topic: lite_topic.map(str::to_owned),
            })
        });
        receipt.ok_or_else(|| Code::BadReceipt.with_message("the receipt handle is malformed"))
    }

    /// The name of the queue that has the lease.
    pub(crate) fn queue_name(&self, group: &Arc<str>) -> Arc<str> {
        self.lite_topic
            .as_ref()
            .map_or_else(|| group.clone(), |key| keyed::queue_name(group, key))
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}-{}-{}-{}",
            self.partition, self.offset, self.token, self.push_deliveries
        )?;
        self.lite_topic
            .iter()
            .try_for_each(|name| write!(f, "/{name}"))
    }
}

/// Names a message that consumers cannot see yet: as a transaction id, or as the recall handle of a
/// delayed message.
#[derive(Debug)]
pub(crate) struct PendingMessageHandle<'a> {
    pub partition: i32,
    pub offset: i64,
    /// When a delayed message is due; 0 for a transaction.
    pub deliver_at_ms: i64,
    pub message_id: &'a str,
}

impl PendingMessageHandle<'_> {
    pub(crate) fn parse(text: &str) -> Option<PendingMessageHandle<'_>> {
        let (partition, offset, deliver_at_ms, message_id) = split_handle(text)?;
        Some(PendingMessageHandle {
            partition,
            offset,
            deliver_at_ms: deliver_at_ms.parse().ok()?,
            message_id,
        })
    }
}

impl fmt::Display for PendingMessageHandle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}-{}-{}-{}",
            self.partition, self.offset, self.deliver_at_ms, self.message_id
        )
    }
}

/// Splits a handle into its partition, its offset and two more parts. The last may contain dashes.
fn split_handle(text: &str) -> Option<(i32, i64, &str, &str)> {
    let mut parts = text.splitn(4, '-');
    Some((
        parts.next()?.parse().ok()?,
        parts.next()?.parse().ok()?,
        parts.next()?,
        parts.next()?,
    ))
}
