//! Decisions about records in the bucket. Only the current leader changes a partition's range
//! there, so the bucket needs no conditional writes.

use records::Offset;

use super::changes::DecisionContext;
use super::checks::{find_partition_at_epoch, invalid_request};
use crate::controller_error::ControllerError;
use crate::image::topic::TopicImage;
use crate::placement_control::PartitionAtEpoch;
use crate::record::MetadataRecord;
use crate::tiers::{RemoteLogRange, TierOperation};

/// The record for an operation on tiered storage, or none if it changes nothing. Rejects the commit
/// of an upload that is based on an outdated state of the remote log.
///
/// A *generation* is the set of a topic's objects since its tiering was last switched on. A
/// *revision* numbers the manifests of a partition's remote log.
pub(super) fn decide_tier_operation(
    view: DecisionContext<'_>,
    operation: &TierOperation,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let record = |target: &PartitionAtEpoch, remote| MetadataRecord::Remote {
        topic: target.topic,
        partition: target.partition,
        remote: Box::new(remote),
    };
    Ok(Vec::from_iter(match operation {
        // The first node to claim a key prefix in the bucket sets it for the cluster.
        TierOperation::ClaimPrefix(id) => view
            .image
            .bucket_prefix
            .is_none()
            .then_some(MetadataRecord::BucketFolder(*id)),
        TierOperation::BackedUp(time_ms) => Some(MetadataRecord::BackedUp(*time_ms)),
        TierOperation::ForgetGeneration(generation) => Some(MetadataRecord::Discarded {
            generation: *generation,
            has_objects: false,
        }),
        TierOperation::Trim(target, new_start) => {
            let (_, current) = find_tiered_partition(view, *target)?;
            // A partition that has uploaded nothing gets an empty range with the first revision.
            let trimmed = current.map_or_else(
                || RemoteLogRange::empty(0, Offset(*new_start)),
                |range| range.trimmed(Offset(*new_start)),
            );
            (current != Some(&trimmed)).then(|| record(target, trimmed))
        }
        TierOperation::Commit {
            partition: target,
            generation,
            previous_revision,
            remote,
        } => {
            let (topic, current) = find_tiered_partition(view, *target)?;
            let is_forward = current
                .is_none_or(|range| remote.end >= range.end && remote.revision >= range.revision);
            if topic.tier_generation != *generation
                || current.map(|range| range.revision) != *previous_revision
                || !is_forward
                || remote.start > remote.end
            {
                return Err(invalid_request(
                    "The partition's part in the bucket has changed meanwhile.".to_owned(),
                ));
            }
            // A trim that came between stays in force.
            Some(record(
                target,
                remote.trimmed(Offset(current.map_or(0, |range| range.start))),
            ))
        }
    }))
}

/// Finds a partition in the leader epoch of `target`, and returns its topic and its range in tiered
/// storage, if it has one. Fails for a topic that is not tiered.
fn find_tiered_partition(
    view: DecisionContext<'_>,
    target: PartitionAtEpoch,
) -> Result<(&TopicImage, Option<&RemoteLogRange>), ControllerError> {
    let (topic, partition) = find_partition_at_epoch(view.image, target)?;
    if !view.image.is_tiered(topic) {
        return Err(invalid_request("The topic is not tiered.".to_owned()));
    }
    Ok((topic, partition.remote.as_deref()))
}
