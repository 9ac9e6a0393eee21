//! The threads that compact logs: when they run, how fast, and which logs they consider.
//!
//! The threads run at the lowest priority and stay below `log.cleaner.io.max.bytes.per.second`
//! ([`crate::throttle`]), so that they do not delay requests.
//!
//! They stop promptly: a run ends after its current step, and keeps what it has replaced so far.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use log::{CleanerCandidate, CleanerOutcome, CompactionConfig};
use replication::Storage;

use crate::cleaner_state::CleanerState;
use crate::replicas::Replicas;
use crate::throttle::Throttle;
use config::BrokerConfig;

/// Starts the log cleaner's threads, unless `log.cleaner.enable` is off.
pub fn start(replicas: &Arc<Replicas>) {
    let cleaners = &replicas.cleaners;
    let config = replicas.node.config();
    if !config.log_cleaner_enable {
        return;
    }

    let supervisor = &replicas.node.env.supervisor;
    let spawn_cleaner = |index: usize| {
        let state = cleaners.state.clone();
        let replicas = Arc::downgrade(replicas);
        match supervisor.spawn_thread(format!("cleaner-{index}"), move || {
            run_cleaner_thread(&state, &replicas);
        }) {
            Ok(thread) => Some(thread),
            Err(error) => {
                tracing::error!(%error, "cannot start a cleaner thread; restart the broker");
                None
            }
        }
    };
    *cleaners.threads.lock() = (0..config.log_cleaner_threads)
        .filter_map(spawn_cleaner)
        .collect();
}

/// The loop of a log cleaner thread: compacts one log after the other, and backs off when none is
/// due. Ends when the node stops.
fn run_cleaner_thread(state: &CleanerState, replicas: &Weak<Replicas>) {
    env::thread::lower_priority();
    while let Some(replicas) = replicas.upgrade() {
        let config = replicas.node.config();
        let thread_count = u32::try_from(config.log_cleaner_threads.max(1)).unwrap_or(u32::MAX);
        let bytes_per_second = config.log_cleaner_io_max_bytes_per_second / f64::from(thread_count);
        let mut outcome = CleanerOutcome::NothingDue;

        // Log directories take turns, so that a busy disk does not hold up the others.
        for _ in &state.cleaners {
            let dir_index = state.next_dir.fetch_add(1, Ordering::Relaxed) % state.cleaners.len();
            let next = state
                .cleaners
                .get(dir_index)
                .zip(replicas.log_dirs.online().get(dir_index));
            let Some((cleaner, storage)) = next else {
                break;
            };
            let throttle = Throttle::new(
                &state.stop,
                &replicas.node.env,
                &storage.dir,
                bytes_per_second,
            );
            outcome = cleaner.compact_next(
                replicas.compaction_candidates(storage),
                &compaction_config(&config),
                &throttle,
            );
            if !matches!(outcome, CleanerOutcome::NothingDue) {
                break;
            }
        }

        // A sleeping thread must not keep the partitions alive.
        drop(replicas);
        let backoff = match outcome {
            CleanerOutcome::Done(log, stats) => {
                tracing::info!(
                    topic = %log.topic, partition = log.partition, from = %stats.start_offset, end = %stats.end_offset,
                    keys = stats.key_count, bytes_before = stats.bytes_before, bytes_after = stats.bytes_after,
                    segments_before = stats.segments_before, segments_after = stats.segments_after,
                    "compacted"
                );
                Duration::ZERO
            }
            CleanerOutcome::NothingDue => {
                Duration::from_millis(config.log_cleaner_backoff_ms.max(1))
            }
            CleanerOutcome::Failed(log, error) => {
                tracing::info!(
                    topic = %log.topic, partition = log.partition, %error, "cannot compact the log"
                );
                Duration::from_millis(config.log_cleaner_backoff_ms.max(1))
            }
        };
        if !state.stop.sleep_unless_stopped(backoff) {
            return;
        }
    }
}

fn compaction_config(config: &BrokerConfig) -> CompactionConfig {
    CompactionConfig {
        map_bytes_max: config.log_cleaner_dedupe_buffer_size / config.log_cleaner_threads.max(1),
        load_factor: config.log_cleaner_io_buffer_load_factor,
    }
}

impl Replicas {
    /// The open logs of compacted topics in one log directory, for the log cleaner to choose from.
    /// Closed logs are left out; periodic maintenance opens them from time to time.
    fn compaction_candidates(&self, storage: &Arc<Storage>) -> Vec<CleanerCandidate> {
        // A backup in progress still needs the records.
        if self.are_deletions_blocked() {
            return Vec::new();
        }

        // While `log.retention.hold` is set, only internal topics are compacted: a restored
        // consumer may not have reached an expired tombstone yet.
        let topics = self.topics.topics();
        let is_retention_on_hold = self.node.config().remote.holds_retention;
        let compacted_topics = topics.iter().filter(|topic| {
            topic.config().log.cleanup.compact && (topic.internal || !is_retention_on_hold)
        });
        let candidates_of_topic = |topic: &Arc<crate::topic_table::Topic>| {
            let name = topic.name.clone();
            let is_internal = topic.internal;
            topic
                .local_partitions()
                .into_iter()
                .filter_map(move |partition| {
                    if !Arc::ptr_eq(partition.storage(), storage) {
                        return None;
                    }
                    Some(CleanerCandidate {
                        topic: name.clone(),
                        partition: partition.id().index,
                        log: partition.log_if_open()?,
                        high_watermark: partition.high_watermark(),
                        // An internal topic does not wait for its active segment to fill.
                        rolls_early: is_internal,
                    })
                })
        };
        compacted_topics.flat_map(candidates_of_topic).collect()
    }
}
