//! What a connection has agreed on in its handshake.

use listeners::Outlet;

/// What the handshake has settled.
pub(super) struct Terms {
    pub connection: crate::session::connection::HostConnection,
    pub outlet: Outlet,
    /// The name that the client has given to a broker without a login.
    pub user: Option<Box<str>>,
    /// Where it comes from, if it has logged in with a bearer token.
    pub bearer: Option<broker::security::Entrance>,
    pub channels_max: u16,
    pub frame_bytes_max: usize,
    pub knows_blocked: bool,
    pub knows_cancel: bool,
    /// Celery raises the prefetch of a running consumer for each task with a countdown.
    pub changes_prefetch: bool,
}
