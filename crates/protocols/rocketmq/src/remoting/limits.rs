//! The limits of the Remoting protocol. Those without a reason are Apache RocketMQ's, which applications expect.

use std::time::Duration;

pub(crate) const FRAME_BYTES_MAX: usize = 16 << 20;

/// Before the first valid signature. That frame can be a send.
pub(crate) const STRANGER_FRAME_BYTES_MAX: usize = 5 << 20;

/// JSON can take six bytes for each byte of the properties.
pub(crate) const HEADER_BYTES_MAX: usize = 256 << 10;
pub(crate) const FIELDS_MAX: usize = 64;

/// The body of a request without messages.
pub(crate) const JSON_BYTES_MAX: usize = 1 << 20;

/// The properties of a delivered message, and of a sent one. The broker adds some.
pub(crate) const PROPERTY_BYTES_MAX: usize = 32_767;
pub(crate) const SENT_PROPERTY_BYTES_MAX: usize = 32_000;

/// Properties and keys of a message together. Readers look at 1,024 headers.
pub(crate) const PROPERTIES_MAX: usize = 1_000;

/// The answer to a batch names each of its messages.
pub(crate) const BATCH_MESSAGES_MAX: usize = 10_000;

/// A message has one signed byte for the length of its topic, which can be a retry topic.
pub(crate) const TOPIC_BYTES_MAX: usize = 127;
pub(crate) const GROUP_BYTES_MAX: usize = 120;

/// The queues of a topic that a send creates.
pub(crate) const DEFAULT_QUEUES_MAX: i32 = 64;

/// A position has 16 bits for the partition.
pub(crate) const QUEUES_MAX: usize = 1 << 16;

/// Sends that share a batch. A pull, a retry and a timer read a whole batch, so it stays small.
pub(crate) const JOINED_MAX: usize = 64;
pub(crate) const JOINED_BYTES_MAX: usize = 96 << 10;

/// A connection with so many sends under way lets them gather, at most until this time after its last batches began.
pub(crate) const CROWD_MIN: usize = 16;
pub(crate) const GATHER_TIME: Duration = Duration::from_millis(3);

/// A connection unpacks no further body while its messages take this much memory.
pub(crate) const UNPACKED_BYTES_MAX: usize = 8 << 20;

/// Messages and notices that wait because a connection does not read.
pub(crate) const UNSENT_BYTES_MAX: usize = 16 << 20;

/// What one pull returns, unless its first message is larger.
pub(crate) const PULL_MESSAGES_MAX: usize = 1_024;
pub(crate) const PULL_BYTES_MAX: usize = 256 << 10;
pub(crate) const QUERY_MESSAGES_MAX: usize = 64;

/// The messages that a node has read ahead for all its consumers, and how long they count as current.
pub(crate) const READ_AHEAD_BYTES_MAX: usize = 32 << 20;
pub(crate) const READ_AHEAD_TIME: Duration = Duration::from_secs(1);

/// The reads that fill one pull. Hidden records and filters can leave few messages in each.
pub(crate) const PULL_READS_MAX: usize = 4;

/// A task between nodes has 30 seconds, and the clients give a pull as many.
pub(crate) const PULL_WAIT_MAX: Duration = Duration::from_secs(20);

/// The time for any request, beside the wait of a pull. It outlasts a change of leader.
pub(crate) const CALL_TIME: Duration = Duration::from_secs(9);

/// The time for the TLS handshake, and then for the first valid request.
pub(crate) const HANDSHAKE_TIME: Duration = Duration::from_secs(10);
pub(crate) const STRANGER_TIME: Duration = Duration::from_secs(30);

/// A silent connection is closed after this time, and a client without heartbeats leaves its groups.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(120);

/// What a node remembers of its clients: groups, queues and waiting pulls. An item stands for [`ITEM_BYTES`].
pub(crate) const ITEMS_MAX: usize = 1_000_000;
pub(crate) const ITEM_BYTES: usize = 512;

/// The share of one connection.
pub(crate) const CLIENT_ITEMS_MAX: usize = 100_000;

/// About 64 queues with a waiting pull. Further pulls of a connection count against the budget.
pub(crate) const FREE_ITEMS: usize = 600;

/// A new group reads a smaller partition from its start. Apache does so while the first message is in memory.
pub(crate) const SMALL_QUEUE_BYTES: u64 = 256 << 20;

/// Queues or groups that one request works on at a time.
pub(crate) const PARALLEL_MAX: usize = 16;
