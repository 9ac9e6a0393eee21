//! One gRPC connection.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use broker::security::{Caller, Entrance, Logout, Stranger};
use listeners::ConnectionPermit;
use parking_lot::Mutex;

use crate::inflow::Inflow;
use crate::shared::Shared;
use crate::unsent::Progress;

/// One connection.
pub(crate) struct Peer {
    pub shared: Arc<Shared>,
    pub entrance: Entrance,
    pub last_login: Mutex<Option<Login>>,
    /// Counts the connection as unauthenticated until its first valid call.
    pub stranger: Mutex<Option<Stranger>>,
    /// A call has logged in since the last patrol.
    pub is_active: AtomicBool,
    /// Every unsent answer of this patrol period holds a clone.
    pub period: Mutex<Arc<()>>,
    pub progress: Progress,
    pub inflow: Arc<Inflow>,
    pub logout: Mutex<Logout>,
    /// The connection's slot among those that the limits allow. `None` once its user has too many connections.
    pub place: Mutex<Option<ConnectionPermit>>,
}

/// A signature that has been checked, so that the next calls with the same headers need no check.
pub(crate) struct Login {
    /// The header `authorization`.
    pub authorization: String,
    /// The header `x-mq-date-time`.
    pub time: String,
    pub caller: Caller,
}
