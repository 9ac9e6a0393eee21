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

use super::drive::{await_in_sync, create};
use super::figures::Figures;
use super::{Session, milliseconds};
use crate::client::{Client, Frame};
use crate::machine::{now, pause};
use crate::peers::{Kind, Peer, cluster};
use crate::results::spread;
use crate::scenarios::TOPIC;
use crate::storage::Storage;
use crate::usage::CpuClock;

/// The most partitions that are written to. More would occupy the cores that the nodes need.
const PROBES_MAX: u32 = 30;

/// The time between an acknowledgement and the next write to the same partition.
const PACE: Duration = Duration::from_millis(20);

/// The time between a failed write and the next attempt at another node.
const RETRY: Duration = Duration::from_millis(5);

/// The number of acknowledgements after which a partition counts as available. The leader may still
/// acknowledge one write right after the kill.
const ACKS: usize = 10;

/// How long a partition may take no writes before the run fails.
const PAUSE_MAX: Duration = Duration::from_secs(120);

/// How long the cluster is left alone before it is measured: after the creation of its topic, and
/// after each return of a node, which takes back its share of the leaders.
const SETTLE: Duration = Duration::from_secs(5);

impl Session {
    /// Measures the CPU time of each idle node, then the pause after each kill.
    #[expect(clippy::cast_precision_loss, reason = "the number of kills is small")]
    pub(super) fn failover(
        &self,
        kind: Kind,
        storage: &Storage,
        partitions: u32,
        kills: usize,
        rest_seconds: f64,
    ) -> Result<Figures> {
        let dir = storage.path().join("broker");
        let count = self.options.nodes;
        let mut nodes = cluster::start(&self.programs, kind, &dir, count)?;
        let began = now();
        create(&nodes, partitions, kind == Kind::Walser)?;

        let mut figures = BTreeMap::from([
            ("create_ms".to_owned(), milliseconds(began.elapsed())),
            ("kills".to_owned(), kills as f64),
        ]);
        pause(SETTLE);
        if rest_seconds > 0.0 {
            figures.extend(rest(&nodes, rest_seconds)?);
        }

        let probes = Probes::start(&nodes, partitions)?;
        let mut pauses = Vec::new();
        for kill in 0..kills {
            pause(SETTLE);
            let number = kill % count;
            let killed_at = now();
            nodes.remove(number).kill();

            let longest = milliseconds(probes.pause_since(killed_at)?);
            eprintln!(
                "    {kind}: no writes for {longest:.0} ms after a kill of node {}",
                number + 1
            );
            figures.insert(format!("kill_{}_pause_ms", kill + 1), longest);
            pauses.push(longest);

            let mut node = cluster::spawn(&self.programs, kind, &dir, number, count)?;
            node.ready()?;
            nodes.insert(number, node);
            await_in_sync(&nodes, partitions)?;
        }

        if let Some(spread) = spread(pauses) {
            figures.insert("pause_ms".to_owned(), spread.median);
            figures.insert("pause_ms_max".to_owned(), spread.max);
        }

        cluster::stop(nodes)?;
        Ok(figures)
    }
}

/// The CPU time of each node while no client is connected, as a share of a core.
fn rest(nodes: &[Peer], seconds: f64) -> Result<Figures> {
    let read = || nodes.iter().map(|node| CpuClock::read(node.pid())).collect::<Result<Vec<_>>>();
    let before = read()?;
    let began = now();
    pause(Duration::from_secs_f64(seconds));

    let after = read()?;
    let seconds = began.elapsed().as_secs_f64();
    let mut figures = Figures::new();
    let mut most = 0.0_f64;
    for (number, (after, before)) in (1..).zip(after.iter().zip(&before)) {
        let share = after.since(before).seconds / seconds;
        figures.insert(format!("node_{number}_rest_core_share"), share);
        most = most.max(share);
    }

    figures.insert("rest_core_share_max".to_owned(), most);
    Ok(figures)
}

/// Writers with acks=all, each for one partition and with one request at a time.
struct Probes {
    /// The times of all acknowledgements of each partition.
    acks: Vec<Arc<Mutex<Vec<Instant>>>>,
    stop: Arc<AtomicBool>,
}

impl Probes {
    /// Starts writing to partitions that are spread evenly over the topic.
    fn start(nodes: &[Peer], partitions: u32) -> Result<Probes> {
        let addresses: Vec<SocketAddr> = nodes.iter().map(|node| node.address).collect();
        let mut probes = Probes { acks: Vec::new(), stop: Arc::default() };
        let count = partitions.min(PROBES_MAX);
        for probe in 0..count {
            let frame = Frame::replicated(TOPIC, i32::try_from(probe * partitions / count)?)?;
            let addresses = addresses.clone();
            let acks = Arc::default();
            let stop = Arc::clone(&probes.stop);
            probes.acks.push(Arc::clone(&acks));
            // A thread may wait for a broker that is gone, so nobody waits for the thread.
            std::thread::spawn(move || write(&addresses, &frame, &acks, &stop));
        }
        Ok(probes)
    }

    /// Waits until all partitions take writes again, and returns the longest pause.
    fn pause_since(&self, killed_at: Instant) -> Result<Duration> {
        loop {
            pause(PACE);
            let pauses: Option<Vec<Duration>> = self
                .acks
                .iter()
                .map(|acks| {
                    longest(killed_at, &acks.lock().unwrap_or_else(PoisonError::into_inner))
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

impl Drop for Probes {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// The longest time between two acknowledgements after the kill; `None` until there are enough.
fn longest(killed_at: Instant, acks: &[Instant]) -> Option<Duration> {
    let later = acks.get(acks.partition_point(|at| *at <= killed_at)..)?;
    let befores = std::iter::once(&killed_at).chain(later);
    let gaps = later.iter().zip(befores).map(|(at, before)| at.duration_since(*before));
    gaps.max().filter(|_| later.len() >= ACKS)
}

/// Writes to one partition until told to stop. After an error, the next node may be its leader.
fn write(addresses: &[SocketAddr], frame: &Frame, acks: &Mutex<Vec<Instant>>, stop: &AtomicBool) {
    for address in addresses.iter().cycle() {
        if let Ok(mut client) = Client::connect(*address) {
            while !stop.load(Ordering::Relaxed) && client.send(frame).is_ok() {
                acks.lock().unwrap_or_else(PoisonError::into_inner).push(now());
                pause(PACE);
            }
        }
        if stop.load(Ordering::Relaxed) {
            return;
        }
        pause(RETRY);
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
        assert_eq!(longest(at(100), &acks), None, "two acknowledgements are not enough");

        acks.extend((1..=8).map(|number| at(900 + number * 20)));
        assert_eq!(longest(at(100), &acks), Some(Duration::from_millis(790)));
        // A pause before the kill does not count.
        assert_eq!(longest(at(895), &acks), None);

        acks.push(at(1080));
        assert_eq!(longest(at(895), &acks), Some(Duration::from_millis(20)));
    }
}
