//! The records that give a new cluster of one the metadata from a backup.
//!
//! The backup is older than what clients may have seen, so each partition counts as recovered. Nodes, placements and the
//! pointers into the first cluster's bucket are left out.

use records::{LeaderEpoch, Offset};

use super::checks::invalid;
use super::recovery::{EPOCHS_SKIPPED, PRODUCER_IDS_SKIPPED};
use crate::files::entry::records_len;
use crate::ids::NodeId;
use crate::image::Image;
use crate::image::settings::ConfigResource;
use crate::image::topic::PartitionImage;
use crate::operation::Operation;
use crate::record::MetadataRecord;
use crate::refusal::Refusal;
use crate::safety::Safety;

/// The size at which a part is full. Each part is one entry of the log.
const PART_BYTES: usize = 4 << 20;

/// Splits the records of a backup, `saved`, into the operations that restore them in the new cluster of `node`.
pub fn restoring(node: NodeId, saved: &[MetadataRecord]) -> Result<Vec<Operation>, Refusal> {
    let mut parts = Vec::new();
    let mut part = Vec::new();
    let mut bytes = 0;
    for group in restored(node, saved)? {
        if bytes >= PART_BYTES {
            parts.push(Operation::Restore(std::mem::take(&mut part)));
            bytes = 0;
        }
        bytes += records_len(&group);
        part.extend(group);
    }

    parts.push(Operation::Restore(part));
    Ok(parts)
}

/// Whether the cluster of a backup required authentication.
#[must_use]
pub fn was_secured(saved: &Image) -> bool {
    saved.policy().is_secured() || crate::legacy::is_secured_without_mark(saved)
}

impl Image {
    /// Whether the cluster comes from a backup or from the survivors of another, so that it may
    /// lack whole topics that clients have used. Both skip producer ids, and nothing else does.
    #[must_use]
    pub fn may_have_lost_topics(&self) -> bool {
        self.next_producer_id >= PRODUCER_IDS_SKIPPED
    }
}

/// Accepts one part of a backup, if the cluster is new and has one node. The last part sets the next producer id, so the cluster
/// accepts no part after it.
pub(super) fn decide(
    image: &Image,
    part: &[MetadataRecord],
) -> Result<Vec<MetadataRecord>, Refusal> {
    if image.next_producer_id > 0 || image.brokers().count() != 1 {
        return Err(invalid("Only a new cluster takes a backup.".to_owned()));
    }
    image.try_apply(part).map(|_| part.to_vec()).map_err(|error| invalid(error.to_string()))
}

/// Rewrites the records of a backup for a cluster whose only node is `node`. Returns them in groups that must share a log entry.
fn restored(node: NodeId, saved: &[MetadataRecord]) -> Result<Vec<Vec<MetadataRecord>>, Refusal> {
    let (old, _) = Image::default().try_apply(saved).map_err(|error| invalid(error.to_string()))?;
    let mut groups = Vec::new();
    for topic in old.topics() {
        let mut records = vec![MetadataRecord::Topic {
            id: topic.id,
            name: topic.name.to_string(),
            internal: topic.internal,
        }];

        for (number, partition) in (0..).zip(&topic.partitions) {
            // The original cluster may have been recovered since the backup, and each recovery skips `EPOCHS_SKIPPED` epochs.
            let leader_epoch =
                LeaderEpoch(partition.leader_epoch.0.saturating_add(10 * EPOCHS_SKIPPED));
            let mut safety = partition.safety.forced(leader_epoch, Offset::ZERO);
            safety.losses = safety.losses.and(leader_epoch.0);

            let leader = Some(node);
            let replicas = [node].into();
            let isr = [node].into();
            let restored = PartitionImage {
                leader,
                leader_epoch,
                partition_epoch: 0,
                replicas,
                isr,
                safety,
                remote: None,
                mirror: None,
            };
            records.push(MetadataRecord::partition(topic.id, number, &restored));
            records.extend(restored.safety.records(&Safety::default(), topic.id, number));
        }

        records.extend(topic.mirror_records());
        records.extend(topic.growth_records());
        groups.push(records);
    }

    let others = old.to_records().into_iter().filter(|record| match record {
        MetadataRecord::SetConfig { resource, .. } => {
            !matches!(resource, ConfigResource::Broker(_))
        }
        MetadataRecord::Feature { .. }
        | MetadataRecord::AgreedSettings(_)
        | MetadataRecord::Policy(_)
        | MetadataRecord::DeletedName(_)
        | MetadataRecord::OffsetsReused { .. }
        | MetadataRecord::Topology(_)
        | MetadataRecord::Catalog(_)
        | MetadataRecord::Mirror { .. }
        | MetadataRecord::Declaration { .. } => true,
        _ => false,
    });
    if was_secured(&old) {
        groups.push(vec![MetadataRecord::Policy(Box::new(access::Change::MarkSecured))]);
    }

    let next = old.next_producer_id.saturating_add(PRODUCER_IDS_SKIPPED);
    let last = crate::shared_settings::outlast(&old, |_| false)
        .into_iter()
        .chain([MetadataRecord::ProducerIds { next }]);
    groups.extend(others.chain(last).map(|it| vec![it]));
    Ok(groups)
}
