//! Passes the requests of the command line to this node's gateway. The broker does not look into
//! them.

use std::fmt;
use std::pin::Pin;
use std::sync::OnceLock;

use security::Caller;

/// An administrative request for the gateway begins with these bytes. Anybody may send one: the
/// gateway checks the caller's permissions.
pub const ADMIN_REQUEST_PREFIX: &[u8] = b"\xff\xfforder1";

/// The future response to an administrative request. `None` once the gateway has stopped.
pub type PendingResponse = Option<Pin<Box<dyn Future<Output = Vec<u8>> + Send>>>;
type AdminHandler = Box<dyn Fn(Caller, &[u8]) -> PendingResponse + Send + Sync>;

/// Holds the gateway's callback for administrative requests.
#[derive(Default)]
pub struct AdminDispatcher {
    handler: OnceLock<AdminHandler>,
}

impl AdminDispatcher {
    /// Sets the function that carries out administrative requests. Panics if one is set already.
    pub fn set_handler(
        &self,
        handler: impl Fn(Caller, &[u8]) -> PendingResponse + Send + Sync + 'static,
    ) {
        assert!(
            self.handler.set(Box::new(handler)).is_ok(),
            "orders have one receiver"
        );
    }

    /// Begins to carry out an administrative request. `None` if no gateway serves it.
    pub fn dispatch(&self, caller: Caller, request: &[u8]) -> PendingResponse {
        self.handler.get()?(caller, request)
    }
}

impl fmt::Debug for AdminDispatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Inbox")
    }
}
