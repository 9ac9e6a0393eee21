//! The placement of replicas as operators see and control it: what each node has, which moves run, and which are planned.
//!
//! Any node answers. It asks the others for their disks and sizes, and plans as the [`crate::balancer`] does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use metadata::balance::{Plan, Situation, Tolerance, Usage, plan};
use metadata::{Image, NodeId, Reason, Service, TopicId};
use replicas::requests::NodeUsage;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;

/// How long a node may take to report its usage: with the sizes of its replicas, and without them.
const SIZES_WITHIN: Duration = Duration::from_secs(5);
const DISKS_WITHIN: Duration = Duration::from_millis(500);

/// The most planned moves that an overview counts.
const PLANNED_MAX: usize = 100_000;

/// The most moves of each kind that an overview lists.
const LISTED_MAX: usize = 1_000;

/// What an operator tells the balancer to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BalanceCommand {
    /// Drain a node, move its replicas away and remove it, or take either back.
    Serve(NodeId, Service),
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
            BalanceCommand::Serve(node, Service::Serving) => write!(f, "undrain node {node}"),
            BalanceCommand::Serve(node, Service::Drained) => write!(f, "drain node {node}"),
            BalanceCommand::Serve(node, Service::Leaving) => write!(f, "remove node {node}"),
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
pub struct Overview {
    /// `balance.enable`.
    pub is_enabled: bool,
    /// Whether a person has paused the balancer.
    pub is_paused: bool,
    /// Whether it is evening out the nodes.
    pub is_evening: bool,
    /// What keeps moves from beginning, if anything does.
    pub obstacle: Option<String>,
    /// All nodes.
    pub nodes: Vec<NodeView>,
    /// The first of the moves that are under way.
    pub running: Vec<MoveView>,
    /// Their number.
    pub running_count: usize,
    /// The first of the moves that follow.
    pub planned: Vec<MoveView>,
    /// Their number.
    pub planned_count: usize,
    /// What all these moves have yet to copy.
    pub bytes_left: u64,
}

/// The load of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeView {
    /// The node.
    pub node: NodeId,
    /// Whether it is alive.
    pub is_alive: bool,
    /// What a person wants of it.
    pub service: Service,
    /// The partitions that it leads.
    pub leaders: u64,
    /// Its replicas.
    pub replicas: u64,
    /// Its replicas after all moves.
    pub replicas_after: u64,
    /// Their size, if it has answered.
    pub bytes: Option<u64>,
    /// How full its fullest disk is.
    pub disk_percent: Option<u64>,
}

/// A move of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveView {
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
    pub reason: Option<Reason>,
}

/// A snapshot of the metadata and of the nodes' disk usage, with the plan that follows from it.
pub(crate) struct PlanSnapshot {
    pub image: Arc<Image>,
    pub usage: BTreeMap<NodeId, Usage>,
    pub plan: Plan,
}

impl Cluster {
    /// Asks all live nodes for their disk usage and, with `with_sizes`, the sizes of their replicas. Omits nodes that do not answer.
    pub(crate) async fn usages(&self, with_sizes: bool) -> BTreeMap<NodeId, NodeUsage> {
        let mut asked = JoinSet::new();
        let within = if with_sizes { SIZES_WITHIN } else { DISKS_WITHIN };
        for node in
            self.node.image().brokers().filter(|broker| !broker.fenced).map(|broker| broker.id)
        {
            let replicas = self.replicas.clone();
            asked.spawn(
                async move { Some((node, replicas.usage_of(node, with_sizes, within).await?)) },
            );
        }
        asked.join_all().await.into_iter().flatten().collect()
    }

    /// The nodes that have been down for so long that their replicas are rebuilt elsewhere.
    pub(crate) fn dead(&self) -> BTreeSet<NodeId> {
        let config = self.node.config().balance;
        let now = self.node.env.clock.monotonic();
        let is_dead = |since: Duration| {
            config.is_enabled
                && config.dead_after.is_some_and(|after| now.saturating_sub(since) >= after)
        };
        self.down_since
            .lock()
            .iter()
            .filter(|(_, since)| is_dead(**since))
            .map(|(node, _)| *node)
            .collect()
    }

