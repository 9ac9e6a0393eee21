//! The operations on the cluster as a whole: placement, elections, members and features.

use std::collections::BTreeMap;
use std::fmt::Display;

use access::{Action, Resource};
use metadata::limits::PARTITIONS_PER_OPERATION_MAX;
use metadata::{NewReplicas, NodeId, Operation, Outcome, Refusal, Round, Steer, TopicId};
use replicas::Intent;
use replicas::error::QuorumUnavailable;
use serde::{Deserialize, Serialize};

use super::operation::{AdminOperation, Administration, Plan, change};
use crate::balance::BalanceCommand;
use crate::cluster::ElectionResults;
use crate::questions::Choice;

/// Why an operation on the cluster has failed.
#[derive(Debug, thiserror::Error)]
pub enum ClusterRefusal {
    /// The controller refused it.
    #[error(transparent)]
    Declined(#[from] Refusal),
    /// The controller does not answer.
    #[error(transparent)]
    Unavailable(#[from] QuorumUnavailable),
}

/// Begins or cancels moves of partitions to other nodes.
#[derive(Clone, Debug)]
pub struct Reassign {
    /// The partitions. The results are in this order.
    pub partitions: Vec<NewReplicas>,
    /// Whether a partition may get another number of replicas.
    pub may_change_factor: bool,
}

/// Gives partitions another leader.
#[derive(Clone, Debug)]
pub struct ElectLeaders {
    /// `None` stands for all partitions that need it.
    pub partitions: Option<Vec<(TopicId, i32)>>,
    /// Which replica is elected.
    pub election: Election,
}

/// Which replica an election chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Election {
    /// The preferred one.
    Preferred,
    /// The live one with the longest log, if the partition has no leader. That may lose records.
    Unclean,
}

/// Elects the replicas that a person has chosen. Returns for each why it was not elected, if it was not.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecoverPartitions(pub Vec<Choice>);

/// Removes a node that will not come back.
#[derive(Clone, Copy, Debug)]
pub struct UnregisterBroker(pub NodeId);

/// Sets feature levels that have passed [`crate::Feature::check_update`].
#[derive(Clone, Debug)]
pub struct UpdateFeatures(pub BTreeMap<String, i16>);

/// An operation that needs `Alter` on the cluster, and is submitted by itself.
pub trait ClusterOperation: Send + Sized + 'static {
    /// Its name in the audit log.
    const NAME: &'static str;
    /// What it returns.
    type Output: Send + 'static;

    /// What it would change now.
    fn plan(&self, admin: &Administration) -> Plan;

    /// Carries it out.
    fn submit(
        self,
        admin: &Administration,
        intent: &Intent,
    ) -> impl Future<Output = Result<Self::Output, ClusterRefusal>> + Send;

    /// The number of its partitions that were refused.
    fn refused_count(_output: &Self::Output) -> usize {
        0
    }
}

impl<O: ClusterOperation> AdminOperation for O {
    const NAME: &'static str = O::NAME;
    type Output = O::Output;
    type Refusal = ClusterRefusal;

    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        vec![(Action::Alter, Resource::CLUSTER)]
    }

    fn plan(&self, admin: &Administration) -> Plan {
        ClusterOperation::plan(self, admin)
    }

    async fn apply(
        all: Vec<O>,
        admin: &Administration,
        intent: &Intent,
    ) -> Vec<Result<O::Output, ClusterRefusal>> {
        let mut outcomes = Vec::new();
        for operation in all {
            outcomes.push(operation.submit(admin, intent).await);
        }
        outcomes
    }

    fn result(output: &O::Output) -> String {
        match O::refused_count(output) {
            0 => "done".to_owned(),
            count => format!("done, except for partitions that were refused: {count}"),
        }
    }
}

impl ClusterOperation for BalanceCommand {
    const NAME: &'static str = "Balance";
    type Output = ();

    fn plan(&self, admin: &Administration) -> Plan {
        let image = admin.replicas.node.image();
        let changed = match self {
            BalanceCommand::Serve(node, new) => {
                let old = image.broker(*node).map(|_| image.service(*node));
                Some(change("service", old, Some(*new)))
            }
            BalanceCommand::Factor(topic, new) => {
                let old = image.topic(topic).map(|topic| topic.factor(0));
                Some(change("replication.factor", old, Some(usize::from(*new))))
            }
            BalanceCommand::Pause(new) => {
                Some(change("paused", Some(image.balancing().is_paused), Some(*new)))
            }
            BalanceCommand::Rebalance => None,
        };
        Plan::of(self, Vec::from_iter(changed))
    }

    async fn submit(self, admin: &Administration, intent: &Intent) -> Result<(), ClusterRefusal> {
        let steer = match self {
            BalanceCommand::Serve(node, service) => Steer::Serve(node, service),
            BalanceCommand::Factor(topic, factor) => Steer::SetFactor(topic, factor),
            BalanceCommand::Rebalance => Steer::Begin(Round::Asked),
            BalanceCommand::Pause(is_paused) => Steer::Pause(is_paused),
        };
        Ok(admin.replicas.node.note(intent.wrap(Operation::Steer(steer))).await??)
    }
}

impl ClusterOperation for Reassign {
    const NAME: &'static str = "AlterPartitionReassignments";
    type Output = Vec<Result<(), Refusal>>;

