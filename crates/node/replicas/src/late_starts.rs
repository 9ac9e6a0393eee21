//! Finds followers that lack the oldest records of their leader, and has them copy the partition anew.
//!
//! Such a follower is not in sync: once it led, the others would delete their copies too. Only a leader moves the log start. But
//! earlier releases let each replica apply its own retention, and a leader can die before all followers have heard of a deletion.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use log::LogError;
use metadata::{Level, NodeId, Operation, Steer, Trouble};
use records::{Offset, Timestamp};
use replication::{Partition, PartitionId};

use crate::replicas::Replicas;

/// The pause between two looks at the followers, at most.
const LOOK_EVERY: Duration = Duration::from_secs(15);

/// Runs until the task is aborted. A node that is alone has no timer.
pub async fn run(replicas: Arc<Replicas>) {
    let (node, mut since) = (&replicas.node, BTreeMap::new());
    let mut applied = node.applied.subscribe();
    loop {
        let is_needed = |_: &u64| !node.quorum.is_alone() && node.image().knows(Level::IDENTITY);
        // The sender lives as long as `replicas`.
        let _ = applied.wait_for(is_needed).await.map(drop);
        // Meanwhile a new leader of a queue deletes what the one before had deleted.
        let patience = Duration::from_millis(node.config().replica_lag_time_max_ms);
        env::clock::sleep(LOOK_EVERY.min(patience / 2)).await;
        let (now, mut before) = (node.env.clock.monotonic(), std::mem::take(&mut since));
        for partition in replicas.topics.topics().iter().flat_map(|topic| topic.partitions()) {
            for (follower, start) in partition.followers_that_start_later() {
                let key = (partition.id().clone(), follower);
                let mut seen: Duration = before.remove(&key).map_or(now, |(_, seen)| seen);
                if now >= seen + patience {
                    seen = now + replicas.judge(&partition, follower, start).await;
                }
                since.insert(key, (partition.clone(), seen));
            }
        }
        for ((_, follower), (partition, _)) in before {
            partition.set_starts_late(follower, false);
        }
    }
}

impl Replicas {
    /// Replaces a follower that lacks records which the topic keeps. Returns how long to leave it alone.
    async fn judge(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        node: NodeId,
        start: Offset,
    ) -> Duration {
        let (PartitionId { topic_id: topic, index, .. }, own) =
            (partition.id().clone(), self.node.id);
        let leader = partition.clone();
        let is_missed = self.cold_reads.run(move || keeps_below(&leader, start)).await;
        let is_missed = matches!(is_missed, Ok(Ok(true))) && !partition.is_moving();
        partition.set_starts_late(node, is_missed);
        let image = self.node.image();
        let epochs = image
            .broker(node)
            .filter(|it| !it.fenced)
            .zip(image.broker(own))
            .map(|it| (it.0.epoch, it.1.epoch));
        if let Some((epoch, own_epoch)) = epochs.filter(|_| is_missed)
            && self.is_intact(own, topic, index).await
        {
            tracing::warn!(
                topic = %partition.id().topic, partition = index, follower = %node, %start,
                "a follower lacks the records before this offset, and copies the partition anew"
            );
            let trouble = Trouble::Damaged { topic, partition: index, intact: (own, own_epoch) };
            // If the controller refuses for now, the next look asks again.
            let _ = self.node.submit(Operation::Steer(Steer::Report(node, epoch, trouble))).await;
        }
        Duration::from_millis(self.node.config().log_retention_check_interval_ms)
    }
}

/// Whether the leader has a record below `start` that retention would keep, if it could delete single records.
fn keeps_below(leader: &Arc<Partition>, start: Offset) -> Result<bool, LogError> {
    let (config, log) = (leader.config(), leader.log()?);
    let limits = config.cleanup.delete.then_some((config.retention_ms, config.retention_bytes));
    let (ms, bytes) = limits.unwrap_or_default();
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
