//! Kills one node of a cluster after the other, and measures how long partitions take no writes.
//!
//! A pause is the longest time between two acknowledgements in one partition, counted from the
//! kill. The pause of a kill is that of the partition that waited longest. The process dies, not
//! the machine: its connections break at once.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::load::{await_in_sync, create_topic};
use super::metrics::Metrics;
use super::{BenchmarkSession, milliseconds};
use crate::brokers::{BrokerProcess, Program, cluster};
use crate::client::{Client, Frame};
use crate::machine::{now, sleep};
use crate::results::median_range;
use crate::scenarios::{Durability, TOPIC};
use crate::storage::Storage;
use crate::usage::CpuClock;

/// The most partitions that are written to. More would occupy the cores that the nodes need.
const PROBES_MAX: u32 = 30;

/// The time between an acknowledgement and the next write to the same partition.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// The time between a failed write and the next attempt at another node.
const RETRY_BACKOFF: Duration = Duration::from_millis(5);

/// The number of acknowledgements after which a partition counts as available. The leader may still
/// acknowledge one write right after the kill.
const RECOVERY_ACKS: usize = 10;

/// How long a partition may take no writes before the run fails.
const PAUSE_MAX: Duration = Duration::from_secs(120);

/// How long the cluster is left alone before it is measured: after the creation of its topic, and
/// after each return of a node, which takes back its share of the leaders.
const SETTLE_TIME: Duration = Duration::from_secs(5);

impl BenchmarkSession {
    /// Starts a cluster, and kills and restarts one node after the other. Measures for how long a
    /// partition accepts no writes after each kill. If `idle_seconds` is not zero, it first
    /// measures the CPU use of the idle nodes.
    #[expect(clippy::cast_precision_loss, reason = "the number of kills is small")]
    pub(super) fn measure_failover(
        &self,
        program: Program,
        storage: &Storage,
        partitions: u32,
        kills: usize,
        idle_seconds: f64,
    ) -> Result<Metrics> {
        let dir = storage.path().join("broker");
        let node_count = self.options.nodes;
        let mut nodes = cluster::start(&self.programs, program, &dir, node_count)?;
        let started_at = now();
        create_topic(&nodes, partitions, Durability::default_of(program))?;

        let mut metrics = BTreeMap::from([
            ("create_ms".to_owned(), milliseconds(started_at.elapsed())),
            ("kills".to_owned(), kills as f64),
        ]);
        sleep(SETTLE_TIME);
        if idle_seconds > 0.0 {
            metrics.extend(measure_idle_cpu(&nodes, idle_seconds)?);
        }

        let writers = ProbeWriters::start(&nodes, partitions)?;
        let mut pauses = Vec::new();
        for kill in 0..kills {
            sleep(SETTLE_TIME);
            let node_index = kill % node_count;
            let killed_at = now();
            nodes.remove(node_index).kill();

            let pause_ms = milliseconds(writers.pause_since(killed_at)?);
            eprintln!(
                "    {program}: no writes for {pause_ms:.0} ms after a kill of node {}",
                node_index + 1
            );
            metrics.insert(format!("kill_{}_pause_ms", kill + 1), pause_ms);
            pauses.push(pause_ms);

            let mut node = cluster::spawn(&self.programs, program, &dir, node_index, node_count)?;
            node.wait_until_listening()?;
            nodes.insert(node_index, node);
            await_in_sync(&nodes, partitions)?;
        }

        if let Some(spread) = median_range(pauses) {
            metrics.insert("pause_ms".to_owned(), spread.median);
            metrics.insert("pause_ms_max".to_owned(), spread.max);
        }

        cluster::stop(nodes)?;
        Ok(metrics)
    }
}

/// The CPU time of each node while no client is connected, as a share of a core.
fn measure_idle_cpu(nodes: &[BrokerProcess], seconds: f64) -> Result<Metrics> {
    let read = || {
        nodes
            .iter()
            .map(|node| CpuClock::read(node.pid()))
            .collect::<Result<Vec<_>>>()
    };
    let before = read()?;
    let started_at = now();
    sleep(Duration::from_secs_f64(seconds));

    let after = read()?;
    let seconds = started_at.elapsed().as_secs_f64();
    let mut metrics = Metrics::new();
    let mut share_max = 0.0_f64;
    for (node_id, (after, before)) in (1..).zip(after.iter().zip(&before)) {
        let share = after.since(before).seconds / seconds;
        metrics.insert(format!("node_{node_id}_rest_core_share"), share);
        share_max = share_max.max(share);
    }

    metrics.insert("rest_core_share_max".to_owned(), share_max);
    Ok(metrics)
}

