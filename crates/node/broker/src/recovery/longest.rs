//! Elections by comparison: asks the live replicas of a partition without a leader what they hold, and elects the longest log.
//!
//! Such an election is automatic after a crash of all complete replicas, where it loses nothing if two are back. It is also automatic
//! for topics with `unclean.leader.election.enable` and after a recovery of the cluster. Otherwise an operator has to request it. No
//! replica is elected while a live one has not answered.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use metadata::limits::PARTITIONS_PER_OPERATION_MAX;
use metadata::{
    ForcedLeader, Image, NodeId, Operation, PartitionAtEpoch, PartitionImage, Reach, Refusal,
    TopicId, TopicImage,
};
use serde::{Deserialize, Serialize};

use super::waits::SecondReplicaWaits;
use crate::cluster::Cluster;
use crate::cluster::ElectionResults;
use crate::complete_at_start::ReportStart;
use crate::questions::Choice;
use crate::waiting::defaults;
use replicas::error::QuorumUnavailable;
use replicas::{Intent, TopicRef};

/// Asks a node what its replicas of these partitions hold.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Holdings(Vec<(TopicId, i32)>);
link::request!(Holdings, "recovery.holdings", Read, Background => Result<Vec<ReplicaState>, String>);

/// How long a node may take to open its logs and answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);

/// The shortest time between two checks for partitions that are due for an election.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// How long an automatic election waits for replicas whose nodes are starting.
const STARTS_WITHIN: Duration = Duration::from_secs(10);

/// How often an automatic election checks whether those nodes have started.
const STARTED_EVERY: Duration = Duration::from_millis(20);

type Key = (TopicId, i32);

/// What a recovery of one partition would do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionPlan {
    /// The topic.
    pub topic: String,
    /// The partition, in its epoch without a leader.
    pub of: PartitionAtEpoch,
    /// Its replicas.
    pub replicas: Vec<(NodeId, ReplicaState)>,
    /// The live ones that the metadata knows to have all committed records.
    pub complete: Vec<NodeId>,
    /// Whether the topic has `delivery.delay`.
    pub delays_delivery: bool,
}

/// What is known of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
        /// Its newest epochs with their ends, the newest first.
        epochs: Vec<(i32, i64)>,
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

impl PartitionPlan {
    /// The replicas that have answered, with their last epoch, their end and what they know to be committed.
    pub fn holders(&self) -> impl Iterator<Item = (NodeId, i32, i64, i64)> {
        self.replicas.iter().filter_map(|(node, state)| match *state {
            ReplicaState::Holds { last_epoch, log_end, committed, .. } => {
                Some((*node, last_epoch, log_end, committed))
            }
            _ => None,
        })
    }

    /// Chooses the replica to elect: the one with the newest records, among those that have every record that any replica knows to be
    /// committed. A later epoch alone is not enough, because it may be a deposed leader's. If no replica has all those records, it
    /// chooses one that reaches the highest committed offset. While a complete replica is alive, only a replica that contains the whole
    /// log of a complete one qualifies.
    #[must_use]
    pub fn longest(&self) -> Option<NodeId> {
        let committed = self.holders().map(|(.., committed)| committed).max()?;
        let has_complete = self.holders().any(|(node, ..)| self.complete.contains(&node));
        let may_lead = |&(node, _, end, _): &(NodeId, i32, i64, i64)| {
            if has_complete { self.extended_by(node).is_some() } else { end >= committed }
        };
        let rank = |&(node, epoch, end, _): &(NodeId, i32, i64, i64)| {
            (self.given_up(node).next().is_some(), std::cmp::Reverse((epoch, end)))
        };
        self.holders().filter(may_lead).min_by_key(rank).map(|(node, ..)| node)
    }

    /// The offsets of committed records that other replicas have and `leader` lacks.
    pub fn given_up(&self, leader: NodeId) -> impl Iterator<Item = (NodeId, Range<i64>)> {
        self.holders().filter_map(move |(other, last_epoch, _, committed)| {
            let common = self.common_end(leader, other, last_epoch)?;
            (common < committed).then_some((other, common..committed))
        })
    }

