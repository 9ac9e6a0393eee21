//! Carries out the plans of [`metadata::balance`] on the node that leads the quorum, a few moves at a time.
//!
//! All state that must outlive a change of the controller is in the metadata. The exception is how long nodes have been down, which
//! every node tracks by itself.

use std::sync::Arc;
use std::time::Duration;

use metadata::balance::Tolerance;
use metadata::decide::may_leave;
use metadata::{Image, NodeId, Placing, Reason, Round, Service, Steer};

use crate::balance::PlanSnapshot;
use crate::cluster::Cluster;
use crate::vetting::IntegrityChecks;
use crate::waiting::defaults;

/// The shortest pause between two planning passes. In a large cluster, the pause is a multiple of what the last pass took.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_PER_PLAN: u32 = 4;

/// How often disks and dead nodes are looked at while the metadata does not change.
const GLANCE_EVERY: Duration = Duration::from_secs(2);

/// After a planning pass that found nothing to do, the next one waits this long or for a change of the metadata.
const FRUITLESS_FOR: Duration = Duration::from_secs(10);

/// How often the nodes' loads are compared, and how long they may be uneven before a rebalance begins.
const COMPARED_EVERY: Duration = Duration::from_secs(60);
const UNEVEN_FOR: Duration = Duration::from_secs(300);

/// The moves of one plan. Only a few of them begin.
const PLANNED_MAX: usize = 1_024;

struct Balancer {
    cluster: Arc<Cluster>,
    /// The time of the last planning pass.
    planned_at: Duration,
    /// The metadata version that the last planning pass saw; 0 if a node did not answer.
    planned_version: u64,
    /// The number of dead nodes at that time.
    dead_count: usize,
    uneven_since: Option<Duration>,
    /// Whether a rebalance should begin: a node is back whose replicas were rebuilt elsewhere, or the loads have long been uneven.
    is_round_due: bool,
    vetting: IntegrityChecks,
}

/// Runs the balancer until the task is aborted. It has a timer only on the controller of a cluster.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let node = cluster.node.clone();
    let mut applied = cluster.node.applied.subscribe();
    let planned_at = node.env.clock.monotonic();
    let mut balancer = Balancer {
        vetting: IntegrityChecks::new(cluster.replicas.clone()),
        cluster,
        planned_at,
        planned_version: 0,
        dead_count: 0,
        uneven_since: None,
        is_round_due: false,
    };

    loop {
        let image = node.image();
        let begun = node.env.clock.monotonic();
        balancer.note_nodes(&image);
        if image.controller() == Some(node.id) && !node.quorum.is_alone() {
            if !node.is_cut_off() {
                Box::pin(balancer.step(&image)).await;
            }
            let took = node.env.clock.monotonic().saturating_sub(begun);
            env::clock::sleep((took * PAUSE_PER_PLAN).clamp(PAUSE_MIN, FRUITLESS_FOR)).await;
            if !balancer.vetting.is_busy() {
                env::clock::timeout(GLANCE_EVERY, applied.changed()).await;
            }
        } else {
            balancer.is_round_due = false;
            balancer.vetting = IntegrityChecks::new(balancer.cluster.replicas.clone());
            // The sender lives as long as the node.
            let _ = applied.changed().await;
        }
    }
}

/// Whether the metadata alone shows that something may have to move.
fn has_work(image: &Image) -> bool {
    let is_resized = |topic: &Arc<metadata::TopicImage>| match topic.placing {
        Placing::Factor(factor) => {
            topic.partitions.iter().any(|it| it.replicas.len() != usize::from(factor))
        }
        Placing::Free | Placing::Pinned => false,
    };
    image.balancing().round.is_some()
        || image
            .brokers()
            .any(|it| image.service(it.id) == Service::Leaving || !image.ailing(it.id).is_empty())
        || image.topics().any(|topic| !topic.reassignments.is_empty() || is_resized(topic))
}

fn is_for_evenness(reason: Reason) -> bool {
    matches!(reason, Reason::Racks | Reason::Bytes | Reason::Replicas)
}

impl Balancer {
    fn now(&self) -> Duration {
        self.cluster.node.env.clock.monotonic()
    }

    /// Tracks since when each node has been down. Schedules a rebalance if a node that counted as dead is back.
    fn note_nodes(&mut self, image: &Image) {
        self.is_round_due |= self.cluster.dead().into_iter().any(|node| image.is_alive(node));
        let now = self.now();
        let mut since = self.cluster.down_since.lock();
        let down = image.brokers().filter(|broker| broker.fenced).map(|broker| broker.id);
        *since = down.map(|node| (node, since.get(&node).copied().unwrap_or(now))).collect();
    }

    /// Submits an operation to the controller. Returns whether it was accepted.
    async fn steer(&self, steer: Steer) -> bool {
        let outcome = self.cluster.node.note(metadata::Operation::Steer(steer)).await;
        let is_accepted = matches!(outcome, Ok(Ok(())));
        if !is_accepted {
            tracing::debug!(?outcome, "the balancer tries again");
        }
        is_accepted
    }

