//! Looks for damaged records, with one thread for each log directory: at once where a read met
//! damage, and in a slow pass over all logs.
//!
//! The threads yield to all other work ([`crate::throttle`]), and the slow pass reads at most
//! `log.scrub.bytes.per.second`. A closed log is opened for the check and closed again.

use std::sync::{Arc, Weak};
use std::time::Duration;

use env::Env;
use env::thread::Thread;
use log::{IoThrottle, LogDir, LogError, ScrubError, ScrubReport, Scrubber};
use parking_lot::Mutex;
use replication::{Partition, Storage};

use crate::replicas::Replicas;
use crate::throttle::{StopSignal, Throttle, UNLIMITED_RATE};

/// How often to look for damage that reads have met.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long after the start a pass may begin or continue. Clients reconnect first.
const STARTUP_DELAY: Duration = Duration::from_secs(60);
/// How many partitions are selected at a time.
const PARTITIONS_PER_STEP: usize = 1000;

/// The threads that look for damaged records, with their state.
#[derive(Debug)]
pub struct ScrubThreads {
    /// One for each log directory, in the same order, so that no disk waits for another.
    directories: Vec<Arc<DirScrubState>>,
    threads: Mutex<Vec<Thread>>,
}

/// The state of the scrub of one log directory.
#[derive(Debug)]
struct DirScrubState {
    scrubber: Scrubber,
    stop: StopSignal,
    started_at: Duration,
}

impl ScrubThreads {
    /// Loads the progress of the scrub for each log directory. No thread runs until [`start`].
    pub fn new<'a>(env: &Env, dirs: impl Iterator<Item = &'a Arc<LogDir>>) -> ScrubThreads {
        let started_at = env.clock.monotonic();
        let state_for = |dir: &'a Arc<LogDir>| {
            Arc::new(DirScrubState {
                scrubber: Scrubber::open(env, dir),
                stop: StopSignal::default(),
                started_at,
            })
        };
        ScrubThreads {
            directories: dirs.map(state_for).collect(),
            threads: Mutex::default(),
        }
    }

    /// Stops the scrub threads and waits for them. Then saves their progress for the next process,
    /// in each of `dirs` that has not failed.
    pub fn stop<'a>(&self, dirs: impl Iterator<Item = &'a Arc<LogDir>>) {
        for state in &self.directories {
            state.stop.stop();
        }
        let threads = std::mem::take(&mut *self.threads.lock());
        if threads.is_empty() {
            return;
        }

        for thread in threads {
            thread.join();
        }

        for (state, _) in self
            .directories
            .iter()
            .zip(dirs)
            .filter(|(_, dir)| dir.fatal_error().is_none())
        {
            state.scrubber.save_progress();
        }
    }
}

/// Starts one thread for each log directory that looks for damaged records.
pub fn start(scrub: &ScrubThreads, replicas: &Arc<Replicas>) {
    let supervisor = &replicas.node.env.supervisor;
    let spawn_scrubber = |(index, state): (usize, &Arc<DirScrubState>)| {
        let state = state.clone();
        let weak_replicas = Arc::downgrade(replicas);
        match supervisor.spawn_thread(format!("scrub-{index}"), move || {
            run_scrub_thread(&state, &weak_replicas, index);
        }) {
            Ok(thread) => Some(thread),
            Err(error) => {
                tracing::error!(%error, "records are not checked for damage; restart the broker");
                None
            }
        }
    };
    *scrub.threads.lock() = scrub
        .directories
        .iter()
        .enumerate()
        .filter_map(spawn_scrubber)
        .collect();
}

/// The loop of the thread that looks for damaged records in the log directory with this index. Ends
/// when the node stops.
fn run_scrub_thread(state: &DirScrubState, replicas: &Weak<Replicas>, dir_index: usize) {
    env::thread::lower_priority();
    let mut pause = Duration::ZERO;
    while state.stop.sleep_unless_stopped(pause) {
        let Some(replicas) = replicas.upgrade() else {
            return;
        };
        let Some(storage) = replicas.log_dirs.online().get(dir_index) else {
            return;
        };
        pause = scrub_step(state, &replicas, storage);
    }
}

