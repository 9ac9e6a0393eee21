//! The settings of a log, typed and already validated.
//!
//! The names follow Kafka's topic settings. The configuration registry in the broker decides which
//! values users may set.

use records::{Codec, TimestampType};

/// How old records are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanupPolicy {
    /// Delete old segments by age and size.
    pub delete: bool,
    /// Keep only the last record of each key. Every record then needs a key.
    pub compact: bool,
}

/// How batches are compressed on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// Batches stay as the producer compressed them.
    Producer,
    /// All batches are compressed with this codec and level, whatever the producer used.
    Codec(Codec, Option<i32>),
}

/// When an append is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Once it is on stable storage.
    Fsync,
    /// Once it is in the page cache, as in Kafka.
    Relaxed,
}

/// What stays on the local disk of a log whose older records are in tiered storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tiering {
    /// Replaces [`LogConfig::retention_ms`] for the segments on the local disk.
    pub local_retention_ms: Option<u64>,
    /// Replaces [`LogConfig::retention_bytes`] for the segments on the local disk.
    pub local_retention_bytes: Option<u64>,
    /// Whether new records are uploaded.
    pub is_uploading: bool,
}

/// The settings of a log.
#[derive(Clone, Debug, PartialEq)]
pub struct LogConfig {
    /// A new segment starts before the active one would grow beyond this size.
    pub segment_bytes: u32,
    /// A new segment starts when the first record of the active one is this old.
    pub segment_ms: u64,
    /// A new segment starts before an index file of the active one would grow beyond this size.
    pub segment_index_bytes: u32,
    /// Bytes of records between two index entries.
    pub index_interval_bytes: u32,
    /// A segment is deleted when its latest record is older than this.
    pub retention_ms: Option<u64>,
    /// The oldest segment is deleted if the remaining ones still hold at least this much.
    pub retention_bytes: Option<u64>,
    /// Set if old records move to tiered storage. Retention then covers both tiers.
    pub tiering: Option<Tiering>,
    /// Whether records are deleted, compacted, both or neither.
    pub cleanup: CleanupPolicy,
    /// Records younger than this are not compacted.
    pub min_compaction_lag_ms: u64,
    /// Once a record that is not compacted yet is older than this, compaction is due regardless of
    /// the dirty ratio.
    pub max_compaction_lag_ms: u64,
    /// The log is compacted when more than this fraction of it is dirty.
    pub min_cleanable_dirty_ratio: f64,
    /// How long compaction keeps a tombstone or a marker after it first found it.
    pub delete_retention_ms: u64,
    /// Whether the producer or the broker sets the timestamps.
    pub timestamp_type: TimestampType,
    /// How far a producer's timestamp may be in the past.
    pub timestamp_before_max_ms: u64,
    /// How far a producer's timestamp may be in the future.
    pub timestamp_after_max_ms: u64,
    /// When the log's offsets last became free for other records, as in a recreated topic.
    pub offsets_reused_at: Option<records::Timestamp>,
    /// Largest batch, in the size in which it is written.
    pub max_message_bytes: u32,
    /// Largest record of a compressed batch: its key, value and headers.
    pub max_decompressed_message_bytes: u32,
    /// How batches are compressed on disk.
    pub compression: Compression,
    /// How long the files of a deleted segment are kept under another name.
    pub file_delete_delay_ms: u64,
    /// When an append is acknowledged.
    pub durability: Durability,
    /// Whether batches may go through the journal. A copy then stays in the journal's files until
    /// that space is reused.
    pub uses_journal: bool,
    /// Whether the log has an index of keys, and which headers count as keys too.
    pub key_index: Option<IndexedHeaders>,
    /// The byte between the levels of a key. If it is set, the index of keys also lists each level,
    /// which serves filters with wildcards.
    pub key_level_separator: Option<u8>,
    /// When a relaxed log has this many unsynced records, it is synced before more are
    /// acknowledged.
    pub flush_messages: u64,
    /// A relaxed log is synced this long after an append. With 0, it is synced before the append is
    /// acknowledged.
    pub flush_ms: Option<u64>,
    /// How long a producer that writes nothing is remembered.
    pub producer_id_expiration_ms: u64,
    /// How much disk space a growing segment reserves ahead of its end. With 0, it reserves none. A
    /// segment reserves space only once it has outgrown one such step, so that small partitions
    /// stay small.
    pub preallocate_bytes: u32,
    /// A checkpoint writes the indexes of an active segment when the segment has grown by this much
    /// since the last time. This limits the durable data that recovery has to walk over.
    pub checkpoint_index_bytes: u32,
    /// Closing a log writes the indexes and the producer snapshot of the active segment only if the
    /// segment has grown by this much since the last time. For less than that, walking over the
    /// batches at the next opening is faster than creating and reading three files.
    pub close_index_bytes: u32,
    /// A sync takes a new resume point if the active segment has grown by this much since the last
    /// one. Opening the log reads only what follows the point.
    pub resume_point_bytes: u32,
    /// Largest size of a batch's records after decompression.
    pub decompressed_bytes_max: usize,
}

