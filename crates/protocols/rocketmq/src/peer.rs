//! One gRPC connection.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use broker::security::{Caller, Entrance, Logout, Stranger};
use listeners::Place;
use parking_lot::Mutex;

use crate::shared::Shared;
use crate::unsent::Progress;

/// One connection.
pub(crate) struct Peer {
    pub shared: Arc<Shared>,
    pub entrance: Entrance,
    pub login: Login,
    /// Counts the connection until its first valid call.
    pub stranger: Mutex<Option<Stranger>>,
    /// A call has logged in since the last patrol.
    pub is_active: AtomicBool,
    /// Every unsent answer of this patrol period holds a clone.
    pub period: Mutex<Arc<()>>,
    pub progress: Progress,
    pub logout: Mutex<Logout>,
    /// `None` once its user has too many connections.
    pub place: Mutex<Option<Place>>,
}

/// The last valid `authorization` and time of a connection, and whose they are.
#[derive(Default)]
pub(crate) struct Login(pub(crate) Mutex<Option<(String, String, Caller)>>);
