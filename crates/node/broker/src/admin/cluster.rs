//! The operations on the cluster as a whole: placement, elections, members and features.

use std::collections::BTreeMap;
use std::fmt::Display;

use access::Resource;
use metadata::limits::PARTITIONS_PER_OPERATION_MAX;
use metadata::{
    ControllerError, NewReplicas, NodeId, Operation, Outcome, PlacementCommand, RebalanceTrigger,
    TopicId,
};
use replicas::SubmitMode;
use replicas::error::QuorumUnavailable;
use serde::{Deserialize, Serialize};

use super::operation::{Administration, ChangePlan, SingleOperation, done_except, value_change};
use crate::balance::BalanceCommand;
use crate::cluster::ElectionResults;
use crate::questions::LeaderChoice;

/// Why an operation on the cluster has failed.
#[derive(Debug, thiserror::Error)]
pub enum ClusterOperationError {
    /// The controller has rejected it.
    #[error(transparent)]
    Rejected(#[from] ControllerError),
    /// The controller does not respond.
    #[error(transparent)]
    Unavailable(#[from] QuorumUnavailable),
}

/// Begins or cancels reassignments of partitions to other nodes.
#[derive(Clone, Debug)]
pub struct Reassign {
    /// The partitions. The results are in this order.
    pub partitions: Vec<NewReplicas>,
    /// Whether a partition may get another number of replicas.
    pub allow_replication_factor_change: bool,
}

/// Gives partitions another leader.
#[derive(Clone, Debug)]
pub struct ElectLeaders {
    /// `None` stands for all partitions that need it.
    pub partitions: Option<Vec<(TopicId, i32)>>,
    /// Which replica is elected.
    pub election: ElectionType,
}

/// Which replica an election chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionType {
    /// The preferred one.
    Preferred,
    /// The live one with the longest log, if the partition has no leader. That may lose records.
    Unclean,
}

/// Elects the replicas that an operator has chosen. Returns for each why it was not elected, if it
/// was not.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecoverPartitions(pub Vec<LeaderChoice>);

/// Removes a node that will not come back.
#[derive(Clone, Copy, Debug)]
pub struct UnregisterBroker(pub NodeId);

/// Sets feature levels that have passed [`crate::Feature::check_update`].
#[derive(Clone, Debug)]
pub struct UpdateFeatures(pub BTreeMap<String, i16>);

impl SingleOperation for BalanceCommand {
    type Output = ();
    type Error = ClusterOperationError;

    /// Describes the command for the audit log, with the old and new value of what it changes.
    async fn plan(&mut self, admin: &Administration) -> ChangePlan {
        let image = admin.replicas.node.image();
        let change = match &*self {
            BalanceCommand::Serve(node, new) => {
                let old = image.broker(*node).map(|_| image.service_state(*node));
                Some(value_change("service", old, Some(*new)))
            }
            BalanceCommand::Factor(topic, new) => {
                let old = image.topic(topic).map(|topic| topic.replication_factor(0));
                Some(value_change(
                    "replication.factor",
                    old,
                    Some(usize::from(*new)),
                ))
            }
            BalanceCommand::Pause(new) => Some(value_change(
                "paused",
                Some(image.balancer_state().is_paused),
                Some(*new),
            )),
            BalanceCommand::Rebalance => None,
        };
        ChangePlan::new("Balance", self, Vec::from_iter(change))
    }

    /// Submits an operator's command for the balancer to the controller.
    async fn apply(
        self,
        admin: &Administration,
        mode: &SubmitMode,
    ) -> Result<(), ClusterOperationError> {
        let command = match self {
            BalanceCommand::Serve(node, service) => {
                PlacementCommand::SetServiceState(node, service)
            }
            BalanceCommand::Factor(topic, factor) => {
                PlacementCommand::SetReplicationFactor(topic, factor)
            }
            BalanceCommand::Rebalance => {
                PlacementCommand::StartRebalance(RebalanceTrigger::Requested)
            }
            BalanceCommand::Pause(is_paused) => PlacementCommand::Pause(is_paused),
        };
        Ok(admin
            .replicas
            .node
            .submit_update(mode.wrap(Operation::ManagePlacement(command)))
            .await??)
    }
}

impl SingleOperation for Reassign {
    type Output = Vec<Result<(), ControllerError>>;
    type Error = ClusterOperationError;

    /// Lists the old and the new replicas of each existing partition in the request, for the audit
    /// log.
    async fn plan(&mut self, admin: &Administration) -> ChangePlan {
        let image = admin.replicas.node.image();
        let changes = self.partitions.iter().filter_map(|requested| {
            let topic = image.topic(&requested.topic)?;
            let old = &topic.partition(requested.partition)?.replicas;
            // A request without replicas cancels the reassignment, which restores the original
            // ones.
            let original_replicas = topic
                .reassignments
                .get(&requested.partition)
                .map(|reassignment| &*reassignment.origin);
            let new = requested.replicas.as_deref().or(original_replicas)?;
            let name = format_args!("replicas of {}-{}", topic.name, requested.partition);
            Some(value_change(
                name,
                Some(comma_separated(old.iter())),
                Some(comma_separated(new)),
            ))
        });
        ChangePlan::new(
            "AlterPartitionReassignments",
            Resource::CLUSTER,
            changes.collect(),
        )
    }

