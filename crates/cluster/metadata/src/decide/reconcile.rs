//! What the controller does by itself, a little at a time: the end of moves, replicas for topics
//! that have too few, in-sync sets without demoted nodes, and an even spread of leaders.
//!
//! It converges, because each change of a preferred leader evens out their numbers: first within a
//! topic, then over all topics. A broker that is down stays the preferred leader of its partitions,
//! so that a restart moves nothing but leadership, there and back.

use super::changes::{DecisionContext, set_leader};
use super::partitions::elect_leader;
use crate::ids::NodeId;
use crate::image::Image;
use crate::image::placement_control::LeaderPenalty;
use crate::image::topic::{PartitionImage, TopicImage};
use crate::limits::{REPLICAS_DEFAULT, TENDED_PARTITIONS_MAX};
use crate::placement::{BrokerLoads, best_broker_for_replica};
use crate::placement_control::PlacementMode;
use crate::record::MetadataRecord;

/// The records for the controller's periodic maintenance: it shrinks ISRs around slow brokers,
/// elects missing leaders, adds replicas, completes reassignments, and spreads and restores
/// preferred leaders.
///
/// Stops after about `TENDED_PARTITIONS_MAX` records, and returns none once there is nothing left
/// to do.
pub(super) fn reconcile_partitions(
    view @ DecisionContext { image, .. }: DecisionContext<'_>,
) -> Vec<MetadataRecord> {
    let mut records = super::demotions::shrink_in_sync_sets(view);
    if !records.is_empty() {
        return records;
    }

    let mut cluster_loads = BrokerLoads::of(image);
    let mut topic_loads = BrokerLoads::default();
    let is_rebalancing =
        image.balancer_state().rebalance.is_some() && !image.balancer_state().is_paused;
    for topic in image.topics_by_id() {
        topic_loads.clear();
        let spreads_leaders = !topic.has_fixed_replication_factor
            || (is_rebalancing && topic.placement_mode != PlacementMode::Manual);
        if spreads_leaders {
            topic
                .partitions
                .iter()
                .for_each(|partition| topic_loads.add(&partition.replicas));
        }

        for (partition_index, partition) in (0..).zip(&topic.partitions) {
            let mut next = partition.clone();
            if next.leader.is_none() {
                elect_leader(&mut next, |node| image.is_alive(node));
            }

            // Without a leader, there is nothing to copy from.
            let may_change =
                next.leader.is_some() && !topic.reassignments.contains_key(&partition_index);
            if may_change && topic.has_fixed_replication_factor {
                replace_removed_replicas(image, &mut next, &cluster_loads);
            } else if may_change {
                add_replicas(image, &mut next, &cluster_loads);
            }

            if may_change
                && spreads_leaders
                && let Some(new_preferred) = better_preferred_leader(
                    view,
                    (topic, partition_index),
                    &next,
                    &topic_loads,
                    &cluster_loads,
                )
            {
                let others = next
                    .replicas
                    .iter()
                    .copied()
                    .filter(|node| *node != new_preferred);
                next.replicas = std::iter::once(new_preferred).chain(others).collect();
            }

            if next.replicas != partition.replicas {
                for loads in std::iter::once(&mut cluster_loads)
                    .chain(spreads_leaders.then_some(&mut topic_loads))
                {
                    loads.remove(&partition.replicas);
                    loads.add(&next.replicas);
                }
            }

            let reassignment = if partition.leader.is_some() {
                topic.reassignments.get(&partition_index)
            } else {
                None
            };
            if reassignment.is_some_and(|reassignment| {
                super::moves::try_complete_reassignment(image, &mut next, reassignment)
            }) {
                records.push(MetadataRecord::Reassignment {
                    topic: topic.id,
                    partition: partition_index,
                    reassignment: None,
                });
            }

            let preferred = next.replicas.first().copied();
            if next.leader.is_some()
                && next.leader != preferred
                && preferred.is_some_and(|node| {
                    may_lead(image, &next, node)
                        && is_as_fit_as_leader(view, (topic, partition_index), &next, node)
                })
            {
                set_leader(&mut next, preferred);
            }

            records.extend(view.change_partition(topic, partition_index, next, None));
            if records.len() >= TENDED_PARTITIONS_MAX {
                return records;
            }
        }
    }
    records
}

