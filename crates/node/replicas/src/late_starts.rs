//! Finds followers that lack the oldest records of their leader, and has them copy the partition anew.
//!
//! Such a follower is not in sync: once it led, readers would miss those records. Only a leader moves the log start. But
//! earlier releases let each replica apply its own retention, and a leader can die before all followers have heard of a deletion.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use log::LogError;
use metadata::{NodeId, Operation, Steer, Trouble};
use records::{Offset, Timestamp};
use replication::{Partition, PartitionId};

use crate::replicas::Replicas;

/// The longest pause between two checks of the followers.
const LOOK_EVERY: Duration = Duration::from_secs(15);

/// The pause between two checks while a follower waits to join an in-sync set, or is known to lack records.
const LOOK_SOON: Duration = Duration::from_millis(300);

/// Checks periodically for followers whose log starts later than the leader's. Keeps them out of the in-sync set, and has them copy the
/// partition anew if that lasts. Runs until the task is aborted. A node that is alone has no timer.
pub async fn run(replicas: Arc<Replicas>) {
    let node = &replicas.node;
    let mut since = BTreeMap::new();
    let mut applied = node.applied.subscribe();
    let waiting = &replicas.replicator.context.late_start;
    loop {
        // The sender lives as long as `replicas`.
        let _ = applied.wait_for(|_| !node.quorum.is_alone()).await.map(drop);
        // A follower gets this grace period, in which a new leader of a queue deletes what the previous leader had deleted.
        let grace = Duration::from_millis(node.config().replica_lag_time_max_ms);
        env::clock::timeout(LOOK_EVERY.min(grace / 2), waiting.notified()).await;

        let now = node.env.clock.monotonic();
        let mut before = std::mem::take(&mut since);
        for partition in replicas.topics.topics().iter().flat_map(|topic| topic.partitions()) {
            for (follower, start, is_out) in partition.followers_that_start_later() {
                let key = (partition.id().clone(), follower);
                let mut seen: Duration = before.remove(&key).unwrap_or(now);
                let is_due = now >= seen + grace;
                if is_due || is_out {
                    let is_missed = replicas.misses_below(&partition, start).await;
                    let is_late = is_missed && replicas.can_spare(&partition, follower);
                    partition.set_starts_late(follower, is_late);
                    if is_missed {
                        waiting.notify_one();
                    }

                    if is_due && is_late {
                        replicas.replace_late(&partition, follower, start).await;
                        seen = now;
                    } else if is_due && !is_missed {
                        seen = now
                            + Duration::from_millis(node.config().log_retention_check_interval_ms);
                    }
                }
                since.insert(key, seen);
            }
        }
        env::clock::sleep(LOOK_SOON).await;
    }
}

impl Replicas {
    /// Whether a follower whose log begins at `start` lacks records that the topic still retains.
    async fn misses_below(&self, partition: &Arc<Partition>, start: Offset) -> bool {
        let leader = partition.clone();
        !partition.is_moving()
            && matches!(
                self.cold_reads.run(move || keeps_below(&leader, start)).await,
                Ok(Ok(true))
            )
    }

    /// Whether the in-sync set can do without the follower `node`: enough others remain for writers, and for a second copy of the newer
    /// records.
    fn can_spare(&self, partition: &Partition, node: NodeId) -> bool {
        let image = self.node.image();
        let id = partition.id();
        image.topic_by_id(id.topic_id).and_then(|it| it.partition(id.index)).is_some_and(|it| {
            let others = it.isr.iter().filter(|other| **other != node).count();
            others >= partition.min_in_sync().max(2).min(it.replicas.len() - 1)
        })
    }

    /// Has the follower `node`, whose log begins at `start`, copy the partition anew. First verifies that this node's replica is
    /// intact.
    async fn replace_late(self: &Arc<Self>, partition: &Partition, node: NodeId, start: Offset) {
        let PartitionId { topic_id: topic, index, .. } = partition.id().clone();
        let this_node = self.node.id;
        let image = self.node.image();
        let epochs = image
            .broker(node)
            .filter(|it| !it.fenced)
            .zip(image.broker(this_node))
            .map(|(follower, leader)| (follower.epoch, leader.epoch));

        if let Some((epoch, own_epoch)) = epochs
            && self.is_intact(this_node, topic, index).await
        {
            tracing::warn!(
                topic = %partition.id().topic, partition = index, follower = %node, %start,
                "a follower lacks the records before this offset, and copies the partition anew"
            );
            let trouble =
                Trouble::Damaged { topic, partition: index, intact: (this_node, own_epoch) };
            // If the controller refuses for now, the next check asks again.
            let _ = self.node.submit(Operation::Steer(Steer::Report(node, epoch, trouble))).await;
        }
    }
}

/// Whether the leader has a record below `start` that retention would keep, if it could delete single records.
fn keeps_below(leader: &Arc<Partition>, start: Offset) -> Result<bool, LogError> {
    if leader.remote().is_some_and(|it| it.end >= start.0) {
        return Ok(false);
    }

    let log = leader.log()?;
    let (ms, bytes) = leader.config().local_retention();
    // The leader has no cheap way to the size from `start` on, so it counts all records as equally large, and leaves room for error.
    let records = |from: Offset| u128::try_from(log.log_end() - from).unwrap_or(0);
    let kept = u128::from(log.size_bytes()) * records(start) / records(log.log_start()).max(1);
    if bytes.is_some_and(|most| log.size_bytes() > most && 2 * kept >= u128::from(most)) {
        return Ok(false);
    }

    let Some(ms) = ms else { return Ok(log.log_start() < start) };
    let oldest = Timestamp(leader.now().0.saturating_sub_unsigned(ms).max(0));
    Ok(log.offset_for_time(oldest, start)?.is_some_and(|found| found.offset < start))
}
