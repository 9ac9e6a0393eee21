//! What keeps a cluster from working, as one node sees it: who is missing, what is at risk, and the
//! command that helps.
//!
//! The log of a waiting node, the health page and `walser cluster status` all show these problems.
//! They come from memory, and name no topic.

use std::collections::{BTreeMap, BTreeSet};

use metadata::{
    DirectoryTrust, Image, Level, NodeId, PeerStatus, Quorum, QuorumStatus, Reachability,
};
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
pub use crate::health_problem::HealthProblem;
use crate::health_problem::PartitionProblems;

mod slow_nodes;
mod tiers;

const HUNG_DISK_ADVICE: &str =
    "Check its volumes and the kernel's log. The node goes on when the disk answers.";

/// The state of the cluster, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterHealth {
    /// The node; `None` if it has no id yet.
    pub node: Option<i32>,
    /// Whether it still waits for its cluster, and serves no clients.
    pub is_waiting: bool,
    /// Whether it is in contact with a leader that a majority follows.
    pub has_majority: bool,
    /// The cluster's version; `None` while the node has no metadata.
    pub version: Option<u16>,
    /// Without a majority: the nodes that it does not hear from.
    pub silent: Vec<i32>,
    /// The nodes that the cluster counts as down.
    pub down: Vec<i32>,
    /// The nodes that are drained or leaving.
    pub services: BTreeMap<i32, metadata::ServiceState>,
    /// What is wrong.
    pub problems: Vec<HealthProblem>,
}

/// Builds a critical problem. `fix` tells the operator what to do, and `command` is a command that
/// helps with it.
fn critical_problem(
    id: &'static str,
    summary: String,
    fix: &'static str,
    command: Option<&str>,
) -> HealthProblem {
    HealthProblem {
        id: id.into(),
        is_critical: true,
        summary,
        fix: fix.into(),
        command: command.map(str::to_owned),
    }
}

fn warning_problem(id: &'static str, summary: String, fix: &'static str) -> HealthProblem {
    HealthProblem {
        is_critical: false,
        ..critical_problem(id, summary, fix, None)
    }
}

impl Cluster {
    /// Collects what keeps the cluster from working, as this node sees it. Most problems are left
    /// out without a majority of the metadata quorum.
    #[must_use]
    pub fn health(&self) -> ClusterHealth {
        let image = self.node.image();
        let status = self.node.quorum.status();
        let mut health = ClusterHealth::from_quorum(self.node.id, &self.node.quorum, &status);
        health.problems.extend(self.slow_node_problems(&image));
        if health.has_majority {
            // Without a majority, the image may be long out of date.
            health
                .problems
                .extend(self.cached_partition_problems(&image));
            health.problems.extend(disk_problems(
                &image,
                self.has_unhealthy_disk().then_some(self.node.id),
            ));
            health
                .problems
                .extend(clock_problems(&status, &self.node.quorum));
            health.problems.extend(setting_problems(&image));
            health.problems.extend(self.bucket_problems());
            health.problems.extend(self.read_only_bucket_problem());
            health.problems.extend(self.paused_deletions_problem());
            health.problems.extend(self.retention_hold_problem());
            health.problems.extend(paused_balancer_problem(&image));
            health.problems.extend(unfinished_upgrade_problem(&image));
        }
        if health.has_hung_disk() {
            health.problems.push(warning_problem(
                "partial_view",
                "While a disk hangs, this node cannot judge the rest of the cluster.".to_owned(),
                "Ask another node, or ask again once the disk answers or its node is left out.",
            ));
        }
        health
    }

    /// Finding them visits every partition, and each health check and console page asks for them.
    fn cached_partition_problems(&self, image: &Image) -> Vec<HealthProblem> {
        let mut cached = self.partition_problems.lock();
        if cached.metadata_version != Some(image.version()) {
            *cached = PartitionProblems {
                metadata_version: Some(image.version()),
                problems: partition_problems(image),
            };
        }
        cached.problems.clone()
    }

