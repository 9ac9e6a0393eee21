//! From one partition to a hundred thousand: the cost of creating them, of keeping them, and of
//! writing to all of them.
//!
//! All partitions belong to one topic, which grows by a thousand at a time, because Kafka accepts
//! at most 10,000 records per admin request. A partition counts as created once it returns its end
//! offset.

use std::time::Duration;

use anyhow::{Context, Result};
use walser_bench::topics::BlockingClient;
use walser_bench::{BenchError, Outcome, Workload};

use super::load::{ResourceUsage, run_load, topic_settings};
use super::log_filler::LogFiller;
use super::metrics::{Metrics, add_footprint, compute_metrics};
use super::{BenchmarkSession, Bottlenecks, JIT_WARM_UP_SECONDS};
use crate::brokers::{BrokerProcess, Program};
use crate::client::Client;
use crate::machine::{self, now, sleep};
use crate::scenarios::{Durability, Scenario, TOPIC};
use crate::storage::Storage;
use crate::usage::{self, CpuClock, Footprint};

/// The number of partitions per request.
const PARTITIONS_PER_REQUEST: u32 = 1_000;

/// The time limit for creating all partitions.
const CREATE_TIMEOUT: Duration = Duration::from_secs(300);

/// How long a process is left idle before its memory is read and while its idle CPU time is
/// measured.
const IDLE_SECONDS_MAX: f64 = 3.0;

/// From this number of partitions on, the memory per partition exceeds the noise of the allocator.
const MEMORY_METRIC_PARTITIONS_MIN: u32 = 100;

/// The time limit for the first write to each partition. Kafka maps a 10 MB index for each.
const FIRST_WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Keep the warm-up short, because unsynced data fills the memory of the machine.
const WARM_UP_SECONDS: f64 = 0.5;

/// The figures kept from the run in which each batch is synced before its acknowledgement.
const SYNCED_METRICS: [&str; 3] = ["mb_per_second", "ack_p50_us", "ack_p99_us"];