/// Writers with acks=all, each for one partition and with one request at a time.
struct ProbeWriters {
    /// The times of all acknowledgements of each partition.
    acks: Vec<Arc<Mutex<Vec<Instant>>>>,
    stop: Arc<AtomicBool>,
}

impl ProbeWriters {
    /// Starts a thread that keeps writing to one partition, for some partitions that are spread
    /// evenly over the topic.
    fn start(nodes: &[BrokerProcess], partitions: u32) -> Result<ProbeWriters> {
        let addresses: Vec<SocketAddr> = nodes.iter().map(|node| node.address).collect();
        let mut probes = ProbeWriters {
            acks: Vec::new(),
            stop: Arc::default(),
        };
        let count = partitions.min(PROBES_MAX);
        for probe in 0..count {
            let frame = Frame::produce_acks_all(TOPIC, i32::try_from(probe * partitions / count)?)?;
            let addresses = addresses.clone();
            let acks = Arc::default();
            let stop = Arc::clone(&probes.stop);
            probes.acks.push(Arc::clone(&acks));
            // A thread may wait for a broker that is gone, so nobody waits for the thread.
            std::thread::spawn(move || write_until_stopped(&addresses, &frame, &acks, &stop));
        }
        Ok(probes)
    }

    /// Waits until all probed partitions acknowledge writes again after a kill, and returns the
    /// longest gap between two acknowledgements.
    fn pause_since(&self, killed_at: Instant) -> Result<Duration> {
        loop {
            sleep(WRITE_INTERVAL);
            let pauses: Option<Vec<Duration>> = self
                .acks
                .iter()
                .map(|acks| {
                    longest_gap(
                        killed_at,
                        &acks.lock().unwrap_or_else(PoisonError::into_inner),
                    )
                })
                .collect();
            if let Some(pauses) = pauses {
                return Ok(pauses.into_iter().max().unwrap_or_default());
            }
            if killed_at.elapsed() > PAUSE_MAX {
                bail!("a partition took no writes for {PAUSE_MAX:?} after a kill");
            }
        }
    }
}

impl Drop for ProbeWriters {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// The longest time between two acknowledgements after the kill; `None` until there are enough.
fn longest_gap(killed_at: Instant, acks: &[Instant]) -> Option<Duration> {
    let later = acks.get(acks.partition_point(|time| *time <= killed_at)..)?;
    let befores = std::iter::once(&killed_at).chain(later);
    let gaps = later
        .iter()
        .zip(befores)
        .map(|(time, before)| time.duration_since(*before));
    gaps.max().filter(|_| later.len() >= RECOVERY_ACKS)
}

/// Sends `frame` to one partition until `stop` is set, and records the time of each
/// acknowledgement. After an error, it tries the next node, which may be the new leader.
fn write_until_stopped(
    addresses: &[SocketAddr],
    frame: &Frame,
    acks: &Mutex<Vec<Instant>>,
    stop: &AtomicBool,
) {
    for address in addresses.iter().cycle() {
        if let Ok(mut client) = Client::connect(*address) {
            while !stop.load(Ordering::Relaxed) && client.send(frame).is_ok() {
                acks.lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .push(now());
                sleep(WRITE_INTERVAL);
            }
        }
        if stop.load(Ordering::Relaxed) {
            return;
        }
        sleep(RETRY_BACKOFF);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_is_the_longest_gap_after_the_kill() {
        let start = now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        // One more acknowledgement after the kill at 100 ms, then none until 900 ms.
        let mut acks: Vec<Instant> = [0, 90, 110, 900].map(at).to_vec();
        assert_eq!(
            longest_gap(at(100), &acks),
            None,
            "two acknowledgements are not enough"
        );

        acks.extend((1..=8).map(|number| at(900 + number * 20)));
        assert_eq!(
            longest_gap(at(100), &acks),
            Some(Duration::from_millis(790))
        );
        // A pause before the kill does not count.
        assert_eq!(longest_gap(at(895), &acks), None);

        acks.push(at(1080));
        assert_eq!(longest_gap(at(895), &acks), Some(Duration::from_millis(20)));
    }
}
