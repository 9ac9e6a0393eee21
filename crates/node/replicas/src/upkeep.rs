//! Periodic log maintenance: retention, checkpoints, and expiring idle producers.
//!
//! Its passes run on a blocking thread, one at a time. A pass that finds nothing to do costs one
//! comparison per partition. When the settings of a topic change, a pass for this topic runs at
//! once. When a disk is full, a pass for all topics does.
//!
//! Only a leader decides what retention deletes. A follower frees the segments below the log start
//! that its leader has told it.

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
const JITTER_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// Which closed logs a pass opens, beside those in which retention has something to delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClosedLogs {
    /// Each one in which the cleaner or the key indexer may have work.
    OpenAll,
    /// Only those of them that are due to be opened again.
    OpenIfDue,
}

/// What happens to the logs that nobody has used for a while, before a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IdleLogs {
    Close,
    KeepOpen,
}

/// Requests for log maintenance before it is due.
#[derive(Debug, Default)]
pub struct MaintenanceRequests {
    /// Whether the pass covers all topics, not only those whose settings have changed.
    all_topics: AtomicBool,
    /// Whether the pass also opens all closed compacted logs for the cleaner.
    open_compacted: AtomicBool,
    requested: Notify,
}

impl MaintenanceRequests {
    /// Requests a pass of log maintenance for the topics whose settings have changed.
    pub fn request_for_changed_topics(&self) {
        self.requested.notify_one();
    }

    /// Requests a pass of log maintenance for all topics.
    pub fn request_for_all_topics(&self, closed_logs: ClosedLogs) {
        self.open_compacted
            .fetch_or(closed_logs == ClosedLogs::OpenAll, Ordering::AcqRel);
        self.all_topics.store(true, Ordering::Release);
        self.requested.notify_one();
    }
}

/// Applies retention and writes checkpoints of the logs, at their intervals and whenever `requests`
/// demands it. Runs until the task is aborted.
pub async fn run(maintenance: Arc<LogMaintenance>, requests: Arc<MaintenanceRequests>) {
    let mut since_retention = Duration::ZERO;
    loop {
        let (checkpoint_interval, retention_interval) = maintenance.intervals();
        let interval = checkpoint_interval.min(retention_interval);
        let mut timer = pin!(env::clock::sleep(interval));
        // Serve requests until the interval is over. They do not restart it.
        loop {
            tokio::select! {
                () = &mut timer => break,
                () = requests.requested.notified() => {}
            }

            let is_for_all_topics = requests.all_topics.swap(false, Ordering::AcqRel);
            let closed_logs = if requests.open_compacted.swap(false, Ordering::AcqRel) {
                ClosedLogs::OpenAll
            } else {
                ClosedLogs::OpenIfDue
            };
            let requested_pass = move |maintenance: &LogMaintenance| {
                if is_for_all_topics {
                    maintenance.apply_retention_to_all(closed_logs);
                    maintenance.checkpoint_all(IdleLogs::KeepOpen);
                } else {
                    maintenance.apply_retention_to_changed();
                }
            };
            run_pass(&maintenance, requested_pass).await;
        }

        since_retention += interval;
        let retention_is_due = since_retention >= retention_interval;
        if retention_is_due {
            since_retention = Duration::ZERO;
        }

        let scheduled_pass = move |maintenance: &LogMaintenance| {
            if retention_is_due {
                maintenance.apply_retention_to_all(ClosedLogs::OpenIfDue);
            }
            maintenance.checkpoint_all(IdleLogs::Close);
        };
        run_pass(&maintenance, scheduled_pass).await;
    }
}

/// Runs one pass of log maintenance on a blocking thread, and logs if it is interrupted.
async fn run_pass(
    maintenance: &Arc<LogMaintenance>,
    work: impl FnOnce(&LogMaintenance) + Send + 'static,
) {
    let maintenance = maintenance.clone();
    if let Err(error) = env::blocking(move || work(&maintenance)).await {
        tracing::error!(%error, "retention and checkpoints were interrupted");
    }
}

/// Applies retention and takes checkpoints.
#[derive(Debug)]
pub struct LogMaintenance {
    /// The node.
    pub node: Arc<Node>,
    /// Its partitions.
    pub replicas: Arc<Replicas>,
    /// What runs on top of them.
    pub observer: Arc<dyn Observer>,
}

impl LogMaintenance {
    /// The intervals between two checkpoints and between two checks of retention, in this order.
    fn intervals(&self) -> (Duration, Duration) {
        let config = self.node.config();
        let to_duration = |millis: u64| Duration::from_millis(millis.max(1));
        (
            to_duration(config.log_flush_offset_checkpoint_interval_ms),
            to_duration(config.log_retention_check_interval_ms),
        )
    }