/// One step of the search for damaged records in a log directory. Examines the segments in which a
/// read has failed, and reads the batches that recovery has skipped. Then verifies the next
/// partitions of the periodic pass over all logs, if one is due. Returns how long to wait before
/// the next step.
fn scrub_step(state: &DirScrubState, replicas: &Replicas, storage: &Arc<Storage>) -> Duration {
    let config = replicas.node.config();
    let dir = &storage.dir;
    let throttle = Throttle::new(
        &state.stop,
        &replicas.node.env,
        dir,
        config.log_scrub_bytes_per_second,
    );
    examine_suspects(state, replicas, dir);
    dir.fill_index_gaps(&throttle);

    let Some(interval) = config.log_scrub_interval_ms.map(Duration::from_millis) else {
        return POLL_INTERVAL;
    };
    if dir.fatal_error().is_some() {
        return POLL_INTERVAL;
    }

    let uptime = replicas
        .node
        .env
        .clock
        .monotonic()
        .saturating_sub(state.started_at);
    if uptime < STARTUP_DELAY.min(interval) || !state.scrubber.time_until_due(interval).is_zero() {
        return POLL_INTERVAL;
    }

    let topics = replicas.topics.topics();
    let partitions = topics.iter().flat_map(|topic| topic.local_partitions());
    let partitions_in_dir =
        partitions.filter(|partition| Arc::ptr_eq(partition.storage(), storage));
    let key = |partition: &Arc<Partition>| (partition.id().topic_id.0, partition.id().index);
    let next_partitions = state
        .scrubber
        .next_logs(partitions_in_dir, key, PARTITIONS_PER_STEP);
    // The pass is complete.
    if next_partitions.is_empty() {
        state.scrubber.finish_pass();
        return POLL_INTERVAL;
    }

    for partition in next_partitions {
        let id = partition.id();
        match scrub_partition(replicas, dir, &partition, &throttle) {
            Ok(report) => state
                .scrubber
                .record_checked(id.topic_id.0, id.index, report),
            Err(ScrubError::Stopped) => break,
            Err(ScrubError::Storage(error)) => {
                // `Closed` means that the topic was deleted, or that the failure was already
                // reported.
                if !matches!(error, LogError::Closed) {
                    tracing::warn!(
                        topic = %id.topic, partition = id.index, %error, "not checked for damage"
                    );
                }
                state
                    .scrubber
                    .record_checked(id.topic_id.0, id.index, ScrubReport::default());
            }
        }
        examine_suspects(state, replicas, dir);
    }
    Duration::ZERO
}

/// Examines the segments in which reads met damage, and requests its repair. Consumers wait for
/// that, so the rate limit of the periodic scrub does not apply.
fn examine_suspects(state: &DirScrubState, replicas: &Replicas, dir: &LogDir) {
    if dir.scrub_suspect_segments(&Throttle::new(
        &state.stop,
        &replicas.node.env,
        dir,
        UNLIMITED_RATE,
    )) > 0
    {
        for partition in replicas
            .topics
            .topics()
            .iter()
            .flat_map(|topic| topic.local_partitions())
        {
            if let Some(log) = partition.log_if_open() {
                report_if_damaged(replicas, &partition, &log);
            }
        }
    }
}

fn report_if_damaged(replicas: &Replicas, partition: &Arc<Partition>, log: &log::Log) {
    replicas.record_damage_state(partition, log);
    if !log.damaged_ranges().is_empty() {
        partition.report_damage();
    }
}

/// Verifies all records of a partition, and reports any damage for repair. Closes the log again if
/// it was closed before, and nobody has written to it meanwhile.
fn scrub_partition(
    replicas: &Replicas,
    dir: &LogDir,
    partition: &Arc<Partition>,
    throttle: &dyn IoThrottle,
) -> Result<ScrubReport, ScrubError> {
    let scrub_log = |log: &log::Log| {
        log.scrub(throttle)
            .inspect(|_| report_if_damaged(replicas, partition, log))
    };
    if let Some(log) = partition.log_if_open() {
        return scrub_log(&log);
    }

    let id = partition.id();
    let closed_state = dir.closed_log_state(id.topic_id.0, id.index);
    // An empty log need not be opened.
    if closed_state.is_some_and(|closed_state| closed_state.size_bytes == 0)
        || dir.is_unused(&id.topic, id.topic_id.0, id.index)
    {
        return Ok(ScrubReport::default());
    }

    let log = partition.log()?;
    let end_before = log.log_end();
    let result = scrub_log(&log);
    if log.log_end() == end_before {
        dir.close_log(&log);
    }
    result
}