/// Whether the replica on `node` is at least as fit to lead as the current leader, judged by
/// slowness, draining and disk problems. True if there is no leader.
pub(super) fn is_as_fit_as_leader(
    view: DecisionContext<'_>,
    topic_partition: (&TopicImage, i32),
    partition: &PartitionImage,
    node: NodeId,
) -> bool {
    partition.leader.is_none_or(|leader| {
        view.leader_penalty(topic_partition, node) <= view.leader_penalty(topic_partition, leader)
    })
}

fn may_lead(image: &Image, partition: &PartitionImage, node: NodeId) -> bool {
    partition.isr.contains(&node) && image.is_alive(node)
}

/// Adds replicas outside the ISR up to the default replication factor, and drops those on removed
/// brokers.
///
/// The third replica raises the default of `min.insync.replicas` to 2. So a partition gets its
/// third replica only once two are in sync; otherwise it would reject writes meanwhile.
fn add_replicas(image: &Image, partition: &mut PartitionImage, loads: &BrokerLoads) {
    let is_growing = partition.replicas.len() < REPLICAS_DEFAULT && partition.isr.len() < 2;
    let desired_count = if is_growing {
        REPLICAS_DEFAULT - 1
    } else {
        REPLICAS_DEFAULT
    };
    if partition
        .replicas
        .iter()
        .any(|node| image.broker(*node).is_none())
    {
        let isr = &partition.isr;
        let stays = |node: &NodeId| image.broker(*node).is_some() || isr.contains(node);
        partition.replicas = partition.replicas.iter().copied().filter(stays).collect();
    }

    if is_growing
        && let Some(leader) = partition.leader
        && partition.election_state.eligible.is_empty()
        && partition.replicas.iter().any(|node| !image.is_alive(*node))
        && let Some(new_replica) = best_broker_for_replica(image, &partition.replicas, loads)
    {
        // The second replica is down and behind. The partition would wait for it, so another one
        // takes its place.
        partition.replicas = [leader, new_replica].into();
        set_leader(partition, Some(leader));
    }

    while partition.replicas.len() < desired_count
        && let Some(new_replica) = best_broker_for_replica(image, &partition.replicas, loads)
    {
        partition.replicas = partition
            .replicas
            .iter()
            .copied()
            .chain([new_replica])
            .collect();
    }
}

/// Replaces the replicas on removed brokers with ones on live brokers, so that a topic keeps the
/// replication factor that an operator chose.
fn replace_removed_replicas(image: &Image, partition: &mut PartitionImage, loads: &BrokerLoads) {
    while let Some(removed) = partition
        .replicas
        .iter()
        .copied()
        .find(|node| image.broker(*node).is_none())
        && let Some(new_replica) = best_broker_for_replica(image, &partition.replicas, loads)
    {
        let swap = |node: &NodeId| if *node == removed { new_replica } else { *node };
        partition.replicas = partition.replicas.iter().map(swap).collect();
    }
}

/// Returns the replica that should become the preferred leader instead of the current one, so that
/// leaders are spread more evenly. It must be able to lead at once.
fn better_preferred_leader(
    view: DecisionContext<'_>,
    topic_partition: (&TopicImage, i32),
    partition: &PartitionImage,
    topic_loads: &BrokerLoads,
    cluster_loads: &BrokerLoads,
) -> Option<NodeId> {
    let (preferred, others) = partition.replicas.split_first()?;
    let is_fit = |node: &NodeId| {
        may_lead(view.image, partition, *node)
            && view.leader_penalty(topic_partition, *node) == LeaderPenalty::None
    };
    if !is_fit(preferred) {
        return None;
    }

    let others = others.iter().copied().filter(is_fit);
    let best = others.min_by_key(|node| {
        (
            topic_loads.leader_count(*node),
            cluster_loads.leader_count(*node),
        )
    })?;
    let topic_gap = topic_loads
        .leader_count(*preferred)
        .checked_sub(topic_loads.leader_count(best))?;
    let cluster_gap = cluster_loads
        .leader_count(*preferred)
        .saturating_sub(cluster_loads.leader_count(best));

    // Moving a leader interrupts its clients for a moment. A difference of up to a tenth is not
    // worth that.
    let slack = cluster_loads.leader_count(best) / 10;
    // Moving one leader narrows a gap by two. So a gap of one within the topic only turns around,
    // and is worth it only if the whole cluster gets more even.
    (topic_gap > 1 || (topic_gap == 1 && cluster_gap > 1 + slack)).then_some(best)
}