    fn has_unhealthy_disk(&self) -> bool {
        self.replicas
            .log_dirs
            .dirs()
            .any(|dir| dir.is_full() || dir.fatal_error().is_some())
    }

    /// The health problems that only this node knows: those with tiered storage, slow links and
    /// reads, and the damaged records that it has found.
    #[must_use]
    pub fn local_problems(&self) -> Vec<HealthProblem> {
        let node = self.node.id;
        let mut problems = self.bucket_problems();
        problems.extend(self.slow_link_problem());
        if let damaged @ 1.. = self.replicas.damaged_count() {
            problems.push(warning_problem(
                "damaged",
                format!("Damaged replicas on node {node} that are not repaired yet: {damaged}."),
                "Start any node that is down. Otherwise restore the records from a backup, or trim them; the log of that node names them.",
            ));
        }
        if let repaired @ 1.. = self.replicas.repaired_count() {
            problems.push(warning_problem(
                "repaired",
                format!("Damage on node {node} that was repaired from other replicas since it started: {repaired}."),
                "Check its disk, and replace it if the number grows.",
            ));
        }
        problems
    }

    /// The number of partitions that get no leader until an operator recovers them.
    #[must_use]
    pub fn partitions_awaiting_recovery(&self) -> usize {
        LeaderlessPartitions::from_image(&self.node.image()).unrecoverable_count
    }
}

impl ClusterHealth {
    /// Whether the node's view of its cluster is current. Otherwise its metadata may be long out of
    /// date, and requests wait.
    #[must_use]
    pub fn has_current_view(&self) -> bool {
        self.has_majority && !self.is_waiting && !self.has_hung_disk()
    }

    /// Whether a node is up, as far as this one knows. Without a majority, the metadata cannot
    /// record a loss.
    #[must_use]
    pub fn is_up(&self, node: NodeId) -> bool {
        !self.down.contains(&node.0) && !self.silent.contains(&node.0)
    }

    fn has_hung_disk(&self) -> bool {
        self.problems
            .iter()
            .any(|problem| problem.id == "hung_disk" && problem.is_critical)
    }
    /// The health that follows from the metadata quorum alone: whether there is a majority, and
    /// which nodes are silent, down or drained.
    fn from_quorum(node: NodeId, quorum: &Quorum, status: &QuorumStatus) -> ClusterHealth {
        let has_majority = !quorum.has_lost_contact();
        let image = quorum.image();
        let is_silent = |peer: &&PeerStatus| {
            !has_majority
                && matches!(
                    peer.reachability,
                    Reachability::Silent | Reachability::Refuses(_) | Reachability::RunsOldRelease
                )
        };

        // The advice for a lost majority includes a recovery, which would do harm if the fault is
        // this node's own.
        let has_local_fault = quorum.has_halted() || quorum.is_cut_off_by_hung_disk();
        let mut problems = Vec::from_iter(
            (!has_majority && !has_local_fault).then(|| no_majority_problem(status)),
        );
        problems.extend(status.foreign_caller.as_ref().map(|address| {
            critical_problem(
                "other_cluster",
                format!("The node at {address} takes this one for a member, but this node's data directory belongs to another cluster."),
                "If this node has lost its disk, stop it, move its data directory away, and start it with --join.",
                Some(&format!("walser start --join {address}")),
            )
        }));
        problems.extend(status.peers.iter().filter_map(old_release_problem));
        ClusterHealth {
            node: Some(node.0),
            is_waiting: false,
            has_majority,
            version: Some(image.level().0),
            silent: status
                .peers
                .iter()
                .filter(is_silent)
                .map(|peer| peer.node.0)
                .collect(),
            down: image
                .brokers()
                .filter(|broker| broker.fenced)
                .map(|broker| broker.id.0)
                .collect(),
            services: image
                .brokers()
                .map(|broker| (broker.id.0, image.service_state(broker.id)))
                .filter(|(_, service)| *service != metadata::ServiceState::Serving)
                .collect(),
            problems,
        }
    }

