//! The errors of this crate, one enum per operation. They carry data, which the layers above turn
//! into protocol errors.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use records::{BatchError, CodecError, LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use thiserror::Error;
use uuid::Uuid;

use crate::damage::DamagedRange;

/// Fails if an earlier write or sync error has fenced the log directory. It then takes no more
/// writes, because the state of its disk is unknown.
pub(crate) fn ensure_not_fenced(fatal_error: &OnceLock<LogError>) -> Result<(), LogError> {
    match fatal_error.get() {
        Some(cause) => Err(LogError::Fenced {
            cause: Arc::new(cause.clone()),
        }),
        None => Ok(()),
    }
}

/// What an operator can do about `EMFILE`.
fn open_files_hint(error: &io::Error) -> &'static str {
    match error.raw_os_error() {
        Some(24) => "; raise the limit on open files (ulimit -n, LimitNOFILE)",
        _ => "",
    }
}

/// Why an operation on a log failed.
#[derive(Clone, Debug, Error)]
pub enum LogError {
    /// An operating system call failed.
    #[error("cannot {doing} {path}: {source}{}", open_files_hint(source))]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operation that failed.
        doing: &'static str,
        /// The error from the operating system.
        source: Arc<io::Error>,
    },
    /// An earlier write or sync failed. The state of the disk is unknown, so nothing more is
    /// written. The next start recovers the log.
    #[error("the log is fenced after an earlier failure: {cause}")]
    Fenced {
        /// The first failure.
        cause: Arc<LogError>,
    },
    /// The disk is full, apart from the reserve. Nothing was changed and nothing is fenced, so the
    /// operation can be retried.
    #[error(
        "the disk has no room to {doing} {path}: delete topics or records, shorten retention, or make \
         the disk larger"
    )]
    Full {
        /// The file or directory.
        path: PathBuf,
        /// The operation that failed.
        doing: &'static str,
    },
    /// Durable data is damaged. It is left as it is.
    #[error("{path} is damaged at position {position}, offset {offset}: {what}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The position in the file.
        position: u64,
        /// The offset that was expected there.
        offset: Offset,
        /// What is wrong.
        what: String,
    },
    /// Durable records are missing at the end of the log.
    #[error("{path} ends at offset {end}, but records up to {recovery_point} were durable")]
    TailMissing {
        /// The partition directory.
        path: PathBuf,
        /// The offset at which the log ends.
        end: Offset,
        /// The offset at which it should end, or later.
        recovery_point: Offset,
    },
    /// The partition directory belongs to another topic.
    #[error("{path} belongs to topic id {found}, not {expected}")]
    TopicIdMismatch {
        /// The partition directory.
        path: PathBuf,
        /// The topic id in its metadata file.
        found: Uuid,
        /// The topic id of the log to open.
        expected: Uuid,
    },
    /// The offset is not in the log.
    #[error("offset {offset} is out of range: the log begins at {log_start} and ends at {log_end}")]
    OutOfRange {
        /// The requested offset.
        offset: Offset,
        /// The log start offset.
        log_start: Offset,
        /// The log end offset.
        log_end: Offset,
    },
    /// The log was closed or deleted.
    #[error("the log is closed")]
    Closed,
    /// The read must not wait, but the data is not in memory.
    #[error("the requested data is not in memory")]
    NotInMemory,
}

impl LogError {
    pub(crate) fn io(path: &Path, operation: &'static str, source: io::Error) -> LogError {
        LogError::Io {
            path: path.to_owned(),
            doing: operation,
            source: Arc::new(source),
        }
    }

    /// Converts the I/O error of a write that can be undone or repeated as a whole. A full disk
    /// becomes [`LogError::Full`], which callers may retry. `operation` is the verb for the
    /// message.
    pub(crate) fn from_write(path: &Path, operation: &'static str, source: io::Error) -> LogError {
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => LogError::Full {
                path: path.to_owned(),
                doing: operation,
            },
            _ => LogError::io(path, operation, source),
        }
    }

    /// Whether the only problem is a full disk.
    #[must_use]
    pub fn is_full(&self) -> bool {
        matches!(self, LogError::Full { .. })
    }

    /// Whether the process or the system has too many open files, which is not a disk failure.
    pub(crate) fn is_too_many_open_files(&self) -> bool {
        // `EMFILE` and `ENFILE` have no kind of their own.
        matches!(self, LogError::Io { source, .. } if matches!(source.raw_os_error(), Some(23 | 24)))
    }

    /// Whether the error is transient: the operation can succeed once there is disk space or a free
    /// file descriptor.
    pub(crate) fn is_transient(&self) -> bool {
        self.is_full() || self.is_too_many_open_files()
    }
}

