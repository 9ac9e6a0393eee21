//! Operations on the cluster as a whole: its quorum, features, elections, moves, and brokers that leave for good.

use std::collections::BTreeMap;
use std::sync::Arc;

use metadata::limits::PARTITIONS_PER_OPERATION_MAX;
use metadata::{NewReplicas, NodeId, Operation, Outcome, Refusal, TopicId};

use replicas::error::QuorumUnavailable;
use replicas::{Node, Replicas};

use crate::complete_at_start::{Start, StartReport};

/// The result of an election, for each partition.
pub type ElectionResults = Vec<(TopicId, i32, Result<(), Refusal>)>;

/// Changes the cluster as a whole.
#[derive(Debug)]
pub struct Cluster {
    pub(crate) node: Arc<Node>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) tiers: Arc<replicas::tiers::Tiers>,
    /// Since when each node has been down, as this node has seen it, on the monotonic clock.
    pub(crate) down_since: parking_lot::Mutex<BTreeMap<NodeId, std::time::Duration>>,
    pub(crate) start: Start,
}

impl Cluster {
    pub(crate) fn start_report(&self) -> StartReport {
        self.start.report(self.node.env.clock.monotonic())
    }

    /// Sets feature levels that have passed [`Feature::check_update`].
    #[env::boxed]
    pub async fn update_features(
        &self,
        levels: BTreeMap<String, i16>,
        validate_only: bool,
    ) -> Result<Result<(), Refusal>, QuorumUnavailable> {
        match self.node.submit(Operation::UpdateFeatures { levels, validate_only }).await? {
            Outcome::FeaturesUpdated(results) => Ok(results.into_values().collect()),
            other => Err(QuorumUnavailable(format!("answered {other:?}"))),
        }
    }

    /// Gives partitions their preferred leader, or with `unclean` the live replica with the longest log if they have
    /// no leader. `None` stands for all partitions that need it.
    pub async fn elect_leaders(
        self: &Arc<Cluster>,
        partitions: Option<Vec<(TopicId, i32)>>,
        unclean: bool,
    ) -> Result<ElectionResults, QuorumUnavailable> {
        if unclean {
            Box::pin(self.elect_longest(partitions)).await
        } else {
            self.elect(partitions, unclean).await
        }
    }

    pub(crate) async fn elect(
        &self,
        partitions: Option<Vec<(TopicId, i32)>>,
        unclean: bool,
    ) -> Result<ElectionResults, QuorumUnavailable> {
        match self.node.submit(Operation::ElectLeaders { partitions, unclean }).await? {
            Outcome::LeadersElected(elected) => Ok(elected),
            other => Err(QuorumUnavailable(format!("answered {other:?}"))),
        }
    }

    /// Begins or cancels moves of partitions to other brokers. The answers are in the order of `partitions`.
    #[env::boxed]
    pub async fn reassign(
        &self,
        partitions: &[NewReplicas],
        may_change_factor: bool,
    ) -> Result<Vec<Result<(), Refusal>>, QuorumUnavailable> {
        let mut answers = Vec::new();
        for some in partitions.chunks(PARTITIONS_PER_OPERATION_MAX) {
            match self
                .node
                .submit(Operation::Reassign { partitions: some.to_vec(), may_change_factor })
                .await?
            {
                Outcome::Reassigned(more) => answers.extend(more),
                other => return Err(QuorumUnavailable(format!("answered {other:?}"))),
            }
        }
        Ok(answers)
    }

    /// Removes a broker that will not come back.
    #[env::boxed]
    pub async fn unregister(&self, node: NodeId) -> Result<Result<(), Refusal>, QuorumUnavailable> {
        match self.node.submit(Operation::UnregisterBroker { node }).await? {
            Outcome::BrokerUnregistered(outcome) => Ok(outcome),
            other => Err(QuorumUnavailable(format!("answered {other:?}"))),
        }
    }
}
