//! The placement of replicas as operators see and control it: what each node has, which moves run,
//! and which are planned.
//!
//! Any node can respond. It requests the disks and sizes of the others, and plans as the
//! [`crate::balancer`] does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use metadata::balance::{BalancerInput, DiskReport, Plan, Tolerance, plan};
use metadata::{Image, MoveReason, NodeId, ServiceState, TopicId};
use replicas::requests::NodeUsage;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;

/// How long a node may take to report its usage: with the sizes of its replicas, and without them.
const REPLICA_SIZES_TIMEOUT: Duration = Duration::from_secs(5);
const DISK_USAGE_TIMEOUT: Duration = Duration::from_millis(500);

/// The most planned moves that an overview counts.
const PLANNED_MOVES_MAX: usize = 100_000;

/// The most moves of each kind that an overview lists.
const LISTED_MOVES_MAX: usize = 1_000;

/// What the nodes are to report about their storage.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum UsageDetail {
    Disks,
    DisksAndReplicaSizes,
}

/// What an operator tells the balancer to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BalanceCommand {
    /// Drain a node, move its replicas away and remove it, or take either back.
    Serve(NodeId, ServiceState),
    /// Give a topic this many replicas.
    Factor(String, u16),
    /// Even out the nodes now.
    Rebalance,
    /// Begin no more moves, or go on.
    Pause(bool),
}

impl std::fmt::Display for BalanceCommand {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            BalanceCommand::Serve(node, ServiceState::Serving) => write!(f, "undrain node {node}"),
            BalanceCommand::Serve(node, ServiceState::Drained) => write!(f, "drain node {node}"),
            BalanceCommand::Serve(node, ServiceState::Leaving) => write!(f, "remove node {node}"),
            BalanceCommand::Factor(topic, factor) => {
                write!(f, "replication factor {factor} for topic {topic}")
            }
            BalanceCommand::Rebalance => f.write_str("rebalance"),
            BalanceCommand::Pause(true) => f.write_str("pause the balancer"),
            BalanceCommand::Pause(false) => f.write_str("resume the balancer"),
        }
    }
}

/// The placement of a cluster at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalanceOverview {
    /// `balance.enable`.
    pub is_enabled: bool,
    /// Whether an operator has paused the balancer.
    pub is_paused: bool,
    /// Whether a rebalance is under way.
    pub is_evening: bool,
    /// What keeps moves from beginning, if anything does.
    pub obstacle: Option<String>,
    /// All nodes.
    pub nodes: Vec<NodeBalance>,
    /// The first of the moves that are under way.
    pub running: Vec<PartitionMove>,
    /// Their number.
    pub running_count: usize,
    /// The first of the moves that follow.
    pub planned: Vec<PartitionMove>,
    /// Their number.
    pub planned_count: usize,
    /// What all these moves have yet to copy.
    pub bytes_left: u64,
}

/// The load of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeBalance {
    /// The node.
    pub node: NodeId,
    /// Whether it is alive.
    pub is_alive: bool,
    /// Whether an operator has drained it or is removing it.
    pub service: ServiceState,
    /// The partitions that it leads.
    pub leaders: u64,
    /// Its replicas.
    pub replicas: u64,
    /// Its replicas after all moves.
    pub replicas_after: u64,
    /// Their size, if it has responded.
    pub bytes: Option<u64>,
    /// How full its fullest disk is.
    pub disk_percent: Option<u64>,
}

/// A move of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionMove {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// Its replicas before.
    pub from: Vec<NodeId>,
    /// Its replicas afterwards.
    pub to: Vec<NodeId>,
    /// What the new replicas have to copy in all.
    pub bytes: u64,
    /// What they have.
    pub copied: u64,
    /// Why, if the move has not begun.
    pub reason: Option<MoveReason>,
}

/// A snapshot of the metadata and of the nodes' disk usage, with the plan that follows from it.
pub(crate) struct PlanSnapshot {
    pub image: Arc<Image>,
    pub usage: BTreeMap<NodeId, DiskReport>,
    pub plan: Plan,
}

