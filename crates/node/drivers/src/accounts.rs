//! Tells the state machines about the users of the cluster.

use std::sync::Arc;

use coordinators::accounts::Accounts;
use replicas::Node;

/// The users in a node's metadata.
#[derive(Debug)]
pub struct NodeAccounts(pub Arc<Node>);

impl Accounts for NodeAccounts {
    fn policy(&self) -> Arc<access::Policy> {
        self.0.image().policy().clone()
    }

    /// Whether the ACLs let a principal publish to or read at least one MQTT topic.
    fn has_rights(&self, principal: &str) -> bool {
        let config = self.0.config();
        security::Decision::may_use_names(
            &config.security,
            &config.mqtt,
            self.policy().acls(),
            principal,
        )
    }
}
