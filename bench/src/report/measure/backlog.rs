//! Consumers of the tail, alone and next to a consumer that reads more data than fits into memory.
//!
//! A backlog is written. Then the runner allocates so much memory that the page cache cannot hold
//! the backlog. The scan therefore reads from the disk and evicts whatever the kernel considers
//! least useful. The share read from the disk is part of the results. No cache is dropped
//! explicitly and no process is confined, so this is how a machine with that much memory would
//! behave.
//!
//! The client of the scan shares a core with the clients of the tail and has lower priority, so any
//! effect on the tail's clients comes from the broker and the disk. Alone, the scan reads at full
//! speed; next to the tail, at a fixed rate.

use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use walser_bench::{Mark, Mode, Workload};

use super::beside::{LatencySamples, alternate};
use super::drive::{acknowledged, create, delete, refused, settings};
use super::figures::Figures;
use super::{COMPILE_SECONDS, Session};
use crate::client::{Client, Frame, LONG_AGO};
use crate::machine::{self, pause};
use crate::peers::{Kind, Peer};
use crate::storage::Storage;
use crate::usage;

/// The number of single-partition topics that are scanned in turn. By the time a topic is scanned
/// again, the others have evicted it from memory.
const BACKLOGS: usize = 4;

/// Each request reads one megabyte, like a consumer that is far behind.
const SCAN_BYTES: u32 = 1 << 20;

/// The rate of the scan next to the tail, in requests per second. At full speed, the machine and
/// its disk would exceed what the host provides, and everything on it would stall for milliseconds
/// every tenth of a second.
const SCAN_RATE: f64 = 300.0;

/// How long the scan runs before the clients of the tail start.
const SCAN_LEAD: Duration = Duration::from_millis(500);

/// Additional time for the scan in seconds, so that it covers the start and end of the tail's run.
const SCAN_MARGIN_SECONDS: f64 = 2.0;

/// The amount a scan has read, its duration, and the part that came from the disk.
#[derive(Default)]
struct Scan {
    bytes: u64,
    seconds: f64,
    disk_bytes: u64,
}

impl Scan {
    fn add(&mut self, other: &Scan) {
        self.bytes += other.bytes;
        self.seconds += other.seconds;
        self.disk_bytes += other.disk_bytes;
    }

    fn put(&self, figures: &mut Figures, prefix: &str) {
        let bytes = float(self.bytes);
        let disk_bytes = float(self.disk_bytes);
        figures.insert(format!("{prefix}scan_mb_per_second"), bytes / self.seconds / 1e6);
        figures.insert(format!("{prefix}scan_disk_share"), disk_bytes / bytes.max(1.0));
    }
}

impl Session {
    /// Measures the scan alone, then the tail alone and next to the scan. Walser is also measured
    /// with every batch synced, which is its default.
    pub(super) fn backlog(
        &self,
        kind: Kind,
        storage: &Storage,
        bytes: u64,
        cache_bytes: u64,
        load: &Workload,
    ) -> Result<Figures> {
        let peer = Peer::start(&self.programs, kind, &storage.path().join("broker"), &[])?;
        if kind == Kind::Kafka {
            self.compile(&peer, false, load, 3.0 * COMPILE_SECONDS)?;
        }
        fill(&peer, bytes)?;
        machine::sync_disk(storage.path())?;
        let held = ReservedMemory::take(machine::available_bytes()?.saturating_sub(cache_bytes))?;

        let mut figures = Figures::new();
        figures.insert("held_mb".to_owned(), float(held.bytes.len() as u64) / 1e6);
        peer.pin()?;
        let mut backlogs = (0..BACKLOGS).map(backlog).cycle();
        let mut next = || backlogs.next().context("there is always a next one");
        let alone = scan(&peer, &next()?, self.options.seconds, None).context("the scan alone")?;
        alone.put(&mut figures, "");
        let mut beside = Scan::default();
        let mut tail = |prefix, synced| {
            alternate(&mut figures, prefix, |alone, scanned| {
                beside.add(&self.round(&peer, load, synced, &next()?, alone, scanned)?);
                Ok(())
            })
        };
        tail("", false)?;
        if kind == Kind::Walser {
            tail("synced_", true)?;
        }
        beside.put(&mut figures, "beside_");
        peer.stop()?;
        drop(held);
        Ok(figures)
    }

