//! All limits of an export.

use std::time::Duration;

/// The responses of all nodes together. A broker exceeds its share only for a single larger batch.
pub(crate) const FETCH_BYTES: usize = 8 << 20;
/// The response of one node in any case. It is no more while a broker asks for pauses.
pub(crate) const FETCH_BYTES_MIN: usize = 1 << 20;
/// One partition in a response. A large share gives large row groups, also with a thousand partitions.
pub(crate) const FETCH_PARTITION_BYTES: i32 = 2 << 20;
/// One batch after decompression, as for the command line's consumer.
pub(crate) const BATCH_BYTES_MAX: usize = 128 << 20;
/// A page of Parquet, or of lines. It is still in the processor's cache when it is full.
pub(crate) const PAGE_BYTES: usize = 256 << 10;
/// The rows that go to a file at once: a row group of Parquet.
pub(crate) const CHUNK_BYTES: usize = 8 << 20;
/// The chunks of all partitions. Beyond this, the largest goes to its file early.
pub(crate) const BUFFERED_BYTES_MAX: usize = 48 << 20;
/// The chunks that wait for the disk.
pub(crate) const QUEUED_BYTES_MAX: usize = 32 << 20;
/// The memory of a column without values.
pub(crate) const COLUMN_BYTES: usize = 256;
/// The column chunks of all open files. Each takes 64 bytes until its footer is written.
pub(crate) const PIECES_MAX: usize = 500_000;
/// The column chunks of one file. Each takes ten times as much while its footer is written.
pub(crate) const FILE_PIECES_MAX: usize = 20_000;
/// The footer of a file with that many.
pub(crate) const FOOTER_BYTES_MAX: u64 = 64 << 20;
/// A file is synced in such steps, so that a broker on the same disk never waits behind a whole file.
pub(crate) const SYNC_BYTES: u64 = 4 << 20;
/// The step while a broker asks for pauses. Then only one lane writes at a time.
pub(crate) const YIELDING_SYNC_BYTES: u64 = 256 << 10;
/// The lanes yield so long after the last pause of a node, unless it answers again.
pub(crate) const PAUSE_COUNTS_FOR: Duration = Duration::from_secs(5);
/// In such steps, a file goes to the disk and leaves the page cache, where it would push out a broker's records.
pub(crate) const EVICT_BYTES: u64 = 512 << 10;
/// The threads that compress and write. Some can work while others wait for a sync.
pub(crate) const LANES_MAX: usize = 4;
/// The typed columns of all schemas in a topic.
pub(crate) const COLUMNS_MAX: usize = 4096;
/// The schemas in memory.
pub(crate) const SCHEMAS_MAX: usize = 1024;
/// The unknown marks in memory.
pub(crate) const MISSES_MAX: usize = 65_536;
/// One in 128 random values looks marked. After this many unknown marks, an unlikely one must recur to be looked up.
pub(crate) const MISSES_TRUSTED: usize = 100;
/// It must do so within this many others.
pub(crate) const RECENT_MAX: usize = 64;
/// Registries count their ids up from 1 or 100,001.
pub(crate) const LIKELY_ID_MAX: i32 = 1 << 24;
/// An unknown mark is looked up again after this time, because an import can bring its schema.
pub(crate) const MISS_LASTS: Duration = Duration::from_secs(1);
/// The delayed records that a search for a cut passes.
pub(crate) const HIDDEN_MAX: usize = 16;
/// A run that does not follow fails after this long without progress.
pub(crate) const STUCK_AFTER: Duration = Duration::from_secs(60);
/// A node that has just started may not know the topic yet.
pub(crate) const UNKNOWN_TOPIC_FOR: Duration = Duration::from_secs(10);
/// How often to look for new partitions.
pub(crate) const METADATA_EVERY: Duration = Duration::from_secs(5);
/// How long a fetch waits for records, and the pause after a failure.
pub(crate) const WAIT: Duration = Duration::from_millis(250);

/// The leaves of a Parquet file's schema before the typed columns.
pub(crate) const FIXED_LEAVES: usize = 7;
