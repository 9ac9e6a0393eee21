//! Finds out which stored offsets are still valid after their partition has discarded records in a recovery.
//!
//! A stored position is a topic id, a leader epoch and an offset. The records that the leader of that epoch had all lie below the
//! offset at which the epoch ends in today's log. Offsets from there on belong to later records, whatever was stored about them.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use log::LogError;
use metadata::{Image, NodeId, PartitionImage, TopicId};
use records::{LeaderEpoch, Offset};
use replicas::topics::SHARE_STATE_TOPIC;
use replicas::{Replicas, TopicRef};
use replication::Partition;

use crate::requests::{ANSWER_WITHIN, EndsOfEpochs, Epoch};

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

/// Where an earlier epoch ends in the log of a partition that this node leads.
pub(crate) async fn end_of_epoch(
    replicas: &Replicas,
    partition: &Arc<Partition>,
    epoch: LeaderEpoch,
) -> Result<Offset, String> {
    if let Some((_, end)) = partition.at_rest().filter(|(start, end)| start == end) {
        return Ok(end);
    }

    let partition = partition.clone();
    let search = move || {
        let log = partition.log()?;
        Ok::<_, LogError>(
            partition.end_of_epoch(&log, epoch).map_or_else(|| log.log_end(), |it| it.1),
        )
    };
    let found = replicas.cold_reads.run(search).await.map_err(|error| error.to_string())?;
    found.map_err(|error| error.to_string())
}

/// Asks the leaders where earlier epochs ended. Leaves out those without an answer.
#[env::boxed]
pub(crate) async fn ends_of_epochs(
    replicas: &Replicas,
    epochs: &[Epoch],
) -> BTreeMap<Epoch, Offset> {
    let image = replicas.node.image();
    let mut by_leader = BTreeMap::<NodeId, Vec<Epoch>>::new();
    for &epoch in epochs {
        let (topic, number, _) = epoch;
        if let Some(leader) = image.topic_by_id(topic).and_then(|it| it.partition(number)?.leader) {
            by_leader.entry(leader).or_default().push(epoch);
        }
    }

    let asking = by_leader.into_iter().map(async |(leader, epochs)| {
        let request = EndsOfEpochs(epochs);
        replicas.node.link().call(leader, &request, ANSWER_WITHIN).await.unwrap_or_default()
    });
    let ends = join_all(Vec::from_iter(asking)).await.into_iter().flatten();
    ends.map(|(epoch, end)| (epoch, Offset(end))).collect()
}

/// Finds where earlier epochs ended, for the partitions that this node leads. Leaves out all others.
pub(crate) async fn ends_of_led_epochs(
    replicas: &Replicas,
    epochs: Vec<Epoch>,
) -> Vec<(Epoch, i64)> {
    let mut ends = Vec::new();
    for asked @ (topic, number, epoch) in epochs {
        // A leader that has not heard of a later epoch may be the one whose records were discarded, so it must not answer.
        if let Ok(partition) =
            replicas.topic(TopicRef::Id(topic)).and_then(|it| it.partition(number))
            && partition.leader_epoch().0 > epoch
            && let Ok(end) = end_of_epoch(replicas, &partition, LeaderEpoch(epoch)).await
        {
            ends.push((asked, end.0));
        }
    }
    ends
}
