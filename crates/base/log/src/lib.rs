//! Stores partitions on disk. A [`Log`] is one partition: its segments, indexes, leader epochs and
//! producer state, with recovery, retention and sync. A [`LogDir`] is a log directory: it holds all
//! partitions on one disk and the journal they share.
//!
//! The files of a partition are Kafka's own (docs/format). Batches are stored as the producer sent
//! them, except that the leader sets their offset and leader epoch. All other files of a partition
//! can be rebuilt from the batches.
//!
//! This crate deliberately knows nothing about replicas, the high watermark or any protocol. It has
//! no threads except the [`Syncer`], and no timers: the caller decides when to apply retention and
//! when to checkpoint.

mod append;
mod catalogue;
mod check;
mod checkpoint;
mod cleaner;
mod compact;
mod config;
mod damage;
mod disk_budget;
pub mod dump;
mod epochs;
mod error;
mod examine;
mod files;
mod follow;
mod free_space;
mod fresh;
mod handles;
mod index;
mod journal;
mod keys;
mod log;
mod log_dir;
mod lookup;
pub mod names;
mod page_cache;
mod partition_metadata;
mod producers;
mod quarantine;
mod read;
mod recovery;
mod region;
#[cfg(feature = "test-support")]
pub mod reread;
mod rescan;
mod restart;
mod resume;
mod retention;
mod scrub;
mod seal;
mod section;
mod segment;
mod slice;
mod stray_copy;
mod sync;
#[cfg(test)]
mod testing;
mod throttle;
mod timeline;
mod torn;
mod transactions;
mod truncate;
mod validate;
mod walk;

pub use append::AppendInfo;
pub use cleaner::failures::CompactionFailure;
pub use cleaner::{Cleaner, CleanerCandidate, CleanerOutcome};
pub use compact::{CleanableRange, CompactionConfig, CompactionStats, OffsetSet};
pub use config::{CleanupPolicy, Compression, Durability, IndexedHeaders, LogConfig, Tiering};
pub use damage::DamagedRange;
pub use disk_budget::DiskBudget;
pub use epochs::LeaderEpochCache;
pub use error::{AppendError, CompactionError, LogError, ReadError, RejectedRecord};
pub use journal::JournalConfig;
#[cfg(feature = "test-support")]
pub use journal::group::JournalCommit;
#[cfg(feature = "test-support")]
pub use journal::ring::{ZeroFillOutcome, ZeroFillRange};
pub use keys::lookup::{Direction, KeyLookup};
pub use keys::select::{Candidates, KeySelection, MemoryRun};
pub use keys::terms::{INDEXED_SECTION_BYTES_MAX, KeyTerm};
pub use log::damage::{ScrubError, ScrubReport};
pub use log::repair::{RangeRepair, RepairOutcome};
pub use log::{DurableListener, Log};
pub use log_dir::LogDir;
pub use log_dir::closed_logs::ClosedLogState;
pub use log_dir::identity::{LogDirClaim, LogDirError, LogDirIdentity};
pub use log_dir::transfer::{PartitionTransfer, TransferProgress};
pub use log_dir::watermarks::HighWatermarks;
pub use lookup::TimestampAndOffset;
pub use names::{PROBE, REPLACES_LOST};
pub use producers::verification::VerificationGuard;
pub use producers::{ProducedBatch, ProducerEntry, ProducerStates, SnapshotError};
pub use read::FirstBatch;
pub use records::TimestampType;
pub use region::Region;
pub use retention::RetentionReport;
pub use scrub::Scrubber;
pub use slice::{DiskWait, LogSlice};
pub use sync::{SpawnThreadError, SyncNotifier, SyncResults, Syncer};
pub use throttle::{IoThrottle, Unthrottled};
pub use transactions::{AbortedTransaction, TransactionMarker};
pub use validate::{AppendOptions, AppendOrigin};

pub use validate::copied_record_allowance;
