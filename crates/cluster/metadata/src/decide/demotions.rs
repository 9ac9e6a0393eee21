//! Takes the followers of demoted nodes out of the in-sync sets that can spare them.
//!
//! A leader takes such a follower back only if it needs it. That condition is looser than the one
//! here, so the two do not undo each other.

use super::changes::DecisionContext;
use crate::ids::NodeId;
use crate::image::placement_control::LeaderPenalty;
use crate::image::topic::{PartitionImage, TopicImage};
use crate::limits::IN_SYNC_WITHOUT_DEMOTED_MIN;
use crate::record::MetadataRecord;

/// Returns the records that take demoted (persistently slow) brokers out of the ISRs, wherever a
/// partition can do without them.
pub(super) fn shrink_in_sync_sets(view: DecisionContext<'_>) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    let demoted = view.image.demotions.keys().copied();
    let excluded_nodes =
        Vec::from_iter(demoted.filter(|node| view.image.is_excluded_from_isr(*node)));
    if excluded_nodes.is_empty() {
        return records;
    }

    for topic in view.image.topics_by_id() {
        for (partition_index, partition) in (0..).zip(&topic.partitions) {
            if let Some(next) =
                without_demoted(&excluded_nodes, view, topic, partition_index, partition)
            {
                records.extend(view.change_partition(topic, partition_index, next, None));
            }
        }
    }
    records
}

/// The partition with the followers on the slow `excluded_nodes` removed from its ISR. `None` if
/// its ISR has no such member, it is being reassigned, or it has too few healthy members to spare
/// them.
fn without_demoted(
    excluded_nodes: &[NodeId],
    view: DecisionContext<'_>,
    topic: &TopicImage,
    partition_index: i32,
    partition: &PartitionImage,
) -> Option<PartitionImage> {
    let leader = partition.leader?;
    let isr = || partition.isr.iter().copied();
    // A move ends only when its new replicas are in sync.
    if isr().all(|node| !excluded_nodes.contains(&node))
        || topic.reassignments.contains_key(&partition_index)
    {
        return None;
    }

    let healthy_replicas = isr()
        .filter(|node| view.leader_penalty((topic, partition_index), *node) == LeaderPenalty::None);
    // Keep a margin even for a topic whose `min.insync.replicas` is 1.
    let min_isr = view
        .defaults
        .min_in_sync(view.image, topic, partition_index)
        .max(IN_SYNC_WITHOUT_DEMOTED_MIN);
    let new_isr = isr().filter(|node| *node == leader || !excluded_nodes.contains(node));
    (healthy_replicas.count() >= min_isr).then(|| PartitionImage {
        isr: new_isr.collect(),
        ..partition.clone()
    })
}
