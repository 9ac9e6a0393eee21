//! Why the topology rejects a client's request.

use serde::{Deserialize, Serialize};

use super::model::Name;

/// Why a request is not granted. The texts are RabbitMQ's, where it has one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TopologyError {
    /// Something does not exist.
    #[error("{0}")]
    NotFound(String),
    /// Nobody may do this, or not this caller.
    #[error("{0}")]
    Forbidden(String),
    /// The queue belongs to another connection.
    #[error("{0}")]
    Locked(String),
    /// The request contradicts what exists, or is past a limit.
    #[error("{0}")]
    PreconditionFailed(String),
}

impl TopologyError {
    /// There is no such queue or exchange.
    #[must_use]
    pub fn not_found(object_kind: &str, name: &Name) -> TopologyError {
        TopologyError::NotFound(format!("no {object_kind} {name}"))
    }

    /// The queue belongs to another connection.
    #[must_use]
    pub fn locked(name: &Name) -> TopologyError {
        TopologyError::Locked(format!(
            "cannot obtain exclusive access to locked queue {name}. It could be originally declared on another connection or the \
             exclusive property value does not match that of the original declaration."
        ))
    }
}
