//! A topic that a caller wants to create, and where its replicas go.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;

/// A topic to create.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewTopic {
    /// Its name.
    pub name: String,
    /// The number of partitions and the placement of replicas.
    pub placement: Placement,
    /// Configuration overrides, already checked by the caller.
    pub configs: BTreeMap<String, String>,
    /// Whether the broker stores its own state in this topic.
    pub internal: bool,
    /// Whether the creator chose the number of replicas. If not, the cluster chooses it, and
    /// [`Operation::Reconcile`](crate::Operation::Reconcile) adds replicas when brokers join.
    pub has_fixed_replication_factor: bool,
}

/// The placement of a new topic's replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Placement {
    /// Spread the replicas over the live brokers. The caller has filled in defaults.
    Spread {
        /// The number of partitions.
        partitions: i32,
        /// The number of replicas per partition. Without [`NewTopic::has_fixed_replication_factor`]
        /// it is only a target: the topic gets at least [`crate::limits::REPLICAS_DEFAULT`] if the
        /// cluster has that many brokers. Beyond that number, it gets no more than are alive.
        replication_factor: i16,
    },
    /// Explicit replica lists by partition number.
    Manual(BTreeMap<i32, Vec<NodeId>>),
}
