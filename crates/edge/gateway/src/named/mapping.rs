//! The partitions that the rules map, and whether offsets in them are still right.

use std::sync::Arc;

use broker::append::Durability;
use broker::config::Rule;
use broker::sessions::PartitionId;
use broker::{Image, Level, Node, PartitionImage, Replicas, TopicId, TopicImage, TopicRef};
use monitor::mqtt::Dropped;
use uuid::Uuid;

use crate::task::Place;

/// A partition with its rule.
#[derive(Clone, Debug)]
pub(crate) struct Mapped {
    pub id: PartitionId,
    pub rule: Rule,
}

impl Mapped {
    pub(crate) fn place(&self) -> Place {
        (self.rule.topic.clone(), self.id.number)
    }
}

pub(crate) fn topic_id(partition: PartitionId) -> TopicId {
    TopicId(Uuid::from_bytes(partition.topic))
}

pub(crate) fn partition_id(topic: &TopicImage, number: i32) -> PartitionId {
    PartitionId { topic: topic.id.0.into_bytes(), number }
}

/// The partitions of the rules whose prefixes are wanted, sorted.
pub(crate) fn all(node: &Node, is_wanted: impl Fn(&str) -> bool) -> Vec<Mapped> {
    let (config, image, mut found) = (node.config(), node.image(), Vec::new());
    for rule in config.mqtt.rules().filter(|it| is_wanted(&it.prefix)) {
        if let Some(topic) = image.topic(&rule.topic) {
            let ids = (0..).take(topic.partitions.len()).map(|number| partition_id(topic, number));
            found.extend(ids.map(|id| Mapped { id, rule: rule.clone() }));
        }
    }
    found.sort_unstable_by_key(|it| it.id);
    found
}

pub(crate) fn partition(image: &Image, id: PartitionId) -> Option<&PartitionImage> {
    image.topic_by_id(topic_id(id))?.partition(id.number)
}

/// The leader epoch for offsets that are found now.
pub(crate) fn epoch(node: &Node, id: PartitionId) -> i32 {
    partition(&node.image(), id).map_or(0, |it| it.leader_epoch.0)
}

/// The newest epoch in which the offsets of epoch `known` are right. `None` if the log may have lost its end since: by an
/// unclean election, or because the topic is not synced. Only the leader knows where.
pub(crate) fn renew(replicas: &Replicas, id: PartitionId, known: i32) -> Option<i32> {
    let image = replicas.node.image();
    let Some(PartitionImage { leader_epoch, safety, .. }) =
        partition(&image, id).filter(|it| it.leader_epoch.0 > known)
    else {
        return Some(known);
    };
    let is_unsynced = replicas
        .topic(TopicRef::Id(topic_id(id)))
        .is_ok_and(|it| it.config().log.durability == Durability::Relaxed);
    let may_be_cut = is_unsynced || safety.may_be_cut_after(records::LeaderEpoch(known));
    (!may_be_cut || !image.knows(Level::CONTRACT)).then_some(leader_epoch.0)
}

/// The epoch for offsets that an earlier release has stored without one, if the log may have lost its end since.
pub(super) fn undated_epoch(node: &Node, id: PartitionId) -> Option<i32> {
    Some(partition(&node.image(), id)?.safety.undated_epoch()?.0)
}

/// Counts and logs messages that waited in a partition when it lost its names.
pub(super) fn report_loss(node: &Node, id: PartitionId, messages: u64) {
    if messages > 0 {
        let (reason, image) = (loss_of(node, id), node.image());
        let topic = image.topic_by_id(topic_id(id)).map(|it| &*it.name);
        reason.add(messages);
        tracing::warn!(
            topic,
            partition = id.number,
            ?reason,
            messages,
            "waiting messages were dropped"
        );
    }
}

/// Why what waited in a partition is for nobody.
pub(crate) fn loss_of(node: &Node, id: PartitionId) -> Dropped {
    partition(&node.image(), id).map_or(Dropped::TopicDeleted, |_| Dropped::Unmapped)
}

/// `None` if the topic is deleted, or has no rule.
pub(crate) fn find(node: &Node, id: PartitionId) -> Option<Mapped> {
    let topic: Arc<str> = node.image().topic_by_id(topic_id(id))?.name.clone();
    Some(Mapped { id, rule: node.config().mqtt.rules().find(|it| it.topic == topic)?.clone() })
}
