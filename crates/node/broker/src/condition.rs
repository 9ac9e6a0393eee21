//! What keeps a cluster from working, as one node sees it: who is missing, what is at risk, and the command that helps.
//!
//! The log of a waiting node, the health page and `walser cluster status` all show these problems. They come from
//! memory, and name no topic.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use metadata::{Image, Level, NodeId, PeerStatus, Quorum, QuorumStatus, Reach, Trust};
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;

mod slow_nodes;
mod tiers;

const HUNG_DISK_ADVICE: &str =
    "Check its volumes and the kernel's log. The node goes on when the disk answers.";

/// The state of the cluster, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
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
    pub services: BTreeMap<i32, metadata::Service>,
    /// What is wrong.
    pub problems: Vec<Problem>,
}

/// One thing that is wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// The kind of problem.
    pub id: Cow<'static, str>,
    /// Whether records cannot be written or read because of it.
    pub is_critical: bool,
    /// What is wrong, and what is at risk.
    pub summary: String,
    /// What to do.
    pub fix: Cow<'static, str>,
    /// The command for that.
    pub command: Option<String>,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.summary, self.fix)?;
        self.command.as_ref().map_or(Ok(()), |command| write!(f, " Run: {command}"))
    }
}

/// Builds a critical problem. `fix` tells the operator what to do, and `command` is a command that helps with it.
fn critical(
    id: &'static str,
    summary: String,
    fix: &'static str,
    command: Option<&str>,
) -> Problem {
    Problem {
        id: id.into(),
        is_critical: true,
        summary,
        fix: fix.into(),
        command: command.map(str::to_owned),
    }
}

fn warning(id: &'static str, summary: String, fix: &'static str) -> Problem {
    Problem { is_critical: false, ..critical(id, summary, fix, None) }
}

impl Cluster {
    /// What keeps the cluster from working, as this node sees it.
    #[must_use]
    pub fn condition(&self) -> Condition {
        let image = self.node.image();
        let status = self.node.quorum.status();
        let mut condition = Condition::of(self.node.id, &self.node.quorum, &status);
        condition.problems.extend(self.slow_nodes(&image));
        if condition.has_majority {
            // Without a majority, the image may be long out of date.
            condition.problems.extend(partitions(&image));
            condition
                .problems
                .extend(ailing(&image, self.has_ailing_disk().then_some(self.node.id)));
            condition.problems.extend(clocks(&status, self.node.quorum.disputes_time()));
            condition.problems.extend(settings(&image));
            condition.problems.extend(self.bucket_problems());
            condition.problems.extend(self.read_only_bucket());
            condition.problems.extend(self.paused_deletions());
            condition.problems.extend(self.held_retention());
            condition.problems.extend(paused_balancer(&image));
            condition.problems.extend(not_upgraded(&image));
        }
        if condition.has_hung_disk() {
            condition.problems.push(warning(
                "partial_view",
                "While a disk hangs, this node cannot judge the rest of the cluster.".to_owned(),
                "Ask another node, or ask again once the disk answers or its node is left out.",
            ));
        }
        condition
    }

    fn has_ailing_disk(&self) -> bool {
        self.replicas.log_dirs.dirs().any(|it| it.is_full() || it.fenced().is_some())
    }

