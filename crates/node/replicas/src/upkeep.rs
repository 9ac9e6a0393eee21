//! Periodic work: retention, checkpoints, and expiring idle producers.
//!
//! Rounds run on a blocking thread, one at a time. A round that finds nothing to do costs one
//! comparison per partition. When the settings of a topic change, a round for this topic runs at once.
//! When a disk is full, a round for all topics does.
//!
//! Only a leader decides what retention deletes. A follower frees the segments below the log start that its leader has told it.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use replication::Partition;
use tokio::sync::Notify;

use crate::indexer;
use crate::node::Node;
use crate::observer::Observer;
use crate::replicas::Replicas;
use crate::topic_table::Topic;

/// Closed compacted logs are opened for the cleaner at least this often.
const REOPEN_PERIOD_MAX_MS: u64 = 6 * 3_600_000;

/// Spreads the partitions of a topic over time: an odd constant without a pattern.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

/// Requests for upkeep before it is due.
#[derive(Debug, Default)]
pub struct UpkeepRequests {
    /// Whether the round covers all topics, not only those that are due.
    all: AtomicBool,
    /// Whether the round also opens all closed compacted logs for the cleaner.
    compacted: AtomicBool,
    asked: Notify,
}

impl UpkeepRequests {
    /// Requests a round for the topics that are due ([`Topic::is_due`]).
    pub fn ask_for_topics(&self) {
        self.asked.notify_one();
    }

    /// Requests a round for all topics. With `opens_compacted`, it also opens all compacted logs for the cleaner.
    pub fn ask_for_all(&self, opens_compacted: bool) {
        self.compacted.fetch_or(opens_compacted, Ordering::AcqRel);
        self.all.store(true, Ordering::Release);
        self.asked.notify_one();
    }
}

/// Applies retention and takes checkpoints, at their intervals and whenever `wanted` requests it. Runs until the task is aborted.
pub async fn run(upkeep: Arc<Upkeep>, wanted: Arc<UpkeepRequests>) {
    let mut since_retention = Duration::ZERO;
    loop {
        let (checkpoint, retention) = upkeep.periods();
        let wait = checkpoint.min(retention);
        let mut time = pin!(env::clock::sleep(wait));
        loop {
            tokio::select! {
                () = &mut time => break,
                () = wanted.asked.notified() => {}
            }

            let is_for_all = wanted.all.swap(false, Ordering::AcqRel);
            let opens_compacted = wanted.compacted.swap(false, Ordering::AcqRel);
            let asked_for = move |upkeep: &Upkeep| {
                if is_for_all {
                    upkeep.retain_all(opens_compacted);
                    upkeep.checkpoint_all(false);
                } else {
                    upkeep.retain_due();
                }
            };
            round(&upkeep, asked_for).await;
        }

        since_retention += wait;
        let retention_is_due = since_retention >= retention;
        if retention_is_due {
            since_retention = Duration::ZERO;
        }

        let by_the_clock = move |upkeep: &Upkeep| {
            if retention_is_due {
                upkeep.retain_all(false);
            }
            upkeep.checkpoint_all(true);
        };
        round(&upkeep, by_the_clock).await;
    }
}

/// Runs `work` on a blocking thread.
async fn round(upkeep: &Arc<Upkeep>, work: impl FnOnce(&Upkeep) + Send + 'static) {
    let upkeep = upkeep.clone();
    if let Err(error) = env::blocking(move || work(&upkeep)).await {
        tracing::error!(%error, "retention and checkpoints were interrupted");
    }
}

/// Applies retention and takes checkpoints.
#[derive(Debug)]
pub struct Upkeep {
    /// The node.
    pub node: Arc<Node>,
    /// Its partitions.
    pub replicas: Arc<Replicas>,
    /// What runs on top of them.
    pub observer: Arc<dyn Observer>,
}