    /// The offset at which the log of `leader` diverges from that of `other`, whose last record has `last_epoch`.
    fn common_end(&self, leader: NodeId, other: NodeId, last_epoch: i32) -> Option<i64> {
        let (epoch, end) = self.end_of(leader, last_epoch)?;
        Some(end.min(self.end_of(other, epoch)?.1))
    }

    /// Finds a complete replica whose whole log is also in the log of `leader`.
    fn extended_by(&self, leader: NodeId) -> Option<NodeId> {
        let mut complete = self.holders().filter(|(node, ..)| self.complete.contains(node));
        // An empty log has no epoch to compare. Below its end, a deposed leader may have records that were never committed.
        let has_committed = |end: i64| {
            self.complete.contains(&leader)
                || self.holders().any(|(node, .., committed)| node == leader && committed >= end)
        };
        let is_extended = |&(node, epoch, end, _): &(NodeId, i32, i64, i64)| {
            self.common_end(leader, node, epoch) == Some(end) && (epoch >= 0 || has_committed(end))
        };
        complete.find(is_extended).map(|(node, ..)| node)
    }

    /// A replica's newest epoch that is not above `epoch`, and its end. Without one, that is the end of the log.
    fn end_of(&self, node: NodeId, epoch: i32) -> Option<(i32, i64)> {
        let (_, state) = self.replicas.iter().find(|(it, _)| *it == node)?;
        let ReplicaState::Holds { log_end, epochs, .. } = state else { return None };
        let found = epochs.iter().find(|(known, _)| *known <= epoch);
        Some(found.copied().unwrap_or((epoch, *log_end)))
    }

    /// Whether all replicas are on nodes that were removed, so that the partition can only begin again.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.replicas.iter().all(|(_, state)| *state == ReplicaState::Removed)
    }

    /// Builds the operation that elects `leader`. `None` if `leader` or any other live replica has not answered. Without a `leader`, it
    /// restarts an abandoned partition as empty.
    fn force(&self, leader: Option<NodeId>) -> Option<ForcedLeader> {
        let log_end = match leader {
            _ if self.replicas.iter().any(|(_, state)| *state == ReplicaState::Silent) => {
                return None;
            }
            Some(leader) => self.holders().find(|(node, ..)| *node == leader)?.2,
            None => self.is_abandoned().then_some(0)?,
        };
        let last_epoch = self.holders().map(|(_, epoch, ..)| epoch).max().unwrap_or(-1);
        let extends = leader.and_then(|leader| self.extended_by(leader));
        Some(ForcedLeader { of: self.of, leader, log_end, last_epoch, extends })
    }

    /// The replicas that have not shown their logs.
    fn absent(&self) -> Vec<NodeId> {
        let absent =
            self.replicas.iter().filter(|(_, state)| !matches!(state, ReplicaState::Holds { .. }));
        absent.map(|(node, _)| *node).collect()
    }

    /// The election that a person has asked for. See [`ForcedLeader::extends`] for when it is unclean.
    fn force_on_request(&self, image: &Image, leader: Option<NodeId>) -> Option<ForcedLeader> {
        let partition = image.topic_by_id(self.of.topic)?.partition(self.of.partition)?;
        let mut election = self.force(leader)?;
        // A replica that has returned since the survey has to be asked too.
        if self
            .replicas
            .iter()
            .any(|(node, state)| *state == ReplicaState::Down && image.is_alive(*node))
        {
            return None;
        }

        // Without a second replica nothing shows that the log is whole, so transactions that it may have cut are aborted.
        if image.lacks_second_replica_without(partition, &self.absent()) {
            election.extends = None;
        }
        Some(election)
    }

    /// Builds an automatic election. If only one complete replica is back after a crash, there is none until `is_wait_over`.
    fn force_unasked(
        &self,
        image: &Image,
        waits: &SecondReplicaWaits,
        is_wait_over: bool,
    ) -> Option<ForcedLeader> {
        let partition = image.topic_by_id(self.of.topic)?.partition(self.of.partition)?;
        let election = self.force(self.longest())?;
        // If a complete replica is alive but cannot open its log, an operator has to decide.
        if !self.complete.is_empty() && election.extends.is_none() {
            return None;
        }

        let key = (self.of.topic, self.of.partition);
        if waits.lacks_second_replica(image, key, partition, &self.absent()) {
            return if is_wait_over { self.force_on_request(image, election.leader) } else { None };
        }
        Some(election)
    }
}

