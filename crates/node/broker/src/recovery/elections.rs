//! Runs the elections that compare logs: requests the state of the live replicas of a partition
//! without a leader, and submits the one that [`super::leader_choice`] picks.
//!
//! Such an election is automatic after a crash of all complete replicas, where it loses nothing if
//! two are back. It is also automatic for topics with `unclean.leader.election.enable` and after a
//! recovery of the cluster. Otherwise an operator has to request it. No replica is elected while a
//! live one has not responded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use metadata::limits::PARTITIONS_PER_OPERATION_MAX;
use metadata::{
    ControllerError, ForcedLeader, Image, NodeId, Operation, PartitionAtEpoch, PartitionImage,
    Reachability, TopicId, TopicImage,
};
use serde::{Deserialize, Serialize};

use super::leader_choice::{PartitionRecoveryPlan, ReplicaState};
use super::waits::{SecondReplicaWaits, WaitStatus};
use crate::cluster::Cluster;
use crate::cluster::ElectionResults;
use crate::complete_at_start::{PartitionKey, ReportStart};
use crate::questions::LeaderChoice;
use crate::waiting::to_controller_defaults;
use replicas::error::QuorumUnavailable;
use replicas::{SubmitMode, TopicRef};

/// Requests from a node the state of its logs of these partitions.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct DescribeLogs(Vec<(TopicId, i32)>);
link::request!(DescribeLogs, "recovery.holdings", Read, Background => Result<Vec<ReplicaState>, String>);

/// How long a node may take to open its logs and respond.
const DESCRIBE_LOGS_TIMEOUT: Duration = Duration::from_secs(20);

/// The shortest time between two checks for partitions that are due for an election.
const ELECTION_CHECK_INTERVAL_MIN: Duration = Duration::from_millis(250);

/// How long an automatic election waits for replicas whose nodes are starting.
const NODE_START_TIMEOUT: Duration = Duration::from_secs(10);

