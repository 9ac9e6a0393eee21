//! The limits of the RocketMQ. Those without a reason are Apache RocketMQ's, which applications expect.

use std::time::Duration;

pub(crate) use gateway::limits::{CALL_TIME_MAX, HEADERS_MAX, ID_BYTES_MAX};

pub(crate) const BODY_BYTES_MAX: usize = 4 << 20;

/// Properties, tag and keys of a message together.
pub(crate) const PROPERTY_BYTES_MAX: usize = 16 << 10;
pub(crate) const PROPERTIES_MAX: usize = 128;

/// A request with messages, and a batch: the largest message with its properties.
pub(crate) const SEND_BYTES_MAX: usize = BODY_BYTES_MAX + (64 << 10);

/// Any other request. The settings of a producer list its topics.
pub(crate) const REQUEST_BYTES_MAX: usize = 512 << 10;

/// Messages or receipts in one request or answer.
pub(crate) const BATCH_MAX: usize = 256;

/// A name with its namespace. The name of its dead-letter topic is longer, and has to stay below 250.
pub(crate) const NAME_BYTES_MAX: usize = 200;

/// The name of a lite topic, and how many a client reads of one topic.
pub(crate) const LITE_NAME_BYTES_MAX: u16 = 64;
pub(crate) const LITE_TOPICS_MAX: u16 = 2_000;

/// How many of the last messages a subscription can start with. Their offsets are in memory meanwhile.
pub(crate) const LITE_TAIL_MAX: usize = 10_000;

/// A shorter lease could use up all attempts of a message before the first has arrived.
pub(crate) const INVISIBLE_MIN: Duration = Duration::from_secs(1);
pub(crate) const INVISIBLE_MAX: Duration = Duration::from_secs(12 * 3600);

/// How long a message of a push consumer is renewed.
pub(crate) const RENEWAL_MAX: Duration = Duration::from_secs(3 * 3600);

pub(crate) const LONG_POLL_MAX: Duration = Duration::from_secs(20);

/// The time until the first check of a transaction.
pub(crate) const FIRST_CHECK_MS: i64 = 6_000;
pub(crate) const FIRST_CHECK_MS_MAX: i64 = 3_600_000;

/// Calls at a time on one connection. Clients send one message per call, and share the connection.
pub(crate) const STREAMS_MAX: u32 = 2_048;

/// Clients that a node remembers, and topics, attempts and receipts of all of them. Each takes up to 600 bytes.
pub(crate) const SESSIONS_MAX: usize = 50_000;
pub(crate) const SESSION_ITEMS_MAX: usize = 500_000;

/// Checks of a transaction until it is set aside.
pub(crate) const CHECKS_MAX: i16 = 15;
/// How long a transaction waits for a producer to ask. It holds back retention meanwhile.
pub(crate) const UNATTENDED_MS_MAX: i64 = 24 * 3_600_000;
/// Trace events that wait for their append. Further ones are dropped.
pub(crate) const TRACE_EVENTS_MAX: usize = 16_384;
/// How long news for the clients of another node may take.
pub(crate) const TELL_WAIT: Duration = Duration::from_secs(2);
/// A batch of a retry topic: the largest RocketMQ message, and twice that for records of other protocols.
pub(crate) const RETRY_BYTES_MAX: usize = 9 << 20;
