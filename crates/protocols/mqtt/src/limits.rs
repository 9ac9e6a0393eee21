//! The limits of the MQTT that are no settings.
//!
//! `cargo xtask limits` writes `docs/guide/limits.md` from this file. Each constant ends its comment with `Mosquitto: …`, or its line with `// internal`.

use std::time::Duration;

/// Total timeout for the TLS handshake, the WebSocket upgrade and CONNECT.
/// Mosquitto: 30 s, and 90 s in 2.0.
pub(crate) const HANDSHAKE_TIME: Duration = Duration::from_secs(30);
/// For the login and the session. It covers a failover.
pub(crate) const ADMISSION_TIME: Duration = Duration::from_secs(40); // internal
/// Size of a CONNECT packet, including its will. An unauthenticated client can make the node hold this much memory.
/// Mosquitto: 100,000 bytes.
pub(crate) const CONNECT_BYTES_MAX: usize = 128 << 10;
/// Length of a client id. Each record stores the client id of its publisher.
/// Mosquitto: 65,535 bytes, the most that MQTT allows.
pub(crate) const CLIENT_ID_BYTES_MAX: usize = 1_024;
/// User properties in a packet. Each becomes a record header, and the broker reads only 1,024 headers of a record.
/// Mosquitto: none found.
pub(crate) const USER_PROPERTIES_MAX: usize = 1_000;
/// Topic aliases of a client. Each alias can hold 64 KiB.
/// Mosquitto: 10.
pub(crate) const ALIASES_MAX: u16 = 32;
/// The Receive Maximum that the broker announces. A client that exceeds it is throttled, not refused.
/// Mosquitto: 20.
pub(crate) const RECEIVE_MAX: u16 = 1_024;

/// Reads in a row, after which other connections get their turn.
pub(crate) const READS_MAX: usize = 8; // internal
/// Timeout for receiving a large packet. The packet counts against the node's memory limit until it is complete.
/// Mosquitto: 1.5 times the keep-alive.
pub(crate) const PACKET_TIME: Duration = Duration::from_secs(120);
/// A connection reads no further while its requests take this much memory.
pub(crate) const REQUEST_QUEUE_BYTES_MAX: usize = 2 << 20; // internal

/// A connection takes no further message while so much is unsent.
pub(crate) const DELIVERY_BYTES_MAX: usize = 64 << 10; // internal
/// It reads no further while so many responses are unsent.
pub(crate) const RESPONSE_BYTES_MAX: usize = 512 << 10; // internal
/// A subscriber that takes nothing for so long keeps only its cursors.
pub(crate) const STALL_TIME: Duration = Duration::from_secs(2); // internal

/// If its node dies, a session repeats the QoS 1 messages of about this time.
pub(crate) const SAVE_PERIOD: Duration = Duration::from_secs(1); // internal
/// How long a connection goes on reading after a takeover, if its client keeps sending.
pub(crate) const TAKEOVER_READ_TIME: Duration = Duration::from_millis(500); // internal
/// How long an evicted connection goes on storing what has arrived.
pub(crate) const EVICTED_TIME: Duration = Duration::from_secs(2); // internal
/// How long a node that stops waits for its sessions to be stored.
pub(crate) const STOP_TIME: Duration = Duration::from_secs(10); // internal
/// A node that cannot serve for so many seconds sends its clients away.
pub(crate) const UNAVAILABLE_SECONDS_MAX: u32 = 8; // internal

/// Wills and other jobs that a node works on at the same time. A lost node can leave very many.
pub(crate) const CONCURRENT_JOBS_MAX: usize = 512; // internal
/// How often a node looks for new rules, partitions, lost nodes and due wills.
pub(crate) const MAINTENANCE_PERIOD: Duration = Duration::from_millis(250); // internal
/// The pause between two steps of a shard's long work.
pub(crate) const STEP_PAUSE: Duration = Duration::from_millis(10); // internal
/// A message of a shared subscription goes to another member so long after its node has died.
pub(crate) const SHARED_LEASE: Duration = Duration::from_secs(15); // internal
/// A message that waits for one member of a share is offered again after this time, in case its node has died or has missed
/// the return of that member.
pub(crate) const SHARED_SUSPEND_TIME: Duration = Duration::from_secs(60); // internal
/// How long a lease waits for a message.
pub(crate) const SHARED_WAIT: Duration = Duration::from_secs(2); // internal
/// How long a node waits for the next message of an idle shared subscription before it asks again. The leader closes a queue
/// after a minute without a request.
pub(crate) const SHARED_IDLE_WAIT: Duration = Duration::from_secs(45); // internal

/// Total size of the copies of one message that `amq.topic` routes to AMQP queues. All copies are in memory at once. With QoS 2, they
/// are also saved with the session.
/// Mosquitto: has no AMQP queues.
pub(crate) const COPIES_BYTES_MAX: usize = 16 << 20;

/// Total size of a session's subscriptions. Each change rewrites all of them.
/// Mosquitto: none found.
pub(crate) const FILTERS_BYTES_MAX: usize = 12 << 20;
/// So many subscriptions of a session count against no per-user limit.
pub(crate) const SMALL_SESSION_SUBSCRIPTIONS_MAX: usize = 1_000; // internal
/// Memory in one shard for all sessions that have over 1,000 subscriptions or long topic filters. A per-user limit also applies.
/// Mosquitto: none found.
pub(crate) const LARGE_SESSIONS_BYTES_MAX: usize = 128 << 20;
/// What waits in memory for one subscriber, which shares it with all others. Beyond it, the subscriber reads the log.
pub(crate) const INBOX_BYTES_MAX: usize = 8 << 20; // internal
pub(crate) const INBOX_CHUNKS_MAX: usize = 1_024; // internal
