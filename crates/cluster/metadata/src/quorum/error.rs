//! Why the quorum did not carry out an operation, and what an operator can do about it.

use std::path::PathBuf;

use openraft::errors::Fatal;

use super::types::Types;
use crate::files::error::FileError;
use crate::ids::NodeId;

/// Why the quorum did not carry out an operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuorumError {
    /// The files cannot be opened or are damaged.
    #[error("cluster metadata cannot be opened: {reason}")]
    Open {
        /// What is wrong, where, and what to do.
        reason: String,
    },
    /// The files belong to another node.
    #[error(
        "{} belongs to node {found:?}, not to node {node}: start it with its own node id or give \
         this node its own log directory",
        dir.display()
    )]
    OtherNode {
        /// The metadata directory.
        dir: PathBuf,
        /// The node that was started.
        node: NodeId,
        /// The node or nodes the files belong to.
        found: Vec<NodeId>,
    },
    /// No leader could be reached. Nothing was changed. Retriable.
    #[error(
        "the cluster's metadata has no leader that this node can reach ({reason}); nothing was changed. A majority of \
         the voters must run and reach each other"
    )]
    NoLeader {
        /// What was tried last.
        reason: String,
    },
    /// The operation may have been carried out, or may still be.
    #[error(
        "it is unknown whether the metadata was changed ({reason}); look before you repeat the operation"
    )]
    Unconfirmed {
        /// Why there is no answer.
        reason: String,
    },
    /// The node cannot join the cluster.
    #[error("cannot join the cluster: {reason}")]
    Join {
        /// What is wrong, and what to do.
        reason: String,
    },
    /// Going on could lose or falsify records, so the node has to stop.
    #[error("{reason}")]
    Halted {
        /// What is wrong with which data directory, and what to do.
        reason: String,
    },
    /// The cluster must not be recovered, or cannot be. Nothing was changed.
    #[error("{reason}")]
    NotRecovered {
        /// Why.
        reason: String,
    },
    /// A message of another node cannot be read.
    #[error("cannot read a message of another node: {reason}")]
    Message {
        /// What is wrong with it.
        reason: String,
    },
    /// A write failed. The quorum is out of service until the node is restarted.
    #[error("cluster metadata is out of service: {reason}")]
    Storage {
        /// What failed.
        reason: String,
    },
    /// The disk has no room for the operation. Nothing was written. Retriable.
    #[error(
        "the disk has no room for more cluster metadata: delete topics or records, shorten retention, or make the \
         disk larger"
    )]
    Full,
    /// The operation's records do not fit into one log entry. Nothing was written.
    #[error("the operation would write {bytes} bytes of metadata; the limit is {bytes_max}")]
    TooLarge {
        /// The size of the operation's records in bytes.
        bytes: usize,
        /// The limit in bytes.
        bytes_max: usize,
    },
    /// Some nodes could not read the operation's records. Nothing was written.
    #[error(
        "this needs version {level} of the cluster; upgrade all nodes, and remove those that are gone"
    )]
    NotUpgraded {
        /// The level that the records need.
        level: crate::level::Level,
    },
    /// The operation came too late, or the leader does not know it. Nothing was written.
    #[error("{0}; nothing was changed")]
    Rejected(link::Rejection),
    /// The quorum was stopped.
    #[error("the quorum is stopped")]
    Stopped,
}

impl QuorumError {
    /// Whether the operation may succeed if it is tried again later or on another node.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            QuorumError::NoLeader { .. } | QuorumError::Full | QuorumError::Stopped => true,
            QuorumError::Rejected(rejection) => *rejection != link::Rejection::Unsupported,
            QuorumError::Open { .. }
            | QuorumError::OtherNode { .. }
            | QuorumError::Storage { .. }
            | QuorumError::TooLarge { .. }
            | QuorumError::NotUpgraded { .. }
            | QuorumError::Unconfirmed { .. }
            | QuorumError::Join { .. }
            | QuorumError::Halted { .. }
            | QuorumError::NotRecovered { .. }
            | QuorumError::Message { .. } => false,
        }
    }
}

impl From<FileError> for QuorumError {
    fn from(error: FileError) -> QuorumError {
        QuorumError::Open {
            reason: error.to_string(),
        }
    }
}

impl From<Fatal<Types>> for QuorumError {
    fn from(fatal: Fatal<Types>) -> QuorumError {
        match fatal {
            Fatal::Stopped => QuorumError::Stopped,
            Fatal::StorageError(error) => QuorumError::Storage {
                reason: error.to_string(),
            },
            Fatal::Panicked => QuorumError::Storage {
                reason: "the quorum panicked".to_owned(),
            },
        }
    }
}
