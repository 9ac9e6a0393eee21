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
use walser_bench::{Boundary, Mode, Workload};

use super::interference::{LatencySamples, compare_interference};
use super::load::{create_topic, delete_topic, explain_error, send_until_acked, topic_settings};
use super::metrics::Metrics;
use super::{BenchmarkSession, JIT_WARM_UP_SECONDS};
use crate::brokers::{BrokerProcess, Program};
use crate::client::{Client, Frame, OLD_TIMESTAMP};
use crate::machine::{self, sleep};
use crate::scenarios::Durability;
use crate::storage::Storage;
use crate::usage;

/// The number of single-partition topics that are scanned in turn. By the time a topic is scanned
/// again, the others have evicted it from memory.
const BACKLOG_TOPICS: usize = 4;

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
struct ScanStats {
    bytes: u64,
    seconds: f64,
    disk_bytes: u64,
}

impl ScanStats {
    fn add(&mut self, other: &ScanStats) {
        self.bytes += other.bytes;
        self.seconds += other.seconds;
        self.disk_bytes += other.disk_bytes;
    }

    fn add_to_metrics(&self, metrics: &mut Metrics, prefix: &str) {
        let bytes = to_f64(self.bytes);
        let disk_bytes = to_f64(self.disk_bytes);
        metrics.insert(
            format!("{prefix}scan_mb_per_second"),
            bytes / self.seconds / 1e6,
        );
        metrics.insert(
            format!("{prefix}scan_disk_share"),
            disk_bytes / bytes.max(1.0),
        );
    }
}

impl BenchmarkSession {
    /// Measures how a consumer that scans an old backlog from the disk affects the latency of
    /// consumers at the log's end. Reserves memory so that only `cache_bytes` remain for the page
    /// cache. Walser is also measured with every batch synced, which is its default.
    pub(super) fn measure_backlog(
        &self,
        program: Program,
        storage: &Storage,
        bytes: u64,
        cache_bytes: u64,
        load: &Workload,
    ) -> Result<Metrics> {
        let broker =
            BrokerProcess::start(&self.programs, program, &storage.path().join("broker"), &[])?;
        if program == Program::Kafka {
            self.warm_up_jit(
                &broker,
                Durability::Relaxed,
                load,
                3.0 * JIT_WARM_UP_SECONDS,
            )?;
        }
        write_backlogs(&broker, bytes)?;
        machine::sync_disk(storage.path())?;
        let reserved =
            ReservedMemory::take(machine::available_bytes()?.saturating_sub(cache_bytes))?;

        let mut metrics = Metrics::new();
        metrics.insert(
            "held_mb".to_owned(),
            to_f64(reserved.bytes.len() as u64) / 1e6,
        );
        broker.pin()?;
        let mut backlogs = (0..BACKLOG_TOPICS).map(backlog_topic).cycle();
        let mut next_topic = || backlogs.next().context("there is always a next one");
        let alone = scan_backlog(&broker, &next_topic()?, self.options.seconds, None)
            .context("the scan alone")?;
        alone.add_to_metrics(&mut metrics, "");
        let mut concurrent_scans = ScanStats::default();
        let mut measure_tail = |prefix, durability| {
            compare_interference(&mut metrics, prefix, |alone, with_scan| {
                concurrent_scans.add(&self.measure_tail_latency(
                    &broker,
                    load,
                    durability,
                    &next_topic()?,
                    alone,
                    with_scan,
                )?);
                Ok(())
            })
        };
        measure_tail("", Durability::Relaxed)?;
        if program == Program::Walser {
            measure_tail("synced_", Durability::Synced)?;
        }
        concurrent_scans.add_to_metrics(&mut metrics, "beside_");
        broker.stop()?;
        drop(reserved);
        Ok(metrics)
    }

