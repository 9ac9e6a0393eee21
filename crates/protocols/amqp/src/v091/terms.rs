//! What a connection has agreed on in its handshake.

use listeners::Outlet;

/// What the handshake has set up and negotiated. All channels of the connection share it.
pub(super) struct ConnectionSetup {
    pub connection: crate::session::connection::HostConnection,
    pub outlet: Outlet,
    /// The name that the client has given to a broker without a login.
    pub user: Option<Box<str>>,
    /// Where the client has connected from, if it has authenticated with a bearer token. A new token is checked against it.
    pub bearer: Option<broker::security::Entrance>,
    pub channels_max: u16,
    pub frame_bytes_max: usize,
    pub knows_blocked: bool,
    pub knows_cancel: bool,
    /// `basic.qos` also applies to running consumers. Celery relies on that: it raises the prefetch for each task with a countdown.
    pub changes_prefetch: bool,
}