impl BenchmarkSession {
    /// Measures what `count` partitions cost a new broker: the time to create them, their memory
    /// and CPU while idle, and the throughput of writing to all of them. Walser is measured both
    /// with and without a sync of each batch.
    #[expect(clippy::cast_precision_loss, reason = "counts of partitions are small")]
    pub(super) fn measure_partitions(
        &self,
        program: Program,
        storage: &Storage,
        scenario: &Scenario,
        count: u32,
        load: &Workload,
    ) -> Result<(Metrics, Bottlenecks)> {
        let broker =
            BrokerProcess::start(&self.programs, program, &storage.path().join("broker"), &[])?;
        let idle_time = Duration::from_secs_f64(self.options.seconds.clamp(1.0, IDLE_SECONDS_MAX));
        sleep(idle_time);
        let empty = usage::footprint(broker.pid())?;

        let started_at = now();
        // Walser's topic starts with the default, in which each batch is synced.
        create_partitions(
            &broker,
            count,
            topic_settings(program, Durability::default_of(program)),
        )?;
        let created = started_at.elapsed();
        let mut extra_metrics = Metrics::new();
        let mut put = |name: &str, value: f64| extra_metrics.insert(name.to_owned(), value);
        put("create_ms", created.as_secs_f64() * 1e3 / f64::from(count));
        put("empty_rss_mb", empty.rss_mb);
        sleep(idle_time);
        let cpu = CpuClock::read(broker.pid())?;
        let started_at = now();
        sleep(idle_time);
        let resources = CpuClock::read(broker.pid())?.since(&cpu);
        put(
            "rest_core_share",
            resources.seconds / started_at.elapsed().as_secs_f64(),
        );
        let idle_footprint = usage::footprint(broker.pid())?;
        let kb_per_partition =
            |footprint: &Footprint| (footprint.rss_mb - empty.rss_mb) * 1e3 / f64::from(count);
        if count >= MEMORY_METRIC_PARTITIONS_MIN {
            put("rest_kb_per_partition", kb_per_partition(&idle_footprint));
        }

        let mut filler = LogFiller::new(&broker, count)?;
        filler.write(1, FIRST_WRITE_TIMEOUT)?;
        put("touched_share", filler.records() as f64 / f64::from(count));
        if program == Program::Kafka {
            // Use all cores. On a single slow core, the JVM would need much longer to compile the
            // code.
            self.run_unmeasured(&broker, load, 3.0 * JIT_WARM_UP_SECONDS);
        }
        broker.pin()?;
        let load = Workload {
            seconds: self.options.seconds.min(scenario.seconds_max),
            warm_up_seconds: WARM_UP_SECONDS,
            ..load.clone()
        };
        if program == Program::Walser {
            let (outcome, resources) = self
                .produce_to_all(&broker, storage, &load)
                .context("with each batch synced")?;
            let synced_metrics = compute_metrics(&outcome, &resources);
            for name in SYNCED_METRICS {
                let value = synced_metrics
                    .get(name)
                    .context("nothing was acknowledged")?;
                put(&format!("synced_{name}"), *value);
            }
            Client::connect(broker.address)?.set_topic_config(TOPIC, "durability", "relaxed")?;
        }
        let (outcome, resources) = self
            .produce_to_all(&broker, storage, &load)
            .context("without syncs")?;
        sleep(idle_time);
        let written = usage::footprint(broker.pid())?;
        if count >= MEMORY_METRIC_PARTITIONS_MIN {
            put("written_kb_per_partition", kb_per_partition(&written));
        }
        let mut all_metrics = compute_metrics(&outcome, &resources);
        add_footprint(&mut all_metrics, "rest_", &idle_footprint);
        add_footprint(&mut all_metrics, "written_", &written);
        all_metrics.extend(extra_metrics);
        let generator = outcome.generator;
        Ok((
            all_metrics,
            Bottlenecks {
                generator_bound: generator.was_limit,
                rate_missed: generator.saturated,
            },
        ))
    }

    /// Writes to all partitions in turn.
    fn produce_to_all(
        &self,
        broker: &BrokerProcess,
        storage: &Storage,
        load: &Workload,
    ) -> Result<(Outcome, ResourceUsage)> {
        // Pending writes of the kernel would disturb the measurement.
        machine::sync_disk(storage.path())?;
        run_load(load, broker).context("produce over all partitions")
    }
}

/// Creates the topic with `count` partitions, and waits until each of them responds. Grows it in
/// steps, because Kafka limits the size of an admin request.
pub(super) fn create_partitions(
    broker: &BrokerProcess,
    count: u32,
    settings: &[(&str, &str)],
) -> Result<()> {
    let mut client = Client::connect(broker.address)?;
    let mut created = count.min(PARTITIONS_PER_REQUEST);
    client.create_topic(TOPIC, i32::try_from(created)?, settings)?;
    while created < count {
        created = (created + PARTITIONS_PER_REQUEST).min(count);
        client.grow_topic(TOPIC, i32::try_from(created)?)?;
    }
    wait_for_end_offsets(broker, count, CREATE_TIMEOUT).map(drop)
}

/// Waits until all partitions respond, and returns their end offsets.
pub(super) fn wait_for_end_offsets(
    broker: &BrokerProcess,
    count: u32,
    timeout: Duration,
) -> Result<Vec<i64>> {
    let started_at = now();
    let mut control = BlockingClient::connect(broker.address)?;
    loop {
        match control.high_watermarks(TOPIC, count) {
            Ok(offsets) => return Ok(offsets),
            // There is no leader yet, or the topic does not exist yet.
            Err(BenchError::Protocol(_)) if started_at.elapsed() < timeout => {
                sleep(Duration::from_millis(1));
            }
            Err(error) => {
                return Err(error).with_context(|| {
                    format!("not all of the {count} partitions responded within {timeout:?}")
                });
            }
        }
    }
}