/// Why a record was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RejectedRecord {
    /// Index of the record in its batch, from 0.
    pub index: i32,
    /// The reason.
    pub message: String,
}

/// Why an append failed.
#[derive(Clone, Debug, Error)]
pub enum AppendError {
    /// The checksum does not match, or the batch is incomplete.
    #[error("{0}")]
    Corrupt(BatchError),
    /// Record format v0 or v1, or an unknown format.
    #[error("record batches with magic {magic} are not supported, only magic 2 is")]
    UnsupportedMagic {
        /// The format version.
        magic: i8,
    },
    /// The compression codec does not exist.
    #[error("the batch uses the unknown compression codec {codec}")]
    UnsupportedCodec {
        /// The codec bits.
        codec: i16,
    },
    /// The batch or some of its records are malformed or not allowed.
    #[error("{message}")]
    InvalidRecord {
        /// What is wrong with the batch.
        message: String,
        /// The records that caused the error, if known.
        records: Vec<RejectedRecord>,
    },
    /// Timestamps are out of range, or the producer set the timestamp type of the broker.
    #[error("{message}")]
    InvalidTimestamp {
        /// What is wrong with the batch.
        message: String,
        /// The records that caused the error.
        records: Vec<RejectedRecord>,
    },
    /// The batch is larger than the topic allows.
    #[error("the batch has {size} bytes, but the topic allows at most {max}")]
    BatchTooLarge {
        /// Size of the batch.
        size: usize,
        /// The limit.
        max: u32,
    },
    /// The batches together do not fit into a segment.
    #[error("the batches have {size} bytes, but a segment holds at most {max}")]
    LargerThanSegment {
        /// Size of the batches.
        size: usize,
        /// The limit.
        max: u32,
    },
    /// The records are too large after decompression.
    #[error("the records take more than {max} bytes after decompression")]
    DecompressedTooLarge {
        /// The limit.
        max: usize,
    },
    /// The sequence number neither follows the last one nor repeats a remembered batch.
    #[error(
        "producer {producer_id} with epoch {epoch} sent sequence {sequence}, expected {expected}"
    )]
    OutOfOrderSequence {
        /// The producer id.
        producer_id: ProducerId,
        /// The producer's epoch.
        epoch: ProducerEpoch,
        /// The first sequence of the batch.
        sequence: i32,
        /// The expected sequence.
        expected: i32,
    },
    /// A newer epoch of the producer has already written to the log.
    #[error("producer {producer_id} sent epoch {epoch}, but the current one is {current}")]
    ProducerFenced {
        /// The producer id.
        producer_id: ProducerId,
        /// The epoch of the batch.
        epoch: ProducerEpoch,
        /// The current epoch.
        current: ProducerEpoch,
    },
    /// A newer coordinator has already ended a transaction of the producer.
    #[error(
        "the coordinator of producer {producer_id} has epoch {epoch}, but a later one has epoch \
         {current}"
    )]
    CoordinatorFenced {
        /// The producer id.
        producer_id: ProducerId,
        /// The epoch of the coordinator that sent the marker.
        epoch: i32,
        /// The epoch of the coordinator that wrote the last marker.
        current: i32,
    },
    /// A transactional batch would begin a transaction that nobody has verified, or a batch that is
    /// not transactional comes in the middle of one.
    #[error("the batch does not fit the transaction of producer {producer_id} with epoch {epoch}")]
    InvalidTransactionState {
        /// The producer id.
        producer_id: ProducerId,
        /// The epoch of the batch.
        epoch: ProducerEpoch,
    },
    /// An earlier transaction of the producer is open, or a marker was written after the
    /// verification. The producer can try again, with another verification.
    #[error("another transaction of producer {producer_id} is being ended; it sent epoch {epoch}")]
    ConcurrentTransactions {
        /// The producer id.
        producer_id: ProducerId,
        /// The epoch of the batch.
        epoch: ProducerEpoch,
    },
    /// A newer leader has already appended to the log.
    #[error("cannot append with leader epoch {epoch}: the log already has epoch {latest}")]
    StaleLeaderEpoch {
        /// The epoch of the append.
        epoch: LeaderEpoch,
        /// The latest epoch in the log.
        latest: LeaderEpoch,
    },
    /// A follower was given batches that begin before the end of its log, or a conditional append
    /// expected another end.
    #[error("the batches begin at offset {first}, but the log ends at {log_end}")]
    OutOfOrder {
        /// Base offset of the first batch.
        first: Offset,
        /// The log end offset.
        log_end: Offset,
    },
    /// The log could not be written.
    #[error(transparent)]
    Storage(#[from] LogError),
}

