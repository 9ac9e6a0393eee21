//! Answers the questions of tools, and finds the link for other nodes, also while the node starts.

use std::sync::Arc;

use serde::Serialize;

use crate::broker::Broker;
use crate::condition::Condition;
use crate::questions::{self, PREFIX, Question};
use crate::recovery::cluster::RecoveryNode;
use crate::waiting::{Stage, WaitingNode};

/// Answers messages of other nodes, and the questions of an operator.
#[derive(Clone, Debug)]
pub enum NodeMessages {
    /// The node starts.
    Starting(WaitingNode),
    /// It runs.
    Running(Arc<Broker>),
}

impl NodeMessages {
    /// Answers a message that opens no link. `None` if this node does not know it.
    #[env::boxed]
    pub async fn answer(&self, message: &[u8]) -> Option<Vec<u8>> {
        if questions::is_question(message) {
            return Some(answer(self, message).await);
        }
        metadata::refuse_old_node(message)
    }

    /// The link that takes the connections of other nodes. `None` at the very beginning of a start.
    #[must_use]
    pub fn link(&self) -> Option<Arc<link::Link>> {
        match self {
            NodeMessages::Running(broker) => Some(broker.member().link().clone()),
            NodeMessages::Starting(waiting) => match waiting.stage() {
                Stage::Begun => None,
                Stage::Seeking(seeker) => Some(seeker.link().clone()),
                Stage::Open(_, quorum) => Some(quorum.link().clone()),
            },
        }
    }

    fn condition(&self) -> Condition {
        match self {
            NodeMessages::Starting(waiting) => waiting.condition(),
            NodeMessages::Running(broker) => broker.cluster().condition(),
        }
    }

    /// A handle for questions about the recovery of the cluster. `None` until the node's metadata is open.
    fn asked(&self) -> Option<Arc<RecoveryNode>> {
        match self {
            NodeMessages::Running(broker) => Some(broker.recovery.clone()),
            NodeMessages::Starting(waiting) => {
                let Stage::Open(node, quorum) = waiting.stage() else { return None };
                Some(Arc::new(RecoveryNode::new(&waiting.0.env, node, quorum, waiting.config())))
            }
        }
    }
}

/// Decodes a [`Question`] and answers it. The answer is a `Result` in JSON.
async fn answer(node: &NodeMessages, message: &[u8]) -> Vec<u8> {
    fn json<T: Serialize>(answer: &Result<T, String>) -> Result<Vec<u8>, String> {
        serde_json::to_vec(answer).map_err(|error| error.to_string())
    }
    let asked = || {
        node.asked().ok_or_else(|| {
            "this node's data directory is empty; ask a node that has the cluster's data".to_owned()
        })
    };
    let running = || match node {
        NodeMessages::Running(broker) => Ok(Arc::clone(broker)),
        NodeMessages::Starting(_) => {
            Err("this node still waits for its cluster; see 'walser cluster status'".to_owned())
        }
    };

    let answer = async {
        let question = serde_json::from_slice(message.strip_prefix(PREFIX).unwrap_or_default());
        match question.map_err(|error| format!("the node does not know this question: {error}"))? {
            Question::Condition => json(&Ok(node.condition())),
            Question::Overview { as_if_asked } => {
                json(&Ok(running()?.cluster().overview(as_if_asked).await))
            }
            Question::PlanCluster => json(&asked()?.plan().await),
            Question::RecoverCluster { survivors, newest } => {
                json(&asked()?.recover(survivors, newest).await)
            }
            Question::PlanPartitions { topic } => {
                json(&running()?.cluster().plan_partitions(topic.as_deref()).await)
            }
        }
    };
    answer.await.or_else(|reason| json::<()>(&Err(reason))).unwrap_or_default()
}
