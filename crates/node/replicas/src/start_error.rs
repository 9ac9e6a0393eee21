//! Why a node does not start.

use std::path::PathBuf;

use log::{LogDirError, SpawnThreadError};
use metadata::QuorumError;
use security::SetupError;
use uuid::Uuid;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A log directory cannot be used.
    #[error(transparent)]
    LogDir(#[from] LogDirError),
    /// Two entries of `log.dirs` are the same directory, or one is a copy of the other.
    #[error("{first} and {second} are the same log directory, or one is a copy of the other")]
    SameLogDir {
        /// The entry that comes first.
        first: PathBuf,
        /// The other entry.
        second: PathBuf,
    },
    /// The metadata is missing where it should be, although another log directory is already in
    /// use.
    #[error("{metadata} has no cluster metadata, and {other} belongs to a cluster")]
    MetadataMissing {
        /// The directory where the metadata should be.
        metadata: PathBuf,
        /// A log directory that is in use.
        other: PathBuf,
    },
    /// No entry of `log.dirs` can be used.
    #[error("none of the directories in log.dirs can be used: {}", offline.iter()
        .map(|dir| format!("{}: {}", dir.path.display(), dir.reason))
        .collect::<Vec<_>>().join("; "))]
    NoLogDir {
        /// What is wrong with each of them.
        offline: Vec<OfflineLogDir>,
    },
    /// Keys, certificates or their settings cannot be used.
    #[error(transparent)]
    Security(#[from] SetupError),
    /// The settings of the bucket cannot be used.
    #[error("remote.storage.url: {0}")]
    Bucket(String),
    /// The metadata cannot be opened.
    #[error("the cluster metadata cannot be opened: {0}")]
    Quorum(#[from] QuorumError),
    /// The operating system refused to start a thread.
    #[error(transparent)]
    Thread(#[from] SpawnThreadError),
    /// The metadata quorum refused to register this broker.
    #[error("the cluster refused to register this broker: {0}")]
    Registration(String),
}

/// A log directory that could not be used when the node started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OfflineLogDir {
    /// Its id, if known.
    pub id: Option<Uuid>,
    /// Its path, or the last known one.
    pub path: PathBuf,
    /// Why it cannot be used.
    pub reason: String,
}
