//! What an operator's tools request from a node, mostly about recovery, in JSON inside an Envelope
//! request.
//!
//! A node responds while it starts too, because a cluster without a majority has no other way to be
//! reached. The front end checks the caller's permissions: [`is_read_only_request`] tells what
//! needs fewer.

use metadata::{NodeId, PartitionAtEpoch};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// An operator's request begins with these bytes.
pub(crate) const OPERATOR_REQUEST_PREFIX: &[u8] = b"\xff\xffask1";

/// The client id with which a tool gets a response from a node that is still starting.
pub const OPERATOR_CLIENT_ID: &str = "walser-operator";

/// A request of an operator's tool, with the type of its response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperatorRequest {
    /// What is wrong: a [`crate::ClusterHealth`].
    Condition,
    /// What a recovery of the cluster would do: a [`crate::ClusterRecoveryPlan`].
    PlanCluster,
    /// Recover the cluster. The response is empty.
    RecoverCluster {
        /// The survivors of the plan that an operator has confirmed.
        survivors: Vec<NodeId>,
        /// The one of them that does it.
        newest: NodeId,
    },
    /// What a recovery of partitions without a leader would do: a list of
    /// [`crate::PartitionRecoveryPlan`].
    PlanPartitions {
        /// The topic; `None` for all.
        topic: Option<String>,
    },
    /// The placement and its moves: a [`crate::BalanceOverview`].
    Overview {
        /// Whether it includes what a rebalance would move.
        as_if_asked: bool,
    },
}

/// The replica that an operator has chosen as the leader of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderChoice {
    /// The partition as the plan showed it.
    pub of: PartitionAtEpoch,
    /// The replica; `None` if all are on removed nodes.
    pub leader: Option<NodeId>,
}

impl OperatorRequest {
    /// The bytes for an Envelope request.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        // These requests always have a JSON form.
        [
            OPERATOR_REQUEST_PREFIX,
            &serde_json::to_vec(self).unwrap_or_default(),
        ]
        .concat()
    }
}

/// Decodes the response to an [`OperatorRequest`], or the reason why the node has rejected it.
pub fn decode_response<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    serde_json::from_slice(bytes)
        .map_err(|error| format!("the node's answer cannot be read: {error}"))?
}

/// Whether a message is a [`OperatorRequest`].
#[must_use]
pub fn is_operator_request(message: &[u8]) -> bool {
    message.starts_with(OPERATOR_REQUEST_PREFIX)
}

/// Whether a message is an operator's request that only reads the cluster's health or the
/// balancer's overview.
#[must_use]
pub fn is_read_only_request(message: &[u8]) -> bool {
    let read_only_requests = [
        OperatorRequest::Condition,
        OperatorRequest::Overview { as_if_asked: false },
        OperatorRequest::Overview { as_if_asked: true },
    ];
    is_operator_request(message)
        && read_only_requests
            .iter()
            .any(|request| message == request.encode())
}
