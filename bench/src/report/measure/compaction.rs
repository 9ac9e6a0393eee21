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

use super::beside::{LatencySamples, alternate};
use super::drive::{create, settings};
use super::figures::Figures;
use super::{COMPILE_SECONDS, Session};
use crate::client::Client;
use crate::machine::{self, now, pause};
use crate::peers::{Kind, Peer};
use crate::storage::Storage;
use crate::usage::CpuClock;

/// The topics to compact: one without a producer, and one next to a producer in each round.
const ALONE: &str = "compacted-alone";
const BESIDE: &str = "compacted-beside";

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
const LOOK: Duration = Duration::from_millis(20);
const STILL: Duration = Duration::from_secs(3);
const BEGINS_WITHIN: Duration = Duration::from_secs(45);
const ENDS_WITHIN: Duration = Duration::from_secs(180);

/// The result of a compaction.
#[derive(Clone, Copy, Debug)]
struct Cleaned {
    before: u64,
    after: u64,
    /// The time from the change of the policy to the last change of the size.
    took: Duration,
    /// The CPU time of the broker during that time.
    cpu_seconds: f64,
}

impl Session {
    /// Measures a compaction alone, and then a producer without and with a compaction.
    pub(super) fn compaction(
        &self,
        kind: Kind,
        storage: &Storage,
        bytes: u64,
        load: &Workload,
    ) -> Result<Figures> {
        let dir = storage.path().join("broker");
        let at_once = [("log.cleaner.backoff.ms".to_owned(), "100".to_owned())];
        let peer = Peer::start(&self.programs, kind, &dir, &at_once)?;
        if kind == Kind::Kafka {
            self.compile(&peer, false, load, 3.0 * COMPILE_SECONDS)?;
        }
        let segment_bytes = SEGMENT_BYTES.min(bytes / 15).max(SEGMENT_BYTES_MIN);
        fill(&peer, ALONE, bytes, segment_bytes)?;
        machine::sync_disk(storage.path())?;

        let mut figures = Figures::new();
        let mut put = |name: &str, value: f64| figures.insert(name.to_owned(), value);
        let cleaned = compact(&peer, ALONE, &AtomicBool::new(true))?;
        // Everything except the last segment could be cleaned.
        let mb = float(cleaned.before / segment_bytes * segment_bytes) / 1e6;
        put("cleaned_mb", mb);
        put("before_mb", float(cleaned.before) / 1e6);
        put("after_mb", float(cleaned.after) / 1e6);
        put("cleaned_mb_per_second", mb / cleaned.took.as_secs_f64());
        put("cleaned_mb_per_cpu_second", mb / cleaned.cpu_seconds);

        // Use the broker's default durability, because a cleaner competes with a producer for the
        // disk.
        create(&peer, load.partitions, kind != Kind::Kafka)?;
        let load = Workload { seconds: self.options.seconds, warm_up_seconds: 0.5, ..load.clone() };
        let run = load.warm_up_seconds + load.seconds;
        let mut took = 0.0_f64;
        let mut share = 1.0_f64;
        let mut rounds = 0;
        alternate(&mut figures, "", |alone, beside| {
            // Use a new topic each time. The broker may not have finished deleting the previous
            // one.
            let topic = format!("{BESIDE}-{rounds}");
            rounds += 1;
            fill(&peer, &topic, bytes, segment_bytes)?;
            machine::sync_disk(storage.path())?;

            let produce = |latencies: &mut LatencySamples| {
                latencies.add(&load, &peer, |outcome| Some(&outcome.latency))
            };
            produce(alone).context("produce alone")?;

            let produced = AtomicBool::new(false);
            let cleaned = std::thread::scope(|scope| {
                let cleaning = scope.spawn(|| compact(&peer, &topic, &produced));
                let latencies = produce(beside).context("produce next to the cleaner");
                produced.store(true, Ordering::Relaxed);
                let cleaned = cleaning
                    .join()
                    .map_err(|_| anyhow!("the thread that watches the cleaner panicked"))?;
                latencies.and(cleaned)
            })?;

            Client::connect(peer.address)?.delete_topic(&topic)?;
            took = took.max(cleaned.took.as_secs_f64());
            share = share.min(cleaned.took.as_secs_f64() / run);
            Ok(())
        })?;
        figures.insert("beside_cleaned_mb_per_second".to_owned(), mb / took);
        // Below 1, the producer was alone for part of its run.
        figures.insert("cleaning_share_of_run".to_owned(), share);
        peer.stop()?;
        Ok(figures)
    }
}