    /// The health of a node that has opened its metadata, and is not registered yet. It names what
    /// the start waits for.
    pub(crate) fn for_starting_node(node: NodeId, quorum: &Quorum) -> ClusterHealth {
        let mut health = ClusterHealth {
            is_waiting: true,
            ..ClusterHealth::from_quorum(node, quorum, &quorum.status())
        };
        if quorum.reports_hung_disk(node) {
            let summary = format!("Node {node} has a hung disk, and cannot finish its start.");
            health.problems.push(critical_problem(
                "hung_disk",
                summary,
                HUNG_DISK_ADVICE,
                None,
            ));
        } else if health.has_majority {
            let summary = "This node is catching up with the cluster's metadata.".to_owned();
            health.problems.push(critical_problem(
                "starting",
                summary,
                "Wait. If that takes long, read its log.",
                None,
            ));
        }
        health
    }

    /// Adapts the advice for a node whose address has changed: `--join` instead of a recovery. That
    /// loses nothing, and the other nodes have probably moved too.
    pub(crate) fn with_advice_for_new_address(mut self) -> ClusterHealth {
        for problem in self
            .problems
            .iter_mut()
            .filter(|problem| problem.id == "no_majority")
        {
            problem.command = Some("walser start --join HOST:PORT,HOST:PORT,...".to_owned());
        }
        self
    }

    /// The health of a node with an empty data directory that looks for its cluster. `obstacles`
    /// says why each address on its join list has not admitted it.
    pub(crate) fn for_empty_node(obstacles: &BTreeMap<String, String>) -> ClusterHealth {
        let reasons = obstacles
            .iter()
            .map(|(address, reason)| format!(" {address}: {}.", reason.trim_end_matches('.')));
        let problem = critical_problem(
            "no_cluster",
            format!(
                "This node's data directory is empty, and it waits for its cluster.{}",
                reasons.collect::<String>()
            ),
            "Start the nodes on the join list. A new cluster needs all of them, and an existing one a majority of its voters.",
            None,
        );
        ClusterHealth {
            is_waiting: true,
            problems: vec![problem],
            ..ClusterHealth::default()
        }
    }
}

/// The health problem of a node that cannot reach a majority of the metadata quorum, with the
/// reason for each node that does not vote.
fn no_majority_problem(status: &QuorumStatus) -> HealthProblem {
    let mut summary =
        "This node cannot reach a majority of the cluster, and takes no records.".to_owned();
    for PeerStatus {
        node,
        address,
        reachability,
        ..
    } in &status.peers
    {
        let peer_name = format!(
            " Node {node} at {}",
            address.as_deref().unwrap_or("an unknown address")
        );
        summary += &match reachability {
            Reachability::Answers => continue,
            Reachability::CatchesUp => {
                format!(
                    "{peer_name} does not vote, because its data directory is empty, old or a copy."
                )
            }
            Reachability::Refuses(reason) => format!("{peer_name} refuses it: {reason}."),
            Reachability::RunsOldRelease => {
                format!(
                    "{peer_name} runs release 1.0.0 or older: stop it, and start it with this release."
                )
            }
            Reachability::Silent => format!("{peer_name} does not answer."),
        };
    }

    summary += match status.trust {
        DirectoryTrust::Whole => "",
        DirectoryTrust::Copied => {
            " This node's data directory is a copy, so it votes only once all other voters have answered."
        }
        DirectoryTrust::Lost | DirectoryTrust::Forked => {
            " This node's data directory is empty or old, so it does not vote until it has caught up."
        }
    };

    let fix = "Start the other nodes, or repair the network between them. If their addresses have changed, start each with \
               --join and the new addresses of all, which loses nothing. With TLS, check that no certificate is revoked, \
               and that all nodes trust the same CA. Only if the other nodes are gone for good, recover the cluster, \
               which may lose records that only they had.";
    critical_problem("no_majority", summary, fix, Some("walser cluster recover"))
}

/// A warning if `peer` still runs release 1.0.0 or older, which had to be stopped for the upgrade.
fn old_release_problem(peer: &PeerStatus) -> Option<HealthProblem> {
    (peer.reachability == Reachability::RunsOldRelease).then(|| {
        warning_problem(
            "old_release",
            format!(
                "Node {} runs release 1.0.0 or older, so it takes no part in this cluster.",
                peer.node
            ),
            "Stop it, and start it with this release.",
        )
    })
}