impl Upkeep {
    /// The intervals between two checkpoints and between two checks of retention, in this order.
    fn periods(&self) -> (Duration, Duration) {
        let config = self.node.config();
        let ms = |ms: u64| Duration::from_millis(ms.max(1));
        (
            ms(config.log_flush_offset_checkpoint_interval_ms),
            ms(config.log_retention_check_interval_ms),
        )
    }

    fn retain_all(&self, opens_compacted: bool) {
        for topic in self.replicas.topics.topics() {
            let has_changed = topic.take_due();
            self.retain_topic(&topic, has_changed || opens_compacted);
        }
    }

    /// Applies retention to topics whose settings have changed.
    fn retain_due(&self) {
        let mut has_retained = false;
        for topic in self.replicas.topics.topics() {
            if topic.take_due() {
                let opens_all = true;
                self.retain_topic(&topic, opens_all);
                has_retained = true;
            }
        }
        if has_retained {
            // The cleaner compacts only durable records, and the checkpoint makes them durable.
            self.checkpoint_all(false);
        }
    }

    /// Applies retention to a topic. With `opens_all`, also opens the logs that the cleaner or the indexer may have work in.
    fn retain_topic(&self, topic: &Topic, opens_all: bool) {
        let now = self.node.env.clock.wall_ms();
        for partition in topic.partitions() {
            match self.retain(&partition, now, opens_all) {
                // The topic has been deleted or the log closed in the meantime. A fenced log has reported its failure.
                Ok(()) | Err(log::LogError::Closed | log::LogError::Fenced { .. }) => {}
                Err(error) => tracing::error!(
                    topic = %topic.name,
                    partition = partition.id().index,
                    %error,
                    "cannot delete old segments"
                ),
            }
        }
    }

    /// Writes a checkpoint in every log directory. With `closes_unused`, closes unused logs first. A requested round must not do that,
    /// because it may have opened logs for the cleaner.
    fn checkpoint_all(&self, closes_unused: bool) {
        // Nothing more is written to a fenced directory, and the log already says why.
        for dir in self.replicas.log_dirs.dirs().filter(|dir| dir.fenced().is_none()) {
            if closes_unused {
                dir.rest_unused();
            }
            if let Err(error) = dir.checkpoint() {
                tracing::error!(
                    dir = %dir.path().display(), %error,
                    "cannot write a checkpoint: the next start has more to check"
                );
            }
        }
    }

    /// Applies retention to one partition. A closed log is opened only if something in it is due.
    fn retain(
        &self,
        partition: &Arc<Partition>,
        now: i64,
        opens_all: bool,
    ) -> Result<(), log::LogError> {
        let log = match partition.open_log() {
            Some(log) => log,
            None => {
                let id = partition.id();
                let resting = partition.storage().dir.resting(id.topic_id.0, id.index);
                let config = partition.config();
                let due = |log: log::ClosedLogState| {
                    let has_turn = || opens_all || self.is_due_for_cleaner(partition, now);
                    log.may_be_deleted(&config, now)
                        || (log.bytes > 0 && config.cleanup.compact && has_turn())
                        || ((opens_all || config.key_index.is_some())
                            && has_turn()
                            && indexer::is_due(partition))
                };
                if !resting.is_some_and(due) {
                    return Ok(());
                }
                partition.log()?
            }
        };

        log.expire_producers();

        let limit = || {
            let claimed_from = self.observer.retention_limit(partition, &log)?;
            // A log with a part in the bucket deletes only copies of that part, which readers get from there.
            Ok(if partition.remote().is_some() { partition.high_watermark() } else { claimed_from })
        };
        self.replicas.apply_retention(partition, &log, limit)
    }

