//! What a connection has agreed on in its handshake.

use listeners::ConnectionWriter;

/// What the handshake has set up and negotiated. All sessions of the connection share it.
pub(super) struct ConnectionSetup {
    pub connection: crate::session::connection::VhostConnection,
    pub writer: ConnectionWriter,
    pub frame_bytes_max: usize,
    /// The client is Qpid JMS. It settles all that its program has seen before it closes anything,
    /// so any other message was only prefetched.
    pub is_jms: bool,
    /// One permit for each byte of the responses of `/management` that may wait for credit.
    pub management_memory: std::sync::Arc<tokio::sync::Semaphore>,
}
