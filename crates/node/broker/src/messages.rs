//! Handles the requests of an operator's tools, and finds the link for other nodes, also while the
//! node starts.

use std::sync::Arc;

use serde::Serialize;

use crate::broker::Broker;
use crate::health::ClusterHealth;
use crate::questions::{self, OPERATOR_REQUEST_PREFIX, OperatorRequest};
use crate::recovery::cluster::ClusterRecovery;
use crate::waiting::{NodeInStartup, StartStage};

/// Handles the messages of other nodes, and the requests of an operator's tools.
#[derive(Clone, Debug)]
pub enum NodeMessageHandler {
    /// The node starts.
    Starting(NodeInStartup),
    /// It runs.
    Running(Arc<Broker>),
}

impl NodeMessageHandler {
    /// Handles a message that opens no link between nodes: a request of an operator's tool, or a
    /// message of a node with an old release, which is told why it is rejected. Returns the
    /// response; `None` for any other message.
    #[env::boxed]
    pub async fn handle_message(&self, message: &[u8]) -> Option<Vec<u8>> {
        if questions::is_operator_request(message) {
            return Some(handle_operator_request(self, message).await);
        }
        metadata::reject_old_node(message)
    }

    /// The link that accepts the connections of other nodes. `None` at the very beginning of a
    /// start.
    #[must_use]
    pub fn link(&self) -> Option<Arc<link::Link>> {
        match self {
            NodeMessageHandler::Running(broker) => Some(broker.local_node().link().clone()),
            NodeMessageHandler::Starting(starting_node) => match starting_node.stage() {
                StartStage::Initial => None,
                StartStage::SeekingCluster(seeker) => Some(seeker.link().clone()),
                StartStage::MetadataOpen(_, quorum) => Some(quorum.link().clone()),
            },
        }
    }

    fn health(&self) -> ClusterHealth {
        match self {
            NodeMessageHandler::Starting(starting_node) => starting_node.health(),
            NodeMessageHandler::Running(broker) => broker.cluster().health(),
        }
    }

    /// The part that plans and performs the recovery of a cluster without a majority. `None` until
    /// the node's metadata is open.
    fn cluster_recovery(&self) -> Option<Arc<ClusterRecovery>> {
        match self {
            NodeMessageHandler::Running(broker) => Some(broker.recovery.clone()),
            NodeMessageHandler::Starting(starting_node) => {
                let StartStage::MetadataOpen(node, quorum) = starting_node.stage() else {
                    return None;
                };
                Some(Arc::new(ClusterRecovery::new(
                    &starting_node.0.env,
                    node,
                    quorum,
                    starting_node.config(),
                )))
            }
        }
    }
}

/// Decodes a request of an operator's tool about health, placement or recovery, and handles it. The
/// response is a `Result` in JSON, whose error is a text for the operator.
async fn handle_operator_request(node: &NodeMessageHandler, message: &[u8]) -> Vec<u8> {
    fn to_json<T: Serialize>(result: &Result<T, String>) -> Result<Vec<u8>, String> {
        serde_json::to_vec(result).map_err(|error| error.to_string())
    }
    let recovery = || {
        node.cluster_recovery().ok_or_else(|| {
            "this node's data directory is empty; ask a node that has the cluster's data".to_owned()
        })
    };
    let running_broker = || match node {
        NodeMessageHandler::Running(broker) => Ok(Arc::clone(broker)),
        NodeMessageHandler::Starting(_) => {
            Err("this node still waits for its cluster; see 'walser cluster status'".to_owned())
        }
    };

    let response = async {
        let request = serde_json::from_slice(
            message
                .strip_prefix(OPERATOR_REQUEST_PREFIX)
                .unwrap_or_default(),
        );
        match request.map_err(|error| format!("the node does not know this question: {error}"))? {
            OperatorRequest::Condition => to_json(&Ok(node.health())),
            OperatorRequest::Overview {
                as_if_asked: includes_rebalance,
            } => to_json(&Ok(running_broker()?
                .cluster()
                .balance_overview(includes_rebalance)
                .await)),
            OperatorRequest::PlanCluster => to_json(&recovery()?.plan().await),
            OperatorRequest::RecoverCluster { survivors, newest } => {
                to_json(&recovery()?.recover(survivors, newest).await)
            }
            OperatorRequest::PlanPartitions { topic } => to_json(
                &running_broker()?
                    .cluster()
                    .plan_partition_recovery(topic.as_deref())
                    .await,
            ),
        }
    };
    response
        .await
        .or_else(|reason| to_json::<()>(&Err(reason)))
        .unwrap_or_default()
}
