//! Look-ups and refusals that several decisions share.

use crate::controller_error::ControllerError;
use crate::ids::{NodeId, TopicId};
use crate::image::Image;
use crate::image::broker::BrokerImage;
use crate::image::topic::{PartitionImage, TopicImage};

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
