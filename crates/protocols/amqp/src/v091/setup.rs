//! What a connection has agreed on in its handshake.

use listeners::ConnectionWriter;

/// What the handshake has set up and negotiated. All channels of the connection share it.
pub(super) struct ConnectionSetup {
    pub connection: crate::session::connection::VhostConnection,
    pub writer: ConnectionWriter,
    /// The name that the client has given to a broker without authentication.
    pub claimed_user: Option<Box<str>>,
    /// Where the client has connected from, if it has authenticated with a bearer token. A new
    /// token is checked against it.
    pub bearer_connection_info: Option<broker::security::ConnectionInfo>,
    pub channels_max: u16,
    pub frame_bytes_max: usize,
    pub supports_blocked: bool,
    pub supports_cancel_notify: bool,
    /// `basic.qos` also applies to running consumers. Celery relies on that: it raises the prefetch
    /// for each task with a countdown.
    pub qos_applies_to_running_consumers: bool,
}
