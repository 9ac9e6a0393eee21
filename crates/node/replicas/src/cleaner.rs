//! The threads that compact logs: when they run, how fast, and which logs they consider.
//!
//! The threads run at the lowest priority and stay below `log.cleaner.io.max.bytes.per.second`
//! ([`crate::pace`]), so that they do not delay requests.
//!
//! They stop promptly: a run ends after its current step, and keeps what it has replaced so far.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use log::{Candidate, CleanerOutcome, CompactionConfig};
use replication::Storage;

use crate::cleaner_state::Shared;
use crate::pace::Throttle;
use crate::replicas::Replicas;
use config::BrokerConfig;

/// Starts the threads.
pub fn start(replicas: &Arc<Replicas>) {
    let cleaners = &replicas.cleaners;
    let config = replicas.node.config();
    if !config.log_cleaner_enable {
        return;
    }

    let supervisor = &replicas.node.env.supervisor;
    let start = |n: usize| {
        let shared = cleaners.shared.clone();
        let replicas = Arc::downgrade(replicas);
        match supervisor.spawn_thread(format!("cleaner-{n}"), move || run(&shared, &replicas)) {
            Ok(thread) => Some(thread),
            Err(error) => {
                tracing::error!(%error, "cannot start a cleaner thread; restart the broker");
                None
            }
        }
    };
    *cleaners.threads.lock() = (0..config.log_cleaner_threads).filter_map(start).collect();
}

/// Compacts one log after the other, and waits when none is due.
fn run(shared: &Shared, replicas: &Weak<Replicas>) {
    env::thread::yield_to_others();
    while let Some(replicas) = replicas.upgrade() {
        let config = replicas.node.config();
        let threads = u32::try_from(config.log_cleaner_threads.max(1)).unwrap_or(u32::MAX);
        let rate = config.log_cleaner_io_max_bytes_per_second / f64::from(threads);
        let mut round = CleanerOutcome::Nothing;

        // Log directories take turns, so that a busy disk does not hold up the others.
        for _ in &shared.cleaners {
            let turn = shared.turn.fetch_add(1, Ordering::Relaxed) % shared.cleaners.len();
            let next = shared.cleaners.get(turn).zip(replicas.log_dirs.online().get(turn));
            let Some((cleaner, storage)) = next else { break };
            let pace = Throttle::new(&shared.stop, &replicas.node.env, &storage.dir, rate);
            round = cleaner.round(replicas.candidates(storage), &compaction(&config), &pace);
            if !matches!(round, CleanerOutcome::Nothing) {
                break;
            }
        }

        drop(replicas);
        let wait = match round {
            CleanerOutcome::Done(log, done) => {
                tracing::info!(
                    topic = %log.topic, partition = log.partition, from = %done.from, end = %done.end,
                    keys = done.keys, bytes_before = done.bytes_before, bytes_after = done.bytes_after,
                    segments_before = done.segments_before, segments_after = done.segments_after,
                    "compacted"
                );
                Duration::ZERO
            }
            CleanerOutcome::Nothing => Duration::from_millis(config.log_cleaner_backoff_ms.max(1)),
            CleanerOutcome::Failed(log, error) => {
                tracing::info!(
                    topic = %log.topic, partition = log.partition, %error, "cannot compact the log"
                );
                Duration::from_millis(config.log_cleaner_backoff_ms.max(1))
            }
        };
        if !shared.stop.wait(wait) {
            return;
        }
    }
}

fn compaction(config: &BrokerConfig) -> CompactionConfig {
    CompactionConfig {
        map_bytes_max: config.log_cleaner_dedupe_buffer_size / config.log_cleaner_threads.max(1),
        load_factor: config.log_cleaner_io_buffer_load_factor,
    }
}

impl Replicas {
    /// The open logs of compacted topics in one log directory. Upkeep opens the closed ones from
    /// time to time.
    fn candidates(&self, storage: &Arc<Storage>) -> Vec<Candidate> {
        if self.holds_trims() {
            return Vec::new();
        }

        // While retention is on hold, only internal topics are compacted: a restored consumer may not have reached an expired tombstone
        // yet.
        let topics = self.topics.topics();
        let is_held = self.node.config().remote.holds_retention;
        let compacted =
            topics.iter().filter(|it| it.config().log.cleanup.compact && (it.internal || !is_held));
        let of_topic = |topic: &Arc<crate::topic_table::Topic>| {
            let name = topic.name.clone();
            let is_internal = topic.internal;
            topic.partitions().into_iter().filter_map(move |partition| {
                if !Arc::ptr_eq(partition.storage(), storage) {
                    return None;
                }
                Some(Candidate {
                    topic: name.clone(),
                    partition: partition.id().index,
                    log: partition.open_log()?,
                    limit: partition.high_watermark(),
                    is_sealed_early: is_internal,
                })
            })
        };
        compacted.flat_map(of_topic).collect()
    }
}
