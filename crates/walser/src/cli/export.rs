//! The arguments of `walser export`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::connection::ConnectionArgs;
use super::rates::{parse_large_size, parse_positive_duration};
use super::registry::RegistryArgs;
use super::values::Position;

#[derive(Args, Debug)]
pub(crate) struct ExportArgs {
    /// The topic.
    pub(crate) topic: String,
    /// The target directory, or s3://BUCKET/PREFIX. The files are written to
    /// topic=TOPIC/partition=N below it.
    #[arg(long, value_name = "DIR")]
    pub(crate) to: PathBuf,
    #[command(flatten)]
    pub(crate) bucket: super::backup::BucketArgs,
    /// The format of the files.
    #[arg(long, value_enum, ignore_case = true, default_value = "parquet")]
    pub(crate) format: FileFormat,
    /// The compression of Parquet files. The default is snappy.
    #[arg(long, value_enum, ignore_case = true, value_name = "CODEC")]
    pub(crate) compression: Option<FileCompression>,
    /// Wait for more records at the end, until interrupted.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Where the first run starts: start, end, an offset, a time (2026-01-31T12:00:00Z) or an age
    /// (15m, 7d). Later runs continue after the last file.
    #[arg(long, value_name = "PLACE", default_value = "start")]
    pub(crate) from: Position,
    /// Complete a file at this size before compression.
    #[arg(long, value_name = "BYTES", default_value = "128MiB", value_parser = parse_large_size)]
    pub(crate) file_size: u64,
    /// Complete a file this long after its first record was read.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = parse_positive_duration)]
    pub(crate) file_age: Duration,
    /// Limit the average read rate to this many bytes per second, such as 50MiB.
    #[arg(long, value_name = "BYTES", value_parser = parse_large_size)]
    pub(crate) rate: Option<u64>,
    /// Decode nothing: export the bytes of keys and values.
    #[arg(long)]
    pub(crate) raw: bool,
    /// Keep the bytes of decoded values too.
    #[arg(long, conflicts_with = "raw")]
    pub(crate) keep_bytes: bool,
    /// Accept a gap where retention has deleted records that were not exported.
    #[arg(long)]
    pub(crate) skip_missing: bool,
    #[command(flatten)]
    pub(crate) registry: RegistryArgs,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum FileFormat {
    Parquet,
    #[value(alias = "jsonl")]
    Ndjson,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum FileCompression {
    None,
    Snappy,
    Zstd,
}