    /// Measures the tail without and with the scan. Returns what the scan did.
    fn round(
        &self,
        peer: &Peer,
        load: &Workload,
        synced: bool,
        backlog: &str,
        alone: &mut LatencySamples,
        beside: &mut LatencySamples,
    ) -> Result<Scan> {
        let seconds = self.options.seconds;
        let load = Workload { seconds, warm_up_seconds: (seconds / 2.0).min(1.0), ..load.clone() };
        let tail = |latencies: &mut LatencySamples| {
            latencies.add(&load, peer, |outcome| outcome.end_to_end.as_ref())
        };
        create(peer, load.partitions, synced)?;
        peer.pin()?;
        tail(alone).context("the tail alone")?;
        delete(peer)?;
        create(peer, load.partitions, synced)?;

        let scan_seconds = load.warm_up_seconds + seconds + SCAN_MARGIN_SECONDS;
        std::thread::scope(|scope| {
            let scanning = scope.spawn(|| scan(peer, backlog, scan_seconds, Some(SCAN_RATE)));
            pause(SCAN_LEAD);
            let latencies = tail(beside).context("the tail next to the scan");
            let scan = scanning.join().map_err(|_| anyhow!("the scan panicked"))?;
            delete(peer)?;
            latencies?;
            scan.context("the scan")
        })
    }
}

/// The name of a backlog topic.
fn backlog(number: usize) -> String {
    format!("backlog-{number}")
}

/// Reads a backlog repeatedly, one request at a time.
fn scan(peer: &Peer, topic: &str, seconds: f64, rate_max: Option<f64>) -> Result<Scan> {
    machine::pin_this_thread(machine::GENERATOR_CORE)?;
    machine::give_way()?;
    let workload = Workload {
        mode: Mode::Fetch { window: 1, response_bytes: SCAN_BYTES, rate_max },
        topic: topic.to_owned(),
        partitions: 1,
        connections: 1,
        warm_up_seconds: 0.1,
        seconds,
        verify: false,
        gives_way: true,
        ..Workload::default()
    };

    let read: Mutex<Vec<Result<u64>>> = Mutex::default();
    let note = |_: Mark| {
        if let Ok(mut read) = read.lock() {
            read.push(usage::disk_reads(peer.pid()));
        }
    };
    let outcome =
        walser_bench::run_marked(&workload, peer.address, &mut { note }).map_err(refused)?;
    let mut read = read.into_inner().map_err(|_| anyhow!("a mark callback panicked"))?.into_iter();
    let from = read.next().context("the start mark is missing")??;
    let to = read.next().context("the end mark is missing")??;
    Ok(Scan { bytes: outcome.bytes, seconds: outcome.seconds, disk_bytes: to.saturating_sub(from) })
}

/// Writes the backlogs, one megabyte per request.
fn fill(peer: &Peer, bytes: u64) -> Result<()> {
    const RECORDS: usize = 1_000;
    const RECORD_BYTES: usize = 1_000;
    let mut client = Client::connect(peer.address)?;

    // The records have old timestamps. With retention enabled, a broker could delete them during
    // the run.
    let settings = [settings(peer.kind, false), &[("retention.ms", "-1")]].concat();
    let requests = bytes / (BACKLOGS * RECORDS * RECORD_BYTES) as u64;
    for topic in (0..BACKLOGS).map(backlog) {
        client.create_topic(&topic, 1, &settings)?;
        acknowledged(&mut client, &Frame::produce(&topic, 1, 1, 10)?)?;
        let frame = Frame::produce_to(&topic, 0..1, RECORDS, RECORD_BYTES, LONG_AGO)?;
        for _ in 0..requests.max(1) {
            client.send(&frame).context("while writing the backlog")?;
        }
    }
    Ok(())
}

/// Memory that is allocated and touched, so that nobody else can use it.
struct ReservedMemory {
    bytes: Vec<u8>,
}

impl ReservedMemory {
    /// Allocates the memory. If the machine runs out of memory, the kernel kills this process
    /// first.
    fn take(bytes: u64) -> Result<ReservedMemory> {
        if bytes > 0 {
            set_oom_score("1000").context("cannot set the OOM score of this process")?;
        }
        // Write a value other than zero. Zeroed memory could be a single shared page until it is
        // written to.
        Ok(ReservedMemory { bytes: vec![1; usize::try_from(bytes)?] })
    }
}

impl Drop for ReservedMemory {
    fn drop(&mut self) {
        self.bytes = Vec::new();
        // If this fails, the benchmark stays first in line to be killed, which does no harm.
        let _ = set_oom_score("0");
    }
}

/// Sets how readily the kernel kills this process when memory runs out.
#[expect(clippy::disallowed_methods, reason = "the benchmark's own place in the kernel's list")]
fn set_oom_score(score: &str) -> std::io::Result<()> {
    std::fs::write("/proc/self/oom_score_adj", score)
}

#[expect(clippy::cast_precision_loss, reason = "sizes are far below 2^53")]
fn float(bytes: u64) -> f64 {
    bytes as f64
}
