//! Passes messages from the gateways of other nodes to this one. The broker does not look into them.

use std::fmt;
use std::sync::OnceLock;

/// Such a message begins with these bytes, and no message of the quorum does.
pub const RELAYED: &[u8] = b"\xff\xffrelay1";

type Receiver = Box<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// Where such messages go.
#[derive(Default)]
pub struct Inbox(OnceLock<Receiver>);

impl Inbox {
    /// Sets the one receiver of [`RELAYED`] messages. It must not wait, and returns whether it took a message.
    pub fn deliver_to(&self, receiver: impl Fn(&[u8]) -> bool + Send + Sync + 'static) {
        assert!(self.0.set(Box::new(receiver)).is_ok(), "relayed messages have one receiver");
    }

    /// Returns whether the receiver has taken the message.
    pub(crate) fn offer(&self, message: &[u8]) -> bool {
        self.0.get().is_some_and(|receiver| receiver(message))
    }
}

impl fmt::Debug for Inbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Inbox")
    }
}
