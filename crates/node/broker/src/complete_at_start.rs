//! Records which replicas were complete when a node started. A replica is complete if it is known
//! to have all committed records.
//!
//! After all nodes have crashed, they report their crashes one by one, and the first to report no
//! longer count as complete. Still, such a replica has everything that was committed before the
//! others started. So it can show that one of them has lost records.

use std::collections::BTreeMap;
use std::time::Duration;

use metadata::{Image, NodeId, NodeList, TopicId};
use serde::{Deserialize, Serialize};

/// Requests from a node which replicas were complete when it started.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReportStart;
link::request!(ReportStart, "node.start", Read, Background => StartReport);

pub(crate) type PartitionKey = (TopicId, i32);

/// No node crashes, gets an old disk and starts again within this time. It covers the delays of the
/// reports.
const ROLLBACK_TIME_MIN: Duration = Duration::from_secs(1);

/// What a starting node saw in the up-to-date metadata, before it reported its own crash.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StartSnapshot {
    /// The times are on the node's monotonic clock.
    started_at: Duration,
    seen_at: Duration,
    /// For each topic with replicated partitions, the complete replicas by partition index.
    complete: BTreeMap<TopicId, Vec<NodeList>>,
    /// The epoch of each node's last registration.
    broker_epochs: BTreeMap<NodeId, i64>,
    /// Whether the node then found all its disks as it had left them.
    pub(crate) is_intact: bool,
}

/// A node's [`StartSnapshot`], with the time on its clock.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StartReport {
    start: StartSnapshot,
    now: Duration,
}

impl StartSnapshot {
    /// Takes a snapshot of the metadata that a starting node has read at `seen_at`.
    ///
    /// It records each broker's epoch, and the replicas that have all committed records: those in
    /// the ISR or the ELR (eligible leader replicas). After a crash, the controller uses
    /// it to find replicas whose logs it can trust. The caller sets `is_intact` once the disks are
    /// checked.
    pub(crate) fn new(started_at: Duration, seen_at: Duration, image: &Image) -> StartSnapshot {
        let complete = image
            .topics()
            .filter(|topic| {
                topic
                    .partitions
                    .iter()
                    .any(|partition| partition.replicas.len() > 1)
            })
            .map(|topic| {
                let partitions = topic.partitions.iter();
                let complete = partitions.map(|partition| partition.isr_and_elr().collect());
                (topic.id, complete.collect())
            })
            .collect();
        let broker_epochs = image
            .brokers()
            .map(|broker| (broker.id, broker.epoch))
            .collect();
        StartSnapshot {
            started_at,
            seen_at,
            complete,
            broker_epochs,
            is_intact: false,
        }
    }

    fn was_complete(&self, (topic, partition_index): PartitionKey, node: NodeId) -> bool {
        let index = usize::try_from(partition_index).ok();
        let complete = index.and_then(|index| self.complete.get(&topic)?.get(index));
        complete.is_some_and(|complete| complete.contains(&node))
    }

    pub(crate) fn report(&self, now: Duration) -> StartReport {
        StartReport {
            start: self.clone(),
            now,
        }
    }
}

