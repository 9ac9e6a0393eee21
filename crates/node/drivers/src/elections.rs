//! Looks up the unclean elections and truncations that partitions have had. `replicas::positions`
//! validates offsets against them.

use metadata::{Image, PartitionImage, TopicId};
use records::LeaderEpoch;
use replicas::topics::SHARE_STATE_TOPIC;
use replicas::{Replicas, TopicRef};

/// The epoch that began with the last unclean election of a partition; zero if it had none.
pub(crate) fn unclean_election_epoch(image: &Image, topic: TopicId, partition: i32) -> LeaderEpoch {
    let metadata = image
        .topic_by_id(topic)
        .and_then(|topic| topic.partition(partition));
    metadata.map_or(LeaderEpoch::ZERO, |partition| {
        partition.election_state.unclean_epoch()
    })
}

/// The last epoch in which a partition may have lost the end of its log; zero if there was none.
pub(crate) fn last_truncation_epoch(image: &Image, topic: TopicId, partition: i32) -> LeaderEpoch {
    let metadata = image
        .topic_by_id(topic)
        .and_then(|topic| topic.partition(partition));
    metadata.map_or(LeaderEpoch::ZERO, |partition| {
        partition.election_state.last_loss_epoch()
    })
}

/// The epoch of the last unclean election of the partition that stores the queues of a group; zero
/// if it had none.
pub(crate) fn share_state_election_epoch(image: &Image, group: &str) -> LeaderEpoch {
    let state_partition = coordinator_partition(image, SHARE_STATE_TOPIC, group);
    state_partition.map_or(LeaderEpoch::ZERO, |partition| {
        partition.election_state.unclean_epoch()
    })
}

/// The metadata of the partition of an internal topic that holds a group's state. `None` if the
/// topic does not exist yet.
pub(crate) fn coordinator_partition<'a>(
    image: &'a Image,
    topic: &str,
    group: &str,
) -> Option<&'a PartitionImage> {
    let topic = image.topic(topic)?;
    let count = u32::try_from(topic.partitions.len()).ok()?;
    topic.partition(coordinators::partition_for(group, count).try_into().ok()?)
}

/// The epoch that began with the partition's last unclean election, if nothing was appended since.
/// A coordinator then has yet to deal with the records that may be lost. Blocks on the disk.
pub fn unhandled_unclean_election(
    replicas: &Replicas,
    topic: &str,
    partition_index: i32,
) -> Option<LeaderEpoch> {
    let topic = replicas.topic(TopicRef::Name(topic)).ok()?;
    let election_epoch = unclean_election_epoch(&replicas.node.image(), topic.id, partition_index);
    // Epoch zero means that the partition has had no unclean election.
    if election_epoch.0 <= 0 {
        return None;
    }

    let log = topic.leader_partition(partition_index).ok()?.log().ok()?;
    (log.epoch_for_offset(log.log_end() - 1) < Some(election_epoch)).then_some(election_epoch)
}
