//! How long each partition has waited for a second complete replica after a crash. A new controller
//! begins at zero.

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

/// The partitions that wait for a second replica after a crash. Only a comparison with it can show
/// that the first was no straggler, and that its disk was not rolled back.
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
    /// Whether a partition's election has to wait after a crash, because only one replica with all
    /// committed records is back. A second one is needed to show that the first has lost nothing.
    ///
    /// Normally both must be in the ISR or the ELR (eligible leader replicas). But the second may
    /// have dropped out only by reporting its crash earlier. So it also counts if a start report,
    /// which is a node's view of the metadata at its start, shows that it had all committed
    /// records. Such a *witness* may have missed a last commit, so a partition with five replicas
    /// or more needs several.
    ///
    /// Replicas on `absent` nodes do not count as back.
    pub(super) fn lacks_second_replica(
        &self,
        image: &Image,
        key: PartitionKey,
        partition: &PartitionImage,
        absent: &[NodeId],
    ) -> bool {
        image.lacks_second_replica_without(partition, absent)
            && self.witnesses(image, key, absent).len() < witnesses_needed(partition.replicas.len())
    }

    /// The other replicas that were complete when the first complete one returned from its crash,
    /// and that are back with their disks intact. Replicas on `absent` nodes do not count as back.
    pub(super) fn witnesses(
        &self,
        image: &Image,
        key: PartitionKey,
        absent: &[NodeId],
    ) -> Vec<NodeId> {
        let (topic, partition_index) = key;
        // A reassignment may have dropped a replica and added it again, empty.
        let partition = image
            .topic_by_id(topic)
            .filter(|topic| !topic.reassignments.contains_key(&partition_index))
            .and_then(|topic| topic.partition(partition_index));
        let Some(partition) = partition else {
            return Vec::new();
        };

        // A node counts only if it has not restarted since its start report was requested.
        let is_back = |node: &NodeId| {
            !absent.contains(node)
                && image.broker(*node).is_some_and(|broker| {
                    !broker.fenced && self.report_epochs.get(node) == Some(&broker.epoch)
                })
        };
        let Some(first_replica) = partition.isr_and_elr().find(is_back) else {
            return Vec::new();
        };
        partition
            .replicas
            .iter()
            .copied()
            .filter(|node| *node != first_replica && is_back(node))
            .filter(|node| was_complete_since_start(&self.start_reports, key, first_replica, *node))
            .collect()
    }

    /// Tracks since when each partition has waited after a crash for a second replica with all
    /// committed records, whose log can confirm that of the first.
    ///
    /// A leaderless partition waits once one such replica is alive, which is one in the ISR or the
    /// ELR (eligible leader replicas). All other waits end. Only topics for which `may_wait`
    /// returns true are considered.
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
                // The time also runs while a second node is alive, because that node may fail to
                // open its log.
                if partition.leader.is_none()
                    && partition.election_state.needs_log_comparison
                    && partition.isr_and_elr().any(|node| image.is_alive(node))
                {
                    // The wait restarts when a second node dies, because that node may only have
                    // been slow to respond.
                    let alive_count = partition
                        .isr_and_elr()
                        .filter(|node| image.is_alive(*node))
                        .count();
                    let previous_wait = previous_waits
                        .get(&key)
                        .filter(|wait| wait.alive_count <= alive_count);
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

    /// Fetches each live node's start report, which says which replicas had all committed records
    /// when that node started. An election after a crash needs the reports to find a second
    /// trustworthy replica.
    ///
    /// While no partition waits for such a replica, the reports are cleared. They are fetched again
    /// when a broker epoch changes or a report is missing.
    pub(super) async fn refresh_start_reports(&mut self, cluster: &Cluster, image: &Image) {
        let live_brokers = image
            .brokers()
            .filter(|broker| !broker.fenced && !self.by_partition.is_empty());
        let broker_epochs: BTreeMap<NodeId, i64> = live_brokers
            .map(|broker| (broker.id, broker.epoch))
            .collect();
        if broker_epochs == self.report_epochs && self.start_reports.len() == broker_epochs.len() {
            return;
        }

        // All at once, so that the times in the reports are comparable.
        let calls = broker_epochs.keys().copied().map(async |node| {
            let report = cluster
                .node
                .link()
                .call(node, &ReportStart, START_REPORT_TIMEOUT)
                .await
                .ok()?;
            Some((node, report))
        });
        self.start_reports = join_all(Vec::from_iter(calls))
            .await
            .into_iter()
            .flatten()
            .collect();
        self.report_epochs = broker_epochs;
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

/// How many other replicas have to be compared with a crashed one that may be a straggler. A
/// majority of the replicas has synced each committed record, so one of these has.
fn witnesses_needed(replica_count: usize) -> usize {
    let majority = replica_count / 2 + 1;
    (replica_count - majority).max(1)
}

#[cfg(test)]
mod tests {
    use super::witnesses_needed;

    #[test]
    fn the_witnesses_of_a_straggler_meet_every_majority_without_it() {
        assert_eq!([2, 3, 4, 5, 7].map(witnesses_needed), [1, 1, 1, 2, 3]);
    }
}
