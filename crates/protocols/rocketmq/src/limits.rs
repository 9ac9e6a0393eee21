//! The limits of RocketMQ's gRPC protocol.
//!
//! `cargo xtask limits` writes `docs/guide/limits.md` from this file. Each constant ends its comment with `RocketMQ: …`, or its line with `// internal`.

use std::time::Duration;

pub(crate) use gateway::limits::{CALL_TIME_MAX, HEADERS_MAX, ID_BYTES_MAX};

/// The body of a message.
/// RocketMQ: 4 MiB.
pub(crate) const BODY_BYTES_MAX: usize = 4 << 20;

/// Properties, tag and keys of a message together.
/// RocketMQ: 16 KiB.
pub(crate) const PROPERTY_BYTES_MAX: usize = 16 << 10;
/// The properties of a message, and its keys.
/// RocketMQ: 128 properties.
pub(crate) const PROPERTIES_MAX: usize = 128;

/// A request with messages, and a batch: the largest message with its properties.
/// RocketMQ: 130 MiB.
pub(crate) const SEND_BYTES_MAX: usize = BODY_BYTES_MAX + (64 << 10);

/// Any other request. The settings of a producer list its topics.
/// RocketMQ: 130 MiB.
pub(crate) const REQUEST_BYTES_MAX: usize = 512 << 10;

/// Messages or receipts in one request or answer.
/// RocketMQ: 32 in an answer.
pub(crate) const BATCH_MAX: usize = 256;

/// The name of a topic or group, with its namespace. The name of its dead-letter topic is longer, and has to stay below 250.
/// RocketMQ: 127 bytes for a topic, 120 for a group.
pub(crate) const NAME_BYTES_MAX: usize = 200;

/// The name of a lite topic.
/// RocketMQ: 64 bytes.
pub(crate) const LITE_NAME_BYTES_MAX: u16 = 64;
/// The lite topics that a client reads of one topic.
/// RocketMQ: 2,000.
pub(crate) const LITE_TOPICS_MAX: u16 = 2_000;

/// How many of the last messages a lite subscription can start with. Their offsets are in memory meanwhile.
/// RocketMQ: not compared.
pub(crate) const LITE_TAIL_MAX: usize = 10_000;

/// The shortest invisible duration. A shorter one could use up all attempts of a message before the first has arrived.
/// RocketMQ: 10 s.
pub(crate) const INVISIBLE_MIN: Duration = Duration::from_secs(1);
/// The longest invisible duration.
/// RocketMQ: 12 h.
pub(crate) const INVISIBLE_MAX: Duration = Duration::from_secs(12 * 3600);

/// How long a message of a push consumer is renewed.
/// RocketMQ: 3 h.
pub(crate) const RENEWAL_MAX: Duration = Duration::from_secs(3 * 3600);

/// The wait of a long poll.
/// RocketMQ: 20 s.
pub(crate) const LONG_POLL_MAX: Duration = Duration::from_secs(20);

/// The time until the first check of a transaction.
/// RocketMQ: 6 s.
pub(crate) const FIRST_CHECK_MS: i64 = 6_000;
/// The latest first check that a message can ask for.
/// RocketMQ: 1 h.
pub(crate) const FIRST_CHECK_MS_MAX: i64 = 3_600_000;

/// Calls at a time on one connection. Clients send one message per call, and share the connection.
/// RocketMQ: none found.
pub(crate) const STREAMS_MAX: u32 = 2_048;

/// The clients that a node remembers.
/// RocketMQ: none found.
pub(crate) const SESSIONS_MAX: usize = 50_000;
/// The topics, attempts and receipts of all those clients. Each takes up to 600 bytes.
/// RocketMQ: none found.
pub(crate) const SESSION_ITEMS_MAX: usize = 500_000;

/// Checks of a transaction until it is set aside.
/// RocketMQ: 15.
pub(crate) const CHECKS_MAX: i16 = 15;
/// How long an open transaction waits for a producer that can be checked. It holds back retention meanwhile.
/// RocketMQ: none found.
pub(crate) const UNATTENDED_MS_MAX: i64 = 24 * 3_600_000;
/// Trace events that wait for their append. Further ones are dropped.
pub(crate) const TRACE_EVENTS_MAX: usize = 16_384; // internal
/// How long news for the clients of another node may take.
pub(crate) const TELL_WAIT: Duration = Duration::from_secs(2); // internal
/// A batch of a retry topic: the largest RocketMQ message, and twice that for records of other protocols.
pub(crate) const RETRY_BYTES_MAX: usize = 9 << 20; // internal
