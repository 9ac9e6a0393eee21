//! Why a call has no response, and whether it may have taken effect.

use serde::{Deserialize, Serialize};

/// A call has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request has not left this node.
    #[error(transparent)]
    NotSent(FailureCause),
    /// The request was rejected before its handler began.
    #[error(transparent)]
    Rejected(Rejection),
    /// The handler may have run, wholly or in part.
    #[error(transparent)]
    OutcomeUnknown(FailureCause),
}

/// Why a request was not sent, or has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FailureCause {
    /// No process listens at the node's address.
    #[error("{0}")]
    NoListener(String),
    /// The node has no known address, or the connection has failed.
    #[error("{0}")]
    Unreachable(String),
    /// The node at this address does not know the link.
    #[error(
        "the node at {0} runs release 1.0.0 or older, which cannot be in one cluster with this \
         release. Stop all nodes, and then start each with this release"
    )]
    OldRelease(String),
    /// The deadline has passed.
    #[error("the node did not answer in time")]
    TimedOut,
    /// The receiver has stopped the handler, because the request's validity has ended.
    #[error(transparent)]
    Aborted(Rejection),
    /// The request cannot be encoded, or the response cannot be decoded.
    #[error("a message between nodes is malformed")]
    Malformed,
}

/// Why a node rejects a request. Frames carry this by position, so new variants go to the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    /// The receiver does not know the request, or a part of it.
    #[error("a node does not know this request; it lacks the protocol, or runs an older release")]
    Unsupported,
    /// The receiver has no handler for the request at the moment.
    #[error("the node starts or stops")]
    NotReady,
    /// The sender's epoch has ended.
    #[error("the cluster has fenced the client's node since the request arrived")]
    StaleEpoch,
    /// The deadline has passed.
    #[error("the request has expired")]
    Expired,
}

impl CallError {
    /// Whether the request has taken no effect.
    #[must_use]
    pub fn is_without_effect(&self) -> bool {
        !matches!(self, CallError::OutcomeUnknown(_))
    }
}

impl CallError {
    /// Converts the error of a retry to `OutcomeUnknown`, because the first attempt may have taken
    /// effect.
    pub(crate) fn after_unknown_outcome(self) -> CallError {
        match self {
            CallError::NotSent(cause) | CallError::OutcomeUnknown(cause) => {
                CallError::OutcomeUnknown(cause)
            }
            CallError::Rejected(rejection) => {
                CallError::OutcomeUnknown(FailureCause::Aborted(rejection))
            }
        }
    }
}