    fn plan(&self, admin: &Administration) -> Plan {
        let image = admin.replicas.node.image();
        let changes = self.partitions.iter().filter_map(|asked| {
            let topic = image.topic(&asked.topic)?;
            let old = &topic.partition(asked.partition)?.replicas;
            // A cancelled move returns to its origin.
            let origin = topic.reassignments.get(&asked.partition).map(|moving| &*moving.origin);
            let new = asked.replicas.as_deref().or(origin)?;
            let name = format_args!("replicas of {}-{}", topic.name, asked.partition);
            Some(change(name, Some(listed(old.iter())), Some(listed(new))))
        });
        Plan::of(Resource::CLUSTER, changes.collect())
    }

    async fn submit(
        self,
        admin: &Administration,
        intent: &Intent,
    ) -> Result<Self::Output, ClusterRefusal> {
        let mut results = Vec::new();
        for some in self.partitions.chunks(PARTITIONS_PER_OPERATION_MAX) {
            let operation = Operation::Reassign {
                partitions: some.to_vec(),
                may_change_factor: self.may_change_factor,
            };
            match admin.replicas.node.submit(intent.wrap(operation)).await? {
                Outcome::Reassigned(more) => results.extend(more),
                other => return Err(unexpected(&other)),
            }
        }
        Ok(results)
    }

    fn refused_count(results: &Self::Output) -> usize {
        results.iter().filter(|result| result.is_err()).count()
    }
}

impl ClusterOperation for ElectLeaders {
    const NAME: &'static str = "ElectLeaders";
    type Output = ElectionResults;

    fn plan(&self, _: &Administration) -> Plan {
        let subject = match self.election {
            Election::Preferred => "preferred",
            Election::Unclean => "unclean",
        };
        Plan::of(subject, Vec::new())
    }

    async fn submit(
        self,
        admin: &Administration,
        intent: &Intent,
    ) -> Result<ElectionResults, ClusterRefusal> {
        Ok(match self.election {
            Election::Preferred => {
                let operation =
                    Operation::ElectLeaders { partitions: self.partitions, unclean: false };
                admin.cluster.elect(intent.wrap(operation)).await?
            }
            Election::Unclean => {
                Box::pin(admin.cluster.elect_longest(self.partitions, intent)).await?
            }
        })
    }

    fn refused_count(results: &ElectionResults) -> usize {
        results.iter().filter(|(_, _, result)| result.is_err()).count()
    }
}

impl ClusterOperation for RecoverPartitions {
    const NAME: &'static str = "RecoverPartitions";
    type Output = Vec<Option<String>>;

    fn plan(&self, admin: &Administration) -> Plan {
        let image = admin.replicas.node.image();
        let changes = self.0.iter().filter_map(|Choice { of, leader }| {
            let topic = image.topic_by_id(of.topic)?;
            let name = format_args!("leader of {}-{}", topic.name, of.partition);
            Some(change(name, topic.partition(of.partition)?.leader, *leader))
        });
        Plan::of(Resource::CLUSTER, changes.collect())
    }

    async fn submit(
        self,
        admin: &Administration,
        intent: &Intent,
    ) -> Result<Self::Output, ClusterRefusal> {
        Ok(Box::pin(admin.cluster.recover_partitions(&self.0, intent)).await?)
    }

    fn refused_count(reasons: &Self::Output) -> usize {
        reasons.iter().flatten().count()
    }
}

impl ClusterOperation for UnregisterBroker {
    const NAME: &'static str = "UnregisterBroker";
    type Output = ();

    fn plan(&self, _: &Administration) -> Plan {
        Plan::of(format_args!("node {}", self.0), Vec::new())
    }

    async fn submit(self, admin: &Administration, intent: &Intent) -> Result<(), ClusterRefusal> {
        let operation = intent.wrap(Operation::UnregisterBroker { node: self.0 });
        match admin.replicas.node.submit(operation).await? {
            Outcome::BrokerUnregistered(outcome) => Ok(outcome?),
            other => Err(unexpected(&other)),
        }
    }
}

impl ClusterOperation for UpdateFeatures {
    const NAME: &'static str = "UpdateFeatures";
    type Output = ();

    fn plan(&self, admin: &Administration) -> Plan {
        let image = admin.replicas.node.image();
        let changes = self
            .0
            .iter()
            .map(|(name, level)| change(name, image.features().get(name).copied(), Some(*level)));
        Plan::of(Resource::CLUSTER, changes.collect())
    }

    async fn submit(self, admin: &Administration, intent: &Intent) -> Result<(), ClusterRefusal> {
        let operation = intent.wrap(Operation::UpdateFeatures { levels: self.0 });
        match admin.replicas.node.submit(operation).await? {
            Outcome::FeaturesUpdated(results) => {
                Ok(results.into_values().collect::<Result<(), Refusal>>()?)
            }
            other => Err(unexpected(&other)),
        }
    }
}

fn listed(nodes: impl IntoIterator<Item: Display>) -> String {
    Vec::from_iter(nodes.into_iter().map(|node| node.to_string())).join(",")
}

fn unexpected(outcome: &Outcome) -> ClusterRefusal {
    QuorumUnavailable(format!("answered {outcome:?}")).into()
}
