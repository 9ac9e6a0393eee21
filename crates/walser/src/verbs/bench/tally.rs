//! Counts the records and latencies of a run, and prints its report.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde_json::{Map, json};

use crate::cli::OutputFormat;
use crate::failure::Failure;
use crate::output::{self, thousands};
use crate::units::per_second;

const PERCENTILES: [(&str, f64); 5] =
    [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999), ("max", 1.0)];

/// Longer latencies count as an hour.
const LATENCY_MICROS_MAX: u64 = 3_600_000_000;

/// What a run has measured.
pub(super) struct Measurements {
    pub(super) records: u64,
    /// The bytes of keys and values, before compression.
    pub(super) bytes: u64,
    /// In microseconds, with a precision of 1 %.
    latencies: Histogram<u64>,
}

impl Measurements {
    pub(super) fn new() -> Result<Measurements, Failure> {
        let latencies = Histogram::new_with_max(LATENCY_MICROS_MAX, 2).map_err(broken)?;
        Ok(Measurements { records: 0, bytes: 0, latencies })
    }

    pub(super) fn count(&mut self, bytes: usize) {
        self.records += 1;
        self.bytes += bytes as u64;
    }

    pub(super) fn took(&mut self, time: Duration) {
        self.latencies.saturating_record(u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
    }

    pub(super) fn add(&mut self, other: &Measurements) -> Result<(), Failure> {
        self.records += other.records;
        self.bytes += other.bytes;
        self.latencies.add(&other.latencies).map_err(broken)
    }

    /// Prints the report. `unit` names what each latency is about.
    pub(super) fn print(
        &self,
        unit: &str,
        time: Duration,
        format: OutputFormat,
    ) -> Result<(), Failure> {
        let ms =
            PERCENTILES.map(|(name, at)| (name, self.latencies.value_at_quantile(at) as f64 / 1e3));
        let record_rate = per_second(self.records, time);
        let byte_rate = per_second(self.bytes, time);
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
