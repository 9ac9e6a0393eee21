//! The partitions that the topic mappings (`Rule`) cover.

use std::sync::Arc;

use broker::Node;
use broker::activity::drops::DropDetails;
use broker::config::MqttMappingRule;
use gateway::PartitionId;

use crate::metrics::Dropped;

/// A partition with the mapping of its topic.
#[derive(Clone, Debug)]
pub(crate) struct MappedPartition {
    pub id: PartitionId,
    pub mapping: MqttMappingRule,
}

/// The partitions of the topics that store MQTT messages, sorted. A mapping assigns a prefix of
/// MQTT topics to such a topic, and `accepts_prefix` selects the mappings.
pub(crate) fn mapped_partitions(
    node: &Node,
    accepts_prefix: impl Fn(&str) -> bool,
) -> Vec<MappedPartition> {
    let config = node.config();
    let image = node.image();
    let mut partitions = Vec::new();
    for mapping in config
        .mqtt
        .mapping_rules()
        .filter(|mapping| accepts_prefix(&mapping.prefix))
    {
        if let Some(topic) = image.topic(&mapping.topic) {
            let ids = (0..)
                .take(topic.partitions.len())
                .map(|index| PartitionId::of(topic, index));
            partitions.extend(ids.map(|id| MappedPartition {
                id,
                mapping: mapping.clone(),
            }));
        }
    }

    partitions.sort_unstable_by_key(|partition| partition.id);
    partitions
}

/// Counts and logs the waiting messages that are dropped because a partition was deleted, unmapped
/// or given another prefix.
pub(crate) fn report_dropped(node: &Node, id: PartitionId, messages: u64) {
    if messages > 0 {
        let reason = drop_reason(node, id);
        let image = node.image();
        let topic = image.topic_by_id(id.topic_id()).map(|topic| &*topic.name);
        reason.add_with_details(
            messages,
            DropDetails {
                topic,
                ..DropDetails::default()
            },
        );
        tracing::warn!(
            topic,
            partition = id.number,
            ?reason,
            messages,
            "waiting messages were dropped"
        );
    }
}

/// The reason to report for dropped messages of a partition: its topic is deleted, or else its
/// mapping has changed.
pub(crate) fn drop_reason(node: &Node, id: PartitionId) -> Dropped {
    id.in_image(&node.image())
        .map_or(Dropped::TopicDeleted, |_| Dropped::Unmapped)
}

/// Looks up the mapping of a partition. `None` if its topic is deleted or not mapped.
pub(crate) fn find(node: &Node, id: PartitionId) -> Option<MappedPartition> {
    let topic: Arc<str> = node.image().topic_by_id(id.topic_id())?.name.clone();
    Some(MappedPartition {
        id,
        mapping: node
            .config()
            .mqtt
            .mapping_rules()
            .find(|mapping| mapping.topic == topic)?
            .clone(),
    })
}