impl Cluster {
    /// Begins to serve the requests of all nodes, including this one.
    pub(crate) fn serve(self: &Arc<Cluster>) {
        let link = self.node.link();
        link.serve(self, async |cluster: Arc<Cluster>, ReportStart, _| cluster.start_report());
        link.serve(self, |cluster, Holdings(partitions), _| cluster.holdings(partitions));
    }

    /// The epochs and offsets of this node's replicas of `partitions`, in the same order.
    pub(crate) async fn holdings(
        self: Arc<Cluster>,
        partitions: Vec<Key>,
    ) -> Result<Vec<ReplicaState>, String> {
        self.node.catch_up().await;
        let state = move |(topic, number): Key| {
            let replica = self
                .replicas
                .topics
                .topic(TopicRef::Id(topic))
                .and_then(|topic| topic.replica(number));
            replica.and_then(|it| it.holding().ok()).map_or(ReplicaState::Offline, |it| {
                ReplicaState::Holds {
                    last_epoch: it.last_epoch.0,
                    log_end: it.log_end.0,
                    committed: it.committed.0,
                    epochs: it.epochs.iter().map(|(epoch, end)| (epoch.0, end.0)).collect(),
                }
            })
        };
        let read = env::blocking(move || partitions.into_iter().map(state).collect());
        read.await.map_err(|error| error.to_string())
    }