    /// Whether it is time to open a closed compacted log for the cleaner. The cleaner considered the
    /// log before it was closed. Unless its settings change, only the passing of time can make another
    /// compaction due, so it is enough to open the log now and then. Partitions take turns, so that
    /// they are not all opened at once.
    fn is_due_for_cleaner(&self, partition: &Partition, now_ms: i64) -> bool {
        let config = partition.config();
        let interval = self.node.config().log_retention_check_interval_ms;
        let id = partition.id();
        let (_, spread) = id.topic_id.0.as_u64_pair();
        let spread = spread.wrapping_add(u64::from(id.index.unsigned_abs()).wrapping_mul(SPREAD));
        is_turn(now_ms, interval, reopen_period_ms(&config, interval), spread)
    }
}

impl Replicas {
    /// Deletes the segments of a partition that have expired, up to `limit`. Only a leader asks for that limit.
    pub fn apply_retention(
        &self,
        partition: &Arc<Partition>,
        log: &log::Log,
        limit: impl FnOnce() -> Result<records::Offset, log::LogError>,
    ) -> Result<(), log::LogError> {
        let uploaded_end = self.deletable_end(partition, log.log_start());
        let may_delete = match uploaded_end {
            Some(_) => self.node.may_delete_segments(partition),
            None => self.node.may_apply_retention(partition),
        };
        let limit = if may_delete { limit()? } else { log.log_start() };
        log.apply_retention_beside(limit, uploaded_end)?;
        partition.announce_log_start();
        Ok(())
    }
}

/// How often a closed log is opened for the cleaner, in milliseconds.
fn reopen_period_ms(config: &log::LogConfig, interval_ms: u64) -> u64 {
    let lag = Some(config.min_compaction_lag_ms).filter(|lag| *lag > 0);
    let soonest = config.segment_ms.min(config.max_compaction_lag_ms);
    soonest.min(lag.unwrap_or(u64::MAX)).min(REOPEN_PERIOD_MAX_MS).max(interval_ms.max(1))
}

/// Whether a period has ended during the last `interval_ms`. The periods last `period_ms`, and their boundaries are shifted by
/// `spread`.
fn is_turn(now_ms: i64, interval_ms: u64, period_ms: u64, spread: u64) -> bool {
    let now = u64::try_from(now_ms).unwrap_or(0) + spread % period_ms;
    now / period_ms != now.saturating_sub(interval_ms) / period_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;

    fn turns(period_ms: u64, spread: u64) -> usize {
        let rounds = (0..288).map(|round| 1_767_225_600_000 + round * 5 * 60_000);
        rounds.filter(|now| is_turn(*now, 5 * MINUTE, period_ms, spread)).count()
    }

    #[test]
    fn each_partition_gets_one_turn_per_period() {
        for spread in [0, 1, 17 * MINUTE, u64::MAX] {
            assert_eq!(turns(REOPEN_PERIOD_MAX_MS, spread), 4, "a day, {spread}");
            assert_eq!(turns(5 * MINUTE, spread), 288, "each round, {spread}");
        }
        let at = |spread| {
            is_turn(
                1_767_225_600_000,
                5 * MINUTE,
                REOPEN_PERIOD_MAX_MS,
                SPREAD.wrapping_mul(spread),
            )
        };
        let together = (0..7200).filter(|spread| at(*spread)).count();
        assert!((50..150).contains(&together), "{together} of 7,200 in one round");
    }

    #[test]
    fn short_segment_and_lag_settings_shorten_the_period() {
        let config = |segment_ms, min_compaction_lag_ms| log::LogConfig {
            segment_ms,
            min_compaction_lag_ms,
            ..log::LogConfig::default()
        };
        assert_eq!(reopen_period_ms(&log::LogConfig::default(), 5 * MINUTE), REOPEN_PERIOD_MAX_MS);
        assert_eq!(reopen_period_ms(&config(60 * MINUTE, 0), 5 * MINUTE), 60 * MINUTE);
        assert_eq!(reopen_period_ms(&config(60 * MINUTE, 10 * MINUTE), 5 * MINUTE), 10 * MINUTE);
        assert_eq!(reopen_period_ms(&config(1, 0), 5 * MINUTE), 5 * MINUTE);
    }
}
