//! Carries out the plans of [`metadata::balance`] on the node that leads the quorum, a few moves at
//! a time.
//!
//! All state that must outlive a change of the controller is in the metadata. The exception is how
//! long nodes have been down, which every node tracks by itself.

use std::sync::Arc;
use std::time::Duration;

use metadata::balance::Tolerance;
use metadata::decide::may_leave;
use metadata::{
    Image, MoveReason, NodeId, PlacementCommand, PlacementMode, RebalanceTrigger, ServiceState,
};

use crate::balance::{PlanSnapshot, UsageDetail};
use crate::cluster::Cluster;
use crate::integrity_checks::IntegrityChecks;
use crate::waiting::to_controller_defaults;

/// The shortest pause between two planning passes. In a large cluster, the pause is a multiple of
/// what the last pass took.
const PLANNING_PAUSE_MIN: Duration = Duration::from_millis(200);
const PLANNING_PAUSE_FACTOR: u32 = 4;

/// How often disks and dead nodes are looked at while the metadata does not change.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// After a planning pass that found nothing to do, the next one waits this long or for a change of
/// the metadata.
const IDLE_REPLAN_INTERVAL: Duration = Duration::from_secs(10);

/// How often the nodes' loads are compared, and how long they may be uneven before a rebalance
/// begins.
const LOAD_COMPARISON_INTERVAL: Duration = Duration::from_secs(60);
const IMBALANCE_GRACE_PERIOD: Duration = Duration::from_secs(300);

/// The moves of one plan. Only a few of them begin.
const PLANNED_MOVES_MAX: usize = 1_024;

/// Whether the balancer may begin a rebalance without an operator.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AutoRebalance {
    Allowed,
    Off,
}

/// Moves replicas between nodes, on the controller's node.
struct Balancer {
    cluster: Arc<Cluster>,
    /// The time of the last planning pass.
    planned_at: Duration,
    /// The metadata version that the last planning pass saw; 0 if a node did not respond.
    planned_version: u64,
    /// The number of dead nodes at that time.
    dead_count: usize,
    uneven_since: Option<Duration>,
    /// Whether a rebalance should begin: a node is back whose replicas were rebuilt elsewhere, or
    /// the loads have long been uneven.
    is_rebalance_due: bool,
    integrity_checks: IntegrityChecks,
}

/// Runs the balancer, which moves replicas between nodes, until the task is aborted.
///
/// Every node tracks which others are down. Only the controller of a cluster of several nodes plans
/// moves. Any other node sleeps until the metadata changes.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let node = cluster.node.clone();
    let mut metadata_version = cluster.node.applied_version.subscribe();
    let planned_at = node.env.clock.monotonic();
    let mut balancer = Balancer {
        integrity_checks: IntegrityChecks::new(cluster.replicas.clone()),
        cluster,
        planned_at,
        planned_version: 0,
        dead_count: 0,
        uneven_since: None,
        is_rebalance_due: false,
    };

    loop {
        let image = node.image();
        let start_time = node.env.clock.monotonic();
        balancer.track_down_nodes(&image);
        if image.controller() == Some(node.id) && !node.quorum.is_alone() {
            if !node.is_cut_off_from_quorum() {
                Box::pin(balancer.run_pass(&image)).await;
            }
            // Pause in proportion to the pass, so that planning takes only a small part of a large
            // cluster's CPU time.
            let duration = node.env.clock.monotonic().saturating_sub(start_time);
            env::clock::sleep(
                (duration * PLANNING_PAUSE_FACTOR).clamp(PLANNING_PAUSE_MIN, IDLE_REPLAN_INTERVAL),
            )
            .await;
            // The end of a check for damaged records changes no metadata, so do not wait for a
            // change while one runs.
            if !balancer.integrity_checks.is_busy() {
                env::clock::timeout(IDLE_CHECK_INTERVAL, metadata_version.changed()).await;
            }
        } else {
            // A node that becomes the controller later starts afresh.
            balancer.is_rebalance_due = false;
            balancer.integrity_checks = IntegrityChecks::new(balancer.cluster.replicas.clone());
            // The sender lives as long as the node.
            let _ = metadata_version.changed().await;
        }
    }
}

