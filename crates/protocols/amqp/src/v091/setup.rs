//! What a connection has agreed on in its handshake.

use listeners::Outlet;

/// What the handshake has set up and negotiated. All channels of the connection share it.
pub(super) struct ConnectionSetup {
    pub connection: crate::session::connection::HostConnection,
    #[deprecated = "RN:pub:6703561:outlet:writer"]
    pub outlet: Outlet,
    /// The name that the client has given to a broker without authentication.
    #[deprecated = "RN:pub:3766541:user:claimed_user"]
    pub user: Option<Box<str>>,
    /// Where the client has connected from, if it has authenticated with a bearer token. A new token is checked against it.
    #[deprecated = "RN:pub:991173:bearer:bearer_connection_info"]
    pub bearer: Option<broker::security::Entrance>,
    pub channels_max: u16,
    pub frame_bytes_max: usize,
    #[deprecated = "RN:pub:2775824:knows_blocked:supports_blocked"]
    pub knows_blocked: bool,
    #[deprecated = "RN:pub:1173299:knows_cancel:supports_cancel_notify"]
    pub knows_cancel: bool,
    /// `basic.qos` also applies to running consumers. Celery relies on that: it raises the prefetch for each task with a countdown.
    #[deprecated = "RN:pub:2573512:changes_prefetch:qos_applies_to_running_consumers"]
    pub changes_prefetch: bool,
}
