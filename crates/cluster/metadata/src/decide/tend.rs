//! What the controller does by itself, a little at a time: the end of moves, replicas for topics that
//! have too few, in-sync sets without demoted nodes, and an even spread of leaders.
//!
//! It converges, because each change of a preferred leader evens out their numbers: first within a topic, then over all topics. A
//! broker that is down stays the preferred leader of its partitions, so that a restart moves nothing but leadership, there and
//! back.

use super::changes::{View, lead};
use super::partitions::elect;
use crate::ids::NodeId;
use crate::image::Image;
use crate::image::steering::Reluctance;
use crate::image::topic::{PartitionImage, TopicImage};
use crate::limits::{REPLICAS_DEFAULT, TENDED_PARTITIONS_MAX};
use crate::placement::{Loads, another};
use crate::record::MetadataRecord;
use crate::steering::Placing;

/// The records for the controller's next periodic step. It stops after about `TENDED_PARTITIONS_MAX` records, and returns none
/// once there is nothing left to do.
pub(super) fn tend(view @ View { image, .. }: View<'_>) -> Vec<MetadataRecord> {
    let mut records = super::demotions::shrink_in_sync_sets(view);
    if !records.is_empty() {
        return records;
    }

    let mut cluster_loads = Loads::of(image);
    let mut topic_loads = Loads::default();
    let is_evening = image.balancing().round.is_some() && !image.balancing().is_paused;
    for topic in image.topics_by_id() {
        topic_loads.clear();
        let evens_leaders = !topic.fixed_factor || (is_evening && topic.placing != Placing::Pinned);
        if evens_leaders {
            topic.partitions.iter().for_each(|partition| topic_loads.add(&partition.replicas));
        }

        for (number, partition) in (0..).zip(&topic.partitions) {
            let mut next = partition.clone();
            if next.leader.is_none() {
                elect(&mut next, |node| image.is_alive(node));
            }

            // Without a leader, there is nothing to copy from.
            let may_change = next.leader.is_some() && !topic.reassignments.contains_key(&number);
            if may_change && topic.fixed_factor {
                replace_removed(image, &mut next, &cluster_loads);
            } else if may_change {
                add_replicas(image, &mut next, &cluster_loads);
            }

            if may_change
                && evens_leaders
                && let Some(first) = better_preferred_leader(
                    view,
                    (topic, number),
                    &next,
                    &topic_loads,
                    &cluster_loads,
                )
            {
                let others = next.replicas.iter().copied().filter(|node| *node != first);
                next.replicas = std::iter::once(first).chain(others).collect();
            }

            if next.replicas != partition.replicas {
                for loads in std::iter::once(&mut cluster_loads)
                    .chain(evens_leaders.then_some(&mut topic_loads))
                {
                    loads.remove(&partition.replicas);
                    loads.add(&next.replicas);
                }
            }

            let moving =
                if partition.leader.is_some() { topic.reassignments.get(&number) } else { None };
            if moving.is_some_and(|moving| super::moves::finish(image, &mut next, moving)) {
                records.push(MetadataRecord::Reassignment {
                    topic: topic.id,
                    partition: number,
                    moving: None,
                });
            }

            let preferred = next.replicas.first().copied();
            if next.leader.is_some()
                && next.leader != preferred
                && preferred.is_some_and(|node| {
                    may_lead(image, &next, node)
                        && is_as_willing(view, (topic, number), &next, node)
                })
            {
                lead(&mut next, preferred);
            }

            records.extend(view.change(topic, number, next, None));
            if records.len() >= TENDED_PARTITIONS_MAX {
                return records;
            }
        }
    }
    records
}

/// Whether `node` is no more reluctant to lead than the leader.
pub(super) fn is_as_willing(
    view: View<'_>,
    at: (&TopicImage, i32),
    partition: &PartitionImage,
    node: NodeId,
) -> bool {
    partition.leader.is_none_or(|leader| view.reluctance(at, node) <= view.reluctance(at, leader))
}

fn may_lead(image: &Image, partition: &PartitionImage, node: NodeId) -> bool {
    partition.isr.contains(&node) && image.is_alive(node)
}

/// Adds replicas up to the default number, outside the ISR. They replace those of brokers that were
/// removed from the cluster.
///
/// The third replica raises the default of `min.insync.replicas` to 2. So a partition with fewer gets it only when two
/// are in sync, and never refuses records because it grows.
fn add_replicas(image: &Image, partition: &mut PartitionImage, loads: &Loads) {
    let is_growing = partition.replicas.len() < REPLICAS_DEFAULT && partition.isr.len() < 2;
    let wanted = if is_growing { REPLICAS_DEFAULT - 1 } else { REPLICAS_DEFAULT };
    if partition.replicas.iter().any(|node| image.broker(*node).is_none()) {
        let isr = &partition.isr;
        let stays = |node: &NodeId| image.broker(*node).is_some() || isr.contains(node);
        partition.replicas = partition.replicas.iter().copied().filter(stays).collect();
    }

    if is_growing
        && let Some(leader) = partition.leader
        && partition.safety.eligible.is_empty()
        && partition.replicas.iter().any(|node| !image.is_alive(*node))
        && let Some(new) = another(image, &partition.replicas, loads)
    {
        // The second replica is down and behind. The partition would wait for it, so another one takes its place.
        partition.replicas = [leader, new].into();
        lead(partition, Some(leader));
    }

    while partition.replicas.len() < wanted
        && let Some(new) = another(image, &partition.replicas, loads)
    {
        partition.replicas = partition.replicas.iter().copied().chain([new]).collect();
    }
}

/// Replaces the replicas on removed brokers with ones on live brokers, so that a topic keeps the replication factor that an
/// operator chose.
fn replace_removed(image: &Image, partition: &mut PartitionImage, loads: &Loads) {
    while let Some(removed) =
        partition.replicas.iter().copied().find(|node| image.broker(*node).is_none())
        && let Some(new) = another(image, &partition.replicas, loads)
    {
        let swap = |node: &NodeId| if *node == removed { new } else { *node };
        partition.replicas = partition.replicas.iter().map(swap).collect();
    }
}

/// Returns the replica that should become the preferred leader instead of the current one, so that
/// leaders are spread more evenly. It must be able to lead at once.
fn better_preferred_leader(
    view: View<'_>,
    at: (&TopicImage, i32),
    partition: &PartitionImage,
    topic_loads: &Loads,
    cluster_loads: &Loads,
) -> Option<NodeId> {
    let (first, others) = partition.replicas.split_first()?;
    let is_fit = |node: &NodeId| {
        may_lead(view.image, partition, *node) && view.reluctance(at, *node) == Reluctance::None
    };
    if !is_fit(first) {
        return None;
    }

    let others = others.iter().copied().filter(is_fit);
    let best = others.min_by_key(|node| (topic_loads.leads(*node), cluster_loads.leads(*node)))?;
    let of_topic = topic_loads.leads(*first).checked_sub(topic_loads.leads(best))?;
    let of_all = cluster_loads.leads(*first).saturating_sub(cluster_loads.leads(best));

    // Moving a leader interrupts its clients for a moment, which a small difference is not worth.
    let slack = cluster_loads.leads(best) / 10;
    (of_topic > 1 || (of_topic == 1 && of_all > 1 + slack)).then_some(best)
}