    /// Makes a plan for each leaderless partition that `is_wanted` selects, by asking its live replicas for the state of their logs.
    async fn survey(
        self: &Arc<Cluster>,
        is_wanted: impl Fn(&Image, &TopicImage, i32, &PartitionImage) -> bool,
    ) -> Vec<PartitionPlan> {
        let image = self.node.image();
        let mut plans = Vec::new();
        let mut by_node = BTreeMap::<NodeId, Vec<Key>>::new();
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
                let of = PartitionAtEpoch {
                    topic: topic.id,
                    partition: number,
                    leader_epoch: partition.leader_epoch.0,
                };
                plans.push(PartitionPlan {
                    topic: topic.name.to_string(),
                    of,
                    replicas: replicas.collect(),
                    complete: partition.complete().filter(|node| image.is_alive(*node)).collect(),
                    delays_delivery: super::delays_delivery(&image, topic),
                });
            }
        }

        let mut asked = JoinSet::new();
        for (node, partitions) in by_node {
            let cluster = self.clone();
            asked.spawn(async move {
                let request = Holdings(partitions.clone());
let states = tokio::select! {
    biased;
    states = cluster.node.link().call(node, &request, ANSWER_WITHIN) => states.ok().and_then(Result::ok),
    // The next survey counts it as down.
    () = cluster.until_fenced(node), if node != cluster.node.id => None,
};
                partitions.into_iter().map(move |key| (node, key)).zip(states.unwrap_or_default())
            });
        }

        let mut answers: BTreeMap<(NodeId, Key), ReplicaState> =
            asked.join_all().await.into_iter().flatten().collect();
        // Drop the answers of nodes that have restarted since, because they may have lost the records that they reported.
        let now = self.node.image();
        let epoch = |image: &Image, node| image.broker(node).map(|it| it.epoch);
        answers.retain(|(node, _), _| epoch(&now, *node) == epoch(&image, *node));

        for PartitionPlan { of, replicas, .. } in &mut plans {
            for (node, state) in replicas {
                if let Some(answer) = answers.remove(&(*node, (of.topic, of.partition))) {
                    *state = answer;
                }
            }
        }
        plans
    }

    /// Returns when a node no longer counts as alive.
    async fn until_fenced(&self, node: NodeId) {
        let mut applied = self.node.applied.subscribe();
        // The sender lives as long as `self`.
        let _ = applied.wait_for(|_| !self.node.image().is_alive(node)).await;
    }

    /// Submits the elections, and logs a warning for each unclean one. The results are in the order of `elections`.
    async fn force(
        &self,
        elections: &[(&PartitionPlan, ForcedLeader)],
        intent: &Intent,
    ) -> Result<ElectionResults, QuorumUnavailable> {
        let mut results = ElectionResults::new();
        for some in elections.chunks(PARTITIONS_PER_OPERATION_MAX) {
            let leaders = some.iter().map(|(_, forced)| forced.clone()).collect();
            results.extend(self.elect(intent.wrap(Operation::ForceLeaders(leaders))).await?);
        }

        let done = elections.iter().zip(&results).filter(|(_, (_, _, result))| result.is_ok());
        for ((plan, forced), _) in done.filter(|((_, forced), _)| forced.extends.is_none()) {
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
        self: &Arc<Cluster>,
        partitions: Option<Vec<Key>>,
        intent: &Intent,
    ) -> Result<ElectionResults, QuorumUnavailable> {
        // The controller says which of them need an election, and this node has its metadata afterwards.
        let election = Operation::ElectLeaders { partitions, unclean: true };
        let mut results = self.elect(intent.wrap(election)).await?;
        let lacks_leader =
            |result: &Result<(), Refusal>| *result == Err(Refusal::EligibleLeadersNotAvailable);
        let mut open: BTreeMap<Key, _> = results
            .iter_mut()
            .filter(|(_, _, result)| lacks_leader(result))
            .map(|(topic, number, result)| ((*topic, *number), result))
            .collect();

        let plans = self.survey(|_, topic, number, _| open.contains_key(&(topic.id, number))).await;
        let image = self.node.image();
        let elections: Vec<_> = plans
            .iter()
            .filter_map(|plan| Some((plan, plan.force_on_request(&image, Some(plan.longest()?))?)))
            .collect();
        for (topic, number, result) in self.force(&elections, intent).await? {
            open.entry((topic, number)).and_modify(|known| **known = result);
        }
        Ok(results)
    }

    /// Plans the recovery of the leaderless partitions of `topic`, or of all topics. Changes nothing.
    pub(crate) async fn plan_partitions(
        self: &Arc<Cluster>,
        topic: Option<&str>,
    ) -> Result<Vec<PartitionPlan>, String> {
        if self.node.is_cut_off() {
            return Err("the cluster has no majority; see 'walser cluster status'".to_owned());
        }
        Ok(self.survey(|_, it, _, _| topic.is_none_or(|name| *it.name == *name)).await)
    }

    /// Elects the replicas that an operator has chosen. Returns for each choice why it failed, or `None` if it succeeded.
    pub(crate) async fn recover_partitions(
        self: &Arc<Cluster>,
        choices: &[Choice],
        intent: &Intent,
    ) -> Result<Vec<Option<String>>, QuorumUnavailable> {
        let key = |of: &PartitionAtEpoch| (of.topic, of.partition);
        let chosen: BTreeMap<Key, &Choice> =
            choices.iter().map(|choice| (key(&choice.of), choice)).collect();

        let plans =
            self.survey(|_, topic, number, _| chosen.contains_key(&(topic.id, number))).await;
        let image = self.node.image();
        let elections = plans.iter().filter_map(|plan| {
            let choice = chosen.get(&key(&plan.of)).filter(|choice| choice.of == plan.of)?;
            Some((plan, plan.force_on_request(&image, choice.leader)?))
        });
        let results = self.force(&elections.collect::<Vec<_>>(), intent).await?;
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

    /// Waits for nodes that run but do not count as alive yet. Nodes often start together.
    async fn until_started(&self) {
        let deadline = env::clock::Deadline::after(STARTS_WITHIN);
        while !deadline.has_passed() {
            let image = self.node.image();
            let peers = self.node.quorum.status().peers;
            let running =
                peers.iter().filter(|peer| matches!(peer.reach, Reach::Answers | Reach::CatchesUp));
            let mut running = running.map(|peer| peer.node).chain([self.node.id]);
            if running.all(|node| {
                image.broker(node).is_none_or(|it| !it.fenced)
                    || self.node.quorum.reports_hung_disk(node)
            }) {
                return;
            }
            env::clock::sleep(STARTED_EVERY).await;
        }
    }

    /// While this node leads the quorum, elects leaders for partitions that have none, by comparing the logs of their replicas.
    ///
    /// A partition gets such an election in these cases:
    /// - A replica that had all committed records is alive. If it is the only one back after a crash, it first waits for a second.
    /// - No such replica is left after a recovery, and all others are alive.
    /// - Its topic allows unclean elections, and any replica is alive.
    pub(crate) async fn elect_when_allowed(self: Arc<Cluster>) {
        let defaults = defaults(&self.node.config_at_start, self.node.id);
        let has_candidates = |image: &Image, topic: &TopicImage, partition: &PartitionImage| {
            let is_alive = |node: NodeId| image.is_alive(node);
            let mut replicas = partition.replicas.iter().copied();
            if partition.safety.awaits_longest && partition.complete().next().is_none() {
                return replicas.all(|node| is_alive(node) || image.broker(node).is_none());
            }
            partition.complete().any(is_alive)
                || (defaults.allows_unclean(image, topic) && replicas.any(is_alive))
        };

        let mut applied = self.node.applied.subscribe();
        let mut waits = SecondReplicaWaits::default();

        loop {
            let image = self.node.image();
            let leads = image.controller() == Some(self.node.id) && !self.node.quorum.is_alone();
            let wait_max = self.node.config().slow_nodes.crash_recovery_wait;
            let now = self.node.env.clock.monotonic();
            waits.update(&image, now, |topic| leads && !defaults.allows_unclean(&image, topic));
            waits.ask_for_starts(&self, &image).await;

            let is_wait_over = |image: &Image, topic: &TopicImage, number: i32| {
                defaults.allows_unclean(image, topic)
                    || wait_max.is_some_and(|max| waits.waited((topic.id, number), now) >= max)
            };
            let is_due = |image: &Image, topic: &TopicImage, number, partition: &PartitionImage| {
                let has_to_wait =
                    waits.lacks_second_replica(image, (topic.id, number), partition, &[])
                        && !is_wait_over(image, topic, number);
                !has_to_wait && has_candidates(image, topic, partition)
            };

            let has_due = |topic: &Arc<TopicImage>| {
                let mut leaderless =
                    (0..).zip(&topic.partitions).filter(|(_, it)| it.leader.is_none());
                leaderless.any(|(number, partition)| is_due(&image, topic, number, partition))
            };
            let mut plans = Vec::new();
            if leads && image.topics().any(has_due) {
                self.until_started().await;
                plans = self.survey(is_due).await;
            }

            let image = self.node.image();
            let mut elections = Vec::new();
            for plan in &plans {
                let Some(topic) = image.topic_by_id(plan.of.topic) else { continue };
                let is_over = is_wait_over(&image, topic, plan.of.partition);
                elections.extend(plan.force_unasked(&image, &waits, is_over).map(|it| (plan, it)));
            }
            if let Err(error) = self.force(&elections, &Intent::Apply).await {
                tracing::debug!(%error, "cannot hold unclean elections yet");
            }

            if plans.is_empty() && waits.is_empty() && applied.changed().await.is_err() {
                return;
            }
            env::clock::sleep(LOOK_EVERY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use metadata::{MetadataRecord, Safety};

    use super::*;

    /// Replicas on the nodes 1, 2 and so on: the ends of their epochs, and what they know to be committed.
    fn plan(replicas: &[(&[(i32, i64)], i64)]) -> PartitionPlan {
        let holds = |&(epochs, committed): &(&[(i32, i64)], i64)| ReplicaState::Holds {
            last_epoch: epochs[0].0,
            log_end: epochs[0].1,
            committed,
            epochs: epochs.to_vec(),
        };
        let replicas = (1..).map(NodeId).zip(replicas.iter().map(holds)).collect();
        let of = PartitionAtEpoch { topic: TopicId::default(), partition: 0, leader_epoch: 9 };
        PartitionPlan {
            topic: String::new(),
            of,
            replicas,
            complete: Vec::new(),
            delays_delivery: false,
        }
    }

    #[track_caller]
    fn check(replicas: &[(&[(i32, i64)], i64)], expected: i32) {
        let plan = plan(replicas);
        assert_eq!(plan.longest(), Some(NodeId(expected)), "{plan:?}");
        assert_eq!(plan.given_up(NodeId(expected)).next(), None);
    }

    #[test]
    fn the_longest_log_wins() {
        check(&[(&[(3, 100)], 100), (&[(3, 200)], 90), (&[(-1, 0)], 0)], 2);
        check(&[(&[(3, 200)], 100), (&[(3, 200)], 200)], 1);
        // Node 1 has a tail that its successor never committed.
        check(&[(&[(3, 300)], 100), (&[(4, 150), (3, 100)], 150)], 2);
        // Node 2 was deposed before it committed anything.
        check(&[(&[(3, 300)], 300), (&[(4, 150), (3, 100)], 100)], 1);
        check(&[(&[(3, 200)], 200), (&[(4, 250), (3, 100)], 100)], 1);
        // Retention has emptied the newer log.
        check(&[(&[(3, 100)], 100), (&[(-1, 500)], 500)], 2);
    }

    #[test]
    fn after_a_crash_only_a_log_that_extends_a_complete_one_leads() {
        let logs: [(&[(i32, i64)], i64); 3] =
            [(&[(1, 100)], 0), (&[(1, 200)], 0), (&[(2, 300), (1, 50)], 0)];
        let plan = PartitionPlan { complete: vec![NodeId(1)], ..plan(&logs) };
        let elected = plan.force(plan.longest()).expect("an election");
        assert_eq!((elected.leader, elected.extends), (Some(NodeId(2)), Some(NodeId(1))));
    }

    #[test]
    fn only_a_log_that_is_committed_as_far_extends_an_empty_one() {
        let leader = |committed: i64| {
            let logs: [(&[(i32, i64)], i64); 2] = [(&[(-1, 100)], 100), (&[(1, 120)], committed)];
            PartitionPlan { complete: vec![NodeId(1)], ..plan(&logs) }.longest()
        };
        assert_eq!(leader(50), Some(NodeId(1)), "node 2 may be a deposed leader");
        assert_eq!(leader(100), Some(NodeId(2)), "node 1 may have been rolled back");
    }

    /// Three nodes are back after a crash. The replicas on the nodes 1 and 2 are complete.
    fn image_after_crash() -> Image {
        let topic = TopicId::default();
        let nodes = [1, 2, 3].map(NodeId);
        let mut safety = Safety::default();
        safety.awaits_longest = true;
        safety.eligible = [NodeId(2)].into();

        let mut entries = Vec::from(nodes.map(|node| MetadataRecord::RegisterBroker {
            node,
            epoch: 1,
            incarnation: uuid::Uuid::nil(),
            endpoints: Vec::new(),
            rack: None,
            fenced: false,
        }));
        entries.extend([
            MetadataRecord::Topic { id: topic, name: "t".to_owned(), internal: false },
            MetadataRecord::Partition {
                topic,
                partition: 0,
                leader: None,
                leader_epoch: records::LeaderEpoch(9),
                partition_epoch: 0,
                replicas: nodes.into_iter().collect(),
                isr: [NodeId(1)].into(),
            },
            MetadataRecord::Safety { topic, partition: 0, safety },
        ]);
        Image::default().apply(&entries).0
    }

    #[test]
    fn an_offline_replica_is_awaited_and_the_election_without_it_is_unclean() {
        let image = image_after_crash();
        let mut waits = SecondReplicaWaits::default();
        waits.update(&image, Duration::ZERO, |_| true);
        assert!(!waits.is_empty(), "the time runs although all nodes are alive");

        let logs: [(&[(i32, i64)], i64); 3] = [(&[(1, 100)], 0), (&[(1, 200)], 0), (&[(1, 50)], 0)];
        let mut plan = PartitionPlan { complete: vec![NodeId(1), NodeId(2)], ..plan(&logs) };
        let compared = plan.force_unasked(&image, &waits, false).expect("an election");
        assert_eq!(compared.extends, Some(NodeId(1)));

        plan.replicas[1] = (NodeId(2), ReplicaState::Offline);
        assert_eq!(plan.force_unasked(&image, &waits, false), None);

        let alone = plan.force_unasked(&image, &waits, true).expect("an election");
        assert_eq!((alone.leader, alone.extends), (Some(NodeId(1)), None));
        assert_eq!(plan.force_on_request(&image, alone.leader), Some(alone));
    }

    #[test]
    fn two_committed_histories_show_what_each_gives_up() {
        let plan = plan(&[(&[(1, 200)], 200), (&[(5, 250), (4, 220), (1, 100)], 250)]);
        assert_eq!(Vec::from_iter(plan.given_up(NodeId(2))), [(NodeId(1), 100..200)]);
        assert_eq!(Vec::from_iter(plan.given_up(NodeId(1))), [(NodeId(2), 100..250)]);
    }
}