/// Starts the compaction of a topic and waits for its end, but returns only after `may_end` is set.
fn compact(peer: &Peer, topic: &str, may_end: &AtomicBool) -> Result<Cleaned> {
    let mut client = Client::connect(peer.address)?;
    let before = client.topic_bytes(topic)?;
    let cpu = CpuClock::read(peer.pid())?;
    client.set_topic(topic, "cleanup.policy", "compact")?;

    let began: Instant = now();
    let mut bytes = before;
    let mut last_change = None;
    loop {
        let size = client.topic_bytes(topic)?;
        if size != bytes {
            bytes = size;
            let cpu_seconds = CpuClock::read(peer.pid())?.since(&cpu).seconds;
            last_change = Some((began.elapsed(), cpu_seconds));
        }
        match last_change {
            None if began.elapsed() > BEGINS_WITHIN => {
                bail!("{topic} did not shrink within {BEGINS_WITHIN:?}")
            }
            Some((took, cpu_seconds))
                if began.elapsed() > took + STILL && may_end.load(Ordering::Relaxed) =>
            {
                return Ok(Cleaned { before, after: bytes, took, cpu_seconds });
            }
            Some(_) if began.elapsed() > ENDS_WITHIN => {
                bail!("{topic} is still being compacted after {ENDS_WITHIN:?}")
            }
            Some(_) | None => pause(LOOK),
        }
    }
}

/// Creates a topic with one partition and writes `bytes` bytes of keyed records to it.
fn fill(peer: &Peer, topic: &str, bytes: u64, segment_bytes: u64) -> Result<()> {
    let mut client = Client::connect(peer.address)?;
    let segment = segment_bytes.to_string();
    let mut topic_settings = settings(peer.kind, false).to_vec();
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
        let batch = batch(keys.max(1), &mut random)?;
        let length = batch.len() as u64;
        if let Err(error) = client.produce(&request(topic, batch)) {
            // Kafka responds shortly before the new partition has a leader.
            if sent > 0 || client.topic_bytes(topic).is_ok_and(|bytes| bytes > 0) {
                return Err(error).context("while filling the topic");
            }
            pause(Duration::from_millis(50));
            continue;
        }
        sent += length;
    }
    Ok(())
}

fn request(topic: &str, batch: Bytes) -> ProduceRequest {
    let data = PartitionProduceData { index: 0, records: Some(batch) };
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
fn batch(keys: u64, random: &mut u64) -> Result<Bytes> {
    let mut batch = BatchBuilder::new(Codec::None);
    let value = [b'v'; VALUE_BYTES];
    for _ in 0..BATCH_RECORDS {
        // xorshift64 gives the same keys in every run.
        *random ^= *random << 13;
        *random ^= *random >> 7;
        *random ^= *random << 17;
        let key = format!("key-{:012}", *random % keys);
        batch.push(Timestamp(1_700_000_000_000), Some(key.as_bytes()), Some(&value), &[]);
    }
    Ok(batch.build()?)
}

#[expect(clippy::cast_precision_loss, reason = "sizes are far below 2^53")]
fn float(bytes: u64) -> f64 {
    bytes as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_spread_and_repeat() {
        let mut random = 1;
        let bytes = batch(10, &mut random).unwrap();
        let found = records::Batch::parse(&bytes).unwrap();
        found.check_crc().unwrap();
        assert_eq!(usize::try_from(found.header.record_count).unwrap(), BATCH_RECORDS);
        let text = String::from_utf8_lossy(&bytes);
        for key in 0..10 {
            assert!(text.matches(&format!("key-{key:012}")).count() > 1, "key {key}");
        }
        assert_ne!(batch(10, &mut random).unwrap(), bytes, "every batch has different keys");
    }
}
