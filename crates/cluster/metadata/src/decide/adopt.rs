//! Adoption of another cluster's topics, keeping their ids and epochs.

use super::configs::check_config_values;
use super::pending_changes::PendingChanges;
use super::topics::initial_config_records;
use crate::controller_error::ControllerError;
use crate::ids::NodeId;
use crate::image::Image;
use crate::image::topic::PartitionImage;
use crate::limits::PARTITIONS_PER_OPERATION_MAX;
use crate::operation::AdoptedTopic;
use crate::record::MetadataRecord;
use crate::topic_name::{check_topic_name, find_colliding_topic};

/// Takes over the `topics` of another cluster with their ids, with `node` as their only replica.
/// Raises the next producer id to at least `next_producer_id`, so that the other cluster's ids are
/// not handed out again.
pub(super) fn adopt_topics(
    draft: &mut PendingChanges,
    node: NodeId,
    topics: &[AdoptedTopic],
    next_producer_id: i64,
) -> Vec<Result<(), ControllerError>> {
    if draft.image().next_producer_id < next_producer_id {
        draft.append(vec![MetadataRecord::ProducerIds {
            next: next_producer_id,
        }]);
    }
    draft.decide_each(topics, |image, topic| {
        Ok((adopted_topic_records(image, node, topic)?, ()))
    })
}

/// The records that create one topic taken over from another cluster. It keeps its id and its
/// leader epochs, and `node` is the only replica.
fn adopted_topic_records(
    image: &Image,
    node: NodeId,
    topic: &AdoptedTopic,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let name = &topic.name;
    check_topic_name(name)?;
    if image.broker(node).is_none() {
        return Err(ControllerError::UnknownBroker { node });
    }
    if image.topic(name).is_some() || image.topic_by_id(topic.id).is_some() {
        return Err(ControllerError::TopicExists { name: name.clone() });
    }
    if let Some(other) = find_colliding_topic(image, name) {
        let reason = format!("Topic '{name}' collides with existing topic: {other}");
        return Err(ControllerError::InvalidTopicName {
            name: name.clone(),
            reason,
        });
    }

    if !(1..=PARTITIONS_PER_OPERATION_MAX).contains(&topic.leader_epochs.len()) {
        let count = topic.leader_epochs.len();
        let reason = format!(
            "Cannot adopt a topic with {count} partitions; it must have 1 to \
             {PARTITIONS_PER_OPERATION_MAX} partitions."
        );
        return Err(ControllerError::InvalidPartitions { reason });
    }

    check_config_values(&topic.configs)?;
    let id = topic.id;
    let mut records = vec![MetadataRecord::Topic {
        id,
        name: name.clone(),
        internal: topic.internal,
    }];
    for (partition_index, leader_epoch) in (0..).zip(&topic.leader_epochs) {
        let image = PartitionImage {
            election_state: Default::default(),
            remote: None,
            mirror: None,
            leader: Some(node),
            leader_epoch: *leader_epoch,
            partition_epoch: 0,
            replicas: [node].into(),
            isr: [node].into(),
        };
        records.push(MetadataRecord::partition(id, partition_index, &image));
    }

    records.extend(initial_config_records(name, topic.internal, &topic.configs));
    Ok(records)
}

#[cfg(test)]
mod tests;
