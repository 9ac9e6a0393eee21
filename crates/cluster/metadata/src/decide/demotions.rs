//! Takes the followers of demoted nodes out of the in-sync sets that can spare them.
//!
//! A leader takes such a follower back only if it needs it. That condition is looser than the one here, so the two do not undo
//! each other.

use super::changes::View;
use crate::ids::NodeId;
use crate::image::steering::Reluctance;
use crate::image::topic::{PartitionImage, TopicImage};
use crate::limits::IN_SYNC_WITHOUT_DEMOTED_MIN;
use crate::record::MetadataRecord;

/// Returns the records that take demoted nodes out of the in-sync sets, wherever a partition can do without them.
pub(super) fn shrink_in_sync_sets(view: View<'_>) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    let demoted = view.image.demotions.keys().copied();
    let kept_out = Vec::from_iter(demoted.filter(|node| view.image.is_kept_out_of_sync(*node)));
    if kept_out.is_empty() {
        return records;
    }

    for topic in view.image.topics_by_id() {
        for (number, partition) in (0..).zip(&topic.partitions) {
            if let Some(next) = without_demoted(&kept_out, view, topic, number, partition) {
                records.extend(view.change(topic, number, next, None));
            }
        }
    }
    records
}

/// The partition with the followers on the `kept_out` nodes removed from its ISR. `None` if it has no such member, is moving, or
/// has too few healthy members to spare them.
fn without_demoted(
    kept_out: &[NodeId],
    view: View<'_>,
    topic: &TopicImage,
    number: i32,
    partition: &PartitionImage,
) -> Option<PartitionImage> {
    let leader = partition.leader?;
    let members = || partition.isr.iter().copied();
    // A move ends only when its new replicas are in sync.
    if members().all(|node| !kept_out.contains(&node)) || topic.reassignments.contains_key(&number)
    {
        return None;
    }

    let healthy =
        members().filter(|node| view.reluctance((topic, number), *node) == Reluctance::None);
    let needed =
        view.defaults.min_in_sync(view.image, topic, number).max(IN_SYNC_WITHOUT_DEMOTED_MIN);
    let staying = members().filter(|node| *node == leader || !kept_out.contains(node));
    (healthy.count() >= needed)
        .then(|| PartitionImage { isr: staying.collect(), ..partition.clone() })
}