impl Cluster {
    /// Requests the disk usage of all live nodes, and the sizes of their replicas if `detail`
    /// includes them. Omits nodes that do not respond.
    pub(crate) async fn fetch_node_usage(
        &self,
        detail: UsageDetail,
    ) -> BTreeMap<NodeId, NodeUsage> {
        let mut calls = JoinSet::new();
        let with_sizes = detail == UsageDetail::DisksAndReplicaSizes;
        let timeout = if with_sizes {
            REPLICA_SIZES_TIMEOUT
        } else {
            DISK_USAGE_TIMEOUT
        };
        for node in self
            .node
            .image()
            .brokers()
            .filter(|broker| !broker.fenced)
            .map(|broker| broker.id)
        {
            let replicas = self.replicas.clone();
            calls.spawn(async move {
                Some((
                    node,
                    replicas.fetch_disk_usage(node, with_sizes, timeout).await?,
                ))
            });
        }
        calls.join_all().await.into_iter().flatten().collect()
    }

    /// The nodes that have been down for so long that the balancer rebuilds their replicas
    /// elsewhere. Empty while the balancer is off.
    pub(crate) fn dead_nodes(&self) -> BTreeSet<NodeId> {
        let config = self.node.config().balance;
        let now = self.node.env.clock.monotonic();
        let is_dead = |down_since: Duration| {
            config.is_enabled
                && config
                    .dead_after
                    .is_some_and(|timeout| now.saturating_sub(down_since) >= timeout)
        };
        self.down_since
            .lock()
            .iter()
            .filter(|(_, down_since)| is_dead(**down_since))
            .map(|(node, _)| *node)
            .collect()
    }

    /// Plans up to `moves_max` moves of replicas off dead, leaving or full nodes, after fetching
    /// the disk usage of all nodes.
    ///
    /// With `rebalance`, the plan also evens out the nodes' loads to that tolerance. Returns `None`
    /// if the process is ending.
    pub(crate) async fn make_plan(
        &self,
        rebalance: Option<Tolerance>,
        moves_max: usize,
    ) -> Option<PlanSnapshot> {
        let usage = self
            .fetch_node_usage(UsageDetail::DisksAndReplicaSizes)
            .await
            .into_iter()
            .map(|(node, report)| (node, report.usage))
            .collect();
        let image = self.node.image();
        let config = self.node.config().balance;
        let mut dead_nodes = self.dead_nodes();
        dead_nodes.retain(|node| !image.is_alive(*node));

        let compute_plan = move || {
            // An upgraded cluster keeps its placement until a node has joined or an operator has
            // requested balancing. `is_activated` records that one of the two has happened.
            let relieves_full_disks = config.is_enabled && image.balancer_state().is_activated;
            let plan = plan(
                &image,
                &BalancerInput {
                    disk_reports: &usage,
                    dead_nodes: &dead_nodes,
                    full_percent: config.full_percent,
                    relieves_full_disks,
                    tolerance: rebalance,
                },
                moves_max,
            );
            PlanSnapshot { image, usage, plan }
        };
        env::blocking(compute_plan).await.ok()
    }

    /// Describes the placement of replicas, with the running and planned moves.
    ///
    /// With `previews_rebalance`, the planned moves include those of a rebalance, even if none is
    /// under way.
    #[env::boxed]
    pub async fn balance_overview(&self, previews_rebalance: bool) -> BalanceOverview {
        let rebalance = (previews_rebalance
            || self.node.image().balancer_state().rebalance.is_some())
        .then_some(Tolerance::TIGHT);
        let snapshot = self.make_plan(rebalance, PLANNED_MOVES_MAX).await;
        let is_enabled = self.node.config().balance.is_enabled;
        let describe = move || {
            snapshot.map(|snapshot| BalanceOverview {
                is_enabled,
                ..snapshot.to_overview(rebalance)
            })
        };
        // The overview is empty only if the process is ending.
        env::blocking(describe)
            .await
            .ok()
            .flatten()
            .unwrap_or_default()
    }
}

