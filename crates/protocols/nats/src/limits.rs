//! The limits of the NATS that are no settings.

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

/// How often the nodes compare their interests in subjects.
pub(crate) const BEAT_PERIOD: Duration = Duration::from_secs(1);
/// How long a flush waits for another node.
pub(crate) const FLUSH_WAIT: Duration = Duration::from_secs(1);
/// The subscriptions to subjects of one node. One letter has to carry them all.
pub(crate) const SUBSCRIPTIONS_BYTES_MAX: usize = 32 << 20;
/// The members of a queue group with one filter at one node. Removing one moves the others.
pub(crate) const MEMBERS_MAX: usize = 10_000;
/// Subscribers share a larger payload instead of copying it.
pub(crate) const SHARED_PAYLOAD_BYTES: usize = 8 << 10;
/// A subscriber with more unsent bytes reads stored events from the log.
pub(crate) const BEHIND_BYTES: usize = 2 << 20;
/// What waits for a subscriber over HTTP before it is cut off.
pub(crate) const WATCH_BYTES_MAX: usize = 8 << 20;
/// What a publisher delivers before its subscribers get their turn.
pub(crate) const ROUND_BYTES_MAX: usize = 4 << 20;
/// Publishers are slowed down while so much waits for the connection to a node, by this pause after each read.
pub(crate) const CROWDED_LINK_BYTES: usize = 4 << 20;
pub(crate) const CROWDED_PAUSE: Duration = Duration::from_millis(5);
/// The stored events of one connection that wait for their append. Beyond it, the connection is not read.
pub(crate) const BACKLOG_BYTES_MAX: usize = 2 << 20;
/// The timers of a node for one user, and on a broker without a login.
pub(crate) const TIMERS_PER_USER_MAX: usize = 1_000;
pub(crate) const TIMERS_MAX: usize = 100_000;
/// The last value that a timer keeps for new subscribers.
pub(crate) const LAST_VALUE_BYTES_MAX: usize = 64 << 10;
/// The instances of services in one list, and how long they have to answer.
pub(crate) const INSTANCES_MAX: usize = 1_000;
pub(crate) const INSTANCES_WAIT: Duration = Duration::from_millis(300);
