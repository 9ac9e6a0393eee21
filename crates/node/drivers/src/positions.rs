//! Looks up the recoveries that partitions have had. `replicas::positions` validates offsets against them.

use metadata::{Image, PartitionImage, TopicId};
use records::LeaderEpoch;
use replicas::topics::SHARE_STATE_TOPIC;
use replicas::{Replicas, TopicRef};

/// The epoch that began with the last unclean election of a partition; zero if it had none.
pub(crate) fn forced_epoch(image: &Image, topic: TopicId, partition: i32) -> LeaderEpoch {
    let known = image.topic_by_id(topic).and_then(|it| it.partition(partition));
    known.map_or(LeaderEpoch::ZERO, |it| it.safety.forced_epoch())
}

/// The last epoch in which a partition may have lost the end of its log; zero if there was none.
pub(crate) fn last_loss(image: &Image, topic: TopicId, partition: i32) -> LeaderEpoch {
    let known = image.topic_by_id(topic).and_then(|it| it.partition(partition));
    known.map_or(LeaderEpoch::ZERO, |it| it.safety.last_loss())
}

/// The epoch of the last unclean election of the partition that stores the queues of a group; zero if it had none.
pub(crate) fn last_state_recovery(image: &Image, group: &str) -> LeaderEpoch {
    let shard = shard_of(image, SHARE_STATE_TOPIC, group);
    shard.map_or(LeaderEpoch::ZERO, |it| it.safety.forced_epoch())
}

/// A group's partition of an internal topic.
pub(crate) fn shard_of<'a>(
    image: &'a Image,
    topic: &str,
    group: &str,
) -> Option<&'a PartitionImage> {
    let topic = image.topic(topic)?;
    let count = u32::try_from(topic.partitions.len()).ok()?;
    topic.partition(coordinators::partition_for(group, count).try_into().ok()?)
}

/// The epoch of the partition's last unclean election, if nothing was appended since. Waits for the disk.
pub fn fresh_recovery(replicas: &Replicas, topic: &str, number: i32) -> Option<LeaderEpoch> {
    let topic = replicas.topic(TopicRef::Name(topic)).ok()?;
    let forced = forced_epoch(&replicas.node.image(), topic.id, number);
    if forced.0 <= 0 {
        return None;
    }

    let log = topic.partition(number).ok()?.log().ok()?;
    (log.epoch_of(log.log_end() - 1) < Some(forced)).then_some(forced)
}
