//! The limits of the STOMP front end that are no settings.
//!
//! `cargo xtask limits` writes `docs/guide/limits.md` from this file. Each constant ends its comment with `RabbitMQ: …`, or its line with `// internal`.

use std::time::Duration;

/// Total timeout for the TLS handshake, the WebSocket upgrade and authentication.
/// RabbitMQ: 10 s.
pub(crate) const HANDSHAKE_TIME: Duration = Duration::from_secs(30);
/// Total size of a frame's command and headers. They must fit into an AMQP frame.
/// RabbitMQ: 4 MiB with the body.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;
/// Headers in a frame. Each header lookup scans all of them.
/// RabbitMQ: 100.
pub(crate) const HEADERS_MAX: usize = 500;
/// Minimum heartbeat interval. The broker raises a shorter interval to this value.
/// RabbitMQ: 1 s.
pub(crate) const HEARTBEAT_MIN: Duration = Duration::from_secs(1);
/// Open transactions of a connection.
/// RabbitMQ: none found.
pub(crate) const TRANSACTIONS_MAX: usize = 100;
/// The queues that a connection remembers to have declared.
pub(crate) const DECLARED_MAX: usize = 100; // internal
/// How long a connection that ends waits for its messages and acknowledgements to be stored. It covers a failover.
pub(crate) const CLOSING_TIME: Duration = Duration::from_secs(40); // internal
