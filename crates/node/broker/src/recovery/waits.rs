//! How long each partition has waited for a second complete replica after a crash. A new controller begins at zero.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use metadata::{Image, NodeId, PartitionImage, TopicId, TopicImage};

type Key = (TopicId, i32);

pub(crate) struct SecondReplicaWaits {
    since: BTreeMap<Key, Duration>,
    /// The replicas that were out of sync when this node last stopped.
    behind: BTreeSet<(Key, NodeId)>,
}

impl SecondReplicaWaits {
    /// `known_before` is the image in this node's files.
    pub(crate) fn new(known_before: &Image) -> SecondReplicaWaits {
        let mut behind = BTreeSet::new();
        for topic in known_before.topics() {
            for (number, partition) in (0..).zip(&topic.partitions) {
                let nodes = partition.replicas.iter().filter(|node| !partition.isr.contains(node));
                behind.extend(nodes.map(|node| ((topic.id, number), *node)));
            }
        }
        SecondReplicaWaits { since: BTreeMap::new(), behind }
    }

    /// Whether only one of the replicas that were in sync at the crash is back. With a minimum of one in-sync replica, the
    /// metadata has forgotten the others by now.
    pub(super) fn is_alone(&self, image: &Image, key: Key, partition: &PartitionImage) -> bool {
        let is_back =
            |node: &&NodeId| image.is_alive(**node) && !self.behind.contains(&(key, **node));
        image.lacks_second_replica(partition)
            && (partition.complete().count() > 1
                || partition.replicas.iter().filter(is_back).count() < 2)
    }

    pub(super) fn update(
        &mut self,
        image: &Image,
        now: Duration,
        may_wait: impl Fn(&TopicImage) -> bool,
    ) {
        let before = std::mem::take(&mut self.since);
        for topic in image.topics().filter(|topic| may_wait(topic)) {
            for (number, partition) in (0..).zip(&topic.partitions) {
                let key = (topic.id, number);
                if partition.leader.is_none() && self.is_alone(image, key, partition) {
                    self.since.insert(key, before.get(&key).copied().unwrap_or(now));
                }
            }
        }
    }

    pub(super) fn waited(&self, partition: Key, now: Duration) -> Duration {
        self.since.get(&partition).map_or(Duration::ZERO, |since| now.saturating_sub(*since))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.since.is_empty()
    }
}