    /// Applies retention to all topics. A topic whose settings have changed has all its logs
    /// considered.
    fn apply_retention_to_all(&self, closed_logs: ClosedLogs) {
        for topic in self.replicas.topics.topics() {
            let has_changed = topic.take_needs_maintenance();
            self.apply_retention_to_topic(
                &topic,
                if has_changed {
                    ClosedLogs::OpenAll
                } else {
                    closed_logs
                },
            );
        }
    }

    /// Applies retention to the topics whose settings have changed, and opens their logs for the
    /// cleaner.
    fn apply_retention_to_changed(&self) {
        let mut has_changed_topic = false;
        for topic in self.replicas.topics.topics() {
            if topic.take_needs_maintenance() {
                self.apply_retention_to_topic(&topic, ClosedLogs::OpenAll);
                has_changed_topic = true;
            }
        }
        if has_changed_topic {
            // The cleaner compacts only durable records, and the checkpoint makes them durable.
            self.checkpoint_all(IdleLogs::KeepOpen);
        }
    }

    /// Applies retention to each local partition of a topic, and logs failures. `closed_logs` says
    /// which closed logs are also opened for the cleaner or the key indexer.
    fn apply_retention_to_topic(&self, topic: &Topic, closed_logs: ClosedLogs) {
        let now_ms = self.node.env.clock.wall_ms();
        for partition in topic.local_partitions() {
            match self.apply_retention_to_partition(&partition, now_ms, closed_logs) {
                // The topic has been deleted or the log closed in the meantime. A fenced log has
                // reported its failure.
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

    /// Writes a checkpoint in every working log directory, after closing its idle logs if
    /// `idle_logs` says so. A requested pass must not close them, because it may have opened logs
    /// for the cleaner.
    fn checkpoint_all(&self, idle_logs: IdleLogs) {
        // Nothing more is written to a fenced directory, and the log already says why.
        for dir in self
            .replicas
            .log_dirs
            .dirs()
            .filter(|dir| dir.fatal_error().is_none())
        {
            if idle_logs == IdleLogs::Close {
                dir.close_idle_logs();
            }
            if let Err(error) = dir.checkpoint() {
                tracing::error!(
                    dir = %dir.path().display(), %error,
                    "cannot write a checkpoint: the next start has more to check"
                );
            }
        }
    }

    /// Applies retention to one partition, and expires its idle producers. A closed log is opened
    /// only if it may have expired segments, or if the cleaner or the key indexer may have work in
    /// it and `closed_logs` allows that.
    fn apply_retention_to_partition(
        &self,
        partition: &Arc<Partition>,
        now_ms: i64,
        closed_logs: ClosedLogs,
    ) -> Result<(), log::LogError> {
        let log = match partition.log_if_open() {
            Some(log) => log,
            None => {
                let id = partition.id();
                let closed_state = partition
                    .storage()
                    .dir
                    .closed_log_state(id.topic_id.0, id.index);
                let config = partition.config();
                let opens_all = closed_logs == ClosedLogs::OpenAll;
                let needs_opening = |log: log::ClosedLogState| {
                    let may_reopen = || opens_all || self.is_due_for_cleaner(partition, now_ms);
                    log.may_exceed_retention(&config, now_ms)
                        || (log.size_bytes > 0 && config.cleanup.compact && may_reopen())
                        || ((opens_all || config.key_index.is_some())
                            && may_reopen()
                            && indexer::needs_key_indexing(partition))
                };
                if !closed_state.is_some_and(needs_opening) {
                    return Ok(());
                }
                partition.log()?
            }
        };

        log.expire_producers();

        let limit = || {
            // Queues and delayed records may still need the log from this offset on.
            let needed_from = self.observer.retention_limit(partition, &log)?;
            // A tiered partition deletes only local copies of uploaded records, which consumers get
            // from the bucket. So nothing is needed locally.
            Ok(if partition.remote_log().is_some() {
                partition.high_watermark()
            } else {
                needed_from
            })
        };
        self.replicas.apply_retention(partition, &log, limit)
    }

    /// Whether it is time to open a closed compacted log for the cleaner. The cleaner considered
    /// the log before it was closed. Unless its settings change, only the passing of time can make
    /// another compaction due, so it is enough to open the log now and then. Each partition has its
    /// own jitter, so that they are not all opened at once.
    fn is_due_for_cleaner(&self, partition: &Partition, now_ms: i64) -> bool {
        let config = partition.config();
        let interval_ms = self.node.config().log_retention_check_interval_ms;
        let id = partition.id();
        let (_, jitter) = id.topic_id.0.as_u64_pair();
        let jitter =
            jitter.wrapping_add(u64::from(id.index.unsigned_abs()).wrapping_mul(JITTER_MULTIPLIER));
        has_period_ended(
            now_ms,
            interval_ms,
            reopen_period_for_cleaner_ms(&config, interval_ms),
            jitter,
        )
    }
}

impl Replicas {
    /// Deletes the expired segments of a partition, up to the offset that `limit` returns. Only a
    /// leader that may apply retention now calls `limit`. Any other replica only deletes the
    /// segments below its log start. A tiered partition loses only uploaded segments.
    pub fn apply_retention(
        &self,
        partition: &Arc<Partition>,
        log: &log::Log,
        limit: impl FnOnce() -> Result<records::Offset, log::LogError>,
    ) -> Result<(), log::LogError> {
        let deletable_end = self.deletable_end(partition, log.log_start());
        let may_delete = match deletable_end {
            Some(_) => self.node.may_delete_segments(partition),
            None => self.node.may_apply_retention(partition),
        };
        let limit = if may_delete {
            limit()?
        } else {
            log.log_start()
        };
        log.apply_tiered_retention(limit, deletable_end)?;
        partition.announce_log_start();
        Ok(())
    }
}

/// How often a closed compacted log is opened for the log cleaner, in milliseconds. The period is
/// the shortest time after which its settings can make a compaction due, but at least the retention
/// check interval.
fn reopen_period_for_cleaner_ms(config: &log::LogConfig, interval_ms: u64) -> u64 {
    let min_lag_ms = Some(config.min_compaction_lag_ms).filter(|min_lag_ms| *min_lag_ms > 0);
    let roll_ms = config.segment_ms.min(config.max_compaction_lag_ms);
    roll_ms
        .min(min_lag_ms.unwrap_or(u64::MAX))
        .min(REOPEN_PERIOD_MAX_MS)
        .max(interval_ms.max(1))
}

/// Whether a period has ended during the last `interval_ms`. The periods last `period_ms`, and
/// their boundaries are shifted by `jitter`.
fn has_period_ended(now_ms: i64, interval_ms: u64, period_ms: u64, jitter: u64) -> bool {
    let now = u64::try_from(now_ms).unwrap_or(0) + jitter % period_ms;
    now / period_ms != now.saturating_sub(interval_ms) / period_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;

    fn turns(period_ms: u64, spread: u64) -> usize {
        let rounds = (0..288).map(|round| 1_767_225_600_000 + round * 5 * 60_000);
        rounds
            .filter(|now| has_period_ended(*now, 5 * MINUTE, period_ms, spread))
            .count()
    }

    #[test]
    fn each_partition_gets_one_turn_per_period() {
        for spread in [0, 1, 17 * MINUTE, u64::MAX] {
            assert_eq!(turns(REOPEN_PERIOD_MAX_MS, spread), 4, "a day, {spread}");
            assert_eq!(turns(5 * MINUTE, spread), 288, "each round, {spread}");
        }
        let at = |spread| {
            has_period_ended(
                1_767_225_600_000,
                5 * MINUTE,
                REOPEN_PERIOD_MAX_MS,
                JITTER_MULTIPLIER.wrapping_mul(spread),
            )
        };
        let together = (0..7200).filter(|spread| at(*spread)).count();
        assert!(
            (50..150).contains(&together),
            "{together} of 7,200 in one round"
        );
    }

    #[test]
    fn short_segment_and_lag_settings_shorten_the_period() {
        let config = |segment_ms, min_compaction_lag_ms| log::LogConfig {
            segment_ms,
            min_compaction_lag_ms,
            ..log::LogConfig::default()
        };
        assert_eq!(
            reopen_period_for_cleaner_ms(&log::LogConfig::default(), 5 * MINUTE),
            REOPEN_PERIOD_MAX_MS
        );
        assert_eq!(
            reopen_period_for_cleaner_ms(&config(60 * MINUTE, 0), 5 * MINUTE),
            60 * MINUTE
        );
        assert_eq!(
            reopen_period_for_cleaner_ms(&config(60 * MINUTE, 10 * MINUTE), 5 * MINUTE),
            10 * MINUTE
        );
        assert_eq!(
            reopen_period_for_cleaner_ms(&config(1, 0), 5 * MINUTE),
            5 * MINUTE
        );
    }
}
