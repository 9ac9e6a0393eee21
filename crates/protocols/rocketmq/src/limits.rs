//! The limits of RocketMQ's gRPC protocol.
//!
//! `cargo xtask limits` writes `docs/guide/limits.md` from this file. Each constant ends its comment with `RocketMQ: …`, or its line with `// internal`.

use std::time::Duration;

pub(crate) use gateway::limits::{CALL_TIME_MAX, HEADERS_MAX, ID_BYTES_MAX};

/// Size of a message body.
/// RocketMQ: 4 MiB.
pub(crate) const BODY_BYTES_MAX: usize = 4 << 20;

/// Total size of the properties, tag and keys of a message.
/// RocketMQ: 16 KiB.
pub(crate) const PROPERTY_BYTES_MAX: usize = 16 << 10;
/// Number of properties of a message, and number of its keys.
/// RocketMQ: 128 properties.
pub(crate) const PROPERTIES_MAX: usize = 128;

/// Size of a batch, or of a request that carries messages. The largest message fits with its properties.
/// RocketMQ: 130 MiB.
pub(crate) const SEND_BYTES_MAX: usize = BODY_BYTES_MAX + (64 << 10);

/// Size of a request without messages. A producer's settings request lists all its topics.
/// RocketMQ: 130 MiB.
pub(crate) const REQUEST_BYTES_MAX: usize = 512 << 10;

/// Messages or receipt handles in one request or response.
/// RocketMQ: 32 in an answer.
pub(crate) const BATCH_MAX: usize = 256;

/// Length of a topic or group name, including its namespace. The name of the dead-letter topic is longer, and must stay below 250
/// bytes.
/// RocketMQ: 127 bytes for a topic, 120 for a group.
pub(crate) const NAME_BYTES_MAX: usize = 200;

/// Length of a lite topic's name.
/// RocketMQ: 64 bytes.
pub(crate) const LITE_NAME_BYTES_MAX: u16 = 64;
/// Lite topics that one client can subscribe to within one topic.
/// RocketMQ: 2,000.
pub(crate) const LITE_TOPICS_MAX: u16 = 2_000;

/// Recent messages that a lite subscription can start with. The broker holds their offsets in memory.
/// RocketMQ: not compared.
pub(crate) const LITE_TAIL_MAX: usize = 10_000;

/// Minimum invisible duration. With a shorter duration, a message could use up all its attempts before the first delivery arrives.
/// RocketMQ: 10 s.
pub(crate) const INVISIBLE_MIN: Duration = Duration::from_secs(1);
/// Maximum invisible duration.
/// RocketMQ: 12 h.
pub(crate) const INVISIBLE_MAX: Duration = Duration::from_secs(12 * 3600);

/// Time for which the broker renews the invisible duration of a push consumer's message.
/// RocketMQ: 3 h.
pub(crate) const RENEWAL_MAX: Duration = Duration::from_secs(3 * 3600);

/// Wait time of a long poll.
/// RocketMQ: 20 s.
pub(crate) const LONG_POLL_MAX: Duration = Duration::from_secs(20);

/// Delay before the first check of a transaction.
/// RocketMQ: 6 s.
pub(crate) const FIRST_CHECK_MS: i64 = 6_000;
/// Longest delay that a message can request for the first check of its transaction.
/// RocketMQ: 1 h.
pub(crate) const FIRST_CHECK_MS_MAX: i64 = 3_600_000;

/// Concurrent calls on one connection. Clients send one message per call over a shared connection.
/// RocketMQ: none found.
pub(crate) const STREAMS_MAX: u32 = 2_048;
/// Total size of the partly received messages on one connection, while memory is short.
/// RocketMQ: none found.
pub(crate) const INCOMPLETE_BYTES_MAX: usize = 64 << 20;
/// Small calls of one connection that go on while the budget has no room.
pub(crate) const SMALL_CALLS_MAX: usize = 64; // internal

/// Clients that a node tracks.
/// RocketMQ: none found.
pub(crate) const SESSIONS_MAX: usize = 50_000;
/// Total topics, attempts and receipt handles that a node tracks for its clients. Each uses up to 600 bytes.
/// RocketMQ: none found.
pub(crate) const SESSION_ITEMS_MAX: usize = 500_000;

/// Checks of an open transaction before it is quarantined.
/// RocketMQ: 15.
pub(crate) const CHECKS_MAX: i16 = 15;
/// Time that an open transaction waits for a producer that can answer a check.
/// RocketMQ: none found.
pub(crate) const UNATTENDED_MS_MAX: i64 = 24 * 3_600_000;
/// Trace events that wait for their append. Further ones are dropped.
pub(crate) const TRACE_EVENTS_MAX: usize = 16_384; // internal
/// How long news for the clients of another node may take.
pub(crate) const TELL_WAIT: Duration = Duration::from_secs(2); // internal
/// A batch of a retry topic: the largest RocketMQ message, and twice that for records of other protocols.
pub(crate) const RETRY_BYTES_MAX: usize = 9 << 20; // internal
