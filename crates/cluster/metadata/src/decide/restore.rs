//! The records that give a new cluster of one the metadata from a backup.
//!
//! The backup is older than what clients may have seen, so each partition counts as recovered.
//! Nodes, placements and the pointers into the first cluster's bucket are left out.

use records::{LeaderEpoch, Offset};

use super::checks::invalid_request;
use super::recovery::{EPOCHS_SKIPPED, PRODUCER_IDS_SKIPPED};
use crate::controller_error::ControllerError;
use crate::files::entry::records_len;
use crate::ids::NodeId;
use crate::image::Image;
use crate::image::settings::ConfigResource;
use crate::image::topic::PartitionImage;
use crate::operation::Operation;
use crate::record::MetadataRecord;
use crate::safety::ElectionState;

/// The size at which a part is full. Each part is one entry of the log.
const PART_BYTES: usize = 4 << 20;

/// Splits the metadata records of a backup into the operations that restore them in the new
/// single-node cluster of `node`. Each operation fits into one log entry.
pub fn restore_operations(
    node: NodeId,
    backup: &[MetadataRecord],
) -> Result<Vec<Operation>, ControllerError> {
    let mut operations = Vec::new();
    let mut chunk = Vec::new();
    let mut bytes = 0;
    for group in rewrite_for_single_node(node, backup)? {
        if bytes >= PART_BYTES {
            operations.push(Operation::Restore(std::mem::take(&mut chunk)));
            bytes = 0;
        }
        bytes += records_len(&group);
        chunk.extend(group);
    }

    operations.push(Operation::Restore(chunk));
    Ok(operations)
}

/// Whether the cluster of a backup required authentication.
#[must_use]
pub fn was_secured(backup: &Image) -> bool {
    backup.policy().is_secured() || crate::legacy::is_secured_without_mark(backup)
}

impl Image {
    /// Whether the cluster comes from a backup or from the survivors of another, so that it may
    /// lack whole topics that clients have used. Both skip producer ids, and nothing else does.
    #[must_use]
    pub fn may_have_lost_topics(&self) -> bool {
        self.next_producer_id >= PRODUCER_IDS_SKIPPED
    }
}

/// Accepts one chunk of a backup's metadata records, if the cluster is new and has one node. The
/// last chunk sets the next producer id, so the cluster accepts none after it.
pub(super) fn accept_backup_chunk(
    image: &Image,
    chunk: &[MetadataRecord],
) -> Result<Vec<MetadataRecord>, ControllerError> {
    if image.next_producer_id > 0 || image.brokers().count() != 1 {
        return Err(invalid_request(
            "Only a new cluster takes a backup.".to_owned(),
        ));
    }
    image
        .try_apply(chunk)
        .map(|_| chunk.to_vec())
        .map_err(|error| invalid_request(error.to_string()))
}

/// Rewrites the records of a backup for a cluster whose only node is `node`. Returns them in groups
/// that must share a log entry.
fn rewrite_for_single_node(
    node: NodeId,
    backup: &[MetadataRecord],
) -> Result<Vec<Vec<MetadataRecord>>, ControllerError> {
    let (backup_image, _) = Image::default()
        .try_apply(backup)
        .map_err(|error| invalid_request(error.to_string()))?;
    let mut groups = Vec::new();
    for topic in backup_image.topics() {
        let mut records = vec![MetadataRecord::Topic {
            id: topic.id,
            name: topic.name.to_string(),
            internal: topic.internal,
        }];

        for (partition_index, partition) in (0..).zip(&topic.partitions) {
            // The original cluster may have been recovered since the backup, and each recovery
            // skips `EPOCHS_SKIPPED` epochs.
            let leader_epoch =
                LeaderEpoch(partition.leader_epoch.0.saturating_add(10 * EPOCHS_SKIPPED));
            let mut safety = partition
                .election_state
                .after_unclean_election(leader_epoch, Offset::ZERO);
            safety.losses = safety.losses.with_loss(leader_epoch.0);

            let leader = Some(node);
            let replicas = [node].into();
            let isr = [node].into();
            let restored = PartitionImage {
                leader,
                leader_epoch,
                partition_epoch: 0,
                replicas,
                isr,
                election_state: safety,
                remote: None,
                mirror: None,
            };
            records.push(MetadataRecord::partition(
                topic.id,
                partition_index,
                &restored,
            ));
            records.extend(restored.election_state.change_records(
                &ElectionState::default(),
                topic.id,
                partition_index,
            ));
        }

        records.extend(topic.mirror_records());
        records.extend(topic.partition_increase_records());
        let stream = backup_image.streams().get(&topic.name);
        records.extend(stream.map(|stream| MetadataRecord::Stream(Box::new((**stream).clone()))));
        groups.push(records);
    }

    let other_records = backup_image
        .to_records()
        .into_iter()
        .filter(|record| match record {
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
    if was_secured(&backup_image) {
        groups.push(vec![MetadataRecord::Policy(Box::new(
            access::PolicyChange::MarkSecured,
        ))]);
    }

    let next = backup_image
        .next_producer_id
        .saturating_add(PRODUCER_IDS_SKIPPED);
    let final_records = crate::shared_settings::preserve_shared_settings(&backup_image, |_| false)
        .into_iter()
        .chain([MetadataRecord::ProducerIds { next }]);
    groups.extend(
        other_records
            .chain(final_records)
            .map(|record| vec![record]),
    );
    Ok(groups)
}
