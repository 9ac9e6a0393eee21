//! The limits of the STOMP front end that are no settings.

use std::time::Duration;

/// For TLS, the WebSocket's request and the login together.
pub(crate) const HANDSHAKE_TIME: Duration = Duration::from_secs(30);
/// The command and the headers of a frame. A frame of AMQP has to hold them.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;
/// The headers of a frame. Each look-up goes through them.
pub(crate) const HEADERS_MAX: usize = 500;
/// Shorter periods of heartbeats are raised to this, as in RabbitMQ.
pub(crate) const HEARTBEAT_MIN: Duration = Duration::from_secs(1);
/// The open transactions of a connection.
pub(crate) const TRANSACTIONS_MAX: usize = 100;
/// The queues that a connection remembers to have declared.
pub(crate) const DECLARED_MAX: usize = 100;
/// How long a connection that ends waits for its messages and acknowledgements to be stored. It covers a failover.
pub(crate) const CLOSING_TIME: Duration = Duration::from_secs(40);
