//! Counts the records and latencies of a run, and prints its report.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde_json::{Map, json};

use crate::cli::OutputFormat;
use crate::failure::Failure;
use crate::output::{self, format_count};
use crate::units::per_second;

const PERCENTILES: [(&str, f64); 5] = [
    ("p50", 0.5),
    ("p90", 0.9),
    ("p99", 0.99),
    ("p99.9", 0.999),
    ("max", 1.0),
];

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
        let latencies =
            Histogram::new_with_max(LATENCY_MICROS_MAX, 2).map_err(histogram_failure)?;
        Ok(Measurements {
            records: 0,
            bytes: 0,
            latencies,
        })
    }

    pub(super) fn count_record(&mut self, bytes: usize) {
        self.records += 1;
        self.bytes += bytes as u64;
    }

    pub(super) fn record_latency(&mut self, latency: Duration) {
        self.latencies
            .saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX));
    }

    pub(super) fn merge(&mut self, other: &Measurements) -> Result<(), Failure> {
        self.records += other.records;
        self.bytes += other.bytes;
        self.latencies
            .add(&other.latencies)
            .map_err(histogram_failure)
    }

    /// Prints the benchmark's throughput and latency percentiles. `latency_unit` names what one
    /// latency measures, such as a record or a fetch.
    pub(super) fn print(
        &self,
        latency_unit: &str,
        elapsed: Duration,
        format: OutputFormat,
    ) -> Result<(), Failure> {
        let percentiles = PERCENTILES.map(|(name, quantile)| {
            (
                name,
                self.latencies.value_at_quantile(quantile) as f64 / 1e3,
            )
        });
        let record_rate = per_second(self.records, elapsed);
        let byte_rate = per_second(self.bytes, elapsed);
        match format {
            OutputFormat::Json => output::print_json(&json!({
                "records": self.records,
                "bytes": self.bytes,
                "seconds": elapsed.as_secs_f64(),
                "records_per_s": record_rate,
                "bytes_per_s": byte_rate,
                "latency_ms": Map::from_iter(percentiles.map(|(name, ms)| (name.to_owned(), json!(ms)))),
            }))?,
            OutputFormat::Table => output::print(&format!(
                "records     {} ({}) in {:.2} s\nthroughput  {} records/s, {}/s\nlatency     {} (ms per {latency_unit})\n",
                format_count(self.records),
                output::format_size(self.bytes),
                elapsed.as_secs_f64(),
                format_count(record_rate),
                output::format_size(byte_rate),
                percentiles
                    .map(|(name, ms)| format!("{name} {ms:.2}"))
                    .join(", "),
            ))?,
        }
        Ok(())
    }
}

fn histogram_failure(error: impl std::fmt::Display) -> Failure {
    Failure::failed(format!("measuring failed: {error}"))
}
