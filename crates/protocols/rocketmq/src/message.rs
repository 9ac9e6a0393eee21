//! A message as a record: the body is the value, the message group or the lite topic is the key, and all else is in
//! headers.

mod incoming;
mod outgoing;
#[cfg(test)]
mod tests;

pub(crate) use self::incoming::{Kind, check_lite_topic, to_batch};
pub(crate) use self::outgoing::to_message;

/// The values of `body_encoding`.
const IDENTITY: i32 = 1;
const GZIP: i32 = 2;

/// Whether a header belongs to the broker and is no property.
pub(crate) fn is_reserved(name: &str) -> bool {
    name.starts_with("rocketmq.") || name.starts_with("walser-")
}