/// Whether the metadata alone shows that replicas may have to move: a rebalance or a reassignment
/// is under way, a node is leaving or has a bad disk, or a topic's replication factor has changed.
fn may_need_moves(image: &Image) -> bool {
    let has_new_replication_factor = |topic: &Arc<metadata::TopicImage>| match topic.placement_mode
    {
        PlacementMode::ReplicationFactor(factor) => topic
            .partitions
            .iter()
            .any(|partition| partition.replicas.len() != usize::from(factor)),
        PlacementMode::Automatic | PlacementMode::Manual => false,
    };
    image.balancer_state().rebalance.is_some()
        || image.brokers().any(|broker| {
            image.service_state(broker.id) == ServiceState::Leaving
                || !image.unwritable_directories(broker.id).is_empty()
        })
        || image
            .topics()
            .any(|topic| !topic.reassignments.is_empty() || has_new_replication_factor(topic))
}

fn is_rebalancing_move(reason: MoveReason) -> bool {
    matches!(
        reason,
        MoveReason::Racks | MoveReason::Bytes | MoveReason::Replicas
    )
}

impl Balancer {
    fn now(&self) -> Duration {
        self.cluster.node.env.clock.monotonic()
    }

    /// Tracks since when each node has been down. Schedules a rebalance if a node that counted as
    /// dead is back.
    fn track_down_nodes(&mut self, image: &Image) {
        self.is_rebalance_due |= self
            .cluster
            .dead_nodes()
            .into_iter()
            .any(|node| image.is_alive(node));
        let now = self.now();
        let mut down_since = self.cluster.down_since.lock();
        let down_nodes = image
            .brokers()
            .filter(|broker| broker.fenced)
            .map(|broker| broker.id);
        *down_since = down_nodes
            .map(|node| (node, down_since.get(&node).copied().unwrap_or(now)))
            .collect();
    }

    /// Submits a decision of the balancer to the controller. Returns whether it was accepted.
    async fn submit_decision(&self, decision: PlacementCommand) -> bool {
        let outcome = self
            .cluster
            .node
            .submit_update(metadata::Operation::ManagePlacement(decision))
            .await;
        let is_accepted = matches!(outcome, Ok(Ok(())));
        if !is_accepted {
            tracing::debug!(?outcome, "the balancer tries again");
        }
        is_accepted
    }

    /// Whether the balancer should plan moves of replicas now. Planning is costly, because it
    /// requests the replica sizes from all nodes.
    ///
    /// A plan is due at once when a check of a replica for damage has finished, a node has died, or
    /// it is time to compare the nodes' loads. Otherwise it needs a reason to move replicas, such
    /// as a dead or leaving node or a full disk.
    async fn is_plan_due(&mut self, image: &Image, auto_rebalance: AutoRebalance) -> bool {
        let may_rebalance = auto_rebalance == AutoRebalance::Allowed;
        let plan_age = self.now().saturating_sub(self.planned_at);
        let dead_count = self.cluster.dead_nodes().len();
        let has_new_dead_node = self.dead_count < dead_count;
        self.dead_count = dead_count;
        let has_finished_checks = self.integrity_checks.collect_finished();
        if has_finished_checks
            || has_new_dead_node
            || (may_rebalance && plan_age >= LOAD_COMPARISON_INTERVAL)
        {
            return true;
        }
        // Nothing has changed since a recent plan, so a new one would be the same.
        if plan_age < IDLE_REPLAN_INTERVAL && image.version() == self.planned_version {
            return false;
        }

        let full_percent = self.cluster.node.config().balance.full_percent;
        let has_full_disk = |report: replicas::requests::NodeUsage| {
            report
                .usage
                .disks
                .iter()
                .any(|disk| disk.used_percent_with(0) >= full_percent)
        };
        dead_count > 0
            || may_need_moves(image)
            || (may_rebalance
                && self
                    .cluster
                    .fetch_node_usage(UsageDetail::Disks)
                    .await
                    .into_values()
                    .any(has_full_disk))
    }

