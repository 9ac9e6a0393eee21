//! Unclean elections: asks the live replicas of a partition without a leader what they hold, and elects the longest log.
//!
//! That happens by itself for topics with `unclean.leader.election.enable` and after a recovery of the cluster, and else
//! on request. No replica is elected while a live one has not answered.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use metadata::limits::PARTITIONS_PER_OPERATION_MAX;
use metadata::{
    ForcedLeader, Image, Led, NodeId, Operation, Outcome, PartitionImage, Refusal, TopicId,
    TopicImage,
};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::broker::Broker;
use crate::cluster::Elected;
use crate::error::QuorumUnavailable;
use crate::questions::{Question, ask};
use crate::topic_table::TopicRef;

/// How long a node may take to open its logs and answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);

/// The shortest time between two looks for partitions that are due.
const LOOK_EVERY: Duration = Duration::from_millis(250);

type Key = (TopicId, i32);

/// What a recovery of one partition would do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionPlan {
    /// The topic.
    pub topic: String,
    /// The partition, in its epoch without a leader.
    pub of: Led,
    /// Its replicas.
    pub replicas: Vec<(NodeId, ReplicaState)>,
}

/// What is known of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaState {
    /// It has answered.
    Holds {
        /// The epoch of its last record; -1 if it has none.
        last_epoch: i32,
        /// The offset after its last record.
        log_end: i64,
        /// It knows that the records below this offset were acknowledged.
        committed: i64,
    },
    /// Its node runs, but cannot open the log.
    Offline,
    /// Its node counts as alive, but has not answered.
    Silent,
    /// Its node is down.
    Down,
    /// Its node was removed from the cluster.
    Removed,
}

/// The replica that a person has chosen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Choice {
    /// The partition as the plan showed it.
    pub of: Led,
    /// The replica; `None` if all are on removed nodes.
    pub leader: Option<NodeId>,
}

impl PartitionPlan {
    /// The replicas that have answered, with their last epoch, their end and what they know to be committed.
    pub fn holders(&self) -> impl Iterator<Item = (NodeId, i32, i64, i64)> {
        self.replicas.iter().filter_map(|(node, state)| match *state {
            ReplicaState::Holds { last_epoch, log_end, committed } => {
                Some((*node, last_epoch, log_end, committed))
            }
            _ => None,
        })
    }

    /// The replica with the newest records, among those that reach as far as any knows records to be committed. A later
    /// epoch alone may be a deposed leader's.
    #[must_use]
    pub fn longest(&self) -> Option<NodeId> {
        let committed = self.holders().map(|(.., committed)| committed).max()?;
        let reaching = self.holders().filter(|(_, _, end, _)| *end >= committed);
        reaching
            .min_by_key(|&(_, epoch, end, _)| std::cmp::Reverse((epoch, end)))
            .map(|(node, ..)| node)
    }

    /// Whether all replicas are on nodes that were removed, so that the partition can only begin again.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.replicas.iter().all(|(_, state)| *state == ReplicaState::Removed)
    }

    /// The election of `leader`, if it has answered and no live replica is silent.
    fn force(&self, leader: Option<NodeId>) -> Option<ForcedLeader> {
        let log_end = match leader {
            _ if self.replicas.iter().any(|(_, state)| *state == ReplicaState::Silent) => {
                return None;
            }
            Some(leader) => self.holders().find(|(node, ..)| *node == leader)?.2,
            None => self.is_abandoned().then_some(0)?,
        };
        let last_epoch = self.holders().map(|(_, epoch, ..)| epoch).max().unwrap_or(-1);
        Some(ForcedLeader { of: self.of, leader, log_end, last_epoch })
    }
}

impl Broker {
    /// What this node's replicas hold.
    pub(crate) async fn holdings(
        self: Arc<Broker>,
        node: NodeId,
        partitions: Vec<Key>,
    ) -> Result<Vec<ReplicaState>, String> {
        if node != self.node {
            return Err(format!("this is node {}, not node {node}", self.node));
        }
        self.catch_up().await;
        let state = move |(topic, number): Key| {
            let replica =
                self.topics.topic(TopicRef::Id(topic)).and_then(|topic| topic.replica(number));
            replica.and_then(|it| it.holding().ok()).map_or(ReplicaState::Offline, |it| {
                ReplicaState::Holds {
                    last_epoch: it.last_epoch.0,
                    log_end: it.log_end.0,
                    committed: it.committed.0,
                }
            })
        };
        let read = tokio::task::spawn_blocking(move || partitions.into_iter().map(state).collect());
        read.await.map_err(|error| error.to_string())
    }

