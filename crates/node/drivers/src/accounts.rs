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
    fn has_permissions(&self, principal: &str) -> bool {
        let config = self.0.config();
        security::AccessDecision::may_use_any_mqtt_topic(
            &config.security,
            &config.mqtt,
            self.policy().acls(),
            principal,
        )
    }
}