/// The partitions without a leader, counted by what they wait for.
#[derive(Default)]
struct LeaderlessPartitions {
    waiting_count: usize,
    /// The nodes that they wait for.
    awaited_nodes: BTreeSet<NodeId>,
    /// The number of partitions for which no node of the cluster is known to have all records.
    unrecoverable_count: usize,
}

impl LeaderlessPartitions {
    /// Counts the partitions without a leader, in two groups. Some wait for nodes to return, and
    /// those nodes are collected too. The others are unrecoverable: no node of the cluster is left
    /// in their ISR or ELR (eligible leader replicas).
    fn from_image(image: &Image) -> LeaderlessPartitions {
        let mut leaderless = LeaderlessPartitions::default();
        for partition in image
            .topics_by_id()
            .flat_map(|topic| &topic.partitions)
            .filter(|partition| partition.leader.is_none())
        {
            let is_member = |node: &NodeId| image.broker(*node).is_some();
            // The next election compares the logs of all replicas, because none is known to have
            // all committed records.
            let awaits_all_replicas = partition.election_state.needs_log_comparison
                && partition.isr_and_elr().next().is_none();
            // After a crash, the only replica with all committed records has to be compared with a
            // second one.
            let awaits_second_replica = image.lacks_second_replica(partition)
                && image.complete_replicas(partition).count() == 1;
            let candidates: Vec<NodeId> = if awaits_all_replicas || awaits_second_replica {
                partition
                    .replicas
                    .iter()
                    .copied()
                    .filter(is_member)
                    .collect()
            } else {
                image.complete_replicas(partition).collect()
            };

            if candidates.is_empty() && !awaits_all_replicas {
                leaderless.unrecoverable_count += 1;
            } else {
                leaderless.waiting_count += 1;
                leaderless
                    .awaited_nodes
                    .extend(candidates.into_iter().filter(|node| !image.is_alive(*node)));
            }
        }
        leaderless
    }
}

/// The health problems of partitions that have no leader, or only one replica with all acknowledged
/// records.
fn partition_problems(image: &Image) -> Vec<HealthProblem> {
    let LeaderlessPartitions {
        waiting_count,
        awaited_nodes,
        unrecoverable_count,
    } = LeaderlessPartitions::from_image(image);
    let partitions = image.topics_by_id().flat_map(|topic| &topic.partitions);
    let single_copy_count = partitions
        .filter(|partition| partition.replicas.len() > 1 && partition.isr_and_elr().count() == 1)
        .count();

    let recover_command = Some("walser topic recover");
    let mut problems = Vec::new();
    let mut partitions = image.topics_by_id().flat_map(|topic| &topic.partitions);
    let is_after_crash = partitions
        .any(|partition| partition.leader.is_none() && image.lacks_second_replica(partition));

    if waiting_count > 0 {
        let nodes: Vec<String> = awaited_nodes
            .iter()
            .map(|node| format!("node {node}"))
            .collect();
        let nodes = if nodes.is_empty() {
            "their replicas".to_owned()
        } else {
            nodes.join(" or ")
        };
        problems.push(critical_problem(
            "offline",
            format!("Partitions without a leader: {waiting_count}, including those of internal topics. They wait for {nodes}."),
            "Start the nodes that have their records. If these are gone for good, recover the partitions, which may lose records.",
            recover_command,
        ));
    }

    if is_after_crash {
        problems.push(warning_problem(
            "crash_wait",
            "After a crash, some partitions wait for a second replica.".to_owned(),
            "Start it. If it is gone for good, run 'walser topic recover', which may lose the last acknowledged records.",
        ));
    }

    if unrecoverable_count > 0 {
        problems.push(critical_problem(
            "no_safe_leader",
            format!("Partitions without a leader, of which no node is known to have all acknowledged records: {unrecoverable_count}."),
            "Bring back the disk or the newest backup that has them, if there is one. Then recover the partitions.",
            recover_command,
        ));
    }

    if single_copy_count > 0 {
        problems.push(warning_problem(
            "single_copy",
            format!("Replicated partitions of which only one node is known to have all acknowledged records: {single_copy_count}."),
            "Start the nodes that are down, and let them catch up before you stop another node or replace a disk.",
        ));
    }
    problems
}

