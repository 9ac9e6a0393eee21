//! Finds followers that lack the oldest records of their leader, and has them copy the partition
//! from scratch.
//!
//! Such a follower is not in sync: once it led, readers would miss those records. Only a leader
//! moves the log start. But earlier releases let each replica apply its own retention, and a leader
//! can die before all followers have heard of a deletion.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use log::LogError;
use metadata::{NodeId, Operation, PlacementCommand, ReplicaProblem};
use records::{Offset, Timestamp};
use replication::{Partition, PartitionId};

use crate::replicas::Replicas;

/// The longest pause between two checks of the followers.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(15);

/// The pause between two checks while a follower waits to join an in-sync set, or is known to lack
/// records.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(300);

/// Checks periodically for followers whose log starts later than the leader's, so that they lack
/// records which are still retained. Keeps them out of the in-sync set, and has them copy the
/// partition from scratch if that lasts for `replica.lag.time.max.ms`. Runs until the task is
/// aborted. Sleeps while the cluster has only this node.
pub async fn run(replicas: Arc<Replicas>) {
    let node = &replicas.node;
    let mut first_seen = BTreeMap::new();
    let mut applied = node.applied_version.subscribe();
    let check_requested = &replicas.replicator.context.follower_starts_late;
    loop {
        // The sender lives as long as `replicas`.
        let _ = applied
            .wait_for(|_| !node.quorum.is_alone())
            .await
            .map(drop);
        // The grace period lets the new leader of a queue's topic repeat the deletions that its
        // predecessor has made, after which the follower no longer starts later.
        let grace_period = Duration::from_millis(node.config().replica_lag_time_max_ms);
        env::clock::timeout(
            CHECK_INTERVAL_MAX.min(grace_period / 2),
            check_requested.notified(),
        )
        .await;

        let now = node.env.clock.monotonic();
        let mut previously_seen = std::mem::take(&mut first_seen);
        for partition in replicas
            .topics
            .topics()
            .iter()
            .flat_map(|topic| topic.local_partitions())
        {
            for (follower, follower_start, is_kept_out_of_isr) in
                partition.followers_with_later_log_start()
            {
                let key = (partition.id().clone(), follower);
                let mut seen_at: Duration = previously_seen.remove(&key).unwrap_or(now);
                let is_due = now >= seen_at + grace_period;
                if is_due || is_kept_out_of_isr {
                    let lacks_records = replicas
                        .lacks_retained_records(&partition, follower_start)
                        .await;
                    let must_leave_isr =
                        lacks_records && replicas.can_remove_from_isr(&partition, follower);
                    partition.set_starts_late(follower, must_leave_isr);
                    if lacks_records {
                        // Check again soon.
                        check_requested.notify_one();
                    }

                    if is_due && must_leave_isr {
                        replicas
                            .request_follower_rebuild(&partition, follower, follower_start)
                            .await;
                        seen_at = now;
                    } else if is_due && !lacks_records {
                        // The follower lacks no retained records, so put off the next check by one
                        // retention interval.
                        seen_at = now
                            + Duration::from_millis(node.config().log_retention_check_interval_ms);
                    }
                }
                first_seen.insert(key, seen_at);
            }
        }
        env::clock::sleep(CHECK_INTERVAL_MIN).await;
    }
}

impl Replicas {
    /// Whether a follower whose log begins at `follower_start` lacks records that the topic still
    /// retains. False during a reassignment, or if the leader's log cannot be read.
    async fn lacks_retained_records(
        &self,
        partition: &Arc<Partition>,
        follower_start: Offset,
    ) -> bool {
        let leader = partition.clone();
        !partition.is_reassigning()
            && matches!(
                self.cold_reads
                    .run(move || retains_records_below(&leader, follower_start))
                    .await,
                Ok(Ok(true))
            )
    }

    /// Whether the in-sync set can do without `follower`: enough others remain for
    /// `min.insync.replicas`, and for a second copy of the newer records. It is also enough that
    /// all other replicas are in sync.
    fn can_remove_from_isr(&self, partition: &Partition, follower: NodeId) -> bool {
        let image = self.node.image();
        let id = partition.id();
        image
            .topic_by_id(id.topic_id)
            .and_then(|topic| topic.partition(id.index))
            .is_some_and(|partition_image| {
                let others_in_sync = partition_image
                    .isr
                    .iter()
                    .filter(|other| **other != follower)
                    .count();
                others_in_sync
                    >= partition
                        .min_in_sync()
                        .max(2)
                        .min(partition_image.replicas.len() - 1)
            })
    }

    /// Reports the replica of the follower `node`, whose log begins too late at `start`, to the
    /// controller as damaged, so that it copies the partition from scratch. First verifies that
    /// this node's replica is intact, because the follower will delete its own.
    async fn request_follower_rebuild(
        self: &Arc<Self>,
        partition: &Partition,
        node: NodeId,
        start: Offset,
    ) {
        let PartitionId {
            topic_id: topic,
            index,
            ..
        } = partition.id().clone();
        let this_node = self.node.id;
        let image = self.node.image();
        let broker_epochs = image
            .broker(node)
            .filter(|broker| !broker.fenced)
            .zip(image.broker(this_node))
            .map(|(follower, leader)| (follower.epoch, leader.epoch));

        if let Some((follower_epoch, leader_broker_epoch)) = broker_epochs
            && self.verify_replica_on(this_node, topic, index).await
        {
            tracing::warn!(
                topic = %partition.id().topic, partition = index, follower = %node, %start,
                "a follower lacks the records before this offset, and copies the partition anew"
            );
            let damage_report = ReplicaProblem::Damaged {
                topic,
                partition: index,
                intact: (this_node, leader_broker_epoch),
            };
            // If the controller rejects this for now, the next check tries again.
            let _ = self
                .node
                .submit(Operation::ManagePlacement(PlacementCommand::ReportProblem(
                    node,
                    follower_epoch,
                    damage_report,
                )))
                .await;
        }
    }
}

/// Whether the leader has a record below `start` on its disk that retention would keep, if it could
/// delete single records instead of segments.
fn retains_records_below(leader: &Arc<Partition>, start: Offset) -> Result<bool, LogError> {
    // Tiered storage has all records below `start`, so no replica needs them on its disk.
    if leader
        .remote_log()
        .is_some_and(|remote_log| remote_log.end >= start.0)
    {
        return Ok(false);
    }

    let log = leader.log()?;
    let (retention_ms, retention_bytes) = leader.config().local_retention();
    // The leader has no cheap way to the size from `start` on, so it counts all records as equally
    // large, and allows for an error by a factor of two.
    let records_from = |from: Offset| u128::try_from(log.log_end() - from).unwrap_or(0);
    let bytes_from_start =
        u128::from(log.size_bytes()) * records_from(start) / records_from(log.log_start()).max(1);
    if retention_bytes
        .is_some_and(|limit| log.size_bytes() > limit && 2 * bytes_from_start >= u128::from(limit))
    {
        return Ok(false);
    }

    let Some(retention_ms) = retention_ms else {
        return Ok(log.log_start() < start);
    };
    let oldest_retained_time =
        Timestamp(leader.now().0.saturating_sub_unsigned(retention_ms).max(0));
    Ok(log
        .offset_for_time(oldest_retained_time, start)?
        .is_some_and(|record| record.offset < start))
}