    /// The problems that only this node knows: those with the bucket, slow links and reads, and the damage that it has found.
    #[must_use]
    pub fn own_problems(&self) -> Vec<Problem> {
        let node = self.node.id;
        let mut problems = self.bucket_problems();
        problems.extend(self.slow_parts());
        if let damaged @ 1.. = self.replicas.damaged_count() {
            problems.push(warning(
                "damaged",
                format!("Damaged replicas on node {node} that are not repaired yet: {damaged}."),
                "Start any node that is down. Otherwise restore the records from a backup, or trim them; the log of that node names them.",
            ));
        }
        if let repaired @ 1.. = self.replicas.repaired_count() {
            problems.push(warning(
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
        Leaderless::of(&self.node.image()).unsafe_count
    }
}

impl Condition {
    /// Whether the node can judge its cluster. Otherwise its metadata may be long out of date, and requests wait.
    #[must_use]
    pub fn can_judge(&self) -> bool {
        self.has_majority && !self.is_waiting && !self.has_hung_disk()
    }

    /// Whether a node is up, as far as this one knows. Without a majority, the metadata cannot record a loss.
    #[must_use]
    pub fn is_up(&self, node: NodeId) -> bool {
        !self.down.contains(&node.0) && !self.silent.contains(&node.0)
    }

    fn has_hung_disk(&self) -> bool {
        self.problems.iter().any(|problem| problem.id == "hung_disk" && problem.is_critical)
    }
    /// The condition that follows from the quorum alone: whether there is a majority, and which nodes are silent, down or drained.
    fn of(node: NodeId, quorum: &Quorum, status: &QuorumStatus) -> Condition {
        let has_majority = !quorum.is_cut_off();
        let image = quorum.image();
        let is_silent = |peer: &&PeerStatus| {
            !has_majority
                && matches!(peer.reach, Reach::Silent | Reach::Refuses(_) | Reach::RunsOldRelease)
        };

        // The advice for a lost majority includes a recovery, which would do harm if the fault is this node's own.
        let has_own_fault = quorum.has_halted() || quorum.is_cut_off_by_hung_disk();
        let mut problems =
            Vec::from_iter((!has_majority && !has_own_fault).then(|| no_majority(status)));
        problems.extend(status.stranger.as_ref().map(|address| {
            critical(
                "other_cluster",
                format!("The node at {address} takes this one for a member, but this node's data directory belongs to another cluster."),
                "If this node has lost its disk, stop it, move its data directory away, and start it with --join.",
                Some(&format!("walser start --join {address}")),
            )
        }));
        problems.extend(status.peers.iter().filter_map(old_release));
        Condition {
            node: Some(node.0),
            is_waiting: false,
            has_majority,
            version: Some(image.level().0),
            silent: status.peers.iter().filter(is_silent).map(|peer| peer.node.0).collect(),
            down: image.brokers().filter(|it| it.fenced).map(|it| it.id.0).collect(),
            services: image
                .brokers()
                .map(|it| (it.id.0, image.service(it.id)))
                .filter(|(_, service)| *service != metadata::Service::Serving)
                .collect(),
            problems,
        }
    }

    /// The condition of a node that has opened its metadata, and is not registered yet.
    pub(crate) fn of_starting(node: NodeId, quorum: &Quorum) -> Condition {
        let mut condition =
            Condition { is_waiting: true, ..Condition::of(node, quorum, &quorum.status()) };
        if quorum.reports_hung_disk(node) {
            let summary = format!("Node {node} has a hung disk, and cannot finish its start.");
            condition.problems.push(critical("hung_disk", summary, HUNG_DISK_ADVICE, None));
        } else if condition.has_majority {
            let summary = "This node is catching up with the cluster's metadata.".to_owned();
            condition.problems.push(critical(
                "starting",
                summary,
                "Wait. If that takes long, read its log.",
                None,
            ));
        }
        condition
    }

    /// Adapts the advice for a node whose address has changed: `--join` instead of a recovery. That loses nothing, and the other nodes
    /// have probably moved too.
    pub(crate) fn after_move(mut self) -> Condition {
        for problem in self.problems.iter_mut().filter(|it| it.id == "no_majority") {
            problem.command = Some("walser start --join HOST:PORT,HOST:PORT,...".to_owned());
        }
        self
    }

    /// The condition of a node with an empty data directory that looks for its cluster. `obstacles` says why each address has not
    /// admitted it.
    pub(crate) fn of_empty(obstacles: &BTreeMap<String, String>) -> Condition {
        let waits = obstacles
            .iter()
            .map(|(address, why)| format!(" {address}: {}.", why.trim_end_matches('.')));
        let problem = critical(
            "no_cluster",
            format!(
                "This node's data directory is empty, and it waits for its cluster.{}",
                waits.collect::<String>()
            ),
            "Start the nodes on the join list. A new cluster needs all of them, and an existing one a majority of its voters.",
            None,
        );
        Condition { is_waiting: true, problems: vec![problem], ..Condition::default() }
    }
}

/// The problem of a node that cannot reach a majority, with the reason for each peer that does not vote.
fn no_majority(status: &QuorumStatus) -> Problem {
    let mut summary =
        "This node cannot reach a majority of the cluster, and takes no records.".to_owned();
    for PeerStatus { node, address, reach, .. } in &status.peers {
        let who = format!(" Node {node} at {}", address.as_deref().unwrap_or("an unknown address"));
        summary += &match reach {
            Reach::Answers => continue,
            Reach::CatchesUp => {
                format!("{who} does not vote, because its data directory is empty, old or a copy.")
            }
            Reach::Refuses(reason) => format!("{who} refuses it: {reason}."),
            Reach::RunsOldRelease => {
                format!(
                    "{who} runs release 1.0.0 or older: stop it, and start it with this release."
                )
            }
            Reach::Silent => format!("{who} does not answer."),
        };
    }

    summary += match status.trust {
        Trust::Whole => "",
        Trust::Copied => {
            " This node's data directory is a copy, so it votes only once all other voters have answered."
        }
        Trust::Lost | Trust::Forked => {
            " This node's data directory is empty or old, so it does not vote until it has caught up."
        }
    };

    let fix = "Start the other nodes, or repair the network between them. If their addresses have changed, start each with \
               --join and the new addresses of all, which loses nothing. With TLS, check that no certificate is revoked, \
               and that all nodes trust the same CA. Only if the other nodes are gone for good, recover the cluster, \
               which may lose records that only they had.";
    critical("no_majority", summary, fix, Some("walser cluster recover"))
}

/// The problem of a node that was not stopped for the upgrade from 1.0.0.
fn old_release(peer: &PeerStatus) -> Option<Problem> {
    (peer.reach == Reach::RunsOldRelease).then(|| {
        warning(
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
struct Leaderless {
    waiting_count: usize,
    /// The nodes that they wait for.
    awaited: BTreeSet<NodeId>,
    /// The number of partitions for which no node of the cluster is known to have all records.
    unsafe_count: usize,
}

impl Leaderless {
    /// Counts the partitions without a leader: those that wait for nodes to return, and those that have no replica with all committed
    /// records left. Also collects the absent nodes that they wait for.
    fn of(image: &Image) -> Leaderless {
        let mut found = Leaderless::default();
        for partition in
            image.topics().flat_map(|topic| &topic.partitions).filter(|it| it.leader.is_none())
        {
            let is_member = |node: &NodeId| image.broker(*node).is_some();
            let awaits_all =
                partition.safety.awaits_longest && partition.complete().next().is_none();
            let awaits_others =
                image.lacks_second_replica(partition) && partition.complete().count() == 1;
            let awaited: Vec<NodeId> = if awaits_all || awaits_others {
                partition.replicas.iter().copied().filter(is_member).collect()
            } else {
                partition.complete().filter(is_member).collect()
            };

            if awaited.is_empty() && !awaits_all {
                found.unsafe_count += 1;
            } else {
                found.waiting_count += 1;
                found.awaited.extend(awaited.into_iter().filter(|node| !image.is_alive(*node)));
            }
        }
        found
    }
}

/// The problems of partitions that have no leader, or only one replica with all acknowledged records.
fn partitions(image: &Image) -> Vec<Problem> {
    let Leaderless { waiting_count, awaited, unsafe_count } = Leaderless::of(image);
    let all = image.topics().flat_map(|topic| &topic.partitions);
    let single = all.filter(|it| it.replicas.len() > 1 && it.complete().count() == 1).count();

    let recover = Some("walser topic recover");
    let mut problems = Vec::new();
    let mut all = image.topics().flat_map(|topic| &topic.partitions);
    let is_after_crash = all.any(|it| it.leader.is_none() && image.lacks_second_replica(it));

    if waiting_count > 0 {
        let nodes: Vec<String> = awaited.iter().map(|node| format!("node {node}")).collect();
        let nodes = if nodes.is_empty() { "their replicas".to_owned() } else { nodes.join(" or ") };
        problems.push(critical(
            "offline",
            format!("Partitions without a leader: {waiting_count}, including those of internal topics. They wait for {nodes}."),
            "Start the nodes that have their records. If these are gone for good, recover the partitions, which may lose records.",
            recover,
        ));
    }

    if is_after_crash {
        problems.push(warning(
            "crash_wait",
            "After a crash, some partitions wait for a second replica.".to_owned(),
            "Start it. If it is gone for good, run 'walser topic recover', which loses records only if the first replica's disk was rolled back.",
        ));
    }

    if unsafe_count > 0 {
        problems.push(critical(
            "no_safe_leader",
            format!("Partitions without a leader, of which no node is known to have all acknowledged records: {unsafe_count}."),
            "Bring back the disk or the newest backup that has them, if there is one. Then recover the partitions.",
            recover,
        ));
    }

    if single > 0 {
        problems.push(warning(
            "single_copy",
            format!("Replicated partitions of which only one node is known to have all acknowledged records: {single}."),
            "Start the nodes that are down, and let them catch up before you stop another node or replace a disk.",
        ));
    }
    problems
}

/// A warning for each live node with a full or failed disk.
///
/// `own_node` is set if this node has such a disk. In a cluster of one node, the metadata does not record that.
fn ailing(image: &Image, own_node: Option<NodeId>) -> impl Iterator<Item = Problem> {
    let is_ailing = move |node| !image.ailing(node).is_empty() || own_node == Some(node);
    let nodes = image.brokers().filter(move |it| !it.fenced && is_ailing(it.id));
    nodes.map(|node| {
        warning(
            "ailing",
            format!("A disk of node {} is full or has failed. Partitions without enough other replicas take no records.", node.id),
            "Delete topics or records, add a node, or replace the disk.",
        )
    })
}

/// A warning for each node whose clock is far off. `is_disputed` says that no majority agrees on the time.
fn clocks(status: &QuorumStatus, is_disputed: bool) -> impl Iterator<Item = Problem> {
    status.clocks_far_off.iter().map(move |(node, ahead_ms)| {
        let seconds = ahead_ms.unsigned_abs().saturating_add(500) / 1_000;
let side = if *ahead_ms > 0 { "ahead of" } else { "behind" };
        if is_disputed {
            return warning(
                "clock",
                format!("The clock of node {node} is {seconds} s {side} that of another node, and no majority says which is right."),
                "Check the clocks of all machines, and start the nodes that are down.",
            );
        }

        warning(
            "clock",
            format!("The clock of node {node} is {seconds} s {side} the cluster's time. The node uses the cluster's time instead."),
            "Set the clock of that machine, and keep it right with NTP.",
        )
    })
}

/// A warning for each cluster-wide setting that some nodes were started with a different value of.
fn settings(image: &Image) -> impl Iterator<Item = Problem> {
    image.differing_settings().into_iter().map(|(key, nodes)| {
        let nodes: Vec<String> = nodes.iter().map(|node| format!("node {node}")).collect();
        // MQTT values other than numbers may name topics, so they are not shown.
        let is_plain = |it: &&str| !key.starts_with("mqtt.") || it.parse::<i64>().is_ok();
        let value = image.shared_setting(key).filter(is_plain).map(|it| format!(" '{it}'"));
        warning(
            "settings",
            format!(
                "The setting {key} of {} differs from the cluster's value{}, which all nodes use.",
                nodes.join(" and "), value.unwrap_or_default()
            ),
            "Give those nodes the cluster's value. To change that, run 'walser config set'. Leaving a setting or an MQTT topic mapping out at the start changes nothing.",
        )
    })
}

/// A warning while a person has paused the balancer.
fn paused_balancer(image: &Image) -> Option<Problem> {
    image.balancing().is_paused.then(|| Problem {
        command: Some("walser cluster rebalance --resume".to_owned()),
        ..warning(
            "balancer_paused",
            "The balancer is paused, so it rebuilds no replicas of a dead node, and moves none off a full disk.".to_owned(),
            "Resume it when your work is done.",
        )
    })
}

/// A warning while the cluster's version is below that of this node.
fn not_upgraded(image: &Image) -> Option<Problem> {
    (image.level() < Level::NEWEST).then(|| {
        warning(
            "not_upgraded",
            "A node runs an older release or has not answered, so the cluster refuses changes that it could not read.".to_owned(),
            "Upgrade all nodes, and remove those that are gone.",
        )
    })
}
