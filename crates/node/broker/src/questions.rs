//! What an operator's tools ask a node, mostly about recovery, in JSON inside an Envelope request.
//!
//! A node answers while it starts too, because a cluster without a majority has no other way to be asked. The front end
//! checks the caller's rights: [`changes_nothing`] tells what needs fewer.

use metadata::{NodeId, PartitionAtEpoch};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A question begins with these bytes.
pub(crate) const PREFIX: &[u8] = b"\xff\xffask1";

/// The client id with which a tool gets an answer from a node that is still starting.
pub const CLIENT_ID: &str = "walser-operator";

/// A question, with the type of its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// What is wrong: a [`crate::Condition`].
    Condition,
    /// What a recovery of the cluster would do: a [`crate::ClusterPlan`].
    PlanCluster,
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
    /// The placement and its moves: a [`crate::Overview`].
    Overview {
        /// Whether it includes what a rebalance would move.
        as_if_asked: bool,
    },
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
        // Questions always have a JSON form.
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