    /// Asks all nodes for their usage, and plans up to `moves_max` moves. With `evening`, the plan also evens out the nodes to that
    /// tolerance. `None` if the process is ending.
    pub(crate) async fn look(
        &self,
        evening: Option<Tolerance>,
        moves_max: usize,
    ) -> Option<PlanSnapshot> {
        let usage =
            self.usages(true).await.into_iter().map(|(node, used)| (node, used.usage)).collect();
        let image = self.node.image();
        let config = self.node.config().balance;
        let mut dead = self.dead();
        dead.retain(|node| !image.is_alive(*node));

        let look = move || {
            let sheds = config.is_enabled && image.balancing().is_awake;
            let plan = plan(
                &image,
                &Situation {
                    usage: &usage,
                    dead: &dead,
                    full_percent: config.full_percent,
                    sheds,
                    evening,
                },
                moves_max,
            );
            PlanSnapshot { image, usage, plan }
        };
        env::blocking(look).await.ok()
    }

    /// The placement and its moves. With `as_if_asked`, these include what [`BalanceCommand::Rebalance`] would add.
    #[env::boxed]
    pub async fn overview(&self, as_if_asked: bool) -> Overview {
        let evening = (as_if_asked || self.node.image().balancing().round.is_some())
            .then_some(Tolerance::TIGHT);
        let look = self.look(evening, PLANNED_MAX).await;
        let is_enabled = self.node.config().balance.is_enabled;
        let describe =
            move || look.map(|look| Overview { is_enabled, ..look.describe(evening.is_some()) });
        env::blocking(describe).await.ok().flatten().unwrap_or_default()
    }
}

impl PlanSnapshot {
    /// Turns the plan into an overview for operators. `is_evening` says whether the plan includes moves that even out the nodes.
    fn describe(&self, is_evening: bool) -> Overview {
        let PlanSnapshot { image, plan, .. } = self;
        let sizes = self.sizes_of_moving();
        let mut nodes = self.nodes();
        let running = plan.running.iter().filter_map(|it| {
            let topic = image.topic_by_id(it.topic)?;
            let moving = topic.reassignments.get(&it.partition)?;
            let copied = it
                .added
                .iter()
                .filter_map(|node| sizes.get(&(it.topic, it.partition, *node)))
                .sum();
            let from = moving.origin.to_vec();
            let to = moving.target.to_vec();
            let bytes = it.bytes * it.added.len() as u64;
            Some(MoveView {
                topic: topic.name.to_string(),
                partition: it.partition,
                from,
                to,
                bytes,
                copied,
                reason: None,
            })
        });

        let planned = plan.moves.iter().filter(|it| it.reason != Reason::Cancel).filter_map(|it| {
            let topic = image.topic_by_id(it.topic)?.name.to_string();
            let bytes = it.bytes * it.added().count() as u64;
            Some(MoveView {
                topic,
                partition: it.partition,
                from: it.origin.to_vec(),
                to: it.target.to_vec(),
                bytes,
                copied: 0,
                reason: Some(it.reason),
            })
        });

        let mut running = Vec::from_iter(running);
        let mut planned = Vec::from_iter(planned);
        for MoveView { from, to, reason, .. } in running.iter().chain(&planned) {
            for view in nodes
                .values_mut()
                .filter(|view| from.contains(&view.node) != to.contains(&view.node))
            {
                if to.contains(&view.node) {
                    // The new replica of a running move is already counted.
                    view.replicas_after += u64::from(reason.is_some());
                } else {
                    view.replicas_after = view.replicas_after.saturating_sub(1);
                }
            }
        }

        let bytes_left =
            running.iter().chain(&planned).map(|it| it.bytes.saturating_sub(it.copied)).sum();
        let running_count = running.len();
        let planned_count = planned.len();
        running.truncate(LISTED_MAX);
        planned.truncate(LISTED_MAX);
        Overview {
            is_enabled: true,
            is_paused: image.balancing().is_paused,
            is_evening: image.balancing().round.is_some(),
            obstacle: self.obstacle(is_evening),
            nodes: nodes.into_values().collect(),
            running,
            running_count,
            planned,
            planned_count,
            bytes_left,
        }
    }

