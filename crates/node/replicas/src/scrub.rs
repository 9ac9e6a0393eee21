//! Looks for damaged records, with one thread for each log directory: at once where a read met damage, and
//! in a slow pass over all logs.
//!
//! The threads yield to all other work ([`crate::pace`]), and the slow pass reads at most
//! `log.scrub.bytes.per.second`. A closed log is opened for the check and closed again.

use std::sync::{Arc, Weak};
use std::time::Duration;

use env::Env;
use env::thread::Thread;
use log::{LogDir, LogError, Pace, ScrubError, ScrubReport, Scrubber};
use parking_lot::Mutex;
use replication::{Partition, Storage};

use crate::pace::{Stop, Throttle};
use crate::replicas::Replicas;

/// How often to look for damage that reads have met.
const LOOKS_EVERY: Duration = Duration::from_secs(1);
/// How long after the start a pass may begin or continue. Clients reconnect first.
const BEGINS_AFTER: Duration = Duration::from_secs(60);
/// How many partitions are selected at a time.
const CHOSEN: usize = 1000;

/// State shared by the threads and the broker.
#[derive(Debug)]
pub struct Scrub {
    /// One for each log directory, in the same order, so that no disk waits for another.
    directories: Vec<Arc<Shared>>,
    threads: Mutex<Vec<Thread>>,
}

#[derive(Debug)]
struct Shared {
    scrubber: Scrubber,
    stop: Stop,
    started: Duration,
}

impl Scrub {
    /// No thread runs until [`start`].
    pub fn new<'a>(env: &Env, dirs: impl Iterator<Item = &'a Arc<LogDir>>) -> Scrub {
        let started = env.clock.monotonic();
        let of_dir = |dir: &'a Arc<LogDir>| {
            Arc::new(Shared { scrubber: Scrubber::open(env, dir), stop: Stop::default(), started })
        };
        Scrub { directories: dirs.map(of_dir).collect(), threads: Mutex::default() }
    }

    /// Ends the threads.
    pub fn stop<'a>(&self, dirs: impl Iterator<Item = &'a Arc<LogDir>>) {
        for shared in &self.directories {
            shared.stop.stop();
        }
        let threads = std::mem::take(&mut *self.threads.lock());
        if threads.is_empty() {
            return;
        }

        for thread in threads {
            thread.join();
        }

        for (shared, _) in
            self.directories.iter().zip(dirs).filter(|(_, dir)| dir.fenced().is_none())
        {
            shared.scrubber.keep();
        }
    }
}

/// Starts the threads.
pub fn start(scrub: &Scrub, replicas: &Arc<Replicas>) {
    let supervisor = &replicas.node.env.supervisor;
    let start = |(n, shared): (usize, &Arc<Shared>)| {
        let shared = shared.clone();
        let weak = Arc::downgrade(replicas);
        match supervisor.spawn_thread(format!("scrub-{n}"), move || run(&shared, &weak, n)) {
            Ok(thread) => Some(thread),
            Err(error) => {
                tracing::error!(%error, "records are not checked for damage; restart the broker");
                None
            }
        }
    };
    *scrub.threads.lock() = scrub.directories.iter().enumerate().filter_map(start).collect();
}

/// The loop of the thread for the log directory with this index.
fn run(shared: &Shared, replicas: &Weak<Replicas>, directory: usize) {
    env::thread::yield_to_others();
    let mut wait = Duration::ZERO;
    while shared.stop.wait(wait) {
        let Some(replicas) = replicas.upgrade() else { return };
        let Some(storage) = replicas.log_dirs.online().get(directory) else { return };
        wait = step(shared, &replicas, storage);
    }
}

/// Examines suspect segments, and checks the next partitions of the slow pass if one is due. Returns how long to wait.
fn step(shared: &Shared, replicas: &Replicas, storage: &Arc<Storage>) -> Duration {
    let config = replicas.node.config();
    let dir = &storage.dir;
    let pace =
        Throttle::new(&shared.stop, &replicas.node.env, dir, config.log_scrub_bytes_per_second);
    examine_suspects(shared, replicas, dir);

    let Some(interval) = config.log_scrub_interval_ms.map(Duration::from_millis) else {
        return LOOKS_EVERY;
    };
    if dir.fenced().is_some() {
        return LOOKS_EVERY;
    }

    let up = replicas.node.env.clock.monotonic().saturating_sub(shared.started);
    if up < BEGINS_AFTER.min(interval) || !shared.scrubber.wait(interval).is_zero() {
        return LOOKS_EVERY;
    }

    let topics = replicas.topics.topics();
    let all = topics.iter().flat_map(|topic| topic.partitions());
    let here = all.filter(|partition| Arc::ptr_eq(partition.storage(), storage));
    let key = |partition: &Arc<Partition>| (partition.id().topic_id.0, partition.id().index);
    let chosen = shared.scrubber.upcoming(here, key, CHOSEN);
    if chosen.is_empty() {
        shared.scrubber.end();
        return LOOKS_EVERY;
    }

    for partition in chosen {
        let id = partition.id();
        match scrub(replicas, dir, &partition, &pace) {
            Ok(done) => shared.scrubber.passed(id.topic_id.0, id.index, done),
            Err(ScrubError::Stopped) => break,
            Err(ScrubError::Storage(error)) => {
                // `Closed` means that the topic was deleted, or that the failure was already reported.
                if !matches!(error, LogError::Closed) {
                    tracing::warn!(
                        topic = %id.topic, partition = id.index, %error, "not checked for damage"
                    );
                }
                shared.scrubber.passed(id.topic_id.0, id.index, ScrubReport::default());
            }
        }
        examine_suspects(shared, replicas, dir);
    }
    Duration::ZERO
}

/// Examines the segments in which reads met damage, and has it repaired. Readers wait for that, so
/// the rate of the slow pass does not apply.
fn examine_suspects(shared: &Shared, replicas: &Replicas, dir: &LogDir) {
    if dir.examine_suspects(&Throttle::new(&shared.stop, &replicas.node.env, dir, f64::MAX)) > 0 {
        for partition in replicas.topics.topics().iter().flat_map(|topic| topic.partitions()) {
            if let Some(log) = partition.open_log() {
                report(replicas, &partition, &log);
            }
        }
    }
}

fn report(replicas: &Replicas, partition: &Arc<Partition>, log: &log::Log) {
    replicas.note_damage(partition, log);
    if !log.damages().is_empty() {
        partition.report_damage();
    }
}

/// Checks all records of a partition. Closes the log again if it was closed before.
fn scrub(
    replicas: &Replicas,
    dir: &LogDir,
    partition: &Arc<Partition>,
    pace: &dyn Pace,
) -> Result<ScrubReport, ScrubError> {
    let scrub = |log: &log::Log| log.scrub(pace).inspect(|_| report(replicas, partition, log));
    if let Some(log) = partition.open_log() {
        return scrub(&log);
    }

    let id = partition.id();
    let resting = dir.resting(id.topic_id.0, id.index);
    if resting.is_some_and(|resting| resting.bytes == 0)
        || dir.is_unused(&id.topic, id.topic_id.0, id.index)
    {
        return Ok(ScrubReport::default());
    }

    let log = partition.log()?;
    let end = log.log_end();
    let done = scrub(&log);
    if log.log_end() == end {
        dir.rest_again(&log);
    }
    done
}
