//! The records that give a new cluster of one the metadata from a backup.
//!
//! The backup is older than what clients may have seen, so each partition counts as recovered. Nodes, placements and the
//! pointers into the first cluster's bucket are left out.

use records::{LeaderEpoch, Offset};

use super::checks::invalid;
use super::recovery::{EPOCHS_SKIPPED, PRODUCER_IDS_SKIPPED};
use crate::ids::NodeId;
use crate::image::Image;
use crate::image::settings::ConfigResource;
use crate::image::topic::PartitionImage;
use crate::record::MetadataRecord;
use crate::refusal::Refusal;
use crate::safety::Safety;

pub(super) fn restore(
    image: &Image,
    node: NodeId,
    saved: &[MetadataRecord],
) -> Result<Vec<MetadataRecord>, Refusal> {
    if image.topic_count() > 0 || image.broker(node).is_none() {
        return Err(invalid("Only a new cluster takes a backup.".to_owned()));
    }
    let (old, _) = Image::default().try_apply(saved).map_err(|error| invalid(error.to_string()))?;
    let next = old.next_producer_id.saturating_add(PRODUCER_IDS_SKIPPED);
    let mut records = vec![MetadataRecord::ProducerIds { next }];
    for topic in old.topics() {
        records.push(MetadataRecord::Topic {
            id: topic.id,
            name: topic.name.to_string(),
            internal: topic.internal,
        });
        for (number, partition) in (0..).zip(&topic.partitions) {
            // The first cluster may have been recovered since the backup, and have skipped as many.
            let leader_epoch =
                LeaderEpoch(partition.leader_epoch.0.saturating_add(10 * EPOCHS_SKIPPED));
            let mut safety = partition.safety.forced(leader_epoch, Offset::ZERO);
            safety.losses = safety.losses.and(leader_epoch.0);
            let (leader, replicas, isr) = (Some(node), [node].into(), [node].into());
            let restored = PartitionImage {
                leader,
                leader_epoch,
                partition_epoch: 0,
                replicas,
                isr,
                safety,
                remote: None,
            };
            records.push(MetadataRecord::partition(topic.id, number, &restored));
            records.extend(restored.safety.records(&Safety::default(), topic.id, number));
        }
    }
    records.extend(old.to_records().into_iter().filter(|record| match record {
        MetadataRecord::SetConfig { resource, .. } => {
            !matches!(resource, ConfigResource::Broker(_))
        }
        MetadataRecord::Feature { .. }
        | MetadataRecord::AgreedSettings(_)
        | MetadataRecord::Policy(_)
        | MetadataRecord::Topology(_)
        | MetadataRecord::Catalog(_)
        | MetadataRecord::Declaration { .. } => true,
        _ => false,
    }));
    records.extend(crate::shared_settings::outlast(&old, |_| false));
    Ok(records)
}
