//! Passes messages from the gateways of other nodes, and requests of the command line, to this node's gateway. The broker does not look into them.

use std::fmt;
use std::pin::Pin;
use std::sync::OnceLock;

use security::Caller;

/// Such a message begins with these bytes, and no message of the quorum does.
pub const RELAYED: &[u8] = b"\xff\xffrelay1";

/// An administrative request for the gateway begins with these bytes. Anybody may send one: the gateway checks the caller's rights.
pub const ADMINISTERED: &[u8] = b"\xff\xfforder1";

/// The answer to an administrative request. `None` once the gateway has stopped.
pub type Answer = Option<Pin<Box<dyn Future<Output = Vec<u8>> + Send>>>;
type Handler = Box<dyn Fn(Caller, &[u8]) -> Answer + Send + Sync>;
type Receiver = Box<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// Holds the gateway's callbacks: one for relayed messages, and one for administrative requests.
#[derive(Default)]
pub struct Inbox {
    receiver: OnceLock<Receiver>,
    handler: OnceLock<Handler>,
}

impl Inbox {
    /// Sets the one receiver of [`RELAYED`] messages. It must not wait, and returns whether it took a message.
    pub fn deliver_to(&self, receiver: impl Fn(&[u8]) -> bool + Send + Sync + 'static) {
        assert!(
            self.receiver.set(Box::new(receiver)).is_ok(),
            "relayed messages have one receiver"
        );
    }

    /// Sets who carries out [`ADMINISTERED`] messages.
    pub fn administer_with(
        &self,
        handler: impl Fn(Caller, &[u8]) -> Answer + Send + Sync + 'static,
    ) {
        assert!(self.handler.set(Box::new(handler)).is_ok(), "orders have one receiver");
    }

    /// Begins to carry out an administrative request.
    pub fn administer(&self, caller: Caller, request: &[u8]) -> Answer {
        self.handler.get()?(caller, request)
    }

    /// Returns whether the receiver has taken the message.
    pub(crate) fn offer(&self, message: &[u8]) -> bool {
        self.receiver.get().is_some_and(|receiver| receiver(message))
    }
}

impl fmt::Debug for Inbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Inbox")
    }
}
