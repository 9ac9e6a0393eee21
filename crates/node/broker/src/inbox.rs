//! Passes the requests of the command line to this node's gateway. The broker does not look into them.

use std::fmt;
use std::pin::Pin;
use std::sync::OnceLock;

use security::Caller;

/// An administrative request for the gateway begins with these bytes. Anybody may send one: the gateway checks the caller's rights.
pub const ADMINISTERED: &[u8] = b"\xff\xfforder1";

/// The answer to an administrative request. `None` once the gateway has stopped.
pub type Answer = Option<Pin<Box<dyn Future<Output = Vec<u8>> + Send>>>;
type Handler = Box<dyn Fn(Caller, &[u8]) -> Answer + Send + Sync>;

/// Holds the gateway's callback for administrative requests.
#[derive(Default)]
pub struct Inbox {
    handler: OnceLock<Handler>,
}

impl Inbox {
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
}

impl fmt::Debug for Inbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Inbox")
    }
}
