//! What an operator's tools and other nodes ask a node, mostly about recovery, in JSON inside an Envelope request.
//!
//! A node answers while it starts too, because a cluster without a majority has no other way to be asked. The front end
//! checks the caller's rights: [`changes_nothing`] tells what needs fewer.

use drivers::DriverQuestion;
use metadata::{NodeId, PartitionAtEpoch, TopicId};
use replicas::asking::PREFIX;
pub use replicas::asking::read_answer;
use serde::{Deserialize, Serialize};

/// The client id with which a tool gets an answer from a node that is still starting.
pub const CLIENT_ID: &str = "walser-operator";

/// A question, with the type of its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// What is wrong: a [`crate::Condition`].
    Condition,
    /// What a recovery of the cluster would do: a [`crate::ClusterPlan`].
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
    /// What a recovery of partitions without a leader would do: a list of [`crate::PartitionPlan`].
    PlanPartitions {
        /// The topic; `None` for all.
        topic: Option<String>,
    },
    /// Elect these replicas: for each, why it was not elected, if it was not.
    RecoverPartitions(Vec<Choice>),
    /// The placement and its moves: a [`crate::Overview`].
    Overview {
        /// Whether it includes what a rebalance would move.
        as_if_asked: bool,
    },
    /// Steer the placement. The answer is empty.
    #[serde(rename = "wish")]
    Balance(crate::balance::BalanceCommand),
    /// Between nodes: what the replicas hold.
    Holdings {
        /// The node that is meant.
        node: NodeId,
        /// The partitions.
        partitions: Vec<(TopicId, i32)>,
    },
    /// Between nodes: the [`crate::Problem`]s with the bucket.
    Bucket,
    /// Between nodes: the saved high watermarks, and whether the data directory has lost records.
    Saved,
    /// Between nodes: which replicas were complete when the node started.
    Start,
    /// Between nodes: what their drivers ask each other.
    #[serde(untagged)]
    Drivers(DriverQuestion),
}

/// The replica that a person has chosen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Choice {
    /// The partition as the plan showed it.
    pub of: PartitionAtEpoch,
    /// The replica; `None` if all are on removed nodes.
    pub leader: Option<NodeId>,
}

impl Question {
    /// The bytes for an Envelope request.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        replicas::asking::encode(self)
    }
}

/// Whether a message is a [`Question`].
#[must_use]
pub fn is_question(message: &[u8]) -> bool {
    message.starts_with(PREFIX)
}

/// Whether a message only asks for the [`crate::Condition`] or the [`crate::Overview`].
#[must_use]
pub fn changes_nothing(message: &[u8]) -> bool {
    let harmless = [
        Question::Condition,
        Question::Overview { as_if_asked: false },
        Question::Overview { as_if_asked: true },
    ];
    is_question(message) && harmless.iter().any(|question| message == question.encode())
}
