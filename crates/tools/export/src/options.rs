//! What a caller gives to a run: its settings, the source of schemas, and the counters of its
//! progress.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use client::OffsetSpec;
use registry::SchemaId;
use schemas::Schema;

use crate::error::RegistryError;

/// The format of the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Parquet, with this compression of its pages.
    Parquet(Compression),
    /// One JSON object in each line.
    Ndjson,
}

impl Format {
    pub(crate) fn extension(self) -> &'static str {
        match self {
            Format::Parquet(_) => "parquet",
            Format::Ndjson => "ndjson",
        }
    }
}

/// The compression of Parquet's pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// None.
    None,
    /// Fast.
    Snappy,
    /// Small.
    Zstd,
}

/// What to export, and how.
#[derive(Clone, Debug)]
pub struct Options {
    /// The topic.
    pub topic: String,
    /// The directory that gets `topic=NAME`.
    pub output_root: PathBuf,
    /// The bucket that receives the complete files. The directory `to` then has to be new, and
    /// serves only this run.
    pub bucket: Option<bucket::Bucket>,
    /// The format.
    pub format: Format,
    /// Where the first run starts. Later runs continue.
    pub from: OffsetSpec,
    /// Whether to wait for more records at the end.
    pub follows: bool,
    /// A file is complete at this size before compression.
    pub file_bytes: u64,
    /// A file is complete this long after its first record was read.
    pub file_age: Duration,
    /// Limits reading, in bytes per second.
    pub rate: Option<u64>,
    /// Whether to leave all records undecoded.
    pub is_raw: bool,
    /// Whether decoded records keep their bytes too.
    pub keeps_bytes: bool,
    /// Whether to accept a gap where retention has deleted records.
    pub skips_missing: bool,
}

/// Where schemas come from.
pub trait SchemaSource {
    /// Looks up the schema that a record's mark (its schema id or GUID) names. `None` if there is
    /// none.
    fn schema(
        &self,
        mark: SchemaId,
    ) -> impl Future<Output = Result<Option<Arc<Schema>>, RegistryError>>;

    /// Whether the schema with this id is known to be in a subject of the topic.
    fn is_of_topic(&self, id: i32) -> impl Future<Output = bool>;
}

/// What a run has done so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The offsets that it has passed, with those that have no committed record.
    pub offsets: u64,
    /// The offsets that it has to pass. `None` if it follows.
    pub offsets_total: Option<u64>,
    /// The records that it has read.
    pub records: u64,
    /// Those of them with a `decode_error`.
    pub undecoded: u64,
    /// The offsets that retention had deleted.
    pub skipped: u64,
    /// The complete files. Only the result of a run has this count.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// Whether an earlier run has decided where to start.
    pub was_continued: bool,
    /// Whether the run was told to stop before its end.
    pub was_stopped: bool,
}
