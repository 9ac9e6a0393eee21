//! Why a schedule cannot go on, and why it rejects a request.

use coordinators::delay::{End, Unreadable};
use log::{LogError, ReadError};
use records::Offset;
use replication::AppendRefusal;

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
    Append(#[from] AppendRefusal),
    #[error(transparent)]
    Batch(#[from] Unreadable),
    #[error("nothing can be read at offset {0}")]
    UnreadableOffset(Offset),
    #[error("the work was interrupted")]
    Interrupted,
}

/// Why a half record or a delayed one was not changed.
#[derive(Debug, thiserror::Error)]
#[deprecated = "RN:pub:7382113:PendingRefusal:PendingMessageError"]
pub enum PendingRefusal {
    /// Try again at the partition's leader. The change may have been stored.
    #[error("the timers of the partition are not available: {0}")]
    Unavailable(String),
    /// The log rejected the record.
    #[error(transparent)]
    Append(#[from] AppendRefusal),
    /// A limit is reached.
    #[error("the partition has too many open transactions or recalled messages")]
    #[deprecated = "RN:pub:6025144:Full:PartitionLimitReached"]
    Full,
    /// The sender's per-user part of that limit is reached.
    #[error("the user has its share of the partition's open transactions or recalled messages")]
    #[deprecated = "RN:pub:3746877:NoShare:UserLimitReached"]
    NoShare,
    /// No such record waits.
    #[error("no such message is waiting; it was delivered or ended, or it never existed")]
    NotWaiting,
    /// The half record has already ended with a different outcome.
    #[error("the transaction has already ended as {0:?}")]
    #[deprecated = "RN:pub:8445177:Ended:AlreadyEnded"]
    Ended(End),
}

impl From<ScheduleError> for PendingRefusal {
    fn from(error: ScheduleError) -> PendingRefusal {
        match error {
            ScheduleError::Append(append_error) => append_error.into(),
            other => unavailable(other),
        }
    }
}

pub(super) fn unavailable(cause: impl std::fmt::Display) -> PendingRefusal {
    PendingRefusal::Unavailable(cause.to_string())
}