/// The logs in this crate's tests are small, so there the indexes are always written.
const CLOSE_INDEX_BYTES: u32 = if cfg!(test) { 0 } else { 2 << 20 };

impl LogConfig {
    /// The size of the largest batch that an append accepts.
    #[must_use]
    pub fn batch_bytes_max(&self) -> usize {
        self.max_message_bytes.min(self.segment_bytes) as usize
    }

    /// The limits of retention on the local disk: the age in milliseconds and the size in bytes.
    /// `None` means no limit, as for a topic whose cleanup policy lacks `delete`.
    #[must_use]
    pub fn local_retention(&self) -> (Option<u64>, Option<u64>) {
        match self.tiering {
            _ if !self.cleanup.delete => (None, None),
            Some(tiering) => (tiering.local_retention_ms, tiering.local_retention_bytes),
            None => (self.retention_ms, self.retention_bytes),
        }
    }
}

impl Default for LogConfig {
    fn default() -> LogConfig {
        LogConfig {
            segment_bytes: 1 << 30,
            segment_ms: 7 * 24 * 3_600_000,
            segment_index_bytes: 10 << 20,
            index_interval_bytes: 4096,
            retention_ms: Some(7 * 24 * 3_600_000),
            retention_bytes: None,
            tiering: None,
            cleanup: CleanupPolicy {
                delete: true,
                compact: false,
            },
            min_compaction_lag_ms: 0,
            max_compaction_lag_ms: i64::MAX.unsigned_abs(),
            min_cleanable_dirty_ratio: 0.5,
            delete_retention_ms: 24 * 3_600_000,
            timestamp_type: TimestampType::CreateTime,
            timestamp_before_max_ms: u64::MAX >> 1,
            timestamp_after_max_ms: 3_600_000,
            offsets_reused_at: None,
            max_message_bytes: (1 << 20) + 12,
            max_decompressed_message_bytes: 2_147_483_639,
            compression: Compression::Producer,
            file_delete_delay_ms: 60_000,
            durability: Durability::Fsync,
            uses_journal: true,
            key_index: None,
            key_level_separator: None,
            flush_messages: u64::MAX >> 1,
            flush_ms: None,
            producer_id_expiration_ms: 24 * 3_600_000,
            preallocate_bytes: 1 << 20,
            checkpoint_index_bytes: 16 << 20,
            close_index_bytes: CLOSE_INDEX_BYTES,
            resume_point_bytes: 32 << 10,
            decompressed_bytes_max: 64 << 20,
        }
    }
}

/// The names of the headers whose values are indexed beside the record key.
pub type IndexedHeaders = &'static [&'static str];

/// The terms that a key index has beside the complete keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IndexedTerms {
    pub headers: IndexedHeaders,
    pub level_separator: Option<u8>,
}

impl LogConfig {
    /// `None` if the log has no key index.
    pub(crate) fn indexed_terms(&self) -> Option<IndexedTerms> {
        Some(IndexedTerms {
            headers: self.key_index?,
            level_separator: self.key_level_separator,
        })
    }
}
