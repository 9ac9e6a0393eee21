//! Holds the high watermarks of all led partitions for a moment, so that a backup sees one state of the whole cluster.
//!
//! The backup pauses every node before it resumes any. Appends and replication go on meanwhile, and only acknowledgements and
//! consumers wait. A pause ends by itself if the backup dies.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use records::{LeaderEpoch, Offset};
use replication::Partition;

use crate::append::acknowledged;
pub use crate::paused::PausedPartition;
use crate::paused::{HeldPartition, Pause};
use crate::replicas::Replicas;
use crate::tiers::led;

/// No pause is longer.
pub const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long the followers get after a pause to copy the records that only their leader had.
const REPLICATED_WITHIN: Duration = Duration::from_secs(2);

impl Replicas {
    /// Holds the high watermarks of the partitions that this node leads, for at most `time_max`. `token` identifies the pause. Returns
    /// false if another pause is under way.
    #[env::boxed]
    pub async fn pause(self: &Arc<Replicas>, token: u64, time_max: Duration) -> bool {
        let replicas = self.clone();
        let finding = self.cold_reads.run(move || {
            let mut found = replicas.led_partitions();
            found.retain(|it| it.open_log().is_some() || it.at_rest().is_some());
            found
        });
        let Ok(partitions) = finding.await else { return false };

        let mut pause = self.pause.lock();
        if pause.is_some() {
            return false;
        }
        let partitions = partitions.into_iter().map(|partition| {
            partition.set_paused(true);
            let report = PausedPartition {
                led: led(&partition),
                start: partition.log_start().0,
                end: partition.knows_high_watermark().then(|| partition.high_watermark().0),
            };
            HeldPartition { own_end: partition.own_end(), partition, report }
        });
        *pause = Some(Pause { token, partitions: partitions.collect() });

        let replicas = Arc::downgrade(self);
        env::spawn(async move {
            env::clock::sleep(time_max.min(PAUSE_MAX)).await;
            drop(replicas.upgrade().map(|it| it.end_pause(token)));
        });
        true
    }

    /// Ends a pause, and returns all partitions that this node has led meanwhile. `None` if the pause has ended before.
    #[env::boxed]
    pub async fn resume(&self, token: u64) -> Option<Vec<PausedPartition>> {
        let held = self.end_pause(token)?;
        let new = self.new_partitions(&held);
        Some([join_all(Vec::from_iter(held.into_iter().map(with_own_end))).await, new].concat())
    }

    /// Releases the high watermarks and returns the held partitions, if the pause `token` is still under way. Clears the reported end
    /// of a partition whose high watermark has moved.
    fn end_pause(&self, token: u64) -> Option<Vec<HeldPartition>> {
        let mut pause = self.pause.lock();
        let mut all = pause.take_if(|it| it.token == token)?.partitions;
        for HeldPartition { partition, report, .. } in &mut all {
            report.end.take_if(|end| *end != partition.high_watermark().0);
            partition.set_paused(false);
        }
        Some(all)
    }

    /// Reports the partitions that this node has begun to lead during a pause. They were not held, so their end is known only if they
    /// are new and empty.
    fn new_partitions(&self, held: &[HeldPartition]) -> Vec<PausedPartition> {
        let seen: HashSet<_> =
            held.iter().map(|it| (it.report.led.topic, it.report.led.partition)).collect();

        let mut new = Vec::new();
        for partition in self.led_partitions() {
            let led = led(&partition);
            if !seen.contains(&(led.topic, led.partition)) {
                let is_empty = led.leader_epoch == 0 && partition.high_watermark() == Offset::ZERO;
                new.push(PausedPartition { led, start: 0, end: is_empty.then_some(0) });
            }
        }
        new
    }

    fn led_partitions(&self) -> Vec<Arc<Partition>> {
        let topics = self.topics.topics();
        topics.iter().flat_map(|it| it.partitions()).filter(|it| it.is_leader()).collect()
    }
}

/// Extends a report's end to the records that were acknowledged with `acks=1`, once the followers have them. If the followers do not
/// get them in time, the backup lacks them, as a new leader would.
async fn with_own_end(held: HeldPartition) -> PausedPartition {
    let HeldPartition { partition, report, own_end } = held;
    if report.end.is_none_or(|end| end >= own_end.0) {
        return report;
    }

    let replicated = acknowledged(&partition, own_end, LeaderEpoch(report.led.leader_epoch));
    match env::clock::timeout(REPLICATED_WITHIN, replicated).await {
        Some(Ok(())) => PausedPartition { end: Some(own_end.0), ..report },
        _ => report,
    }
}