    /// Whether a new plan is worth asking all nodes for their sizes. `may_begin` says whether the balancer may begin a rebalance
    /// itself.
    async fn is_plan_due(&mut self, image: &Image, may_begin: bool) -> bool {
        let age = self.now().saturating_sub(self.planned_at);
        let dead_count = self.cluster.dead().len();
        let has_died = std::mem::replace(&mut self.dead_count, dead_count) < dead_count;
        if self.vetting.has_news() || has_died || (may_begin && age >= COMPARED_EVERY) {
            return true;
        }
        if age < FRUITLESS_FOR && image.version() == self.planned_version {
            return false;
        }

        let full_percent = self.cluster.node.config().balance.full_percent;
        let is_full = |used: replicas::requests::NodeUsage| {
            used.usage.disks.iter().any(|disk| disk.percent_with(0) >= full_percent)
        };
        dead_count > 0
            || has_work(image)
            || (may_begin && self.cluster.usages(false).await.into_values().any(is_full))
    }

    /// One pass on the controller: begins or ends a rebalance, makes a plan if one is due, starts its next moves, and removes drained
    /// nodes.
    async fn step(&mut self, image: &Image) {
        let state = image.balancing();
        let is_enabled = self.cluster.node.config().balance.is_enabled;
        if state.round == Some(Round::Due) && !is_enabled {
            self.steer(Steer::End).await;
            return;
        }
        if self.is_round_due && self.steer(Steer::Begin(Round::Due)).await {
            self.is_round_due = false;
        }

        let may_begin = is_enabled && state.is_awake;
        if !self.is_plan_due(image, may_begin).await {
            return;
        }

        let evening = if state.round.is_some() {
            Some(Tolerance::TIGHT)
        } else {
            may_begin.then_some(Tolerance::LOOSE)
        };

        let Some(PlanSnapshot { image, mut plan, usage }) =
            self.cluster.look(evening, PLANNED_MAX).await
        else {
            return;
        };

        // A node that has not answered is asked again soon.
        let is_complete =
            image.brokers().all(|broker| broker.fenced || usage.contains_key(&broker.id));
        self.planned_at = self.now();
        self.planned_version = if is_complete { image.version() } else { 0 };

        let is_uneven =
            state.round.is_none() && plan.moves.iter().any(|it| is_for_evenness(it.reason));
        self.uneven_since = if is_uneven { self.uneven_since.or(Some(self.now())) } else { None };
        self.is_round_due |=
            self.uneven_since.is_some_and(|since| self.now() >= since + UNEVEN_FOR);
        plan.moves.retain(|it| state.round.is_some() || !is_for_evenness(it.reason));

        let is_even = plan.moves.is_empty()
            && plan.running.is_empty()
            && !plan.waits_for_node
            && !plan.waits_for_replicas;
        plan.moves.retain(|it| !state.is_paused || it.reason == Reason::Cancel);
        plan.moves.retain(|it| {
            it.reason == Reason::Cancel
                || it.added().next().is_some()
                || self.vetting.has_intact(it.topic, it.partition, &it.target)
        });

        let moves = plan.next_moves();
        if let Some(first) = moves.first() {
            let bytes: u64 = moves.iter().map(|it| it.bytes).sum();
            tracing::info!(partitions = moves.len(), bytes, reason = ?first.reason, "the balancer moves replicas");
            self.steer(Steer::Move(moves)).await;
        } else if is_even && state.round.is_some() && !state.is_paused {
            self.steer(Steer::End).await;
        }

        self.dismiss(&image).await;
        self.vetting.forget_unused();
    }

    /// Removes the nodes that are leaving and no longer needed. A live node stays until each of its partitions has a verified replica
    /// on a node that is not leaving.
    async fn dismiss(&mut self, image: &Image) {
        let node = self.cluster.node.clone();
        let defaults = defaults(&node.config_at_start, node.id);
        let may_go = |id: &NodeId| !image.balancing().is_paused && may_leave(image, &defaults, *id);
        let mut leaving = Vec::from_iter(image.brokers().map(|broker| broker.id).filter(may_go));

        // This node last, because it stops then.
        leaving.sort_by_key(|id| *id == node.id);
        let is_staying = |id: &NodeId| image.service(*id) != Service::Leaving;
        let staying = Vec::from_iter(image.brokers().map(|broker| broker.id).filter(is_staying));
        for id in leaving {
            let mut is_spare = true;
            for topic in image.topics().filter(|_| image.is_alive(id)) {
                for (number, _) in
                    (0..).zip(&topic.partitions).filter(|(_, it)| it.replicas.contains(&id))
                {
                    is_spare &= self.vetting.has_intact(topic.id, number, &staying);
                }
            }
            if is_spare {
                self.steer(Steer::Dismiss(id)).await;
            }
        }
    }
}
