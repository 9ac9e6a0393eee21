//! The limits of RocketMQ's Remoting protocol.
//!
//! `cargo xtask limits` writes `docs/guide/limits.md` from this file. Each constant ends its comment with `RocketMQ: …`, or its line with `// internal`.

use std::time::Duration;

/// Size of a frame.
/// RocketMQ: 16 MiB.
pub(crate) const FRAME_BYTES_MAX: usize = 16 << 20;

/// Size of a frame before the client's first valid signature. The first frame can be a send request.
/// RocketMQ: 16 MiB.
pub(crate) const STRANGER_FRAME_BYTES_MAX: usize = 5 << 20;

/// Size of a frame header. In JSON, each byte of the properties can take six bytes.
/// RocketMQ: 16 MiB with the body.
pub(crate) const HEADER_BYTES_MAX: usize = 256 << 10;
/// Fields in a frame header.
/// RocketMQ: none found.
pub(crate) const FIELDS_MAX: usize = 64;

/// Body size of a request without messages.
/// RocketMQ: 16 MiB with the header.
pub(crate) const JSON_BYTES_MAX: usize = 1 << 20;

/// Total size of the properties of a delivered message.
/// RocketMQ: 32,767 bytes.
pub(crate) const PROPERTY_BYTES_MAX: usize = 32_767;
/// Total size of the properties that a producer sends with a message. The broker adds more properties.
/// RocketMQ: 32,767 bytes with those that it adds.
pub(crate) const SENT_PROPERTY_BYTES_MAX: usize = 32_000;

/// Total number of properties and keys of a message. The broker reads only 1,024 headers of a record.
/// RocketMQ: none found.
pub(crate) const PROPERTIES_MAX: usize = 1_000;

/// Messages in a batch. The response lists each message.
/// RocketMQ: none found.
pub(crate) const BATCH_MESSAGES_MAX: usize = 10_000;

/// Length of a topic name, including retry topics. A message stores the length in one signed byte.
/// RocketMQ: 127 bytes, and 255 for a retry topic.
pub(crate) const TOPIC_BYTES_MAX: usize = 127;
/// Length of a group name.
/// RocketMQ: 120 bytes.
pub(crate) const GROUP_BYTES_MAX: usize = 120;

/// Queues of a topic that a send request creates automatically.
/// RocketMQ: 8.
pub(crate) const DEFAULT_QUEUES_MAX: i32 = 64;

/// Queues of a topic. A message position has 16 bits for the partition.
/// RocketMQ: none found.
pub(crate) const QUEUES_MAX: usize = 1 << 16;

/// Sends that share a batch. A pull, a retry and a timer read a whole batch, so it stays small.
pub(crate) const JOINED_MAX: usize = 64; // internal
pub(crate) const JOINED_BYTES_MAX: usize = 96 << 10; // internal

/// A connection with so many sends under way lets them gather, at most until this time after its last batches began.
pub(crate) const CROWD_MIN: usize = 16; // internal
pub(crate) const GATHER_TIME: Duration = Duration::from_millis(3); // internal

/// A connection unpacks no further body while its messages take this much memory.
pub(crate) const UNPACKED_BYTES_MAX: usize = 8 << 20; // internal

/// Messages and notices that wait because a connection does not read.
pub(crate) const UNSENT_BYTES_MAX: usize = 16 << 20; // internal

/// Messages that one pull returns.
/// RocketMQ: 32.
pub(crate) const PULL_MESSAGES_MAX: usize = 1_024;
/// Bytes that one pull returns, unless the first message alone is larger.
/// RocketMQ: 256 KiB.
pub(crate) const PULL_BYTES_MAX: usize = 256 << 10;
/// Messages that a query by key returns.
/// RocketMQ: 64.
pub(crate) const QUERY_MESSAGES_MAX: usize = 64;

/// The messages that a node has read ahead for all its consumers, and how long they count as current.
pub(crate) const READ_AHEAD_BYTES_MAX: usize = 32 << 20; // internal
pub(crate) const READ_AHEAD_TIME: Duration = Duration::from_secs(1); // internal

/// The reads that fill one pull. Hidden records and filters can leave few messages in each.
pub(crate) const PULL_READS_MAX: usize = 4; // internal

/// Wait time of a pull. Clients time out a pull after 30 seconds, which is also the timeout of a task between nodes.
/// RocketMQ: what the client asks for, 20 s by default.
pub(crate) const PULL_WAIT_MAX: Duration = Duration::from_secs(20);

/// The time for any request, beside the wait of a pull. It outlasts a change of leader.
pub(crate) const CALL_TIME: Duration = Duration::from_secs(9); // internal

/// Timeout of the TLS handshake.
/// RocketMQ: none found.
pub(crate) const HANDSHAKE_TIME: Duration = Duration::from_secs(10);
/// Timeout for the first valid request of a connection.
/// RocketMQ: 2 min.
pub(crate) const STRANGER_TIME: Duration = Duration::from_secs(30);

/// Idle timeout. After this time, a silent connection is closed, and a client without heartbeats is removed from its groups.
/// RocketMQ: 2 min.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(120);

/// Total groups, queues and waiting pulls that a node tracks for all clients.
/// RocketMQ: none found.
pub(crate) const ITEMS_MAX: usize = 1_000_000;
/// The memory that an item stands for.
pub(crate) const ITEM_BYTES: usize = 512; // internal

/// Total groups, queues and waiting pulls that a node tracks for one connection.
/// RocketMQ: none found.
pub(crate) const CLIENT_ITEMS_MAX: usize = 100_000;

/// About 64 queues with a waiting pull. Further pulls of a connection count against the budget.
pub(crate) const FREE_ITEMS: usize = 600; // internal

/// A new group reads a smaller partition from its start. Apache does so while the first message is in memory.
pub(crate) const SMALL_QUEUE_BYTES: u64 = 256 << 20; // internal

/// Queues or groups that one request works on at a time.
pub(crate) const PARALLEL_MAX: usize = 16; // internal
