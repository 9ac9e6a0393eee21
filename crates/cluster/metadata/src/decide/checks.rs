//! Look-ups and refusals that several decisions share.

use crate::controller_error::ControllerError;
use crate::ids::{NodeId, TopicId};
use crate::image::Image;
use crate::image::broker::BrokerImage;
use crate::image::topic::{PartitionImage, TopicImage};
use crate::placement_control::PartitionAtEpoch;

/// Returns the broker if `epoch` is its current epoch.
pub(super) fn check_broker_epoch(
    image: &Image,
    node: NodeId,
    epoch: i64,
) -> Result<&BrokerImage, ControllerError> {
    let broker = image
        .broker(node)
        .ok_or(ControllerError::UnknownBroker { node })?;
    if broker.epoch != epoch {
        return Err(ControllerError::StaleBrokerEpoch {
            node,
            given: epoch,
            current: broker.epoch,
        });
    }
    Ok(broker)
}

pub(super) fn find_partition(
    image: &Image,
    id: TopicId,
    partition: i32,
) -> Result<(&TopicImage, &PartitionImage), ControllerError> {
    let topic = image
        .topic_by_id(id)
        .ok_or(ControllerError::UnknownTopicId { id })?;
    let state = topic
        .partition(partition)
        .ok_or(ControllerError::UnknownPartition { id, partition })?;
    Ok((topic, state))
}

pub(super) fn invalid_request(reason: String) -> ControllerError {
    ControllerError::InvalidRequest { reason }
}

/// Finds the partition that `target` names. Fails if its leader epoch is no longer the one in
/// `target`.
pub(super) fn find_partition_at_epoch(
    image: &Image,
    target: PartitionAtEpoch,
) -> Result<(&TopicImage, &PartitionImage), ControllerError> {
    let (topic, partition) = find_partition(image, target.topic, target.partition)?;
    let requested_epoch = target.leader_epoch;
    let current = partition.leader_epoch.0;
    if requested_epoch != current {
        return Err(ControllerError::FencedLeaderEpoch {
            given: requested_epoch,
            current,
        });
    }
    Ok((topic, partition))
}
