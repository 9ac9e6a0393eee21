//! Records which replicas were complete when a node started. A replica is complete if it is known
//! to have all committed records.
//!
//! After all nodes have crashed, they report their crashes one by one, and the first to report no
//! longer count as complete. Still, such a replica has everything that was committed before the
//! others started. So it can show that one of them has lost records.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use metadata::{Image, NodeId, TopicId};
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
    incomplete: BTreeSet<(PartitionKey, NodeId)>,
    /// The epoch of each node's last registration. Empty in the report of an earlier release.
    #[serde(default)]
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
    /// It records each broker's epoch, and the replicas that may lack committed records: those in
    /// neither the ISR nor the ELR (eligible leader replicas). After a crash, the controller uses
    /// it to find replicas whose logs it can trust. The caller sets `is_intact` once the disks are
    /// checked.
    pub(crate) fn new(started_at: Duration, seen_at: Duration, image: &Image) -> StartSnapshot {
        let mut incomplete = BTreeSet::new();
        for topic in image.topics() {
            for (partition_index, partition) in (0..).zip(&topic.partitions) {
                let is_incomplete = |node: &&NodeId| {
                    partition
                        .isr_and_elr()
                        .all(|complete_node| complete_node != **node)
                };
                let nodes = partition.replicas.iter().filter(is_incomplete);
                incomplete.extend(nodes.map(|node| ((topic.id, partition_index), *node)));
            }
        }
        let broker_epochs = image
            .brokers()
            .map(|broker| (broker.id, broker.epoch))
            .collect();
        StartSnapshot {
            started_at,
            seen_at,
            incomplete,
            broker_epochs,
            is_intact: false,
        }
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
                && !start.incomplete.contains(&(partition, witness))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 1 has run for 10 seconds, and node 2 for `uptime`. Each has seen node 2 complete, or
    /// not.
    fn counts_node_2(uptime: u64, is_complete_for: [bool; 2], is_intact: bool) -> bool {
        let key = (TopicId::default(), 0);
        let report = |uptime, is_complete: bool| {
            let incomplete = BTreeSet::from_iter((!is_complete).then_some((key, NodeId(2))));
            let start = StartSnapshot {
                started_at: Duration::ZERO,
                seen_at: Duration::ZERO,
                incomplete,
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
            start
                .incomplete
                .extend((!is_complete).then_some((key, NodeId(2))));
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