    /// One pass of the balancer on the controller: begins or ends a rebalance, makes a plan if one
    /// is due, starts its next moves of replicas, and removes the nodes that have finished leaving.
    /// Moves that only even out the load wait for a rebalance, which begins once the load has been
    /// uneven for a while.
    async fn run_pass(&mut self, image: &Image) {
        let state = image.balancer_state();
        let is_enabled = self.cluster.node.config().balance.is_enabled;
        // An automatic rebalance ends when the balancer is switched off. One that an operator has
        // requested goes on.
        if state.rebalance == Some(RebalanceTrigger::Automatic) && !is_enabled {
            self.submit_decision(PlacementCommand::EndRebalance).await;
            return;
        }
        if self.is_rebalance_due
            && self
                .submit_decision(PlacementCommand::StartRebalance(
                    RebalanceTrigger::Automatic,
                ))
                .await
        {
            self.is_rebalance_due = false;
        }

        // An upgraded cluster keeps its placement until a node has joined or an operator has
        // requested balancing.
        let may_rebalance = is_enabled && state.is_activated;
        let auto_rebalance = if may_rebalance {
            AutoRebalance::Allowed
        } else {
            AutoRebalance::Off
        };
        if !self.is_plan_due(image, auto_rebalance).await {
            return;
        }

        // Only a large imbalance starts a rebalance, which then evens out the nodes closely.
        let tolerance = if state.rebalance.is_some() {
            Some(Tolerance::TIGHT)
        } else {
            may_rebalance.then_some(Tolerance::LOOSE)
        };

        let Some(PlanSnapshot {
            image,
            mut plan,
            usage,
        }) = self.cluster.make_plan(tolerance, PLANNED_MOVES_MAX).await
        else {
            return;
        };

        // If a node has not responded, version 0 makes the next pass plan again.
        let have_all_responded = image
            .brokers()
            .all(|broker| broker.fenced || usage.contains_key(&broker.id));
        self.planned_at = self.now();
        self.planned_version = if have_all_responded {
            image.version()
        } else {
            0
        };

        let is_uneven = state.rebalance.is_none()
            && plan
                .moves
                .iter()
                .any(|planned_move| is_rebalancing_move(planned_move.reason));
        self.uneven_since = if is_uneven {
            self.uneven_since.or(Some(self.now()))
        } else {
            None
        };
        self.is_rebalance_due |= self
            .uneven_since
            .is_some_and(|since| self.now() >= since + IMBALANCE_GRACE_PERIOD);
        plan.moves.retain(|planned_move| {
            state.rebalance.is_some() || !is_rebalancing_move(planned_move.reason)
        });

        let is_balanced = plan.moves.is_empty()
            && plan.running.is_empty()
            && !plan.waits_for_node
            && !plan.waits_for_replicas;
        plan.moves
            .retain(|planned_move| !state.is_paused || planned_move.reason == MoveReason::Cancel);
        // A move that only drops a replica waits until a remaining one has been read without
        // damage.
        plan.moves.retain(|planned_move| {
            planned_move.reason == MoveReason::Cancel
                || planned_move.adding_replicas().next().is_some()
                || self.integrity_checks.has_verified_replica(
                    planned_move.topic,
                    planned_move.partition,
                    &planned_move.target,
                )
        });

        let moves = plan.next_moves();
        if let Some(first) = moves.first() {
            let bytes: u64 = moves.iter().map(|planned_move| planned_move.bytes).sum();
            tracing::info!(partitions = moves.len(), bytes, reason = ?first.reason, "the balancer moves replicas");
            self.submit_decision(PlacementCommand::Move(moves)).await;
        } else if is_balanced && state.rebalance.is_some() && !state.is_paused {
            self.submit_decision(PlacementCommand::EndRebalance).await;
        }

        self.remove_departed_nodes(&image).await;
        self.integrity_checks.forget_unused();
    }

    /// Unregisters the nodes that an operator is removing, once they are no longer needed.
    ///
    /// A live node may have the last intact copy of a partition. So it stays until, for each of its
    /// partitions, a replica on a remaining node has been read without damage.
    async fn remove_departed_nodes(&mut self, image: &Image) {
        let node = self.cluster.node.clone();
        let controller_defaults = to_controller_defaults(&node.config_at_start, node.id);
        let can_unregister = |broker_id: &NodeId| {
            !image.balancer_state().is_paused && may_leave(image, &controller_defaults, *broker_id)
        };
        let mut leaving = Vec::from_iter(
            image
                .brokers()
                .map(|broker| broker.id)
                .filter(can_unregister),
        );

        // This node last, because it stops then.
        leaving.sort_by_key(|broker_id| *broker_id == node.id);
        let is_staying =
            |broker_id: &NodeId| image.service_state(*broker_id) != ServiceState::Leaving;
        let staying = Vec::from_iter(image.brokers().map(|broker| broker.id).filter(is_staying));
        for broker_id in leaving {
            let mut has_verified_copies = true;
            // Nothing can be saved from a node that is down, so it needs no checks.
            for topic in image.topics().filter(|_| image.is_alive(broker_id)) {
                for (partition_index, _) in (0..)
                    .zip(&topic.partitions)
                    .filter(|(_, partition)| partition.replicas.contains(&broker_id))
                {
                    // No short circuit, so that the checks of all partitions start now.
                    has_verified_copies &= self.integrity_checks.has_verified_replica(
                        topic.id,
                        partition_index,
                        &staying,
                    );
                }
            }
            if has_verified_copies {
                self.submit_decision(PlacementCommand::RemoveNode(broker_id))
                    .await;
            }
        }
    }
}
