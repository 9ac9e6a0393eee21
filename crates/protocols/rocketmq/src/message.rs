//! A message as a record: the body is the value, the message group or the lite topic is the key,
//! and all else is in headers.

pub(crate) mod encoding;
mod incoming;
mod outgoing;
#[cfg(test)]
mod tests;

pub(crate) use self::incoming::{MessageKind, check_lite_topic, to_batch};
pub(crate) use self::outgoing::{MessageGroupKeys, to_message};