    /// Measures the end-to-end latency of consumers at the log's end twice: alone, and while
    /// another consumer scans the topic `backlog`. Returns what that scan has read.
    fn measure_tail_latency(
        &self,
        broker: &BrokerProcess,
        load: &Workload,
        durability: Durability,
        backlog: &str,
        alone: &mut LatencySamples,
        with_scan: &mut LatencySamples,
    ) -> Result<ScanStats> {
        let seconds = self.options.seconds;
        let load = Workload {
            seconds,
            warm_up_seconds: (seconds / 2.0).min(1.0),
            ..load.clone()
        };
        let run_load = |latencies: &mut LatencySamples| {
            latencies.add(&load, broker, |outcome| outcome.end_to_end.as_ref())
        };
        create_topic(broker, load.partitions, durability)?;
        broker.pin()?;
        run_load(alone).context("the tail alone")?;
        delete_topic(broker)?;
        create_topic(broker, load.partitions, durability)?;

        let scan_seconds = load.warm_up_seconds + seconds + SCAN_MARGIN_SECONDS;
        std::thread::scope(|scope| {
            let scanning =
                scope.spawn(|| scan_backlog(broker, backlog, scan_seconds, Some(SCAN_RATE)));
            sleep(SCAN_LEAD);
            let latencies = run_load(with_scan).context("the tail next to the scan");
            let scan = scanning.join().map_err(|_| anyhow!("the scan panicked"))?;
            delete_topic(broker)?;
            latencies?;
            scan.context("the scan")
        })
    }
}

/// The name of a backlog topic.
fn backlog_topic(index: usize) -> String {
    format!("backlog-{index}")
}

/// Reads `topic` from its start again and again for `seconds`, with the lowest priority. Returns
/// how much it has read, and how much of that the broker read from the disk.
fn scan_backlog(
    broker: &BrokerProcess,
    topic: &str,
    seconds: f64,
    rate_max: Option<f64>,
) -> Result<ScanStats> {
    machine::pin_this_thread(machine::GENERATOR_CORE)?;
    machine::lower_thread_priority()?;
    let workload = Workload {
        mode: Mode::Fetch {
            window: 1,
            response_bytes: SCAN_BYTES,
            rate_max,
        },
        topic: topic.to_owned(),
        partitions: 1,
        connections: 1,
        warm_up_seconds: 0.1,
        seconds,
        verify: false,
        gives_way: true,
        ..Workload::default()
    };

    let disk_read_samples: Mutex<Vec<Result<u64>>> = Mutex::default();
    let sample_disk_reads = |_: Boundary| {
        if let Ok(mut disk_read_samples) = disk_read_samples.lock() {
            disk_read_samples.push(usage::disk_reads(broker.pid()));
        }
    };
    let outcome =
        walser_bench::run_with_callback(&workload, broker.address, &mut { sample_disk_reads })
            .map_err(explain_error)?;
    let mut disk_read_samples = disk_read_samples
        .into_inner()
        .map_err(|_| anyhow!("a mark callback panicked"))?
        .into_iter();
    let start_bytes = disk_read_samples
        .next()
        .context("the start mark is missing")??;
    let end_bytes = disk_read_samples
        .next()
        .context("the end mark is missing")??;
    Ok(ScanStats {
        bytes: outcome.bytes,
        seconds: outcome.seconds,
        disk_bytes: end_bytes.saturating_sub(start_bytes),
    })
}

/// Creates the backlog topics, and writes `bytes` to them in total, one megabyte per request.
fn write_backlogs(broker: &BrokerProcess, bytes: u64) -> Result<()> {
    const RECORDS: usize = 1_000;
    const RECORD_BYTES: usize = 1_000;
    let mut client = Client::connect(broker.address)?;

    // The records have old timestamps. With retention enabled, a broker could delete them during
    // the run.
    let settings = [
        topic_settings(broker.program, Durability::Relaxed),
        &[("retention.ms", "-1")],
    ]
    .concat();
    let requests = bytes / (BACKLOG_TOPICS * RECORDS * RECORD_BYTES) as u64;
    for topic in (0..BACKLOG_TOPICS).map(backlog_topic) {
        client.create_topic(&topic, 1, &settings)?;
        send_until_acked(&mut client, &Frame::produce(&topic, 1, 1, 10)?)?;
        let frame = Frame::produce_to(&topic, 0..1, RECORDS, RECORD_BYTES, OLD_TIMESTAMP)?;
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
        Ok(ReservedMemory {
            bytes: vec![1; usize::try_from(bytes)?],
        })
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
#[expect(
    clippy::disallowed_methods,
    reason = "the benchmark's own place in the kernel's list"
)]
fn set_oom_score(score: &str) -> std::io::Result<()> {
    std::fs::write("/proc/self/oom_score_adj", score)
}

#[expect(clippy::cast_precision_loss, reason = "sizes are far below 2^53")]
fn to_f64(bytes: u64) -> f64 {
    bytes as f64
}