    /// Submits the reassignments to the controller in chunks. Returns a result for each partition,
    /// in order.
    async fn apply(
        self,
        admin: &Administration,
        mode: &SubmitMode,
    ) -> Result<Self::Output, ClusterOperationError> {
        let mut results = Vec::new();
        for chunk in self.partitions.chunks(PARTITIONS_PER_OPERATION_MAX) {
            let operation = Operation::Reassign {
                partitions: chunk.to_vec(),
                may_change_factor: self.allow_replication_factor_change,
            };
            match admin.replicas.node.submit(mode.wrap(operation)).await? {
                Outcome::Reassigned(chunk_results) => results.extend(chunk_results),
                other => return Err(unexpected_outcome_error(&other)),
            }
        }
        Ok(results)
    }

    fn audit_result(results: &Self::Output) -> Option<String> {
        Some(done_except(
            results.iter().filter(|result| result.is_err()).count(),
        ))
    }
}

impl SingleOperation for ElectLeaders {
    type Output = ElectionResults;
    type Error = ClusterOperationError;

    async fn plan(&mut self, _: &Administration) -> ChangePlan {
        let subject = match self.election {
            ElectionType::Preferred => "preferred",
            ElectionType::Unclean => "unclean",
        };
        ChangePlan::new("ElectLeaders", subject, Vec::new())
    }

    /// Elects the preferred replicas, or in an unclean election those with the longest logs.
    /// Returns a result for each partition.
    async fn apply(
        self,
        admin: &Administration,
        mode: &SubmitMode,
    ) -> Result<ElectionResults, ClusterOperationError> {
        Ok(match self.election {
            ElectionType::Preferred => {
                let operation = Operation::ElectLeaders {
                    partitions: self.partitions,
                    unclean: false,
                };
                admin.cluster.submit_election(mode.wrap(operation)).await?
            }
            ElectionType::Unclean => {
                Box::pin(admin.cluster.elect_unclean(self.partitions, mode)).await?
            }
        })
    }

    fn audit_result(results: &ElectionResults) -> Option<String> {
        Some(done_except(
            results
                .iter()
                .filter(|(_, _, result)| result.is_err())
                .count(),
        ))
    }
}

impl SingleOperation for RecoverPartitions {
    type Output = Vec<Option<String>>;
    type Error = ClusterOperationError;

    /// Lists the old and the chosen leader of each partition, for the audit log.
    async fn plan(&mut self, admin: &Administration) -> ChangePlan {
        let image = admin.replicas.node.image();
        let changes = self.0.iter().filter_map(
            |LeaderChoice {
                 of: partition_id,
                 leader,
             }| {
                let topic = image.topic_by_id(partition_id.topic)?;
                let name = format_args!("leader of {}-{}", topic.name, partition_id.partition);
                Some(value_change(
                    name,
                    topic.partition(partition_id.partition)?.leader,
                    *leader,
                ))
            },
        );
        ChangePlan::new("RecoverPartitions", Resource::CLUSTER, changes.collect())
    }

    async fn apply(
        self,
        admin: &Administration,
        mode: &SubmitMode,
    ) -> Result<Self::Output, ClusterOperationError> {
        Ok(Box::pin(admin.cluster.recover_partitions(&self.0, mode)).await?)
    }

    fn audit_result(reasons: &Self::Output) -> Option<String> {
        Some(done_except(reasons.iter().flatten().count()))
    }
}

impl SingleOperation for UnregisterBroker {
    type Output = ();
    type Error = ClusterOperationError;

    async fn plan(&mut self, _: &Administration) -> ChangePlan {
        ChangePlan::new(
            "UnregisterBroker",
            format_args!("node {}", self.0),
            Vec::new(),
        )
    }

    /// Asks the controller to remove the broker from the cluster's metadata.
    async fn apply(
        self,
        admin: &Administration,
        mode: &SubmitMode,
    ) -> Result<(), ClusterOperationError> {
        let operation = mode.wrap(Operation::UnregisterBroker { node: self.0 });
        match admin.replicas.node.submit(operation).await? {
            Outcome::BrokerUnregistered(outcome) => Ok(outcome?),
            other => Err(unexpected_outcome_error(&other)),
        }
    }
}

impl SingleOperation for UpdateFeatures {
    type Output = ();
    type Error = ClusterOperationError;

    /// Lists the old and the new level of each feature, for the audit log.
    async fn plan(&mut self, admin: &Administration) -> ChangePlan {
        let image = admin.replicas.node.image();
        let changes = self.0.iter().map(|(name, level)| {
            value_change(name, image.features().get(name).copied(), Some(*level))
        });
        ChangePlan::new("UpdateFeatures", Resource::CLUSTER, changes.collect())
    }

    /// Submits the new feature levels to the controller. Fails with the first one that it rejects.
    async fn apply(
        self,
        admin: &Administration,
        mode: &SubmitMode,
    ) -> Result<(), ClusterOperationError> {
        let operation = mode.wrap(Operation::UpdateFeatures { levels: self.0 });
        match admin.replicas.node.submit(operation).await? {
            Outcome::FeaturesUpdated(results) => Ok(results
                .into_values()
                .collect::<Result<(), ControllerError>>()?),
            other => Err(unexpected_outcome_error(&other)),
        }
    }
}

fn comma_separated(nodes: impl IntoIterator<Item: Display>) -> String {
    Vec::from_iter(nodes.into_iter().map(|node| node.to_string())).join(",")
}

fn unexpected_outcome_error(outcome: &Outcome) -> ClusterOperationError {
    QuorumUnavailable(format!("answered {outcome:?}")).into()
}