/// Whether the replica of `partition` on `witness` can show that the disk of `candidate` was not
/// rolled back to an older state during a crash.
///
/// It can if two things hold. It had all committed records at some time since the process of
/// `candidate` started. And its own disk has been intact since then.
///
/// `reports` has what each node saw in the metadata at its own start.
pub(crate) fn was_complete_since_start(
    reports: &BTreeMap<NodeId, StartReport>,
    partition: PartitionKey,
    candidate: NodeId,
    witness: NodeId,
) -> bool {
    let Some(candidate_report) = reports.get(&candidate) else {
        return false;
    };
    let candidate_uptime = candidate_report
        .now
        .saturating_sub(candidate_report.start.started_at);

    // The check of the disks covers only the last restart. So what counts is only the process
    // before that restart, which has this broker epoch.
    let Some(witness_report) = reports.get(&witness) else {
        return false;
    };
    let intact_since_epoch = witness_report.start.broker_epochs.get(&witness);

    witness_report.start.is_intact
        // Some node must have seen the replica with all committed records. That must have been
        // after `candidate` started, with a margin for delayed reports, and in that broker epoch or
        // a later one.
        && reports.values().any(|StartReport { start, now }| {
            now.saturating_sub(start.seen_at) <= candidate_uptime + ROLLBACK_TIME_MIN
                && start.broker_epochs.get(&witness) >= intact_since_epoch
                && start.was_complete(partition, witness)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One partition, in which node 1 is complete, and perhaps node 2.
    fn complete_replicas(has_node_2: bool) -> BTreeMap<TopicId, Vec<NodeList>> {
        let nodes = [NodeId(1)]
            .into_iter()
            .chain(has_node_2.then_some(NodeId(2)));
        BTreeMap::from([(TopicId::default(), vec![nodes.collect()])])
    }

    #[test]
    fn a_node_that_got_its_replica_after_the_start_is_no_witness() {
        let mut start = StartSnapshot::new(Duration::ZERO, Duration::ZERO, &Image::default());
        start.is_intact = true;
        start.complete = complete_replicas(true);
        let reports =
            BTreeMap::from([1, 2, 4].map(|node| (NodeId(node), start.report(Duration::ZERO))));
        let is_witness = |node| {
            was_complete_since_start(&reports, (TopicId::default(), 0), NodeId(1), NodeId(node))
        };

        assert!(is_witness(2));
        assert!(!is_witness(4));
    }

    /// Node 1 has run for 10 seconds, and node 2 for `uptime`. Each has seen node 2 complete, or
    /// not.
    fn counts_node_2(uptime: u64, is_complete_for: [bool; 2], is_intact: bool) -> bool {
        let key = (TopicId::default(), 0);
        let report = |uptime, is_complete: bool| {
            let start = StartSnapshot {
                started_at: Duration::ZERO,
                seen_at: Duration::ZERO,
                complete: complete_replicas(is_complete),
                broker_epochs: BTreeMap::new(),
                is_intact,
            };
            start.report(Duration::from_secs(uptime))
        };

        let reports = BTreeMap::from([
            (NodeId(1), report(10, is_complete_for[0])),
            (NodeId(2), report(uptime, is_complete_for[1])),
        ]);
        was_complete_since_start(&reports, key, NodeId(1), NodeId(2))
    }

    #[test]
    fn only_a_replica_that_was_complete_since_the_first_started_counts() {
        assert!(
            counts_node_2(10, [false, true], true),
            "it only reported its crash earlier"
        );
        assert!(
            counts_node_2(2, [true, false], true),
            "it only started later"
        );
        assert!(
            !counts_node_2(10, [false, false], true),
            "it was behind before the crash"
        );
        assert!(
            !counts_node_2(60, [false, true], true),
            "it fell behind after its own start"
        );
        assert!(
            !counts_node_2(10, [true, true], false),
            "its disk was replaced"
        );
    }

    #[test]
    fn a_second_restart_does_not_hide_a_replaced_disk() {
        let key = (TopicId::default(), 0);
        let report = |epoch: i64, is_complete: bool| {
            let mut start = StartSnapshot::new(Duration::ZERO, Duration::ZERO, &Image::default());
            start.is_intact = true;
            start.broker_epochs.insert(NodeId(2), epoch);
            start.complete = complete_replicas(is_complete);
            start.report(Duration::ZERO)
        };
        let counts_after = |epoch: i64| {
            let reports = BTreeMap::from([
                (NodeId(1), report(7, true)),
                (NodeId(2), report(epoch, false)),
            ]);
            was_complete_since_start(&reports, key, NodeId(1), NodeId(2))
        };

        assert!(counts_after(7), "it follows the process that node 1 saw");
        assert!(!counts_after(8), "another process ran in between");
    }
}
