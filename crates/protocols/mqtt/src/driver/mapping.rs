//! The partitions that the topic mappings (`Rule`) cover, and whether stored offsets in them are still valid.

use std::sync::Arc;

use broker::Node;
use broker::activity::drops::DropDetails;
use broker::config::Rule;
use gateway::PartitionId;

use crate::metrics::Dropped;

/// A partition with the mapping of its topic.
#[derive(Clone, Debug)]
pub(crate) struct MappedPartition {
    pub id: PartitionId,
    pub rule: Rule,
}

/// The partitions of all mappings whose prefix `is_wanted` accepts, sorted.
pub(crate) fn all(node: &Node, is_wanted: impl Fn(&str) -> bool) -> Vec<MappedPartition> {
    let config = node.config();
    let image = node.image();
    let mut found = Vec::new();
    for rule in config.mqtt.rules().filter(|it| is_wanted(&it.prefix)) {
        if let Some(topic) = image.topic(&rule.topic) {
            let ids =
                (0..).take(topic.partitions.len()).map(|number| PartitionId::of(topic, number));
            found.extend(ids.map(|id| MappedPartition { id, rule: rule.clone() }));
        }
    }

    found.sort_unstable_by_key(|it| it.id);
    found
}

/// The epoch for offsets that an earlier release has stored without one, if the log may have lost its end since.
pub(crate) fn undated_epoch(node: &Node, id: PartitionId) -> Option<i32> {
    Some(id.in_image(&node.image())?.safety.undated_epoch()?.0)
}

/// Counts and logs the waiting messages that are dropped because a partition was deleted, unmapped or given another prefix.
pub(crate) fn report_loss(node: &Node, id: PartitionId, messages: u64) {
    if messages > 0 {
        let reason = loss_of(node, id);
        let image = node.image();
        let topic = image.topic_by_id(id.topic_id()).map(|it| &*it.name);
        reason.add_about(messages, DropDetails { topic, ..DropDetails::default() });
        tracing::warn!(
            topic,
            partition = id.number,
            ?reason,
            messages,
            "waiting messages were dropped"
        );
    }
}

/// The reason to report for dropped messages of a partition: its topic is deleted, or else its mapping has changed.
pub(crate) fn loss_of(node: &Node, id: PartitionId) -> Dropped {
    id.in_image(&node.image()).map_or(Dropped::TopicDeleted, |_| Dropped::Unmapped)
}

/// Looks up the mapping of a partition. `None` if its topic is deleted or not mapped.
pub(crate) fn find(node: &Node, id: PartitionId) -> Option<MappedPartition> {
    let topic: Arc<str> = node.image().topic_by_id(id.topic_id())?.name.clone();
    Some(MappedPartition {
        id,
        rule: node.config().mqtt.rules().find(|it| it.topic == topic)?.clone(),
    })
}
