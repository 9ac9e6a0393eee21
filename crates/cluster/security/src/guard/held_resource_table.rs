//! The table of the transactions, group members and leases that each login holds on this node.

use std::collections::HashMap;
use std::pin::Pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::caller::Caller;

#[derive(Default)]
pub(super) struct HeldResources(pub(super) Mutex<HeldResourceTable>);

#[derive(Default)]
pub(super) struct HeldResourceTable {
    /// By principal, and by a hash of what is held.
    pub(super) by_principal: HashMap<Box<str>, HashMap<u64, HeldResource>>,
    pub(super) swept_at: Duration,
}

pub(super) struct HeldResource {
    pub(super) caller: Caller,
    pub(super) expires_at: Duration,
    pub(super) runtime: Handle,
    pub(super) release: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl std::fmt::Debug for HeldResources {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Holdings")
    }
}
