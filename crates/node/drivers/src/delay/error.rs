//! Why a schedule cannot go on, and why it rejects a request.

use coordinators::delay::{BatchRewriteError, HalfOutcome};
use log::{LogError, ReadError};
use records::Offset;
use replication::PartitionAppendError;

/// Why a schedule has to be loaded again.
#[derive(Debug, thiserror::Error)]
pub(super) enum ScheduleError {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Append(#[from] PartitionAppendError),
    #[error(transparent)]
    Batch(#[from] BatchRewriteError),
    #[error("nothing can be read at offset {0}")]
    UnreadableOffset(Offset),
    #[error("the work was interrupted")]
    Interrupted,
}

/// Why a half record or a delayed one was not changed.
#[derive(Debug, thiserror::Error)]
pub enum PendingMessageError {
    /// Try again at the partition's leader. The change may have been stored.
    #[error("the timers of the partition are not available: {0}")]
    Unavailable(String),
    /// The log rejected the record.
    #[error(transparent)]
    Append(#[from] PartitionAppendError),
    /// A limit is reached.
    #[error("the partition has too many open transactions or recalled messages")]
    PartitionLimitReached,
    /// The sender's per-user part of that limit is reached.
    #[error("the user has its share of the partition's open transactions or recalled messages")]
    UserLimitReached,
    /// No such record waits.
    #[error("no such message is waiting; it was delivered or ended, or it never existed")]
    NotWaiting,
    /// The half record has already ended with a different outcome.
    #[error("the transaction has already ended as {0:?}")]
    AlreadyEnded(HalfOutcome),
}

impl From<ScheduleError> for PendingMessageError {
    fn from(error: ScheduleError) -> PendingMessageError {
        match error {
            ScheduleError::Append(append_error) => append_error.into(),
            other => unavailable(other),
        }
    }
}

pub(super) fn unavailable(cause: impl std::fmt::Display) -> PendingMessageError {
    PendingMessageError::Unavailable(cause.to_string())
}
