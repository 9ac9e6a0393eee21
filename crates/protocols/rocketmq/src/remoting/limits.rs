//! The limits of RocketMQ's Remoting protocol.
//!
//! `cargo xtask limits` writes `docs/guide/limits.md` from this file. Each constant ends its comment with `RocketMQ: …`, or its line with `// internal`.

use std::time::Duration;

/// A frame.
/// RocketMQ: 16 MiB.
pub(crate) const FRAME_BYTES_MAX: usize = 16 << 20;

/// A frame before the first valid signature. That frame can be a send.
/// RocketMQ: 16 MiB.
pub(crate) const STRANGER_FRAME_BYTES_MAX: usize = 5 << 20;

/// The header of a frame. JSON can take six bytes for each byte of the properties.
/// RocketMQ: 16 MiB with the body.
pub(crate) const HEADER_BYTES_MAX: usize = 256 << 10;
/// The fields of a header.
/// RocketMQ: none found.
pub(crate) const FIELDS_MAX: usize = 64;

/// The body of a request without messages.
/// RocketMQ: 16 MiB with the header.
pub(crate) const JSON_BYTES_MAX: usize = 1 << 20;

/// The properties of a delivered message.
/// RocketMQ: 32,767 bytes.
pub(crate) const PROPERTY_BYTES_MAX: usize = 32_767;
/// The properties of a sent message. The broker adds some.
/// RocketMQ: 32,767 bytes with those that it adds.
pub(crate) const SENT_PROPERTY_BYTES_MAX: usize = 32_000;

/// Properties and keys of a message together. Readers look at 1,024 headers.
/// RocketMQ: none found.
pub(crate) const PROPERTIES_MAX: usize = 1_000;

/// The messages of a batch. The answer names each of them.
/// RocketMQ: none found.
pub(crate) const BATCH_MESSAGES_MAX: usize = 10_000;

/// The name of a topic, also of a retry topic. A message has one signed byte for its length.
/// RocketMQ: 127 bytes, and 255 for a retry topic.
pub(crate) const TOPIC_BYTES_MAX: usize = 127;
/// The name of a group.
/// RocketMQ: 120 bytes.
pub(crate) const GROUP_BYTES_MAX: usize = 120;

/// The queues of a topic that a send creates.
/// RocketMQ: 8.
pub(crate) const DEFAULT_QUEUES_MAX: i32 = 64;

/// The queues of a topic. A position has 16 bits for the partition.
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

/// The messages that one pull returns.
/// RocketMQ: 32.
pub(crate) const PULL_MESSAGES_MAX: usize = 1_024;
/// What one pull returns, unless its first message is larger.
/// RocketMQ: 256 KiB.
pub(crate) const PULL_BYTES_MAX: usize = 256 << 10;
/// The messages that a query by key returns.
/// RocketMQ: 64.
pub(crate) const QUERY_MESSAGES_MAX: usize = 64;

/// The messages that a node has read ahead for all its consumers, and how long they count as current.
pub(crate) const READ_AHEAD_BYTES_MAX: usize = 32 << 20; // internal
pub(crate) const READ_AHEAD_TIME: Duration = Duration::from_secs(1); // internal

/// The reads that fill one pull. Hidden records and filters can leave few messages in each.
pub(crate) const PULL_READS_MAX: usize = 4; // internal

/// The wait of a pull. A task between nodes has 30 seconds, and the clients give a pull as many.
/// RocketMQ: what the client asks for, 20 s by default.
pub(crate) const PULL_WAIT_MAX: Duration = Duration::from_secs(20);

/// The time for any request, beside the wait of a pull. It outlasts a change of leader.
pub(crate) const CALL_TIME: Duration = Duration::from_secs(9); // internal

/// The time for the TLS handshake.
/// RocketMQ: none found.
pub(crate) const HANDSHAKE_TIME: Duration = Duration::from_secs(10);
/// The time for the first valid request.
/// RocketMQ: 2 min.
pub(crate) const STRANGER_TIME: Duration = Duration::from_secs(30);

/// A silent connection is closed after this time, and a client without heartbeats leaves its groups.
/// RocketMQ: 2 min.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(120);

/// The groups, queues and waiting pulls that a node remembers of its clients.
/// RocketMQ: none found.
pub(crate) const ITEMS_MAX: usize = 1_000_000;
/// The memory that an item stands for.
pub(crate) const ITEM_BYTES: usize = 512; // internal

/// The groups, queues and waiting pulls that a node remembers of one connection.
/// RocketMQ: none found.
pub(crate) const CLIENT_ITEMS_MAX: usize = 100_000;

/// About 64 queues with a waiting pull. Further pulls of a connection count against the budget.
pub(crate) const FREE_ITEMS: usize = 600; // internal

/// A new group reads a smaller partition from its start. Apache does so while the first message is in memory.
pub(crate) const SMALL_QUEUE_BYTES: u64 = 256 << 20; // internal

/// Queues or groups that one request works on at a time.
pub(crate) const PARALLEL_MAX: usize = 16; // internal
