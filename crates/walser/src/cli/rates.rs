//! `walser top` and `walser bench ...`

use std::time::Duration;

use clap::{Args, Subcommand};

use super::connection::ConnectionArgs;
use super::topic::AcksArg;
use super::values::parse_codec;
use crate::units;

/// Half of the producer's buffer, so that a record always fits.
const RECORD_BYTES_MAX: usize = 16 << 20;

#[derive(Args, Debug)]
pub(crate) struct TopArgs {
    /// Watch only topics whose names begin with this text.
    #[arg(long, value_name = "TEXT")]
    pub(crate) prefix: Option<String>,
    /// Time between two updates.
    #[arg(short, long, value_name = "TIME", default_value = "2s", value_parser = parse_positive_duration)]
    pub(crate) interval: Duration,
    /// Stop after this many updates.
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: Option<u64>,
    /// How many rows each table has at most. JSON has all rows, and one line for each update.
    #[arg(long, value_name = "N", default_value_t = 8)]
    pub(crate) rows: usize,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BenchVerb {
    /// Send records of random bytes, and measure the time until each is acknowledged.
    ///
    /// Without --rate, records queue up in the client, and the latency includes that wait. With
    /// --rate, latency is measured from the time when a record was due, so a stall shows in every
    /// record that it delays.
    Produce(BenchProduceArgs),
    /// Read a topic from its start to its end, and measure the time of each round of fetches.
    Consume(BenchConsumeArgs),
}

#[derive(Args, Debug)]
pub(crate) struct BenchProduceArgs {
    /// The topic. A missing topic is created with a retention of one hour.
    #[arg(default_value = "walser-bench")]
    pub(crate) topic: String,
    /// Number of partitions of a new topic.
    #[arg(short, long, value_name = "N", default_value_t = 6, value_parser = clap::value_parser!(i32).range(1..))]
    pub(crate) partitions: i32,
    /// How many records to send.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) records: u64,
    /// Send for this long instead, such as 30s.
    #[arg(short, long, value_name = "TIME", conflicts_with = "records", value_parser = parse_positive_duration)]
    pub(crate) duration: Option<Duration>,
    /// Size of each value, such as 100 or 1KiB.
    #[arg(short, long, value_name = "BYTES", default_value = "100", value_parser = parse_record_size)]
    pub(crate) size: usize,
    /// Records per second. Without it, as many as possible.
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rate: Option<u32>,
    /// Which acknowledgement to wait for.
    #[arg(long, value_enum, allow_negative_numbers = true, default_value = "all")]
    pub(crate) acks: AcksArg,
    /// Compression codec: none, gzip, snappy, lz4 or zstd.
    #[arg(long, value_name = "CODEC", default_value = "none", value_parser = parse_codec)]
    pub(crate) compression: records::Codec,
    /// Size at which a batch is full.
    #[arg(long, value_name = "BYTES", default_value = "256KiB", value_parser = parse_record_size)]
    pub(crate) batch_size: usize,
    /// How long an incomplete batch waits for more records, such as 5ms. By default, a batch does
    /// not wait.
    #[arg(long, value_name = "TIME", value_parser = parse_positive_duration)]
    pub(crate) linger: Option<Duration>,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct BenchConsumeArgs {
    /// The topic.
    #[arg(default_value = "walser-bench")]
    pub(crate) topic: String,
    /// Stop after this many records.
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) records: Option<u64>,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

pub(crate) fn parse_positive_duration(text: &str) -> Result<Duration, String> {
    let positive = units::parse_duration(text).filter(jiff::SignedDuration::is_positive);
    positive
        .map(|duration| duration.unsigned_abs())
        .ok_or_else(|| "give a time above 0 with its unit, such as 500ms or 2s".to_owned())
}

fn parse_record_size(text: &str) -> Result<usize, String> {
    let bytes = units::parse_bytes(text)
        .transpose()?
        .or_else(|| text.trim().parse().ok());
    let bytes = bytes
        .and_then(|bytes| usize::try_from(bytes).ok())
        .filter(|bytes| *bytes <= RECORD_BYTES_MAX);
    bytes.ok_or_else(|| "give a size of at most 16MiB, such as 100 or 1KiB".to_owned())
}

#[cfg(any(feature = "export", feature = "mirror"))]
pub(super) fn parse_large_size(text: &str) -> Result<u64, String> {
    let bytes = crate::units::parse_bytes(text)
        .transpose()?
        .or_else(|| text.trim().parse().ok());
    let bytes = bytes
        .and_then(|bytes| u64::try_from(bytes).ok())
        .filter(|bytes| *bytes >= 1024);
    bytes.ok_or_else(|| "give a size of at least 1KiB, such as 64MiB".to_owned())
}
