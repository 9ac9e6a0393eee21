//! `walser bench`: the report of a run, and the run that reads. [`produce`] has the run that writes.
//!
//! The load comes from one thread, as from one ordinary client. Ctrl-C ends a run early and still prints
//! its report. The project's own comparisons use `bench`.

mod produce;

use std::time::Duration;

use bytes::Bytes;
use client::ConsumerOptions;
use hdrhistogram::Histogram;
use serde_json::{Map, json};

use super::ranges::{self, RangeReader};
use super::{StopSignals, connect, consume, topic};
use crate::cli::{BenchConsumeArgs, BenchVerb, OutputFormat, Position};
use crate::failure::Failure;
use crate::output::{self, thousands};
use crate::units::per_second;

const PERCENTILES: [(&str, f64); 5] =
    [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999), ("max", 1.0)];
/// Longer latencies count as an hour.
const LATENCY_MICROS_MAX: u64 = 3_600_000_000;

pub(crate) async fn run(verb: BenchVerb) -> Result<(), Failure> {
    match verb {
        BenchVerb::Produce(args) => produce::run(&args).await,
        BenchVerb::Consume(args) => consume(&args).await,
    }
}

async fn consume(args: &BenchConsumeArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    let topic = consume::existing(&cluster, &args.topic).await?;
    let places: Vec<_> = topic::places(&topic).collect();
    let options = ConsumerOptions::default();
    let whole = Position::Start..Position::End;
    let extents = ranges::between(&cluster, options.isolation, &places, whole).await?;
    let mut reader = RangeReader::new(&cluster, options);
    reader.assign(extents).await?;
    let total = reader.left().min(args.records.unwrap_or(u64::MAX));
    if total == 0 {
        return Err(Failure::failed(format!(
            "topic '{}' is empty; fill it with 'walser bench produce {0}'",
            args.topic
        )));
    }
    let (mut tally, mut signals) = (Tally::new()?, StopSignals::listen()?);
    let bar = output::progress(Some(total));
    let clock = &cluster.env().clock;
    let began = clock.monotonic();
    while tally.records < total {
        let asked = clock.monotonic();
        let records = tokio::select! {
            records = reader.next() => records?,
            () = signals.asked() => None,
        };
        let Some(records) = records else { break };
        tally.took(clock.monotonic().saturating_sub(asked));
        for (record, _) in records.iter().zip(tally.records..total) {
            tally.count(record.key.iter().chain(&record.value).map(Bytes::len).sum());
        }
        bar.set_position(tally.records);
    }
    bar.finish_and_clear();
    tally.print("fetch", clock.monotonic().saturating_sub(began), args.remote.output)
}

/// What a run has measured.
struct Tally {
    records: u64,
    /// Of keys and values, before compression.
    bytes: u64,
    /// In microseconds, with a precision of 1 %.
    latencies: Histogram<u64>,
}

impl Tally {
    fn new() -> Result<Tally, Failure> {
        let latencies = Histogram::new_with_max(LATENCY_MICROS_MAX, 2).map_err(broken)?;
        Ok(Tally { records: 0, bytes: 0, latencies })
    }

    fn count(&mut self, bytes: usize) {
        self.records += 1;
        self.bytes += bytes as u64;
    }

    fn took(&mut self, time: Duration) {
        self.latencies.saturating_record(u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
    }

    fn add(&mut self, other: &Tally) -> Result<(), Failure> {
        self.records += other.records;
        self.bytes += other.bytes;
        self.latencies.add(&other.latencies).map_err(broken)
    }

    /// Prints the report. `unit` names what each latency is about.
    fn print(&self, unit: &str, time: Duration, format: OutputFormat) -> Result<(), Failure> {
        let ms =
            PERCENTILES.map(|(name, at)| (name, self.latencies.value_at_quantile(at) as f64 / 1e3));
        let (record_rate, byte_rate) =
            (per_second(self.records, time), per_second(self.bytes, time));
        match format {
            OutputFormat::Json => output::print_json(&json!({
                "records": self.records,
                "bytes": self.bytes,
                "seconds": time.as_secs_f64(),
                "records_per_s": record_rate,
                "bytes_per_s": byte_rate,
                "latency_ms": Map::from_iter(ms.map(|(name, ms)| (name.to_owned(), json!(ms)))),
            }))?,
            OutputFormat::Table => output::print(&format!(
                "records     {} ({}) in {:.2} s\nthroughput  {} records/s, {}/s\nlatency     {} (ms per {unit})\n",
                thousands(self.records),
                output::size(self.bytes),
                time.as_secs_f64(),
                thousands(record_rate),
                output::size(byte_rate),
                ms.map(|(name, ms)| format!("{name} {ms:.2}")).join(", "),
            ))?,
        }
        Ok(())
    }
}

fn broken(error: impl std::fmt::Display) -> Failure {
    Failure::failed(format!("measuring failed: {error}"))
}