impl AppendError {
    pub(crate) fn invalid(message: impl Into<String>) -> AppendError {
        AppendError::InvalidRecord {
            message: message.into(),
            records: Vec::new(),
        }
    }

    /// Whether the same request may succeed later.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            AppendError::Corrupt(_)
            | AppendError::ConcurrentTransactions { .. }
            | AppendError::StaleLeaderEpoch { .. }
            | AppendError::OutOfOrder { .. }
            | AppendError::Storage(_) => true,
            AppendError::UnsupportedMagic { .. }
            | AppendError::UnsupportedCodec { .. }
            | AppendError::InvalidRecord { .. }
            | AppendError::InvalidTimestamp { .. }
            | AppendError::BatchTooLarge { .. }
            | AppendError::LargerThanSegment { .. }
            | AppendError::DecompressedTooLarge { .. }
            | AppendError::OutOfOrderSequence { .. }
            | AppendError::ProducerFenced { .. }
            | AppendError::CoordinatorFenced { .. }
            | AppendError::InvalidTransactionState { .. } => false,
        }
    }
}

impl From<BatchError> for AppendError {
    /// Classifies a malformed batch. Only a wrong length or checksum counts as corruption, which
    /// the producer may retry.
    fn from(error: BatchError) -> AppendError {
        match error {
            BatchError::Truncated { .. }
            | BatchError::BadLength { .. }
            | BatchError::BadCrc { .. } => AppendError::Corrupt(error),
            BatchError::OldMagic { magic } | BatchError::UnknownMagic { magic } => {
                AppendError::UnsupportedMagic { magic }
            }
            BatchError::UnknownCodec { codec } => AppendError::UnsupportedCodec { codec },
            BatchError::NegativeRecordCount { .. } | BatchError::NegativeOffsetDelta { .. } => {
                AppendError::invalid(error.to_string())
            }
        }
    }
}

/// Converts a codec error into an append error. `max` is the limit for the decompressed size.
pub(crate) fn codec_error(error: &CodecError, max: usize) -> AppendError {
    match error {
        CodecError::TooLarge { .. } => AppendError::DecompressedTooLarge { max },
        other => AppendError::invalid(other.to_string()),
    }
}

/// Why a read failed.
#[derive(Clone, Debug, Error)]
pub enum ReadError {
    /// The offset is not in the log.
    #[error("offset {from} is out of range: the log begins at {log_start} and ends at {log_end}")]
    OutOfRange {
        /// The requested offset.
        from: Offset,
        /// The log start offset.
        log_start: Offset,
        /// The log end offset.
        log_end: Offset,
    },
    /// The offset is in a damaged range.
    #[error(
        "offset {from} is in a damaged range of {path}, from {} up to {}: {}; go on from {}",
        damage.offsets().start, damage.offsets().end, damage.what, damage.offsets().end
    )]
    Quarantined {
        /// The requested offset.
        from: Offset,
        /// The partition directory.
        path: PathBuf,
        /// The damaged range.
        damage: Box<DamagedRange>,
    },
    /// The log could not be read.
    #[error(transparent)]
    Storage(#[from] LogError),
}

impl ReadError {
    /// Whether only the requested part of the log is damaged.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            ReadError::Quarantined { .. } | ReadError::Storage(LogError::Damaged { .. })
        )
    }
}

/// The text of a codec error.
pub(crate) fn codec_error_message(error: &CodecError) -> String {
    error.to_string()
}

/// Why a compaction ended early. Segments that it has already replaced stay replaced.
#[derive(Clone, Debug, Error)]
pub enum CompactionError {
    /// [`IoThrottle::continue_after`](crate::IoThrottle::continue_after) returned false.
    #[error("compaction was stopped")]
    Stopped,
    /// Segments were deleted or truncated during the run.
    #[error("segments were deleted or truncated during the compaction")]
    SegmentsChanged,
    /// The log cannot be read or written.
    #[error(transparent)]
    Storage(#[from] LogError),
}
