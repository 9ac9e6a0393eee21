//! The limits of the gateway, and those that several protocols share.

use std::time::Duration;

pub use messages::HEADERS_MAX;

/// Length of a client id, message id, attempt id or message group.
/// RocketMQ: 63 bytes for a message group.
pub const ID_BYTES_MAX: usize = 256;
/// Timeout of a call that has no deadline, or a later deadline.
/// RocketMQ: none found.
pub const CALL_TIME_MAX: Duration = Duration::from_secs(30);
/// Length of a selector or SQL filter. The broker evaluates it for every record.
/// RabbitMQ: 4,096 characters.
/// RocketMQ: none found.
pub(crate) const FILTER_BYTES_MAX: usize = 64 << 10;
/// Nesting depth of a selector or SQL filter. The parser is recursive.
/// RabbitMQ: 200 tokens in all.
/// RocketMQ: none found.
pub(crate) const FILTER_DEPTH_MAX: usize = 100;
/// The bytes of one-way messages (signals) that may be queued for the connection to one node.
pub(crate) const SIGNAL_BYTES_MAX: usize = 64 << 20;
/// The timeout of one request to a node.
pub const NODE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a request is retried while leaders change.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a leader waits for its followers, for a caller without a deadline.
pub(crate) const REPLICATION_TIMEOUT: Duration = Duration::from_secs(10);
/// An append that takes this long counts as blocked if a disk of its partition is full.
pub const BLOCKED_AFTER: Duration = Duration::from_secs(1);
/// Batches on their way from one node to one partition. Each has a producer id, which the partition remembers.
pub(crate) const BATCHES_IN_FLIGHT_MAX: usize = 32;
/// The messages of one connection that are appended together, unless one is larger.
pub const PACKED_BYTES_MAX: usize = 512 << 10;
/// The headers of a record that become those of an AMQP message. One frame has to hold them.
pub const FOREIGN_HEADERS_BYTES_MAX: usize = 100 << 10;
/// The timeout of a commit's transaction in the log. If the client's node dies, the readers of its queues wait so long.
pub const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the response to a commit waits for the transaction markers. The outcome is certain without them.
pub(crate) const MARKERS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a gateway keeps an idle transactional id. Its coordinator keeps it twice as long.
pub(crate) const SLOT_IDLE_MAX: Duration = Duration::from_secs(60);
/// The bytes that may be buffered for a consumer at one node. One message may be larger.
pub const WAITING_DELIVERY_BYTES_MAX: usize = 256 << 10;
/// A node that cannot reach its cluster for this long disconnects its AMQP and STOMP clients.
pub const UNAVAILABLE_TIME_MAX: Duration = Duration::from_secs(8);
pub use broker::limits::SPREAD_WAIT;
/// The backoff before a background task retries a call.
pub const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// Subscribers of a node that read the log at the same time. As many again may read from the bucket.
pub(crate) const CATCH_UP_READS_MAX: usize = 32;

/// Metadata and settings reach all nodes within this time.
pub const METADATA_PROPAGATION_TIME: Duration = Duration::from_secs(2);
