//! Ends a node's key with its membership: each node records its own key in the metadata, and the
//! quorum's leader revokes the keys of the nodes that have left.

use std::sync::Arc;

use access::PolicyChange;
use metadata::NodeId;
use security::SecurityGuard;
use security::limits::RELOAD_EVERY;
use serde::{Deserialize, Serialize};

use crate::policy::Accounts;

/// Tells the node that has the key with this id to replace it, because it is about to be revoked.
/// Afterwards the others would reject that node, perhaps before it has heard why.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReplaceKey(pub String);

link::request!(ReplaceKey, "node.replace_key", IdempotentWrite, Background => ());

impl Accounts {
    /// Registers the handler for [`ReplaceKey`].
    pub(crate) fn register_handlers(&self) {
        self.node.link().serve(
            &self.guard,
            async |guard: Arc<SecurityGuard>, ReplaceKey(id), _| {
                let _ = env::blocking(move || guard.replace_key(&id)).await;
            },
        );
    }
    /// Periodically records this node's TLS key in the metadata, and on the quorum's leader revokes
    /// the keys of nodes that have left. Runs until the future is dropped. Returns at once unless
    /// the cluster's own CA certifies the node's key.
    pub(crate) async fn maintain_node_keys(self) {
        while self.guard.has_managed_key() {
            let changes = [self.local_key_update(), self.revocations_of_former_nodes()].concat();
            // The next iteration repeats what has failed.
            let _ = self
                .change_policy(&self.guard.local_node_caller(), changes)
                .await;
            env::clock::sleep(RELOAD_EVERY).await;
        }
    }

    /// The change that records the id of this node's TLS key in the metadata. Empty if it is there
    /// already, or the node is not registered.
    fn local_key_update(&self) -> Vec<PolicyChange> {
        let image = self.node.image();
        let key_id = self.guard.managed_key_id();
        let is_recorded = image.policy().node_keys().get(&self.node.id.0) == key_id.as_ref();
        if is_recorded || image.broker(self.node.id).is_none() {
            return Vec::new();
        }
        vec![PolicyChange::SetNodeKey(self.node.id.0, key_id)]
    }

    /// The changes that revoke the TLS keys of nodes that have left the cluster, and remove them
    /// from the metadata. Empty unless this node leads the quorum.
    fn revocations_of_former_nodes(&self) -> Vec<PolicyChange> {
        let image = self.node.image();
        let quorum = self.node.quorum_status();
        if quorum.leader != Some(self.node.id) {
            return Vec::new();
        }

        // The quorum may need a removed node's own vote to go on without it, so the key outlasts
        // the vote.
        let is_member = |node: NodeId| {
            let mut quorum_members = quorum.voters.iter().chain(&quorum.observers);
            image.broker(node).is_some() || quorum_members.any(|member| member.node == node)
        };
        let keys = image.policy().node_keys();

        let mut changes = Vec::new();
        for (&node, key_id) in keys.iter().filter(|(node, _)| !is_member(NodeId(**node))) {
            // Two kinds of keys are removed without a revocation. A cluster that was restored from
            // a backup lists the keys of nodes that were never its members: they have no registered
            // log directories. And a node that has joined with a copy of another's data directory
            // still uses that node's key.
            let was_member = !image.directories(NodeId(node)).is_empty();
            let is_in_use = keys
                .iter()
                .any(|(other, id)| id == key_id && is_member(NodeId(*other)));
            if was_member && !is_in_use {
                changes.push(PolicyChange::RevokeKey {
                    id: key_id.clone(),
                    subject: String::new(),
                });
            }
            changes.push(PolicyChange::SetNodeKey(node, None));
        }
        changes
    }
}