impl PlanSnapshot {
    /// Turns the plan into an overview for operators: the running and planned moves of replicas,
    /// and each node's load before and after them. `rebalance` is set if the plan includes moves
    /// that even out the nodes.
    fn to_overview(&self, rebalance: Option<Tolerance>) -> BalanceOverview {
        let PlanSnapshot { image, plan, .. } = self;
        let sizes = self.reassigned_replica_sizes();
        let mut nodes = self.node_loads();
        let running = plan.running.iter().filter_map(|running_move| {
            let topic = image.topic_by_id(running_move.topic)?;
            let reassignment = topic.reassignments.get(&running_move.partition)?;
            let copied_bytes = running_move
                .added
                .iter()
                .filter_map(|node| sizes.get(&(running_move.topic, running_move.partition, *node)))
                .sum();
            let from = reassignment.origin.to_vec();
            let to = reassignment.target.to_vec();
            let bytes = running_move.bytes * running_move.added.len() as u64;
            Some(PartitionMove {
                topic: topic.name.to_string(),
                partition: running_move.partition,
                from,
                to,
                bytes,
                copied: copied_bytes,
                reason: None,
            })
        });

        let planned = plan
            .moves
            .iter()
            .filter(|planned_move| planned_move.reason != MoveReason::Cancel)
            .filter_map(|planned_move| {
                let topic = image.topic_by_id(planned_move.topic)?.name.to_string();
                let bytes = planned_move.bytes * planned_move.adding_replicas().count() as u64;
                Some(PartitionMove {
                    topic,
                    partition: planned_move.partition,
                    from: planned_move.origin.to_vec(),
                    to: planned_move.target.to_vec(),
                    bytes,
                    copied: 0,
                    reason: Some(planned_move.reason),
                })
            });

        let mut running = Vec::from_iter(running);
        let mut planned = Vec::from_iter(planned);
        // Each node that a move adds or removes gains or loses one replica.
        for PartitionMove {
            from, to, reason, ..
        } in running.iter().chain(&planned)
        {
            for node_load in nodes
                .values_mut()
                .filter(|node_load| from.contains(&node_load.node) != to.contains(&node_load.node))
            {
                if to.contains(&node_load.node) {
                    // Only planned moves have a reason. The new replica of a running move is
                    // already counted.
                    if reason.is_some() {
                        node_load.replicas_after += 1;
                    }
                } else {
                    node_load.replicas_after = node_load.replicas_after.saturating_sub(1);
                }
            }
        }

        let bytes_left = running
            .iter()
            .chain(&planned)
            .map(|partition_move| partition_move.bytes.saturating_sub(partition_move.copied))
            .sum();
        let running_count = running.len();
        let planned_count = planned.len();
        running.truncate(LISTED_MOVES_MAX);
        planned.truncate(LISTED_MOVES_MAX);
        BalanceOverview {
            is_enabled: true,
            is_paused: image.balancer_state().is_paused,
            is_evening: image.balancer_state().rebalance.is_some(),
            obstacle: self.explain_obstacle(rebalance),
            nodes: nodes.into_values().collect(),
            running,
            running_count,
            planned,
            planned_count,
            bytes_left,
        }
    }

