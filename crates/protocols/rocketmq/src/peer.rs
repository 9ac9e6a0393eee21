//! One gRPC connection.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use broker::security::{Caller, ConnectionInfo, LogoutWatcher, UnauthenticatedConnection};
use listeners::ConnectionPermit;
use parking_lot::Mutex;

use crate::connection_memory::ConnectionMemory;
use crate::shared::GrpcServerState;
use crate::unsent::SendProgress;

/// One connection.
pub(crate) struct GrpcConnection {
    pub server: Arc<GrpcServerState>,
    pub info: ConnectionInfo,
    pub last_signature: Mutex<Option<VerifiedSignature>>,
    /// Counts the connection as unauthenticated until its first valid call.
    pub unauthenticated_slot: Mutex<Option<UnauthenticatedConnection>>,
    /// A call has authenticated since the last health check.
    pub is_active: AtomicBool,
    /// Every unsent response of this health check period holds a clone.
    pub period_token: Mutex<Arc<()>>,
    pub send_progress: SendProgress,
    pub memory: Arc<ConnectionMemory>,
    pub revocation: Mutex<LogoutWatcher>,
    /// The connection's slot among those that the limits allow. `None` once its user has too many
    /// connections.
    pub permit: Mutex<Option<ConnectionPermit>>,
}

/// A signature that has been checked, so that the next calls with the same headers need no check.
pub(crate) struct VerifiedSignature {
    /// The header `authorization`.
    pub authorization: String,
    /// The header `x-mq-date-time`.
    pub time: String,
    pub caller: Caller,
}
