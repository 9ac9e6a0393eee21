//! What a state machine may know about users.

use std::fmt::Debug;
use std::sync::Arc;

use access::Policy;

/// Gives a coordinator shard access to the ACLs and permissions of users.
pub trait Accounts: Send + Sync {
    /// The access policy in the current metadata, which has the ACLs.
    fn policy(&self) -> Arc<Policy>;

    /// Whether a principal may publish or read anything.
    fn has_permissions(&self, principal: &str) -> bool;
}

// As a supertrait, `Debug` would put the formatting of every part into the binary.
impl Debug for dyn Accounts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Accounts")
    }
}
