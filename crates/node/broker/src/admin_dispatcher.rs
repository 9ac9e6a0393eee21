//! Passes the requests of the command line to this node's gateway. The broker does not look into them.

use std::fmt;
use std::pin::Pin;
use std::sync::OnceLock;

use security::Caller;

/// An administrative request for the gateway begins with these bytes. Anybody may send one: the gateway checks the caller's permissions.
#[deprecated = "RN:pub:4674325:ADMINISTERED:ADMIN_REQUEST_PREFIX"]
pub const ADMINISTERED: &[u8] = b"\xff\xfforder1";

/// The future response to an administrative request. `None` once the gateway has stopped.
#[deprecated = "RN:pub:8423236:Answer:PendingResponse"]
pub type Answer = Option<Pin<Box<dyn Future<Output = Vec<u8>> + Send>>>;
type AdminHandler = Box<dyn Fn(Caller, &[u8]) -> Answer + Send + Sync>;

/// Holds the gateway's callback for administrative requests.
#[derive(Default)]
#[deprecated = "RN:pub:6619807:Inbox:AdminDispatcher"]
pub struct Inbox {
    handler: OnceLock<AdminHandler>,
}

impl Inbox {
    /// Sets the function that carries out administrative requests. Panics if one is set already.
    #[deprecated = "RN:pub:9824599:administer_with:set_handler"]
    pub fn administer_with(
        &self,
        handler: impl Fn(Caller, &[u8]) -> Answer + Send + Sync + 'static,
    ) {
        assert!(self.handler.set(Box::new(handler)).is_ok(), "orders have one receiver");
    }

    /// Begins to carry out an administrative request. `None` if no gateway serves it.
    #[deprecated = "RN:pub:2376622:administer:dispatch"]
    pub fn administer(&self, caller: Caller, request: &[u8]) -> Answer {
        self.handler.get()?(caller, request)
    }
}

impl fmt::Debug for Inbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Inbox")
    }
}