    /// Asks the live replicas of the partitions without a leader that `is_wanted` selects.
    async fn survey(
        self: &Arc<Broker>,
        is_wanted: impl Fn(&Image, &TopicImage, i32, &PartitionImage) -> bool,
    ) -> Vec<PartitionPlan> {
        let image = self.image();
        let (mut plans, mut by_node) = (Vec::new(), BTreeMap::<NodeId, Vec<Key>>::new());
        for topic in image.topics() {
            let leaderless = (0..).zip(&topic.partitions).filter(|(_, it)| it.leader.is_none());
            for (number, partition) in
                leaderless.filter(|(number, it)| is_wanted(&image, topic, *number, it))
            {
                let replicas = partition.replicas.iter().map(|&node| match image.broker(node) {
                    None => (node, ReplicaState::Removed),
                    Some(broker) if broker.fenced => (node, ReplicaState::Down),
                    Some(_) => {
                        by_node.entry(node).or_default().push((topic.id, number));
                        (node, ReplicaState::Silent)
                    }
                });
                let of = Led {
                    topic: topic.id,
                    partition: number,
                    leader_epoch: partition.leader_epoch.0,
                };
                plans.push(PartitionPlan {
                    topic: topic.name.to_string(),
                    of,
                    replicas: replicas.collect(),
                });
            }
        }
        let mut asked = JoinSet::new();
        for (node, partitions) in by_node {
            let broker = self.clone();
            asked.spawn(async move {
                let states = if node == broker.node {
                    broker.holdings(node, partitions.clone()).await
                } else {
                    let question = Question::Holdings { node, partitions: partitions.clone() };
                    ask(&broker.quorum, node, &question, ANSWER_WITHIN).await
                };
                partitions.into_iter().map(move |key| (node, key)).zip(states.unwrap_or_default())
            });
        }
        let answers: BTreeMap<(NodeId, Key), ReplicaState> =
            asked.join_all().await.into_iter().flatten().collect();
        for PartitionPlan { of, replicas, .. } in &mut plans {
            for (node, state) in replicas {
                *state = answers.get(&(*node, (of.topic, of.partition))).copied().unwrap_or(*state);
            }
        }
        plans
    }

    /// Elects replicas, and logs what each election gives up. The results are in the order of `elections`.
    async fn force(
        &self,
        elections: &[(&PartitionPlan, ForcedLeader)],
    ) -> Result<Elected, QuorumUnavailable> {
        let mut results = Elected::new();
        for some in elections.chunks(PARTITIONS_PER_OPERATION_MAX) {
            match self
                .submit(Operation::ForceLeaders(some.iter().map(|it| it.1.clone()).collect()))
                .await?
            {
                Outcome::LeadersElected(more) => results.extend(more),
                other => return Err(QuorumUnavailable(format!("answered {other:?}"))),
            }
        }
        for ((plan, forced), _) in
            elections.iter().zip(&results).filter(|(_, result)| result.2.is_ok())
        {
            tracing::warn!(
                topic = plan.topic, partition = plan.of.partition, leader = forced.leader.map(|it| it.0),
                log_end = forced.log_end, replicas = ?plan.replicas,
                "an unclean election gives up the records from the leader's log end on that only other replicas have"
            );
        }
        Ok(results)
    }

    /// Kafka's unclean election. `None` stands for all partitions without a leader.
    pub(crate) async fn elect_longest(
        self: &Arc<Broker>,
        partitions: Option<Vec<Key>>,
    ) -> Result<Elected, QuorumUnavailable> {
        // The controller says which of them need an election, and this node has its metadata afterwards.
        let mut results = self.elect(partitions, true).await?;
        let is_open =
            |result: &Result<(), Refusal>| *result == Err(Refusal::EligibleLeadersNotAvailable);
        let mut open: BTreeMap<Key, _> = results
            .iter_mut()
            .filter(|it| is_open(&it.2))
            .map(|it| ((it.0, it.1), &mut it.2))
            .collect();
        let plans = self.survey(|_, topic, number, _| open.contains_key(&(topic.id, number))).await;
        let elections: Vec<_> = plans
            .iter()
            .filter_map(|plan| Some((plan, plan.force(Some(plan.longest()?))?)))
            .collect();
        for (topic, number, result) in self.force(&elections).await? {
            open.entry((topic, number)).and_modify(|known| **known = result);
        }
        Ok(results)
    }