/// A warning for each live node with a full or failed disk.
///
/// `local_node` is set if this node has such a disk. In a cluster of one node, the metadata does
/// not record that.
fn disk_problems(image: &Image, local_node: Option<NodeId>) -> impl Iterator<Item = HealthProblem> {
    let has_unhealthy_disk =
        move |node| !image.unwritable_directories(node).is_empty() || local_node == Some(node);
    let nodes = image
        .brokers()
        .filter(move |broker| !broker.fenced && has_unhealthy_disk(broker.id));
    nodes.map(|node| {
        warning_problem(
            "ailing",
            format!("A disk of node {} is full or has failed. Partitions without enough other replicas take no records.", node.id),
            "Delete topics or records, add a node, or replace the disk.",
        )
    })
}

/// A warning for each node whose clock is far off. Its text depends on whether a majority of the
/// nodes agrees on the time.
fn clock_problems(status: &QuorumStatus, quorum: &Quorum) -> impl Iterator<Item = HealthProblem> {
    let is_disputed = quorum.is_time_disputed();
    status.clock_skews.iter().map(move |(node, ahead_ms)| {
        // Rounded to the nearest second.
        let seconds = ahead_ms.unsigned_abs().saturating_add(500) / 1_000;
let side = if *ahead_ms > 0 { "ahead of" } else { "behind" };
        if is_disputed {
            return warning_problem(
                "clock",
                format!("The clock of node {node} is {seconds} s {side} that of another node, and no majority says which is right."),
                "Check the clocks of all machines, and start the nodes that are down.",
            );
        }

        warning_problem(
            "clock",
            format!("The clock of node {node} is {seconds} s {side} the cluster's time. The node uses the cluster's time instead."),
            "Set the clock of that machine, and keep it right with NTP.",
        )
    })
}

/// A warning for each setting that must be equal on all nodes, but differs in the start
/// configuration of some. It names those nodes, and the cluster's value if that is safe to show.
fn setting_problems(image: &Image) -> impl Iterator<Item = HealthProblem> {
    image.differing_settings().into_iter().map(|(key, nodes)| {
        let nodes: Vec<String> = nodes.iter().map(|node| format!("node {node}")).collect();
        // MQTT values other than numbers may name topics, so they are not shown.
        let is_safe_to_show = |value: &&str| !key.starts_with("mqtt.") || value.parse::<i64>().is_ok();
        let value = image.shared_setting(key).filter(is_safe_to_show).map(|value| format!(" '{value}'"));
        warning_problem(
            "settings",
            format!(
                "The setting {key} of {} differs from the cluster's value{}, which all nodes use.",
                nodes.join(" and "), value.unwrap_or_default()
            ),
            "Give those nodes the cluster's value. To change that, run 'walser config set'. Leaving a setting or an MQTT topic mapping out at the start changes nothing.",
        )
    })
}

/// A warning while an operator has paused the balancer.
fn paused_balancer_problem(image: &Image) -> Option<HealthProblem> {
    image.balancer_state().is_paused.then(|| HealthProblem {
        command: Some("walser cluster rebalance --resume".to_owned()),
        ..warning_problem(
            "balancer_paused",
            "The balancer is paused, so it rebuilds no replicas of a dead node, and moves none off a full disk.".to_owned(),
            "Resume it when your work is done.",
        )
    })
}

/// A warning while the cluster's version is below that of this node.
fn unfinished_upgrade_problem(image: &Image) -> Option<HealthProblem> {
    (image.level() < Level::NEWEST).then(|| {
        warning_problem(
            "not_upgraded",
            "A node runs an older release or has not answered, so the cluster refuses changes that it could not read.".to_owned(),
            "Upgrade all nodes, and remove those that are gone.",
        )
    })
}
