//! Holds the high watermarks of all partitions that this node leads for a moment, so that a backup
//! sees one state of the whole cluster.
//!
//! The backup pauses every node before it resumes any. Appends and replication go on meanwhile, and
//! only acknowledgements and consumers wait. A pause ends by itself if the backup dies.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use records::{LeaderEpoch, Offset};
use replication::Partition;

use crate::append::wait_for_acks;
pub use crate::pause_state::PausedPartition;
use crate::pause_state::{PartitionSnapshot, Pause};
use crate::replicas::Replicas;
use crate::tiers::partition_at_epoch;

/// No pause is longer.
pub const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long the followers get after a pause to copy the records that only their leader had.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(2);

impl Replicas {
    /// Keeps the high watermarks of the partitions that this node leads from moving, so that a
    /// backup sees one state of the whole cluster. `token` identifies the pause, which ends by
    /// itself after `timeout`. Returns false if another pause is under way.
    #[env::boxed]
    pub async fn pause_high_watermarks(
        self: &Arc<Replicas>,
        token: u64,
        timeout: Duration,
    ) -> bool {
        let replicas = self.clone();
        let find_partitions = self.cold_reads.run(move || {
            let mut leaders = replicas.leader_partitions();
            // Only an open or cleanly closed log knows its offsets.
            leaders.retain(|partition| {
                partition.log_if_open().is_some() || partition.closed_log_offsets().is_some()
            });
            leaders
        });
        let Ok(partitions) = find_partitions.await else {
            return false;
        };

        let mut pause = self.pause.lock();
        if pause.is_some() {
            return false;
        }
        let partitions = partitions.into_iter().map(|partition| {
            partition.set_paused(true);
            let report = PausedPartition {
                leader_partition: partition_at_epoch(&partition),
                start: partition.log_start().0,
                end: partition
                    .is_high_watermark_current()
                    .then(|| partition.high_watermark().0),
            };
            PartitionSnapshot {
                leader_end: partition.stored_end(),
                partition,
                report,
            }
        });
        *pause = Some(Pause {
            token,
            partitions: partitions.collect(),
        });

        let replicas = Arc::downgrade(self);
        env::spawn(async move {
            env::clock::sleep(timeout.min(PAUSE_MAX)).await;
            if let Some(replicas) = replicas.upgrade() {
                replicas.end_pause(token);
            }
        });
        true
    }

    /// Lets the high watermarks move again after a backup's pause, and returns the offsets of all
    /// partitions that this node has led meanwhile. `None` if the pause has ended before.
    #[env::boxed]
    pub async fn resume_high_watermarks(&self, token: u64) -> Option<Vec<PausedPartition>> {
        let snapshots = self.end_pause(token)?;
        let new_leaders = self.partitions_led_since_pause(&snapshots);
        Some(
            [
                join_all(Vec::from_iter(
                    snapshots.into_iter().map(extend_to_leader_end),
                ))
                .await,
                new_leaders,
            ]
            .concat(),
        )
    }

    /// Lets the high watermarks move again, if the backup's pause `token` is still under way.
    /// Returns the partitions as they were when it began, but without the end offset of any whose
    /// high watermark has moved nevertheless.
    fn end_pause(&self, token: u64) -> Option<Vec<PartitionSnapshot>> {
        let mut pause = self.pause.lock();
        let mut snapshots = pause.take_if(|pause| pause.token == token)?.partitions;
        for PartitionSnapshot {
            partition, report, ..
        } in &mut snapshots
        {
            report
                .end
                .take_if(|end| *end != partition.high_watermark().0);
            partition.set_paused(false);
        }
        Some(snapshots)
    }

    /// Describes, for a backup, the partitions that this node has begun to lead while the high
    /// watermarks of `snapshots` were paused. They were not paused, so their end offset is known
    /// only if they are new and empty.
    fn partitions_led_since_pause(&self, snapshots: &[PartitionSnapshot]) -> Vec<PausedPartition> {
        let paused_ids: HashSet<_> = snapshots
            .iter()
            .map(|snapshot| {
                (
                    snapshot.report.leader_partition.topic,
                    snapshot.report.leader_partition.partition,
                )
            })
            .collect();

        let mut reports = Vec::new();
        for partition in self.leader_partitions() {
            let leader_partition = partition_at_epoch(&partition);
            if !paused_ids.contains(&(leader_partition.topic, leader_partition.partition)) {
                let is_empty = leader_partition.leader_epoch == 0
                    && partition.high_watermark() == Offset::ZERO;
                reports.push(PausedPartition {
                    leader_partition,
                    start: 0,
                    end: is_empty.then_some(0),
                });
            }
        }
        reports
    }

    fn leader_partitions(&self) -> Vec<Arc<Partition>> {
        let topics = self.topics.topics();
        topics
            .iter()
            .flat_map(|topic| topic.local_partitions())
            .filter(|partition| partition.is_leader())
            .collect()
    }
}

/// Extends the end offset that a backup copies of a partition to the records that were acknowledged
/// with `acks=1`, once the followers have them. If the followers do not get them in time, the
/// backup lacks them, as a new leader would.
async fn extend_to_leader_end(snapshot: PartitionSnapshot) -> PausedPartition {
    let PartitionSnapshot {
        partition,
        report,
        leader_end,
    } = snapshot;
    if report.end.is_none_or(|end| end >= leader_end.0) {
        return report;
    }

    let replicated = wait_for_acks(
        &partition,
        leader_end,
        LeaderEpoch(report.leader_partition.leader_epoch),
    );
    match env::clock::timeout(REPLICATION_TIMEOUT, replicated).await {
        Some(Ok(())) => PausedPartition {
            end: Some(leader_end.0),
            ..report
        },
        _ => report,
    }
}
