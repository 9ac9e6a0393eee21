//! Why the broker ends a client's connection.

use serde::{Deserialize, Serialize};

/// Why a connection has lost its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Eviction {
    /// Another connection has its client id.
    TakenOver,
    /// An operator has ended it.
    Operator,
    /// The cluster has fenced the connection's node.
    Lost,
    /// Its node stops.
    Stopping,
}
