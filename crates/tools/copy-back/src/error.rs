//! Why a run fails.

use client::{ClientError, RangeReadError};

/// Why a run has failed.
#[derive(Debug, thiserror::Error)]
pub enum CopyBackError {
    /// A request to either cluster has failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A log could not be read.
    #[error(transparent)]
    Read(#[from] RangeReadError),
    /// The target is not the mirror's former source.
    #[error("the target is the cluster {found}, and the mirror's source was {expected}")]
    WrongTarget {
        /// The target's cluster id.
        found: String,
        /// The source's cluster id.
        expected: String,
    },
    /// A group's offsets or members could not be read.
    #[error("the group {group} cannot be copied; --exclude-groups leaves it here")]
    Group {
        /// Its id.
        group: String,
        /// The failed request.
        source: ClientError,
    },
    /// Groups have members that would process a record twice. It has a reason for each group.
    #[error("consumers still run; nothing was changed")]
    ConsumersRun(Vec<String>),
    /// The state of a cluster prevents the copy. The text says what to do.
    #[error("{0}")]
    Failed(String),
}

impl CopyBackError {
    pub(crate) fn failed(message: impl Into<String>) -> CopyBackError {
        CopyBackError::Failed(message.into())
    }
}
