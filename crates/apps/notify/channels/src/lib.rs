//! The channels of notices: reads their file, and makes one attempt to deliver a notice by webhook,
//! mail or WeChat.
//!
//! Only the file names the servers that a channel connects to. Nothing in a notice or in an answer
//! does.
//!
//! Deliberately absent: queues, the timing of retries, and the state of a delivery. The caller also
//! enforces [`Channel::concurrency`].

mod channel;
mod file;
mod limits;
mod mail;
#[cfg(test)]
mod mock;
mod notice;
mod outcome;
mod profile;
mod table;
mod webhook;
mod wechat;

pub use channel::{Channel, ChannelKind};
pub use file::Channels;
pub use mail::check_address;
pub use notice::Notice;
pub use outcome::{AttemptOutcome, Verdict};
