//! The log cleaner, observed from outside: how fast a log of keyed records shrinks, and how much a
//! producer is affected.
//!
//! A topic is filled while compaction is off. Then its `cleanup.policy` is changed. From that
//! moment, the cleaner counts as busy until the topic's size, as reported by the broker, stops
//! changing. The broker gets no other requests in the meantime, so its CPU time is the cleaner's.
//! If the log does not shrink, there is no result.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use records::{BatchBuilder, Codec, Timestamp};
use walser_bench::Workload;
use wire::Str;
use wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};

use super::interference::{LatencySamples, compare_interference};
use super::load::{create_topic, topic_settings};
use super::metrics::Metrics;
use super::{BenchmarkSession, JIT_WARM_UP_SECONDS};
use crate::brokers::{BrokerProcess, Program};
use crate::client::Client;
use crate::machine::{self, now, sleep};
use crate::scenarios::Durability;
use crate::storage::Storage;
use crate::usage::CpuClock;

/// The topics to compact: one without a producer, and one next to a producer in each round.
const UNDISTURBED_TOPIC: &str = "compacted-alone";
const CONCURRENT_TOPIC_PREFIX: &str = "compacted-beside";

/// Size of a segment. The last segment is not compacted and not counted.
const SEGMENT_BYTES: u64 = 100 << 20;
/// For logs of only a few segments.
const SEGMENT_BYTES_MIN: u64 = 1 << 20;

/// Records of 1 KB. Their keys are random, so that the surviving records are spread over the log
/// and every batch must be examined.
const BATCH_RECORDS: usize = 250;
const VALUE_BYTES: usize = 1_000;
const RECORDS_PER_KEY: u64 = 8;

/// How often the size is checked, how long it must stay unchanged at the end, and how long the
/// first change may take. By default, Kafka's cleaner looks for work every 15 s; here both cleaners
/// are told to start immediately.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const SETTLE_TIME: Duration = Duration::from_secs(3);
const START_TIMEOUT: Duration = Duration::from_secs(45);
const FINISH_TIMEOUT: Duration = Duration::from_secs(180);

/// The result of a compaction.
#[derive(Clone, Copy, Debug)]
struct CompactionStats {
    bytes_before: u64,
    bytes_after: u64,
    /// The time from the change of the policy to the last change of the size.
    duration: Duration,
    /// The CPU time of the broker during that time.
    cpu_seconds: f64,
}

impl BenchmarkSession {
    /// Measures the speed of log compaction on an otherwise idle broker, and then how a running
    /// compaction affects a producer's latency.
    pub(super) fn measure_compaction(
        &self,
        program: Program,
        storage: &Storage,
        bytes: u64,
        load: &Workload,
    ) -> Result<Metrics> {
        let dir = storage.path().join("broker");
        let cleaner_settings = [("log.cleaner.backoff.ms".to_owned(), "100".to_owned())];
        let broker = BrokerProcess::start(&self.programs, program, &dir, &cleaner_settings)?;
        if program == Program::Kafka {
            self.warm_up_jit(
                &broker,
                Durability::Relaxed,
                load,
                3.0 * JIT_WARM_UP_SECONDS,
            )?;
        }
        let segment_bytes = SEGMENT_BYTES.min(bytes / 15).max(SEGMENT_BYTES_MIN);
        write_keyed_records(&broker, UNDISTURBED_TOPIC, bytes, segment_bytes)?;
        machine::sync_disk(storage.path())?;

        let mut metrics = Metrics::new();
        let mut put = |name: &str, value: f64| metrics.insert(name.to_owned(), value);
        let cleaned = compact(&broker, UNDISTURBED_TOPIC, &AtomicBool::new(true))?;
        // Everything except the last segment could be cleaned.
        let cleaned_mb = to_f64(cleaned.bytes_before / segment_bytes * segment_bytes) / 1e6;
        put("cleaned_mb", cleaned_mb);
        put("before_mb", to_f64(cleaned.bytes_before) / 1e6);
        put("after_mb", to_f64(cleaned.bytes_after) / 1e6);
        put(
            "cleaned_mb_per_second",
            cleaned_mb / cleaned.duration.as_secs_f64(),
        );
        put(
            "cleaned_mb_per_cpu_second",
            cleaned_mb / cleaned.cpu_seconds,
        );

        // Use the broker's default durability, because a cleaner competes with a producer for the
        // disk.
        create_topic(&broker, load.partitions, Durability::default_of(program))?;
        let load = Workload {
            seconds: self.options.seconds,
            warm_up_seconds: 0.5,
            ..load.clone()
        };
        let run_seconds = load.warm_up_seconds + load.seconds;
        let mut longest_seconds = 0.0_f64;
        let mut overlap_min = 1.0_f64;
        let mut iteration = 0;
        compare_interference(&mut metrics, "", |alone, beside| {
            // Use a new topic each time. The broker may not have finished deleting the previous
            // one.
            let topic = format!("{CONCURRENT_TOPIC_PREFIX}-{iteration}");
            iteration += 1;
            write_keyed_records(&broker, &topic, bytes, segment_bytes)?;
            machine::sync_disk(storage.path())?;

            let produce = |latencies: &mut LatencySamples| {
                latencies.add(&load, &broker, |outcome| Some(&outcome.latency))
            };
            produce(alone).context("produce alone")?;

            let producer_done = AtomicBool::new(false);
            let cleaned = std::thread::scope(|scope| {
                let cleaning = scope.spawn(|| compact(&broker, &topic, &producer_done));
                let latencies = produce(beside).context("produce next to the cleaner");
                producer_done.store(true, Ordering::Relaxed);
                let cleaned = cleaning
                    .join()
                    .map_err(|_| anyhow!("the thread that watches the cleaner panicked"))?;
                latencies.and(cleaned)
            })?;

            Client::connect(broker.address)?.delete_topic(&topic)?;
            longest_seconds = longest_seconds.max(cleaned.duration.as_secs_f64());
            overlap_min = overlap_min.min(cleaned.duration.as_secs_f64() / run_seconds);
            Ok(())
        })?;
        metrics.insert(
            "beside_cleaned_mb_per_second".to_owned(),
            cleaned_mb / longest_seconds,
        );
        // Below 1, the producer was alone for part of its run.
        metrics.insert("cleaning_share_of_run".to_owned(), overlap_min);
        broker.stop()?;
        Ok(metrics)
    }
}

