//! The results of a run: [`Outcome`], with everything counted in the measured time.
//!
//! It contains what the generator observed and what the generator itself used. The program that
//! started the broker measures the broker's usage, between [`Boundary::Start`] and
//! [`Boundary::End`].
//!
//! An outcome is returned only if every response was successful. Otherwise
//! [`BenchError::Refused`](crate::BenchError::Refused) contains it, for inspection only.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::histogram::Histogram;
use crate::workload::Workload;

/// If the generator uses this share of a core or more, the generator is the bottleneck, not the
/// broker.
pub const BUSY_SHARE_MAX: f64 = 0.90;
/// If less than this share of the target rate is achieved, the broker is saturated.
pub const ACHIEVED_SHARE_MIN: f64 = 0.99;

/// The start and end of the measured time, at which the caller reads its own clocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Boundary {
    /// The warm-up is over.
    Start,
    /// The measured time is over. Responses to its last requests may still be on their way.
    End,
}

/// The results of a run.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Outcome {
    /// The workload.
    pub workload: Workload,
    /// The measured time in seconds.
    pub seconds: f64,
    /// Requests answered in the measured time: produce requests, fetches or commits.
    pub requests: u64,
    /// Other requests: heartbeats, or fetches of the consumers in an end-to-end run.
    pub other_requests: u64,
    /// Batches acknowledged, or read in [`Mode::Fetch`](crate::workload::Mode::Fetch).
    pub batches: u64,
    /// The records in these batches.
    pub records: u64,
    /// The size of these batches in bytes, including headers.
    pub bytes: u64,
    /// The size of the batches that the consumers of an end-to-end run received, in bytes.
    pub fetched_bytes: u64,
    /// The time from the intended start of a request to its response. In a closed window, the
    /// intended start is the time of sending.
    pub latency: Latency,
    /// The time from the intended start of a request to the arrival of its batch at a consumer.
    pub end_to_end: Option<Latency>,
    /// The requested rate in requests per second.
    pub target_rate: Option<f64>,
    /// The rate of answered requests per second.
    pub achieved_rate: f64,
    /// The generator's own usage.
    pub generator: GeneratorUsage,
    /// Error responses by the name of their code. Empty in an outcome that is returned.
    pub errors: BTreeMap<String, u64>,
    /// The results of the verification after the run.
    pub verified: Option<Verified>,
    /// Remarks that matter for reading the figures, such as a busy generator or a saturated broker.
    pub remarks: Vec<String>,
    /// The batches of the measured time, if [`Workload::lists_answers`] is set.
    #[serde(skip)]
    pub answers: Vec<AckedBatch>,
}

/// A batch that was acknowledged. Times are microseconds since the Unix epoch, as in a broker's
/// log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AckedBatch {
    /// The partition.
    pub partition: u32,
    /// The offset of its first record.
    pub offset: i64,
    /// The intended start of its request.
    pub sent_us: i64,
    /// The arrival of the response.
    pub answered_us: i64,
}

/// The generator's own usage.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct GeneratorUsage {
    /// CPU seconds of its thread in the measured time.
    pub cpu_seconds: f64,
    /// The CPU time as a share of one core.
    pub busy_share: f64,
    /// The longest delay between the intended and the actual send, in microseconds.
    pub lag_us_max: f64,
    /// Whether it was busy for at least [`BUSY_SHARE_MAX`] of the time.
    pub was_limit: bool,
    /// Whether less than [`ACHIEVED_SHARE_MIN`] of the target rate was achieved.
    pub saturated: bool,
}

/// The results of the verification after the run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Verified {
    /// The increase of the high watermarks, which equals the number of acknowledged records.
    pub records: u64,
    /// Batches that were read back with a valid checksum.
    pub batches_read_back: u64,
}

/// Latencies in microseconds, and the histogram they are computed from.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Latency {
    /// The number of values.
    pub count: u64,
    /// The minimum.
    pub min_us: f64,
    /// The mean.
    pub mean_us: f64,
    /// The median.
    pub p50_us: f64,
    /// The 90th percentile.
    pub p90_us: f64,
    /// The 99th percentile.
    pub p99_us: f64,
    /// The 99.9th percentile.
    pub p999_us: f64,
    /// The maximum.
    pub max_us: f64,
    /// The 99th percentile of each second. A pause of the machine affects only one or two of them.
    #[serde(default)]
    pub p99_us_by_second: Vec<f64>,
    /// All values, with the precision of the histogram.
    pub histogram: Histogram,
}

impl From<&[Histogram]> for Latency {
    /// Computes the latencies from one histogram per second.
    fn from(seconds: &[Histogram]) -> Self {
        let mut histogram = Histogram::default();
        seconds.iter().for_each(|second| histogram.merge(second));
        let p99_us = |second: &Histogram| micros(second.quantile(0.99));
        Latency {
            p99_us_by_second: seconds.iter().map(p99_us).collect(),
            count: histogram.count(),
            min_us: micros(histogram.min()),
            mean_us: histogram.mean() / 1000.0,
            p50_us: micros(histogram.quantile(0.5)),
            p90_us: micros(histogram.quantile(0.9)),
            p99_us: micros(histogram.quantile(0.99)),
            p999_us: micros(histogram.quantile(0.999)),
            max_us: micros(histogram.max()),
            histogram,
        }
    }
}

#[expect(
    clippy::cast_precision_loss,
    reason = "nanoseconds of a run are far below 2^52"
)]
fn micros(nanos: u64) -> f64 {
    nanos as f64 / 1000.0
}

impl fmt::Display for Latency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "p50 {:.0}  p99 {:.0}  p99.9 {:.0}  max {:.0} µs",
            self.p50_us, self.p99_us, self.p999_us, self.max_us
        )
    }
}

#[expect(clippy::cast_precision_loss, reason = "display only")]
impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let per_second = |count: u64| count as f64 / self.seconds;
        writeln!(
            f,
            "requests     {} in {:.2} s, {:.0}/s",
            self.requests, self.seconds, self.achieved_rate
        )?;

        if let Some(target) = self.target_rate {
            writeln!(
                f,
                "target       {target:.0}/s, generator late by {:.0} µs at most",
                self.generator.lag_us_max
            )?;
        }

        if self.batches > 0 {
            writeln!(
                f,
                "batches      {:.0}/s, {:.0} records/s, {:.1} MB/s",
                per_second(self.batches),
                per_second(self.records),
                per_second(self.bytes) / 1e6
            )?;
        }

        if self.fetched_bytes > 0 {
            writeln!(
                f,
                "consumed     {:.1} MB/s",
                per_second(self.fetched_bytes) / 1e6
            )?;
        }
        if self.other_requests > 0 {
            writeln!(f, "others       {:.0}/s", per_second(self.other_requests))?;
        }
        if self.latency.count > 0 {
            writeln!(f, "latency      {}", self.latency)?;
        }
        if let Some(latency) = &self.end_to_end {
            writeln!(f, "end to end   {latency}")?;
        }

        writeln!(
            f,
            "generator    {:.0} % of a core, {:.2} µs a request",
            self.generator.busy_share * 100.0,
            self.generator.cpu_seconds * 1e6 / self.requests.max(1) as f64
        )?;

        if let Some(verified) = self.verified {
            writeln!(
                f,
                "verified     {} records by high watermark, {} batches read back",
                verified.records, verified.batches_read_back
            )?;
        }

        for (code, count) in &self.errors {
            writeln!(f, "error        {code} x {count}")?;
        }

        for remark in &self.remarks {
            writeln!(f, "remark       {remark}")?;
        }
        Ok(())
    }
}
