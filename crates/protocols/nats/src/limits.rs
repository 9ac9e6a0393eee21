//! The limits of the NATS that are no settings.
//!
//! `cargo xtask limits` writes `docs/guide/limits.md` from this file. Each constant ends its comment with `nats-server: …`, or its line with `// internal`.

use std::time::Duration;

/// Total timeout for the TLS handshake, the WebSocket upgrade and authentication.
/// nats-server: 2 s for TLS, and 2 to 3 s for the login.
pub(crate) const HANDSHAKE_TIME: Duration = Duration::from_secs(10);
/// Timeout for the first line on a broker without authentication. It leaves time to type the line in a terminal.
/// nats-server: none found.
pub(crate) const OPEN_HANDSHAKE_TIME: Duration = Duration::from_secs(300);
/// Unanswered pings before the connection is closed.
/// nats-server: 2.
pub(crate) const PINGS_MAX: u8 = 2;
/// Time that a connection can accept no data before it counts as a slow consumer.
/// nats-server: 10 s.
pub(crate) const STALL_TIME: Duration = Duration::from_secs(10);
/// Unsent bytes of a connection while the node is low on memory. A connection with more counts as a slow consumer.
/// nats-server: 64 MiB at all times.
pub(crate) const CROWDED_PENDING_BYTES_MAX: usize = 4 << 20;
/// Unsent bytes up to this size do not count against the node's budget.
pub(crate) const UNCOUNTED_BYTES: usize = 16 << 10; // internal
/// Timeout for receiving a large message. The message counts against the node's memory limit until it is complete.
/// nats-server: none found.
pub(crate) const MESSAGE_TIME: Duration = Duration::from_secs(120);
/// Reads in a row, after which other connections get their turn.
pub(crate) const READS_MAX: usize = 4; // internal
/// Length of a client name, which quotas use as the client id. A longer name is truncated.
/// nats-server: 4 KiB for the whole CONNECT.
pub(crate) const NAME_BYTES_MAX: usize = 256;
/// Size of a WebSocket message. A client sends all its buffered data in one WebSocket message.
/// nats-server: 8 MiB if it is compressed.
pub(crate) const WEBSOCKET_BYTES_MAX: usize = 16 << 20;

/// How often the nodes compare their interests in subjects.
pub(crate) const BEAT_PERIOD: Duration = Duration::from_secs(1); // internal
/// How long a flush waits for another node.
pub(crate) const FLUSH_WAIT: Duration = Duration::from_secs(1); // internal
/// Total size of all subscriptions on one node. They must fit into one message between nodes.
/// nats-server: none found.
pub(crate) const SUBSCRIPTIONS_BYTES_MAX: usize = 32 << 20;
/// Members of a queue group with the same filter on one node. Removing a member shifts the other members in memory.
/// nats-server: none found.
pub(crate) const MEMBERS_MAX: usize = 10_000;
/// Subscribers share a larger payload instead of copying it.
pub(crate) const SHARED_PAYLOAD_BYTES: usize = 8 << 10; // internal
/// A subscriber with more unsent bytes reads stored events from the log.
pub(crate) const BEHIND_BYTES: usize = 2 << 20; // internal
/// Subjects of one partition whose stored events wait for lagging members of a queue group. Beyond it, the whole group waits.
/// nats-server: has no stored events.
pub(crate) const HELD_SUBJECTS_MAX: usize = 10_000;
/// Unsent bytes for an HTTP subscriber before it is disconnected.
/// nats-server: has no subscribers over HTTP.
pub(crate) const WATCH_BYTES_MAX: usize = 8 << 20;
/// What a publisher delivers before its subscribers get their turn.
pub(crate) const ROUND_BYTES_MAX: usize = 4 << 20; // internal
/// Publishers are slowed down while so much waits for the connection to a node, by this pause after each read.
pub(crate) const CROWDED_LINK_BYTES: usize = 4 << 20; // internal
pub(crate) const CROWDED_PAUSE: Duration = Duration::from_millis(5); // internal
/// The stored events of one connection that wait for their append. Beyond it, the connection is not read.
pub(crate) const BACKLOG_BYTES_MAX: usize = 2 << 20; // internal
/// Push timers that one user can start on a node.
/// nats-server: has no timers.
pub(crate) const TIMERS_PER_USER_MAX: usize = 1_000;
/// Push timers on a node, if the broker requires no authentication.
/// nats-server: has no timers.
pub(crate) const TIMERS_MAX: usize = 100_000;
/// Size of the last value that a timer keeps for new subscribers.
/// nats-server: has no timers.
pub(crate) const LAST_VALUE_BYTES_MAX: usize = 64 << 10;
/// Service instances in one listing.
/// nats-server: has no such list.
pub(crate) const INSTANCES_MAX: usize = 1_000;
/// Time that service instances have to respond to a listing request.
/// nats-server: has no such list.
pub(crate) const INSTANCES_WAIT: Duration = Duration::from_millis(300);

/// How long a request of JetStream's API waits for the leader of its stream.
/// nats-server: does not answer without a leader.
pub(crate) const API_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a list of JetStream's streams waits for their leaders. Clients give up after 5 seconds.
/// nats-server: 4 seconds.
pub(crate) const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause before a request asks the leader of its stream again.
pub(crate) const API_RETRY_PAUSE: Duration = Duration::from_millis(10); // internal
/// The requests of JetStream's API that one connection can have in flight. Beyond it, the connection is not read.
pub(crate) const API_REQUESTS_MAX: usize = 1_024; // internal
/// The decoded batches that the streams of a node keep for gets.
pub(crate) const GET_CACHE_BYTES_MAX: usize = 32 << 20; // internal
/// The pulls and acknowledgements that wait while a stream is loaded.
pub(crate) const DEFERRED_REQUESTS_MAX: usize = 10_000; // internal
/// Time until the deliveries and the unconfirmed acknowledgements of a JetStream consumer are stored. A failover repeats the later ones.
/// nats-server: 2 minutes until they are synced.
pub(crate) const PROGRESS_DELAY: Duration = Duration::from_millis(100);
/// Time until a checkpoint lets the log drop the messages that a limit has removed.
pub(crate) const REMOVAL_DELAY: Duration = Duration::from_secs(2); // internal
/// The shortest time between two trims of a stream's log.
pub(crate) const RECLAIM_PERIOD: Duration = Duration::from_secs(1); // internal
