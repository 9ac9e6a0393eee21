//! What a stream wants sent, and what it has to know of its subscribers.

use std::fmt::{Display, Write};
use std::sync::Arc;

use crate::creator::Creator;
use crate::sequence::Sequence;

/// Something for the driver to do. Outputs keep their order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Delivers a stored message.
    Message {
        /// The subject that its reader subscribes to.
        target: Arc<str>,
        /// Its sequence.
        sequence: Sequence,
        /// Its own subject.
        subject: Arc<str>,
        /// The subject for its acknowledgement.
        reply: String,
        /// Whether its size replaces its payload.
        is_headers_only: bool,
    },
    /// Sends a message without a payload.
    Status {
        /// Its subject.
        target: Arc<str>,
        /// Its reply subject, or empty.
        reply: String,
        /// Its header block.
        headers: Vec<u8>,
    },
    /// Answers a request with JSON.
    Reply(String, String),
    /// Publishes JSON on a subject, which another stream may store.
    Advisory(String, String),
    /// From now on, wakes this consumer when the subscribers of this subject change.
    Watch(Arc<str>, Arc<str>),
    /// Ends an [`Output::Watch`].
    Unwatch(Arc<str>, Arc<str>),
}

impl Output {
    /// A status without a reply subject.
    pub(crate) fn status(target: &Arc<str>, headers: Vec<u8>) -> Output {
        Output::Status {
            target: target.clone(),
            reply: String::new(),
            headers,
        }
    }
}

/// Whether a subject's subscribers can take a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// It has none.
    Absent,
    /// They have too much to read.
    Lagging,
    /// They can.
    Ready,
}

/// The subscribers of the cluster.
pub trait Audience {
    /// Those that get the answers to a pull request with this reply subject.
    fn of_inbox(&self, inbox: &str) -> Readiness;

    /// Those of exactly this subject. If `group` is not empty, only its members count.
    fn of_deliver_subject(&self, subject: &str, group: &str) -> Readiness;

    /// Whether a subscriber of exactly `target` may read a stream's messages with this subject.
    fn may_receive(&self, target: &str, stream: &str, subject: &str) -> bool;

    /// Whether the creator of a push consumer may still write its subject.
    fn may_send(&self, creator: &Creator, target: &str) -> bool;
}

/// What deliveries need of the leader's node.
pub trait Resources {
    /// Whether a message can be read without waiting for tiered storage. Otherwise the node fetches
    /// it, and wakes the consumer later.
    fn prefetch(&mut self, consumer: &Arc<str>, sequence: Sequence) -> bool;

    /// Whether the consumers of the node have used up their memory.
    fn lacks_memory(&self) -> bool;
}

/// Builds a header block with a status, such as `404 No Messages`.
pub fn status(line: impl Display, headers: &[(&str, &dyn Display)]) -> Vec<u8> {
    // The line may quote a client's text.
    let line = line.to_string().replace(char::is_control, " ");
    let mut block = format!("NATS/1.0 {line}\r\n");
    for (name, value) in headers {
        let _ = write!(block, "{name}: {value}\r\n");
    }
    block.push_str("\r\n");
    block.into_bytes()
}
