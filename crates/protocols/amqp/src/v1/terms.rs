//! What a connection has agreed on in its handshake.

use listeners::Outlet;

/// What the handshake has settled.
pub(super) struct Terms {
    pub connection: crate::session::connection::HostConnection,
    pub outlet: Outlet,
    pub frame_bytes_max: usize,
    /// Qpid JMS settles all that its program has seen before it closes anything. What is left then was only prefetched.
    pub is_jms: bool,
}