/// How often an automatic election checks whether those nodes have started.
const NODE_START_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Cluster {
    /// Registers the handlers for what a controller requests from each node before it elects a
    /// leader by comparing logs: the node's view of the metadata at its start, and the state of its
    /// logs.
    pub(crate) fn register_handlers(self: &Arc<Cluster>) {
        let link = self.node.link();
        link.serve(self, async |cluster: Arc<Cluster>, ReportStart, _| {
            cluster.start_report()
        });
        link.serve(self, |cluster, DescribeLogs(partitions), _| {
            cluster.handle_describe_logs(partitions)
        });
    }

    /// Describes this node's logs of `partitions` for an election, in the same order: their leader
    /// epochs, end offsets and committed offsets. A log that cannot be opened is reported as
    /// offline.
    pub(crate) async fn handle_describe_logs(
        self: Arc<Cluster>,
        partitions: Vec<PartitionKey>,
    ) -> Result<Vec<ReplicaState>, String> {
        // Let this node apply the newest metadata first, so that it knows the partitions.
        self.node.wait_until_applied().await;
        let describe_log = move |(topic, partition_index): PartitionKey| {
            let replica = self
                .replicas
                .topics
                .topic(TopicRef::Id(topic))
                .and_then(|topic| topic.replica(partition_index));
            replica
                .and_then(|replica| replica.log_summary().ok())
                .map_or(ReplicaState::Offline, |log| ReplicaState::Holds {
                    last_epoch: log.last_epoch.0,
                    log_end: log.log_end.0,
                    committed: log.high_watermark.0,
                    epochs: log
                        .epochs
                        .iter()
                        .map(|(epoch, end)| (epoch.0, end.0))
                        .collect(),
                })
        };
        let read_task = env::blocking(move || partitions.into_iter().map(describe_log).collect());
        read_task.await.map_err(|error| error.to_string())
    }

    /// Collects the state of the logs of each leaderless partition that `is_selected` picks, by a
    /// request to each live node with a replica. A replica stays `Silent` if its node does not
    /// respond, or has restarted meanwhile.
    async fn collect_replica_states(
        self: &Arc<Cluster>,
        is_selected: impl Fn(&Image, &TopicImage, i32, &PartitionImage) -> bool,
    ) -> Vec<PartitionRecoveryPlan> {
        let image = self.node.image();
        let mut plans = Vec::new();
        let mut partitions_by_node = BTreeMap::<NodeId, Vec<PartitionKey>>::new();
        for topic in image.topics() {
            let leaderless = (0..)
                .zip(&topic.partitions)
                .filter(|(_, partition)| partition.leader.is_none());
            for (partition_index, partition) in leaderless.filter(|(partition_index, partition)| {
                is_selected(&image, topic, *partition_index, partition)
            }) {
                let replicas = partition
                    .replicas
                    .iter()
                    .map(|&node| match image.broker(node) {
                        None => (node, ReplicaState::Removed),
                        Some(broker) if broker.fenced => (node, ReplicaState::Down),
                        Some(_) => {
                            partitions_by_node
                                .entry(node)
                                .or_default()
                                .push((topic.id, partition_index));
                            (node, ReplicaState::Silent)
                        }
                    });
                let partition_id = PartitionAtEpoch {
                    topic: topic.id,
                    partition: partition_index,
                    leader_epoch: partition.leader_epoch.0,
                };
                plans.push(PartitionRecoveryPlan {
                    topic: topic.name.to_string(),
                    of: partition_id,
                    replicas: replicas.collect(),
                    complete: partition
                        .isr_and_elr()
                        .filter(|node| image.is_alive(*node))
                        .collect(),
                    witnesses: Vec::new(),
                    // The settings may have changed since the crash, so they do not tell.
                    may_have_had_straggler: partition.replicas.len() >= 3
                        && !partition.expects_loss(),
                    delays_delivery: super::delays_delivery(&image, topic),
                });
            }
        }

        let mut calls = JoinSet::new();
        for (node, partitions) in partitions_by_node {
            let cluster = self.clone();
            calls.spawn(async move {
                let request = DescribeLogs(partitions.clone());
let states = tokio::select! {
    biased;
    states = cluster.node.link().call(node, &request, DESCRIBE_LOGS_TIMEOUT) => states.ok().and_then(Result::ok),
    // Do not wait for a node that is fenced meanwhile. The next call counts it as down.
    () = cluster.wait_until_fenced(node), if node != cluster.node.id => None,
};
                partitions.into_iter().map(move |key| (node, key)).zip(states.unwrap_or_default())
            });
        }

        let mut responses: BTreeMap<(NodeId, PartitionKey), ReplicaState> =
            calls.join_all().await.into_iter().flatten().collect();
        // Drop the responses of nodes that have restarted since, because they may have lost the
        // records that they reported.
        let current_image = self.node.image();
        let broker_epoch = |image: &Image, node| image.broker(node).map(|broker| broker.epoch);
        responses.retain(|(node, _), _| {
            broker_epoch(&current_image, *node) == broker_epoch(&image, *node)
        });

        for PartitionRecoveryPlan {
            of: partition_id,
            replicas,
            ..
        } in &mut plans
        {
            for (node, state) in replicas {
                if let Some(response) =
                    responses.remove(&(*node, (partition_id.topic, partition_id.partition)))
                {
                    *state = response;
                }
            }
        }
        plans
    }

    /// Returns when a node no longer counts as alive.
    async fn wait_until_fenced(&self, node: NodeId) {
        let mut applied = self.node.applied_version.subscribe();
        // The sender lives as long as `self`.
        let _ = applied
            .wait_for(|_| !self.node.image().is_alive(node))
            .await;
    }

    /// Submits elections of chosen replicas to the controller, and logs a warning for each unclean
    /// one. The results are in the order of `elections`.
    async fn force_leaders(
        &self,
        elections: &[(&PartitionRecoveryPlan, ForcedLeader)],
        mode: &SubmitMode,
    ) -> Result<ElectionResults, QuorumUnavailable> {
        let mut results = ElectionResults::new();
        for chunk in elections.chunks(PARTITIONS_PER_OPERATION_MAX) {
            let leaders = chunk.iter().map(|(_, election)| election.clone()).collect();
            results.extend(
                self.submit_election(mode.wrap(Operation::ForceLeaders(leaders)))
                    .await?,
            );
        }

        let succeeded = elections
            .iter()
            .zip(&results)
            .filter(|(_, (_, _, result))| result.is_ok());
        // An election is unclean if the leader's log does not extend that of a replica with all
        // committed records.
        for ((plan, election), _) in
            succeeded.filter(|((_, election), _)| election.contains_log_of.is_none())
        {
            tracing::warn!(
                topic = plan.topic, partition = plan.of.partition, leader = election.leader.map(|node| node.0),
                log_end = election.log_end, replicas = ?plan.replicas,
                "an unclean election gives up the records from the leader's log end on that only other replicas have"
            );
        }
        Ok(results)
    }

    /// Performs an unclean election, as `ElectLeaders` requests it: gives each of `partitions` that
    /// has no eligible leader the live replica with the longest log. `None` stands for all
    /// partitions without a leader. Returns a result for each partition.
    pub(crate) async fn elect_unclean(
        self: &Arc<Cluster>,
        partitions: Option<Vec<PartitionKey>>,
        mode: &SubmitMode,
    ) -> Result<ElectionResults, QuorumUnavailable> {
        // The controller says which of them need an election, and this node has its metadata
        // afterwards.
        let election = Operation::ElectLeaders {
            partitions,
            unclean: true,
        };
        let mut results = self.submit_election(mode.wrap(election)).await?;
        let lacks_leader = |result: &Result<(), ControllerError>| {
            *result == Err(ControllerError::EligibleLeadersNotAvailable)
        };
        let mut pending: BTreeMap<PartitionKey, _> = results
            .iter_mut()
            .filter(|(_, _, result)| lacks_leader(result))
            .map(|(topic, partition_index, result)| ((*topic, *partition_index), result))
            .collect();

        let plans = self
            .collect_replica_states(|_, topic, partition_index, _| {
                pending.contains_key(&(topic.id, partition_index))
            })
            .await;
        let image = self.node.image();
        let elections: Vec<_> = plans
            .iter()
            .filter_map(|plan| {
                Some((
                    plan,
                    plan.build_requested_election(&image, Some(plan.choose_leader()?))?,
                ))
            })
            .collect();
        for (topic, partition_index, result) in self.force_leaders(&elections, mode).await? {
            pending
                .entry((topic, partition_index))
                .and_modify(|pending_result| **pending_result = result);
        }
        Ok(results)
    }

    /// Collects the state of the replicas of each leaderless partition of `topic`, or of all
    /// topics, so that an operator can choose a leader. Changes nothing.
    pub(crate) async fn plan_partition_recovery(
        self: &Arc<Cluster>,
        topic: Option<&str>,
    ) -> Result<Vec<PartitionRecoveryPlan>, String> {
        if self.node.is_cut_off_from_quorum() {
            return Err("the cluster has no majority; see 'walser cluster status'".to_owned());
        }
        Ok(self
            .collect_replica_states(|_, topic_image, _, _| {
                topic.is_none_or(|name| *topic_image.name == *name)
            })
            .await)
    }

    /// Elects the replicas that an operator has chosen for partitions without a leader. Returns for
    /// each choice why it failed, or `None` if it succeeded.
    ///
    /// The logs are compared again first. A choice fails if the partition's leader epoch, which is
    /// part of `choice.of`, has changed since the operator saw it.
    pub(crate) async fn recover_partitions(
        self: &Arc<Cluster>,
        choices: &[LeaderChoice],
        mode: &SubmitMode,
    ) -> Result<Vec<Option<String>>, QuorumUnavailable> {
        let key_of = |partition_id: &PartitionAtEpoch| (partition_id.topic, partition_id.partition);
        let choices_by_partition: BTreeMap<PartitionKey, &LeaderChoice> = choices
            .iter()
            .map(|choice| (key_of(&choice.of), choice))
            .collect();

        let plans = self
            .collect_replica_states(|_, topic, partition_index, _| {
                choices_by_partition.contains_key(&(topic.id, partition_index))
            })
            .await;
        let image = self.node.image();
        let elections = plans.iter().filter_map(|plan| {
            let choice = choices_by_partition
                .get(&key_of(&plan.of))
                .filter(|choice| choice.of == plan.of)?;
            Some((plan, plan.build_requested_election(&image, choice.leader)?))
        });
        let results = self
            .force_leaders(&elections.collect::<Vec<_>>(), mode)
            .await?;
        let results: BTreeMap<PartitionKey, _> = results
            .into_iter()
            .map(|(topic, partition_index, result)| ((topic, partition_index), result))
            .collect();

        let failure_reason = |choice: &LeaderChoice| {
            match results.get(&key_of(&choice.of)) {
            Some(result) => result.as_ref().err().map(ToString::to_string),
            None => Some("it has changed since the plan, or a replica does not answer; run the command again".to_owned()),
        }
        };
        Ok(choices.iter().map(failure_reason).collect())
    }

    /// Waits a limited time for the nodes that are reachable but still fenced, so that an election
    /// can include their replicas. Nodes often start together. A node with a hung disk is not
    /// awaited.
    async fn wait_for_starting_nodes(&self) {
        let deadline = env::clock::Deadline::after(NODE_START_TIMEOUT);
        while !deadline.has_passed() {
            let image = self.node.image();
            let peers = self.node.quorum.status().peers;
            let reachable = peers.iter().filter(|peer| {
                matches!(
                    peer.reachability,
                    Reachability::Answers | Reachability::CatchesUp
                )
            });
            let mut reachable = reachable.map(|peer| peer.node).chain([self.node.id]);
            if reachable.all(|node| {
                image.broker(node).is_none_or(|broker| !broker.fenced)
                    || self.node.quorum.reports_hung_disk(node)
            }) {
                return;
            }
            env::clock::sleep(NODE_START_POLL_INTERVAL).await;
        }
    }

    /// While this node leads the quorum, elects leaders for partitions that have none, by comparing
    /// the logs of their replicas.
    ///
    /// A partition gets such an election in these cases:
    /// - A replica that had all committed records is alive. If it is the only one back after a
    ///   crash, it first waits for a second.
    /// - No such replica is left after a recovery, and all others are alive.
    /// - Its topic allows unclean elections, and any replica is alive.
    pub(crate) async fn run_election_loop(self: Arc<Cluster>) {
        let controller_defaults = to_controller_defaults(&self.node.config_at_start, self.node.id);
        // The replicas in the ISR and the ELR (eligible leader replicas) have all committed
        // records. `needs_log_comparison` is set after a crash or a recovery of the cluster.
        let has_candidates = |image: &Image, topic: &TopicImage, partition: &PartitionImage| {
            let is_alive = |node: NodeId| image.is_alive(node);
            let mut replicas = partition.replicas.iter().copied();
            if partition.election_state.needs_log_comparison
                && partition.isr_and_elr().next().is_none()
            {
                return replicas.all(|node| is_alive(node) || image.broker(node).is_none());
            }
            partition.isr_and_elr().any(is_alive)
                || (controller_defaults.allows_unclean(image, topic) && replicas.any(is_alive))
        };

        let mut applied = self.node.applied_version.subscribe();
        let mut waits = SecondReplicaWaits::default();

        loop {
            let image = self.node.image();
            let is_controller =
                image.controller() == Some(self.node.id) && !self.node.quorum.is_alone();
            let wait_max = self.node.config().slow_nodes.crash_recovery_wait;
            let now = self.node.env.clock.monotonic();
            waits.update(&image, now, |topic| {
                is_controller && !controller_defaults.allows_unclean(&image, topic)
            });
            waits.refresh_start_reports(&self, &image).await;

            let is_wait_over = |image: &Image, topic: &TopicImage, partition_index: i32| {
                controller_defaults.allows_unclean(image, topic)
                    || wait_max.is_some_and(|max| {
                        waits.time_waited((topic.id, partition_index), now) >= max
                    })
            };
            let is_due = |image: &Image,
                          topic: &TopicImage,
                          partition_index,
                          partition: &PartitionImage| {
                let has_to_wait =
                    waits.lacks_second_replica(image, (topic.id, partition_index), partition, &[])
                        && !is_wait_over(image, topic, partition_index);
                !has_to_wait && has_candidates(image, topic, partition)
            };

            let has_due_partition = |topic: &Arc<TopicImage>| {
                let mut leaderless = (0..)
                    .zip(&topic.partitions)
                    .filter(|(_, partition)| partition.leader.is_none());
                leaderless.any(|(partition_index, partition)| {
                    is_due(&image, topic, partition_index, partition)
                })
            };
            let mut plans = Vec::new();
            if is_controller && image.topics().any(has_due_partition) {
                self.wait_for_starting_nodes().await;
                plans = self.collect_replica_states(is_due).await;
            }

            let image = self.node.image();
            for plan in &mut plans {
                plan.witnesses = waits.witnesses(&image, (plan.of.topic, plan.of.partition), &[]);
            }
            let mut elections = Vec::new();
            for plan in &plans {
                let Some(topic) = image.topic_by_id(plan.of.topic) else {
                    continue;
                };
                let wait_status = if is_wait_over(&image, topic, plan.of.partition) {
                    WaitStatus::TimedOut
                } else {
                    WaitStatus::Waiting
                };
                let election = plan.build_automatic_election(&image, &waits, wait_status);
                elections.extend(election.map(|election| (plan, election)));
            }
            if let Err(error) = self.force_leaders(&elections, &SubmitMode::Apply).await {
                tracing::debug!(%error, "cannot hold unclean elections yet");
            }

            // With nothing to do, sleep until the metadata changes.
            if plans.is_empty() && waits.is_empty() && applied.changed().await.is_err() {
                return;
            }
            env::clock::sleep(ELECTION_CHECK_INTERVAL_MIN).await;
        }
    }
}