    /// Explains to an operator why moves cannot begin or finish. `None` if nothing blocks them.
    fn obstacle(&self, is_evening: bool) -> Option<String> {
        let PlanSnapshot { image, plan, .. } = self;
        let stalled = plan.running.iter().find_map(|it| {
            let topic = image.topic_by_id(it.topic)?;
            let target = &topic.reassignments.get(&it.partition)?.target;
            let isr = &topic.partition(it.partition)?.isr;
            let is_copied = it.added.iter().all(|node| isr.contains(node));
            target
                .iter()
                .find(|node| !image.is_alive(**node) && (is_copied || it.added.contains(node)))
        });

        // A damaged replica leads only if no other can.
        let damaged = image.brokers().map(|broker| broker.id).find(|node| {
            let has_work = !plan.running.is_empty()
                || !plan.moves.is_empty()
                || image.brokers().any(|it| image.service(it.id) == Service::Leaving);
            let leads = |&(topic, number): &(TopicId, i32)| {
                image.topic_by_id(topic).and_then(|it| it.partition(number)?.leader) == Some(*node)
            };
            has_work && image.damaged(*node).iter().any(leads)
        });

        Some(match plan.blocked {
            _ if image.balancing().is_paused => "The balancer is paused.".to_owned(),
            _ if let Some(node) = stalled => format!("Moves wait for node {node}, which is down."),
            _ if let Some(node) = damaged => format!(
                "Damaged records that no other replica has cannot move. The log of node {node} names them. Restore them from a backup, or trim them."
            ),
            _ if is_evening && plan.waits_for_node => {
                "A node is down or does not answer, so the others are not evened out.".to_owned()
            }
            0 => return None,
            count => format!(
                "Partitions that cannot move, because they have no leader or no other node is up and has room below balance.disk.max.percent: {count}."
            ),
        })
    }

    /// The size of each replica of the partitions that are being reassigned, by topic, partition and node.
    fn sizes_of_moving(&self) -> BTreeMap<(TopicId, i32, NodeId), u64> {
        let mut found = BTreeMap::new();
        for (node, usage) in &self.usage {
            for (topic, sizes) in usage
                .sizes
                .iter()
                .filter_map(|(id, sizes)| Some((self.image.topic_by_id(*id)?, sizes)))
            {
                let moving =
                    sizes.iter().filter(|(number, _)| topic.reassignments.contains_key(number));
                found.extend(moving.map(|(number, bytes)| ((topic.id, *number, *node), *bytes)));
            }
        }
        found
    }

    /// The current load of each node. `replicas_after` does not include any moves yet.
    fn nodes(&self) -> BTreeMap<NodeId, NodeView> {
        let view = |broker: &metadata::BrokerImage| {
            let usage = self.usage.get(&broker.id);
            let view = NodeView {
                node: broker.id,
                is_alive: !broker.fenced,
                service: self.image.service(broker.id),
                bytes: usage.map(|it| {
                    it.sizes.iter().flat_map(|(_, sizes)| sizes).map(|(_, bytes)| bytes).sum()
                }),
                disk_percent: usage
                    .and_then(|it| it.disks.iter().map(|disk| disk.percent_with(0)).max()),
                ..NodeView::default()
            };
            (broker.id, view)
        };

        let mut nodes = BTreeMap::from_iter(self.image.brokers().map(view));
        for partition in self.image.topics().flat_map(|topic| &topic.partitions) {
            for node in partition.replicas.iter() {
                if let Some(view) = nodes.get_mut(node) {
                    view.replicas += 1;
                    view.replicas_after += 1;
                    view.leaders += u64::from(partition.leader == Some(*node));
                }
            }
        }
        nodes
    }
}
