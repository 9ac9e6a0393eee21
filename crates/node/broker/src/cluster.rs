//! The cluster as a whole, as one node acts on it. Its health, placement and recovery each have a
//! file.

use std::collections::BTreeMap;
use std::sync::Arc;

use metadata::{ControllerError, NodeId, Operation, Outcome, TopicId};

use replicas::error::QuorumUnavailable;
use replicas::{Node, Replicas};

use crate::complete_at_start::{StartReport, StartSnapshot};

/// The result of an election, for each partition.
pub type ElectionResults = Vec<(TopicId, i32, Result<(), ControllerError>)>;

/// Changes the cluster as a whole.
#[derive(Debug)]
pub struct Cluster {
    pub(crate) node: Arc<Node>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) tiers: Arc<replicas::tiers::Tiers>,
    /// Since when each node has been down, as this node has seen it, on the monotonic clock.
    pub(crate) down_since: parking_lot::Mutex<BTreeMap<NodeId, std::time::Duration>>,
    pub(crate) partition_problems: parking_lot::Mutex<crate::health_problem::PartitionProblems>,
    pub(crate) start_snapshot: StartSnapshot,
}

impl Cluster {
    pub(crate) fn start_report(&self) -> StartReport {
        self.start_snapshot.report(self.node.env.clock.monotonic())
    }

    /// Submits an operation that elects leaders, and returns the controller's result for each
    /// partition.
    pub(crate) async fn submit_election(
        &self,
        operation: Operation,
    ) -> Result<ElectionResults, QuorumUnavailable> {
        match self.node.submit(operation).await? {
            Outcome::LeadersElected(results) => Ok(results),
            other => Err(QuorumUnavailable(format!("answered {other:?}"))),
        }
    }
}
