//! The strings with which a client refers to a message later. Each contains the message's partition and offset.
//!
//! The leader checks a handle against its queue or against the stored record, so a forged one changes nothing.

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
    /// Identifies the owner of the lease. It is a new random number for each answer.
    pub token: i64,
    /// The delivery count if a push consumer has the message, else 0.
    pub pushes: i16,
    /// Set if a lite consumer has the message.
    pub lite_topic: Option<String>,
}

impl Receipt {
    /// Parses a receipt handle. The name of a lite topic may follow it, after a slash.
    pub(crate) fn parse(text: &str) -> Result<Receipt> {
        let (text, lite_topic) = text.split_once('/').map_or((text, None), |it| (it.0, Some(it.1)));
        lite_topic.map(check_lite_topic).transpose()?;
        let receipt = split(text).and_then(|(partition, offset, token, pushes)| {
            Some(Receipt {
                partition,
                offset,
                token: token.parse().ok()?,
                pushes: pushes.parse().ok()?,
                lite_topic: lite_topic.map(str::to_owned),
            })
        });
        receipt.ok_or_else(|| Code::BadReceipt.because("the receipt handle is malformed"))
    }

    /// The name of the queue that has the lease.
    pub(crate) fn queue(&self, group: &Arc<str>) -> Arc<str> {
        self.lite_topic.as_ref().map_or_else(|| group.clone(), |key| keyed::name(group, key))
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}-{}", self.partition, self.offset, self.token, self.pushes)?;
        self.lite_topic.iter().try_for_each(|name| write!(f, "/{name}"))
    }
}

/// Names a hidden message: a transaction id, or a recall handle.
#[derive(Debug)]
pub(crate) struct HiddenHandle<'a> {
    pub partition: i32,
    pub offset: i64,
    /// When a delayed message is due; 0 for a transaction.
    pub due: i64,
    pub message_id: &'a str,
}

impl HiddenHandle<'_> {
    pub(crate) fn parse(text: &str) -> Option<HiddenHandle<'_>> {
        let (partition, offset, due, message_id) = split(text)?;
        Some(HiddenHandle { partition, offset, due: due.parse().ok()?, message_id })
    }
}

impl fmt::Display for HiddenHandle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}-{}", self.partition, self.offset, self.due, self.message_id)
    }
}

/// Splits a handle into its partition, its offset and two more parts. The last may contain dashes.
fn split(text: &str) -> Option<(i32, i64, &str, &str)> {
    let mut parts = text.splitn(4, '-');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?, parts.next()?, parts.next()?))
}
