//! What an operator's tools and other nodes ask a node, mostly about recovery, in JSON inside an Envelope request.
//!
//! A node answers while it starts too, because a cluster without a majority has no other way to be asked. The front end
//! checks the caller's rights: [`changes_nothing`] tells what needs fewer.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use env::Env;
use metadata::{Defaults, NodeId, Quorum, TopicId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::broker::Broker;
pub use crate::recovery::cluster::{ClusterPlan, PartitionRisk, Risk};
pub use crate::recovery::longest::{Choice, PartitionPlan, ReplicaState};
use crate::starting::NodeMessages;

/// A question begins with these bytes, and no message of the quorum does.
const PREFIX: &[u8] = b"\xff\xffask1";

/// The client id with which a tool gets an answer from a node that is still starting.
pub const CLIENT_ID: &str = "walser-operator";

/// A question, with the type of its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// What is wrong: a [`crate::Condition`].
    Condition,
    /// What a recovery of the cluster would do: a [`ClusterPlan`].
    PlanCluster {
        /// Whether another node has passed the question on to the one with the newest metadata.
        is_forwarded: bool,
    },
    /// Recover the cluster. The answer is empty.
    RecoverCluster {
        /// The survivors of the plan that a person has confirmed.
        survivors: Vec<NodeId>,
        /// The one of them that does it.
        newest: NodeId,
    },
    /// What a recovery of partitions without a leader would do: a list of [`PartitionPlan`].
    PlanPartitions {
        /// The topic; `None` for all.
        topic: Option<String>,
    },
    /// Elect these replicas: for each, why it was not elected, if it was not.
    RecoverPartitions(Vec<Choice>),
    /// Between nodes: what the replicas hold.
    Holdings {
        /// The node that is meant.
        node: NodeId,
        /// The partitions.
        partitions: Vec<(TopicId, i32)>,
    },
    /// Between nodes: the saved high watermarks, and whether the folder has lost records.
    Saved,
    /// Between nodes: drop these queues from memory. The answer is empty.
    ForgetQueues(crate::queues::Outdated),
    /// Between nodes: count the records of these queues. The answer has a [`crate::queues::Census`] for each.
    CountQueues(crate::queues::Uncounted),
}

impl Question {
    /// The bytes for an Envelope request.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        // These types always have a JSON form.
        [PREFIX, &serde_json::to_vec(self).unwrap_or_default()].concat()
    }
}

/// Reads an answer, or the reason why there is none.
pub fn read_answer<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    serde_json::from_slice(bytes)
        .map_err(|error| format!("the node's answer cannot be read: {error}"))?
}

/// Whether a message is a [`Question`].
#[must_use]
pub fn is_question(message: &[u8]) -> bool {
    message.starts_with(PREFIX)
}

/// Whether a message only asks for the [`crate::Condition`].
#[must_use]
pub fn changes_nothing(message: &[u8]) -> bool {
    message == Question::Condition.encode()
}

/// A node whose metadata is open. It may still be starting.
pub(crate) struct Asked {
    pub(crate) env: Env,
    pub(crate) node: NodeId,
    pub(crate) quorum: Quorum,
    pub(crate) log_dirs: Vec<PathBuf>,
    pub(crate) defaults: Defaults,
}

impl Asked {
    pub(crate) fn of(broker: &Broker) -> Asked {
        let (node, config) = (broker.node, &broker.config_at_start);
        let (env, quorum) = (broker.env.clone(), broker.quorum.clone());
        Asked {
            env,
            node,
            quorum,
            log_dirs: config.log_dirs.clone(),
            defaults: crate::starting::defaults(config, node),
        }
    }
}

/// Asks another node.
pub(crate) async fn ask<T: DeserializeOwned>(
    quorum: &Quorum,
    node: NodeId,
    question: &Question,
    within: Duration,
) -> Result<T, String> {
    read_answer(&quorum.ask(node, question.encode(), within).await?)
}

pub(crate) async fn answer(node: &NodeMessages, message: &[u8]) -> Vec<u8> {
    fn json<T: Serialize>(answer: &Result<T, String>) -> Result<Vec<u8>, String> {
        serde_json::to_vec(answer).map_err(|error| error.to_string())
    }
    let asked = || {
        node.asked().ok_or_else(|| {
            "this node's folder is empty; ask a node that has the cluster's data".to_owned()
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
            Question::PlanCluster { is_forwarded } => json(&asked()?.plan(is_forwarded).await),
            Question::RecoverCluster { survivors, newest } => {
                json(&asked()?.recover(survivors, newest).await)
            }
            Question::ForgetQueues(outdated) => {
                running()?.forget_queues(&outdated);
                json(&Ok(()))
            }
            Question::CountQueues(asked) => json(&Ok(running()?.count_led_queues(asked).await)),
            Question::Saved => json(&asked()?.saved().await),
            Question::PlanPartitions { topic } => {
                json(&running()?.plan_partitions(topic.as_deref()).await)
            }
            Question::RecoverPartitions(choices) => {
                json(&running()?.recover_partitions(&choices).await)
            }
            Question::Holdings { node, partitions } => {
                json(&running()?.holdings(node, partitions).await)
            }
        }
    };
    answer.await.or_else(|reason| json::<()>(&Err(reason))).unwrap_or_default()
}
