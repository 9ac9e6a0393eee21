//! Operations on the cluster as a whole: its quorum, features, elections, moves, and brokers that leave for good.

use std::collections::BTreeMap;
use std::sync::Arc;

use metadata::limits::PARTITIONS_PER_OPERATION_MAX;
use metadata::{Feature, NewReplicas, NodeId, Operation, Outcome, QuorumStatus, Refusal, TopicId};

use crate::broker::Broker;
use crate::error::QuorumUnavailable;

/// The result of an election, for each partition.
pub type Elected = Vec<(TopicId, i32, Result<(), Refusal>)>;

impl Broker {
    /// The members of the metadata quorum, as this node knows them.
    #[must_use]
    pub fn quorum_status(&self) -> QuorumStatus {
        self.quorum.status()
    }

    /// Whether other nodes may have taken over partitions that this one still believes to lead.
    #[must_use]
    pub fn may_be_deposed(&self) -> bool {
        let is_behind = || *self.applied.borrow() < self.image().version();
        !self.quorum.is_alone() && (self.is_cut_off() || is_behind())
    }

    /// The level of a feature in this cluster.
    #[must_use]
    pub fn feature(&self, feature: Feature) -> i16 {
        feature.level(&self.image())
    }

    /// Sets feature levels that have passed [`Feature::check_update`].
    pub async fn update_features(
        &self,
        levels: BTreeMap<String, i16>,
        validate_only: bool,
    ) -> Result<Result<(), Refusal>, QuorumUnavailable> {
        match self.submit(Operation::UpdateFeatures { levels, validate_only }).await? {
            Outcome::FeaturesUpdated(results) => Ok(results.into_values().collect()),
            other => Err(QuorumUnavailable(format!("answered {other:?}"))),
        }
    }

    /// Gives partitions their preferred leader, or with `unclean` the live replica with the longest log if they have
    /// no leader. `None` stands for all partitions that need it.
    pub async fn elect_leaders(
        self: &Arc<Broker>,
        partitions: Option<Vec<(TopicId, i32)>>,
        unclean: bool,
    ) -> Result<Elected, QuorumUnavailable> {
        match unclean && self.image().is_upgraded() {
            true => Box::pin(self.elect_longest(partitions)).await,
            false => self.elect(partitions, unclean).await,
        }
    }

    pub(crate) async fn elect(
        &self,
        partitions: Option<Vec<(TopicId, i32)>>,
        unclean: bool,
    ) -> Result<Elected, QuorumUnavailable> {
        match self.submit(Operation::ElectLeaders { partitions, unclean }).await? {
            Outcome::LeadersElected(elected) => Ok(elected),
            other => Err(QuorumUnavailable(format!("answered {other:?}"))),
        }
    }

    /// Begins or cancels moves of partitions to other brokers. The answers are in the order of `partitions`.
    pub async fn reassign(
        &self,
        partitions: &[NewReplicas],
        may_change_factor: bool,
    ) -> Result<Vec<Result<(), Refusal>>, QuorumUnavailable> {
        let mut answers = Vec::new();
        for some in partitions.chunks(PARTITIONS_PER_OPERATION_MAX) {
            match self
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
    pub async fn unregister(&self, node: NodeId) -> Result<Result<(), Refusal>, QuorumUnavailable> {
        match self.submit(Operation::UnregisterBroker { node }).await? {
            Outcome::BrokerUnregistered(outcome) => Ok(outcome),
            other => Err(QuorumUnavailable(format!("answered {other:?}"))),
        }
    }
}
