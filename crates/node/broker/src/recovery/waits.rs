//! How long each partition has waited for a second complete replica after a crash. A new controller begins at zero.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use metadata::{Image, NodeId, PartitionImage, TopicImage};

use crate::cluster::Cluster;
use crate::complete_at_start::ReportStart;
use crate::complete_at_start::{Key, StartReport, was_complete_since_start};

const ANSWER_WITHIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct SecondReplicaWaits {
    since: BTreeMap<Key, Wait>,
    /// What each live node saw at its start. Empty unless a partition waits.
    starts: BTreeMap<NodeId, StartReport>,
    /// The broker epoch of each node when it was asked for that report.
    epochs: BTreeMap<NodeId, i64>,
}

#[derive(Debug)]
struct Wait {
    since: Duration,
    /// The number of complete replicas whose nodes were alive at the last update.
    alive: usize,
}

impl SecondReplicaWaits {
    /// Whether only one of the replicas that were complete at the crash is back. Replicas on `absent` nodes do not count as back.
    pub(super) fn lacks_second_replica(
        &self,
        image: &Image,
        key: Key,
        partition: &PartitionImage,
        absent: &[NodeId],
    ) -> bool {
        if !image.lacks_second_replica_without(partition, absent) {
            return false;
        }

        // The start reports say nothing about a replica that a reassignment has added since.
        let (topic, number) = key;
        if image.topic_by_id(topic).is_some_and(|it| it.reassignments.contains_key(&number)) {
            return true;
        }

        let is_back = |node: &NodeId| {
            !absent.contains(node)
                && image
                    .broker(*node)
                    .is_some_and(|it| !it.fenced && self.epochs.get(node) == Some(&it.epoch))
        };
        let Some(first) = partition.complete().find(is_back) else { return true };
        let mut others =
            partition.replicas.iter().copied().filter(|node| *node != first && is_back(node));
        !others.any(|second| was_complete_since_start(&self.starts, key, first, second))
    }

    /// Starts or continues the wait of each leaderless partition that has a live complete replica after a crash, and ends all other
    /// waits. Only topics for which `may_wait` returns true are considered.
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
                // The time also runs while a second node is alive, because it may fail to open its log.
                if partition.leader.is_none()
                    && partition.safety.awaits_longest
                    && partition.complete().any(|node| image.is_alive(node))
                {
                    // The wait restarts when a second node dies, because that node may only have been slow to answer.
                    let alive = partition.complete().filter(|node| image.is_alive(*node)).count();
                    let known = before.get(&key).filter(|wait| wait.alive <= alive);
                    self.since
                        .insert(key, Wait { since: known.map_or(now, |wait| wait.since), alive });
                }
            }
        }
    }

    /// Fetches the start reports while a partition waits, unless they are current. Asks all live nodes at once, so that their times are
    /// comparable.
    pub(super) async fn ask_for_starts(&mut self, cluster: &Cluster, image: &Image) {
        let asked = image.brokers().filter(|it| !it.fenced && !self.since.is_empty());
        let epochs: BTreeMap<NodeId, i64> = asked.map(|it| (it.id, it.epoch)).collect();
        if epochs == self.epochs && self.starts.len() == epochs.len() {
            return;
        }

        let asking = epochs.keys().copied().map(async |node| {
            let report = cluster.node.link().call(node, &ReportStart, ANSWER_WITHIN).await.ok()?;
            Some((node, report))
        });
        self.starts = join_all(Vec::from_iter(asking)).await.into_iter().flatten().collect();
        self.epochs = epochs;
    }

    pub(super) fn waited(&self, partition: Key, now: Duration) -> Duration {
        self.since.get(&partition).map_or(Duration::ZERO, |wait| now.saturating_sub(wait.since))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.since.is_empty()
    }
}