    /// Explains to an operator why moves of replicas cannot begin or finish. `None` if nothing
    /// blocks them. `rebalance` is set if the plan is meant to even out the nodes.
    fn explain_obstacle(&self, rebalance: Option<Tolerance>) -> Option<String> {
        let PlanSnapshot { image, plan, .. } = self;
        // A running move waits for a target node that is down: for one that still has to copy, or
        // for any once all have copied.
        let awaited_node = plan.running.iter().find_map(|running_move| {
            let topic = image.topic_by_id(running_move.topic)?;
            let target = &topic.reassignments.get(&running_move.partition)?.target;
            let isr = &topic.partition(running_move.partition)?.isr;
            let is_copy_complete = running_move.added.iter().all(|node| isr.contains(node));
            target.iter().find(|node| {
                !image.is_alive(**node) && (is_copy_complete || running_move.added.contains(node))
            })
        });

        // A damaged replica leads only if no other can, so nobody has those records intact.
        let damaged_leader = image.brokers().map(|broker| broker.id).find(|node| {
            let has_work = !plan.running.is_empty()
                || !plan.moves.is_empty()
                || image
                    .brokers()
                    .any(|broker| image.service_state(broker.id) == ServiceState::Leaving);
            let leads = |&(topic, partition_index): &(TopicId, i32)| {
                image
                    .topic_by_id(topic)
                    .and_then(|topic_image| topic_image.partition(partition_index)?.leader)
                    == Some(*node)
            };
            has_work && image.damaged_replicas(*node).iter().any(leads)
        });

        Some(match plan.blocked {
            _ if image.balancer_state().is_paused => "The balancer is paused.".to_owned(),
            _ if let Some(node) = awaited_node => {
                format!("Moves wait for node {node}, which is down.")
            }
            _ if let Some(node) = damaged_leader => format!(
                "Damaged records that no other replica has cannot move. The log of node {node} names them. Restore them from a backup, or trim them."
            ),
            _ if rebalance.is_some() && plan.waits_for_node => {
                "A node is down or does not answer, so the others are not evened out.".to_owned()
            }
            0 => return None,
            count => format!(
                "Partitions that cannot move, because they have no leader or no other node is up and has room below balance.disk.max.percent: {count}."
            ),
        })
    }

    /// The size of each replica of the partitions that are being reassigned, by topic, partition
    /// and node.
    fn reassigned_replica_sizes(&self) -> BTreeMap<(TopicId, i32, NodeId), u64> {
        let mut replica_sizes = BTreeMap::new();
        for (node, usage) in &self.usage {
            for (topic, sizes) in usage
                .replica_sizes
                .iter()
                .filter_map(|(id, sizes)| Some((self.image.topic_by_id(*id)?, sizes)))
            {
                let reassigned = sizes.iter().filter(|(partition_index, _)| {
                    topic.reassignments.contains_key(partition_index)
                });
                replica_sizes.extend(
                    reassigned.map(|(partition_index, bytes)| {
                        ((topic.id, *partition_index, *node), *bytes)
                    }),
                );
            }
        }
        replica_sizes
    }

    /// The current load of each node: its replicas, leaders, bytes and fullest disk.
    /// `replicas_after` does not include any moves yet.
    fn node_loads(&self) -> BTreeMap<NodeId, NodeBalance> {
        let initial_load = |broker: &metadata::BrokerImage| {
            let usage = self.usage.get(&broker.id);
            let load = NodeBalance {
                node: broker.id,
                is_alive: !broker.fenced,
                service: self.image.service_state(broker.id),
                bytes: usage.map(|usage| {
                    usage
                        .replica_sizes
                        .iter()
                        .flat_map(|(_, sizes)| sizes)
                        .map(|(_, bytes)| bytes)
                        .sum()
                }),
                disk_percent: usage.and_then(|usage| {
                    usage
                        .disks
                        .iter()
                        .map(|disk| disk.used_percent_with(0))
                        .max()
                }),
                ..NodeBalance::default()
            };
            (broker.id, load)
        };

        let mut nodes = BTreeMap::from_iter(self.image.brokers().map(initial_load));
        for partition in self.image.topics().flat_map(|topic| &topic.partitions) {
            for node in partition.replicas.iter() {
                if let Some(load) = nodes.get_mut(node) {
                    load.replicas += 1;
                    load.replicas_after += 1;
                    load.leaders += u64::from(partition.leader == Some(*node));
                }
            }
        }
        nodes
    }
}
