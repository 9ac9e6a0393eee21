//! The limits of the NATS that are no settings.
//!
//! `cargo xtask limits` writes `docs/guide/limits.md` from this file. Each constant ends its comment with `nats-server: …`, or its line with `// internal`.

use std::time::Duration;

/// The time for TLS, the WebSocket's request and the login together.
/// nats-server: 2 s for TLS, and 2 to 3 s for the login.
pub(crate) const HANDSHAKE_TIME: Duration = Duration::from_secs(10);
/// The time for the first line on a broker without logins. A person at a terminal needs longer than a program.
/// nats-server: none found.
pub(crate) const OPEN_HANDSHAKE_TIME: Duration = Duration::from_secs(300);
/// Pings without an answer, before the connection is closed.
/// nats-server: 2.
pub(crate) const PINGS_MAX: u8 = 2;
/// A connection that takes no bytes for so long is a slow consumer.
/// nats-server: 10 s.
pub(crate) const STALL_TIME: Duration = Duration::from_secs(10);
/// The unsent bytes of a connection while the node's memory is short. One with more is a slow consumer.
/// nats-server: 64 MiB at all times.
pub(crate) const CROWDED_PENDING_BYTES_MAX: usize = 4 << 20;
/// Unsent bytes up to this size do not count against the node's budget.
pub(crate) const UNCOUNTED_BYTES: usize = 16 << 10; // internal
/// The time for a large message to arrive. It holds memory of the node's budget meanwhile.
/// nats-server: none found.
pub(crate) const MESSAGE_TIME: Duration = Duration::from_secs(120);
/// Reads in a row, after which other connections get their turn.
pub(crate) const READS_MAX: usize = 4; // internal
/// The name of a client, which quotas use as its client id. A longer one is cut.
/// nats-server: 4 KiB for the whole CONNECT.
pub(crate) const NAME_BYTES_MAX: usize = 256;
/// One message of a WebSocket. A client puts all that it has buffered into one.
/// nats-server: 8 MiB if it is compressed.
pub(crate) const WEBSOCKET_BYTES_MAX: usize = 16 << 20;

/// How often the nodes compare their interests in subjects.
pub(crate) const BEAT_PERIOD: Duration = Duration::from_secs(1); // internal
/// How long a flush waits for another node.
pub(crate) const FLUSH_WAIT: Duration = Duration::from_secs(1); // internal
/// All subscriptions of one node. One message between nodes has to carry them all.
/// nats-server: none found.
pub(crate) const SUBSCRIPTIONS_BYTES_MAX: usize = 32 << 20;
/// The members of a queue group with one filter at one node. Removing one moves the others.
/// nats-server: none found.
pub(crate) const MEMBERS_MAX: usize = 10_000;
/// Subscribers share a larger payload instead of copying it.
pub(crate) const SHARED_PAYLOAD_BYTES: usize = 8 << 10; // internal
/// A subscriber with more unsent bytes reads stored events from the log.
pub(crate) const BEHIND_BYTES: usize = 2 << 20; // internal
/// What waits for a subscriber over HTTP before it is cut off.
/// nats-server: has no subscribers over HTTP.
pub(crate) const WATCH_BYTES_MAX: usize = 8 << 20;
/// What a publisher delivers before its subscribers get their turn.
pub(crate) const ROUND_BYTES_MAX: usize = 4 << 20; // internal
/// Publishers are slowed down while so much waits for the connection to a node, by this pause after each read.
pub(crate) const CROWDED_LINK_BYTES: usize = 4 << 20; // internal
pub(crate) const CROWDED_PAUSE: Duration = Duration::from_millis(5); // internal
/// The stored events of one connection that wait for their append. Beyond it, the connection is not read.
pub(crate) const BACKLOG_BYTES_MAX: usize = 2 << 20; // internal
/// The timers for pushes that one user starts on a node.
/// nats-server: has no timers.
pub(crate) const TIMERS_PER_USER_MAX: usize = 1_000;
/// The timers of a node on a broker without logins.
/// nats-server: has no timers.
pub(crate) const TIMERS_MAX: usize = 100_000;
/// The last value that a timer keeps for new subscribers.
/// nats-server: has no timers.
pub(crate) const LAST_VALUE_BYTES_MAX: usize = 64 << 10;
/// The instances of services in one list.
/// nats-server: has no such list.
pub(crate) const INSTANCES_MAX: usize = 1_000;
/// The time that instances have to answer for that list.
/// nats-server: has no such list.
pub(crate) const INSTANCES_WAIT: Duration = Duration::from_millis(300);
