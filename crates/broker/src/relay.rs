//! Lets a front end exchange messages with its peers on other nodes. The broker does not look into them.

use std::fmt;
use std::sync::{Arc, OnceLock};

use metadata::NodeId;

use crate::broker::Broker;

/// Such a message begins with these bytes, and no message of the quorum does.
pub const RELAYED: &[u8] = b"\xff\xffrelay1";

type Receiver = Box<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// Where such messages go.
#[derive(Clone, Default)]
pub(crate) struct Inbox(Arc<OnceLock<Receiver>>);

impl Inbox {
    /// Returns whether the front end has taken the message.
    pub(crate) fn offer(&self, message: &[u8]) -> bool {
        self.0.get().is_some_and(|receiver| receiver(message))
    }
}

impl fmt::Debug for Inbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Inbox")
    }
}

impl Broker {
    /// Sets the one receiver of [`RELAYED`] messages. It must not wait, and returns whether it took a message.
    pub fn relay_to(&self, receiver: impl Fn(&[u8]) -> bool + Send + Sync + 'static) {
        assert!(self.inbox.0.set(Box::new(receiver)).is_ok(), "relayed messages have one receiver");
    }

    /// Where a node listens for other nodes.
    #[must_use]
    pub fn address_of(&self, node: NodeId) -> Option<String> {
        let image = self.image();
        let endpoints = &image.broker(node)?.endpoints;
        let named = endpoints.iter().find(|it| it.name == self.config_at_start.node_listener);
        named.or(endpoints.first()).map(crate::starting::address)
    }
}