    pub(crate) async fn plan_partitions(
        self: &Arc<Broker>,
        topic: Option<&str>,
    ) -> Result<Vec<PartitionPlan>, String> {
        if self.is_cut_off() {
            return Err("the cluster has no majority; see 'walser cluster status'".to_owned());
        }
        if !self.image().is_upgraded() {
            return Err(
                "a node runs an older release or has not answered; upgrade or remove it first"
                    .to_owned(),
            );
        }
        Ok(self.survey(|_, it, _, _| topic.is_none_or(|name| *it.name == *name)).await)
    }

    pub(crate) async fn recover_partitions(
        self: &Arc<Broker>,
        choices: &[Choice],
    ) -> Result<Vec<Option<String>>, String> {
        let key = |of: &Led| (of.topic, of.partition);
        let chosen: BTreeMap<Key, &Choice> =
            choices.iter().map(|choice| (key(&choice.of), choice)).collect();
        let is_upgraded = self.image().is_upgraded();
        let plans = self
            .survey(|_, topic, number, _| is_upgraded && chosen.contains_key(&(topic.id, number)))
            .await;
        let elections = plans.iter().filter_map(|plan| {
            let choice = chosen.get(&key(&plan.of)).filter(|choice| choice.of == plan.of)?;
            Some((plan, plan.force(choice.leader)?))
        });
        let results =
            self.force(&elections.collect::<Vec<_>>()).await.map_err(|error| error.to_string())?;
        let results: BTreeMap<Key, _> =
            results.into_iter().map(|(topic, number, result)| ((topic, number), result)).collect();
        let reason = |choice: &Choice| {
            match results.get(&key(&choice.of)) {
            Some(result) => result.as_ref().err().map(ToString::to_string),
            None => Some("it has changed since the plan, or a replica does not answer; run the command again".to_owned()),
        }
        };
        Ok(choices.iter().map(reason).collect())
    }

    /// While this node leads the quorum, holds the unclean elections that a person has allowed in advance.
    pub(crate) async fn elect_when_allowed(self: Arc<Broker>) {
        let defaults = crate::starting::defaults(&self.config_at_start, self.node);
        let is_due =
            |image: &Image, topic: &TopicImage, _, partition: &PartitionImage| match partition
                .safety
                .awaits_longest
            {
                true => partition
                    .replicas
                    .iter()
                    .all(|node| image.broker(*node).is_none_or(|it| !it.fenced)),
                false => {
                    defaults.allows_unclean(image, topic)
                        && partition.replicas.iter().any(|node| image.is_alive(*node))
                }
            };
        let mut applied = self.applied.subscribe();
        loop {
            let image = self.image();
            let leads = image.controller() == Some(self.node)
                && image.is_upgraded()
                && !self.quorum.is_alone();
            let plans = if leads { self.survey(is_due).await } else { Vec::new() };
            let elections: Vec<_> =
                plans.iter().filter_map(|plan| Some((plan, plan.force(plan.longest())?))).collect();
            if let Err(error) = self.force(&elections).await {
                tracing::debug!(%error, "cannot hold unclean elections yet");
            }
            if plans.is_empty() && applied.changed().await.is_err() {
                return;
            }
            env::clock::sleep(LOOK_EVERY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replicas as `(last epoch, log end, committed)`, on the nodes 1, 2 and so on.
    fn check(replicas: &[(i32, i64, i64)], expected: i32) {
        let holds = |&(last_epoch, log_end, committed)| ReplicaState::Holds {
            last_epoch,
            log_end,
            committed,
        };
        let replicas = (1..).map(NodeId).zip(replicas.iter().map(holds)).collect();
        let of = Led { topic: TopicId::default(), partition: 0, leader_epoch: 9 };
        let plan = PartitionPlan { topic: String::new(), of, replicas };
        assert_eq!(plan.longest(), Some(NodeId(expected)), "{plan:?}");
    }

    #[test]
    fn the_longest_log_wins() {
        check(&[(3, 100, 100), (3, 200, 90), (-1, 0, 0)], 2);
        check(&[(3, 200, 100), (3, 200, 200)], 1);
        // Node 1 has a tail that its successor never committed.
        check(&[(3, 300, 100), (4, 150, 150)], 2);
        // Node 2 was deposed before it committed anything.
        check(&[(3, 300, 300), (4, 150, 100)], 1);
        // Retention has emptied the newer log.
        check(&[(3, 100, 100), (-1, 500, 500)], 2);
    }
}
