//! The certificate keys that the nodes of this cluster use, so that a copied revocation locks out
//! no node.
//!
//! A node that is down cannot answer. Its last answer and the subjects of the other nodes stand in
//! for it. The answers are only in the memory of the node that has asked.

use std::collections::{BTreeMap, BTreeSet};

use broker::NodeId;
use broker::security::SecurityGuard;
use futures_util::future::join_all;
use gateway::InternalClient;
use gateway::link::{self};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::limits::KEYS_WAIT;

/// Asks a node for its [`NodeKeys`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct KeysRequest;

/// The subject of each certificate that a node presents, by the id of its key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodeKeys(BTreeMap<String, String>);

link::request!(KeysRequest, "mirrors.node_keys", Read, Background => gateway::Result<NodeKeys>);

impl NodeKeys {
    pub(crate) fn of(guard: &SecurityGuard) -> NodeKeys {
        NodeKeys(
            guard
                .certificates()
                .into_iter()
                .map(|certificate| (certificate.key_id, certificate.subject))
                .collect(),
        )
    }
}

/// What is known about the keys of all registered nodes.
#[derive(Debug, Default)]
pub(crate) struct KeysInUse {
    /// The newest response of each node that has ever responded.
    by_node: BTreeMap<NodeId, NodeKeys>,
    /// The fenced nodes.
    fenced_nodes: BTreeSet<NodeId>,
    /// A live node that has not responded this time.
    unresponsive_node: Option<NodeId>,
}

impl KeysInUse {
    /// Asks all live nodes which certificate keys they use. `remembered` keeps their responses
    /// between calls, and stands in for the nodes that are down.
    #[env::boxed]
    pub(crate) async fn gather(
        client: &InternalClient,
        remembered: &Mutex<BTreeMap<NodeId, NodeKeys>>,
    ) -> KeysInUse {
        let image = client.node().image();
        let local_id = client.node().id;
        let mut keys = KeysInUse::default();
        let mut requests = Vec::new();
        for node in image.brokers() {
            if node.fenced && node.id != local_id {
                keys.fenced_nodes.insert(node.id);
            } else {
                requests.push(request_node_keys(client, node.id));
            }
        }
        let replies = join_all(requests).await;

        let mut remembered = remembered.lock();
        remembered.retain(|node, _| image.broker(*node).is_some());
        for (node, reply) in replies {
            if let Some(node_keys) = reply {
                remembered.insert(node, node_keys);
            } else {
                keys.unresponsive_node = Some(node);
            }
        }
        keys.by_node.clone_from(&remembered);
        keys
    }

    /// A live node that has not responded. The quorum may depend on it, so no key is safe to revoke
    /// until it responds or is fenced.
    pub(crate) fn unresponsive_node(&self) -> Option<NodeId> {
        self.unresponsive_node
    }

    /// Returns the reason to postpone revoking a certificate key: a node uses the key, or a node
    /// that is down may use it. `subject` is the certificate's, and empty if it is unknown.
    pub(crate) fn reason_to_postpone(&self, key_id: &str, subject: &str) -> Option<String> {
        if let Some((node, _)) = self
            .by_node
            .iter()
            .find(|(_, keys)| keys.0.contains_key(key_id))
        {
            return Some(format!(
                "node {node} uses it; give that node a new key and certificate"
            ));
        }

        let mut node_subjects = self.by_node.values().flat_map(|keys| keys.0.values());
        let node = if subject.is_empty() {
            // Without a subject, the key could be that of any node that is down and has never
            // reported its keys.
            self.fenced_nodes
                .iter()
                .find(|node| !self.by_node.contains_key(*node))?
        } else if node_subjects.any(|node_subject| node_subject == subject) {
            // The certificate has a node's subject, and a node that is down may have changed its
            // key since it reported.
            self.fenced_nodes.first()?
        } else {
            return None;
        };
        Some(format!(
            "node {node} is down and may use it; start or remove that node, or run 'walser cert revoke' here"
        ))
    }
}

async fn request_node_keys(client: &InternalClient, node: NodeId) -> (NodeId, Option<NodeKeys>) {
    (
        node,
        client
            .router
            .call_node(node, &KeysRequest, KEYS_WAIT)
            .await
            .ok(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const WILDCARD: &str = "CN=*.example.com";

    /// Node 1 has the key `new`, and node 2 still has the key `old`.
    fn with_down(down: &[i32]) -> KeysInUse {
        let answer = |id: &str| NodeKeys(BTreeMap::from([(id.to_owned(), WILDCARD.to_owned())]));
        KeysInUse {
            by_node: BTreeMap::from([(NodeId(1), answer("new")), (NodeId(2), answer("old"))]),
            fenced_nodes: down.iter().copied().map(NodeId).collect(),
            unresponsive_node: None,
        }
    }

    #[test]
    fn the_key_of_any_node_waits_even_if_that_node_is_down() {
        for keys in [with_down(&[]), with_down(&[2])] {
            assert!(
                keys.reason_to_postpone("old", "")
                    .unwrap()
                    .starts_with("node 2 uses it")
            );
        }
        assert_eq!(with_down(&[]).reason_to_postpone("older", WILDCARD), None);
    }

    #[test]
    fn a_node_that_is_down_postpones_only_keys_that_may_be_its_own() {
        let never_answered = with_down(&[3]);
        assert_eq!(never_answered.reason_to_postpone("other", "CN=app"), None);
        for subject in [WILDCARD, ""] {
            let reason = never_answered.reason_to_postpone("other", subject).unwrap();
            assert!(reason.starts_with("node 3 is down"), "{reason}");
        }

        let has_answered = with_down(&[2]);
        assert_eq!(has_answered.reason_to_postpone("other", ""), None);
        assert!(has_answered.reason_to_postpone("other", WILDCARD).is_some());
    }
}
