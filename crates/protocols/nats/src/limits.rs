//! The limits of the NATS front end that are no settings.

use std::time::Duration;

/// For TLS, the WebSocket's request and the login together.
pub(crate) const HANDSHAKE_TIME: Duration = Duration::from_secs(10);
/// The same without a login. A person at a terminal needs longer for the first line.
pub(crate) const OPEN_HANDSHAKE_TIME: Duration = Duration::from_secs(300);
/// Pings without an answer, as in nats-server.
pub(crate) const PINGS_MAX: u8 = 2;
/// A connection that takes no bytes for so long is a slow consumer, as in nats-server.
pub(crate) const STALL_TIME: Duration = Duration::from_secs(10);
/// So is one with more unsent bytes while the node's memory is short.
pub(crate) const CROWDED_PENDING_BYTES_MAX: usize = 4 << 20;
/// Unsent bytes up to this size do not count against the node's budget.
pub(crate) const UNCOUNTED_BYTES: usize = 16 << 10;
/// A message that holds memory of the budget has to arrive within this time.
pub(crate) const MESSAGE_TIME: Duration = Duration::from_secs(120);
/// Reads in a row, after which other connections get their turn.
pub(crate) const READS_MAX: usize = 4;
/// The name of a client, which quotas use as its client id.
pub(crate) const NAME_BYTES_MAX: usize = 256;
/// One message of a WebSocket. A client puts all that it has buffered into one.
pub(crate) const WEBSOCKET_BYTES_MAX: usize = 16 << 20;
