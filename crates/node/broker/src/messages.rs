//! Answers the messages of other nodes and the questions of tools, also while the node starts.

use std::sync::Arc;

use bytes::Bytes;
use replicas::asking::PREFIX;
use replicas::error::QuorumUnavailable;
use serde::Serialize;

use crate::broker::Broker;
use crate::condition::Condition;
use crate::inbox::RELAYED;
use crate::questions::{self, Question};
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
    /// Answers one message.
    #[env::boxed]
    pub async fn answer(&self, message: Bytes) -> Result<Vec<u8>, QuorumUnavailable> {
        if questions::is_question(&message) {
            return Ok(Box::pin(answer(self, &message)).await);
        }
        let answer = match self {
            NodeMessages::Running(broker) if let Some(relayed) = message.strip_prefix(RELAYED) => {
                let refused = || QuorumUnavailable("no front end takes the message".to_owned());
                return broker.inbox().offer(relayed).then(Vec::new).ok_or_else(refused);
            }
            NodeMessages::Running(broker) if message.starts_with(replicas::among_nodes::PREFIX) => {
                let answer = Box::pin(broker.replicas().answer_node(&message)).await;
                return answer.ok_or_else(|| {
                    QuorumUnavailable("the request is not for this node".to_owned())
                });
            }
            NodeMessages::Running(broker) => broker.replicas().node.quorum.handle(message).await,
            NodeMessages::Starting(waiting) => match waiting.stage() {
                Stage::Begun => {
                    return Err(QuorumUnavailable("the node has just begun to start".to_owned()));
                }
                Stage::Seeking(seeker) => seeker.answer(&message),
                Stage::Open(_, quorum) => quorum.handle(message).await,
            },
        };
        answer.map_err(|error| QuorumUnavailable(error.to_string()))
    }

    async fn condition(&self) -> Condition {
        match self {
            NodeMessages::Starting(waiting) => waiting.condition(),
            NodeMessages::Running(broker) => {
                let mut condition = broker.cluster().condition();
                condition.problems.extend(broker.cluster().damage().await);
                condition
            }
        }
    }

    /// A handle for questions about the recovery of the cluster. `None` until the node's metadata is open.
    fn asked(&self) -> Option<RecoveryNode> {
        match self {
            NodeMessages::Running(broker) => {
                let node = &broker.replicas().node;
                Some(RecoveryNode::new(
                    &node.env,
                    node.id,
                    node.quorum.clone(),
                    &node.config_at_start,
                ))
            }
            NodeMessages::Starting(waiting) => {
                let Stage::Open(node, quorum) = waiting.stage() else { return None };
                Some(RecoveryNode::new(&waiting.0.env, node, quorum, waiting.config()))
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
            Question::Condition => json(&Ok(node.condition().await)),
            Question::Overview { as_if_asked } => {
                json(&Ok(running()?.cluster().overview(as_if_asked).await))
            }
            Question::Balance(command) => {
                let outcome = running()?.cluster().steer_balancer(command).await;
                json(&outcome.map_err(|error| error.to_string()))
            }
            Question::PlanCluster { is_forwarded } => json(&asked()?.plan(is_forwarded).await),
            Question::RecoverCluster { survivors, newest } => {
                json(&asked()?.recover(survivors, newest).await)
            }
            Question::Drivers(question) => json(&running()?.drivers().answer(question).await),
            Question::Bucket => json(&Ok(running()?.cluster().bucket_problems())),
            Question::Start => json(&Ok(running()?.cluster().start_report())),
            Question::Saved => json(&asked()?.saved().await),
            Question::PlanPartitions { topic } => {
                json(&running()?.cluster().plan_partitions(topic.as_deref()).await)
            }
            Question::RecoverPartitions(choices) => {
                json(&running()?.cluster().recover_partitions(&choices).await)
            }
            Question::Holdings { node, partitions } => {
                json(&running()?.cluster().clone().holdings(node, partitions).await)
            }
        }
    };
    answer.await.or_else(|reason| json::<()>(&Err(reason))).unwrap_or_default()
}