/// Turns on compaction for a topic, and waits until its size has stopped changing. Returns only
/// after `may_end` is set.
fn compact(broker: &BrokerProcess, topic: &str, may_end: &AtomicBool) -> Result<CompactionStats> {
    let mut client = Client::connect(broker.address)?;
    let bytes_before = client.topic_bytes(topic)?;
    let cpu = CpuClock::read(broker.pid())?;
    client.set_topic_config(topic, "cleanup.policy", "compact")?;

    let started_at: Instant = now();
    let mut bytes = bytes_before;
    let mut last_change = None;
    loop {
        let size = client.topic_bytes(topic)?;
        if size != bytes {
            bytes = size;
            let cpu_seconds = CpuClock::read(broker.pid())?.since(&cpu).seconds;
            last_change = Some((started_at.elapsed(), cpu_seconds));
        }
        match last_change {
            None if started_at.elapsed() > START_TIMEOUT => {
                bail!("{topic} did not shrink within {START_TIMEOUT:?}")
            }
            Some((duration, cpu_seconds))
                if started_at.elapsed() > duration + SETTLE_TIME
                    && may_end.load(Ordering::Relaxed) =>
            {
                return Ok(CompactionStats {
                    bytes_before,
                    bytes_after: bytes,
                    duration,
                    cpu_seconds,
                });
            }
            Some(_) if started_at.elapsed() > FINISH_TIMEOUT => {
                bail!("{topic} is still being compacted after {FINISH_TIMEOUT:?}")
            }
            Some(_) | None => sleep(POLL_INTERVAL),
        }
    }
}

/// Creates a topic with one partition, and writes `bytes` bytes of records with repeating keys to
/// it.
fn write_keyed_records(
    broker: &BrokerProcess,
    topic: &str,
    bytes: u64,
    segment_bytes: u64,
) -> Result<()> {
    let mut client = Client::connect(broker.address)?;
    let segment = segment_bytes.to_string();
    let mut topic_settings = topic_settings(broker.program, Durability::Relaxed).to_vec();
    topic_settings.retain(|(key, _)| *key != "file.delete.delay.ms");
    topic_settings.extend([
        ("file.delete.delay.ms", "0"),
        ("segment.bytes", segment.as_str()),
        ("min.cleanable.dirty.ratio", "0.01"),
        // The records have old timestamps.
        ("retention.ms", "-1"),
    ]);
    client.create_topic(topic, 1, &topic_settings)?;

    let keys = bytes / (VALUE_BYTES as u64) / RECORDS_PER_KEY;
    let mut sent = 0;
    let mut random = 0x9e37_79b9_7f4a_7c15;
    while sent < bytes {
        let batch = keyed_batch(keys.max(1), &mut random)?;
        let length = batch.len() as u64;
        if let Err(error) = client.produce(&produce_request(topic, batch)) {
            // Kafka responds shortly before the new partition has a leader.
            if sent > 0 || client.topic_bytes(topic).is_ok_and(|bytes| bytes > 0) {
                return Err(error).context("while filling the topic");
            }
            sleep(Duration::from_millis(50));
            continue;
        }
        sent += length;
    }
    Ok(())
}

fn produce_request(topic: &str, batch: Bytes) -> ProduceRequest {
    let data = PartitionProduceData {
        index: 0,
        records: Some(batch),
    };
    let topic = TopicProduceData {
        name: Str::from(topic),
        partition_data: vec![data],
        ..TopicProduceData::default()
    };
    ProduceRequest {
        acks: 1,
        timeout_ms: 30_000,
        topic_data: vec![topic],
        ..ProduceRequest::default()
    }
}

/// Builds a batch with random keys from `0..keys`.
fn keyed_batch(keys: u64, random: &mut u64) -> Result<Bytes> {
    let mut batch = BatchBuilder::new(Codec::None);
    let value = [b'v'; VALUE_BYTES];
    for _ in 0..BATCH_RECORDS {
        // xorshift64 gives the same keys in every run.
        *random ^= *random << 13;
        *random ^= *random >> 7;
        *random ^= *random << 17;
        let key = format!("key-{:012}", *random % keys);
        batch.push(
            Timestamp(1_700_000_000_000),
            Some(key.as_bytes()),
            Some(&value),
            &[],
        );
    }
    Ok(batch.build()?)
}

#[expect(clippy::cast_precision_loss, reason = "sizes are far below 2^53")]
fn to_f64(bytes: u64) -> f64 {
    bytes as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_spread_and_repeat() {
        let mut random = 1;
        let bytes = keyed_batch(10, &mut random).unwrap();
        let found = records::Batch::parse(&bytes).unwrap();
        found.check_crc().unwrap();
        assert_eq!(
            usize::try_from(found.header.record_count).unwrap(),
            BATCH_RECORDS
        );
        let text = String::from_utf8_lossy(&bytes);
        for key in 0..10 {
            assert!(
                text.matches(&format!("key-{key:012}")).count() > 1,
                "key {key}"
            );
        }
        assert_ne!(
            keyed_batch(10, &mut random).unwrap(),
            bytes,
            "every batch has different keys"
        );
    }
}
