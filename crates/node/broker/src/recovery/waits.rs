//! How long each partition has waited for a second complete replica after a crash. A new controller begins at zero.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use metadata::{Image, NodeId, PartitionImage, TopicImage};

use crate::cluster::Cluster;
use crate::complete_at_start::ReportStart;
use crate::complete_at_start::{PartitionKey, StartReport, was_complete_since_start};

const START_REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether a partition still waits for a second replica with all committed records.
#[derive(Clone, Copy)]
pub(super) enum WaitStatus {
    Waiting,
    TimedOut,
}

/// The partitions that wait for a second replica after a crash. Only a comparison with it can show that the disk of the first was not rolled back.
#[derive(Default)]
pub(super) struct SecondReplicaWaits {
    by_partition: BTreeMap<PartitionKey, PartitionWait>,
    /// What each live node saw at its start. Empty unless a partition waits.
    start_reports: BTreeMap<NodeId, StartReport>,
    /// The broker epoch of each node when that report was requested.
    report_epochs: BTreeMap<NodeId, i64>,
}

#[derive(Debug)]
struct PartitionWait {
    since: Duration,
    /// The number of complete replicas whose nodes were alive at the last update.
    alive_count: usize,
}

impl SecondReplicaWaits {
    /// Whether only one of the replicas that had all committed records at a crash is back. The election then has to wait, because only a second one can show that its disk was not rolled back. A replica also counts if the nodes' start reports show that it had them all. Replicas on `absent` nodes do not count as back.
    pub(super) fn lacks_second_replica(
        &self,
        image: &Image,
        key: PartitionKey,
        partition: &PartitionImage,
        absent: &[NodeId],
    ) -> bool {
        if !image.lacks_second_replica_without(partition, absent) {
            return false;
        }

        // The start reports say nothing about a replica that a reassignment has added since.
        let (topic, partition_index) = key;
        if image
            .topic_by_id(topic)
            .is_some_and(|topic_image| topic_image.reassignments.contains_key(&partition_index))
        {
            return true;
        }

        let is_back = |node: &NodeId| {
            !absent.contains(node)
                && image.broker(*node).is_some_and(|broker| {
                    !broker.fenced && self.report_epochs.get(node) == Some(&broker.epoch)
                })
        };
        let Some(first_replica) = partition.isr_and_elr().find(is_back) else { return true };
        let mut others = partition
            .replicas
            .iter()
            .copied()
            .filter(|node| *node != first_replica && is_back(node));
        !others.any(|second_replica| {
            was_complete_since_start(&self.start_reports, key, first_replica, second_replica)
        })
    }

    /// Tracks since when partitions have waited for a second replica after a crash. Starts or continues the wait of each leaderless partition that has a live replica with all committed records, and ends all other waits. Only topics for which `may_wait` returns true are considered.
    pub(super) fn update(
        &mut self,
        image: &Image,
        now: Duration,
        may_wait: impl Fn(&TopicImage) -> bool,
    ) {
        let previous_waits = std::mem::take(&mut self.by_partition);
        for topic in image.topics().filter(|topic| may_wait(topic)) {
            for (partition_index, partition) in (0..).zip(&topic.partitions) {
                let key = (topic.id, partition_index);
                // `awaits_longest` says that the next election has to compare the logs. The time also runs while a second node is alive, because it may fail to open its log.
                if partition.leader.is_none()
                    && partition.safety.needs_log_comparison
                    && partition.isr_and_elr().any(|node| image.is_alive(node))
                {
                    // The wait restarts when a second node dies, because that node may only have been slow to respond.
                    let alive_count =
                        partition.isr_and_elr().filter(|node| image.is_alive(*node)).count();
                    let previous_wait =
                        previous_waits.get(&key).filter(|wait| wait.alive_count <= alive_count);
                    self.by_partition.insert(
                        key,
                        PartitionWait {
                            since: previous_wait.map_or(now, |wait| wait.since),
                            alive_count,
                        },
                    );
                }
            }
        }
    }

    /// Fetches from each live node which replicas had all committed records when it started. Does so only while a partition waits for a second replica, and only if the reports are not current. Requests all at once, so that their times are comparable.
    pub(super) async fn refresh_start_reports(&mut self, cluster: &Cluster, image: &Image) {
        let live_brokers =
            image.brokers().filter(|broker| !broker.fenced && !self.by_partition.is_empty());
        let epochs: BTreeMap<NodeId, i64> =
            live_brokers.map(|broker| (broker.id, broker.epoch)).collect();
        if epochs == self.report_epochs && self.start_reports.len() == epochs.len() {
            return;
        }

        let calls = epochs.keys().copied().map(async |node| {
            let report =
                cluster.node.link().call(node, &ReportStart, START_REPORT_TIMEOUT).await.ok()?;
            Some((node, report))
        });
        self.start_reports = join_all(Vec::from_iter(calls)).await.into_iter().flatten().collect();
        self.report_epochs = epochs;
    }

    pub(super) fn time_waited(&self, partition: PartitionKey, now: Duration) -> Duration {
        self.by_partition
            .get(&partition)
            .map_or(Duration::ZERO, |wait| now.saturating_sub(wait.since))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_partition.is_empty()
    }
}
