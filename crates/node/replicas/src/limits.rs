//! Every limit on what a peer can make this broker hold, with its reason.
//!
//! Limits that an operator may change are settings (`broker::config`) and only named here. The others are
//! constants. A request above a limit gets an error; the broker never crashes.

use std::time::Duration;

// Limits of lower layers: `wire::reader` (array entries in proportion to the bytes), `log` (the size of a
// decompressed batch, and how many large ones at once), `coordinators::limits` (groups),
// `metadata::limits` (topics, and partitions that one request may create).
//
// Settings: socket.request.max.bytes (one frame), queued.max.request.bytes (all
// requests and replies in flight), max.connections, max.connections.per.ip,
// connections.max.idle.ms, message.max.bytes, fetch.max.bytes,
// max.incremental.fetch.session.cache.slots, group.max.size, offset.metadata.max.bytes.

/// A frame that has begun must deliver this many bytes in each [`FRAME_PROGRESS_PERIOD`]. Any live client is
/// faster than 4 KiB/s, and a half-open connection is closed within seconds.
pub const FRAME_PROGRESS_BYTES: usize = 40 * 1024;

/// How often the progress of a frame is checked.
pub const FRAME_PROGRESS_PERIOD: Duration = Duration::from_secs(10);

/// Time that a client can stall in the middle of a large message while others wait for memory. It is then disconnected.
/// Kafka: none found.
pub const HOLDER_STALL_MAX: Duration = Duration::from_secs(3);

/// Bytes per second that a client must send in the middle of a large message while others wait for memory. A slower one counts as stalled.
/// Kafka: none found.
pub const HOLDER_PACE_MIN: u64 = 4 << 10;

/// How long a connection whose messages always overlap may keep its loan while others wait.
pub const LOAN_TIME_MAX: Duration = Duration::from_secs(120);

/// How often a connection is checked whose unread replies hold memory that others may need.
pub const READER_CHECK_PERIOD: Duration = Duration::from_secs(1);

/// Time that a client can leave a pending response unread before it is disconnected. The response holds memory that other clients need.
/// Kafka: none found.
pub const READER_STALL_MAX: Duration = Duration::from_secs(30);

/// How long a client may read nothing while replies hold more than half the byte budget.
pub const READER_STALL_CROWDED_MAX: Duration = Duration::from_secs(3);

/// A connection whose replies hold less than this is not disconnected sooner.
pub const FREE_OUTPUT_BYTES: usize = 16 * 1024;

/// Bytes that a connection may buffer outside the byte budget. Small requests need no accounting, and 10,000
/// connections with half a request each stay under 160 MB.
pub const FREE_INPUT_BYTES: usize = 16 * 1024;

/// Requests of one connection that may wait for durability at once. Most clients keep five in flight; some
/// keep more.
pub const PIPELINE_REQUESTS_MAX: usize = 64;

/// Once a connection's replies hold this much memory, its next request waits.
pub const OUTPUT_BYTES_MAX: usize = 1024 * 1024;

/// Memory for the decoded array entries of one request. This is enough to fetch 200,000 partitions. Each thread decodes one request at
/// a time.
/// Kafka: none found.
pub const REQUEST_ARRAY_BYTES_MAX: usize = 16 << 20;

/// The replicas of a topic whose creator gave no number: one may be lost while another is being replaced.
pub const COPIES_MAX: usize = 3;

/// Topics that one Metadata request can create automatically. The client retries for the remaining topics.
/// Kafka: none found.
pub const AUTO_CREATE_TOPICS_MAX: usize = 1000;

/// Partitions in one DescribeTopicPartitions response.
/// Kafka: 2,000.
pub const DESCRIBE_PARTITIONS_MAX: usize = 2000;

/// Length of a group id, member id or instance id. Each stored record of a group contains these ids.
/// Kafka: none found.
pub const GROUP_NAME_BYTES_MAX: usize = 1024;

/// Wait time of a fetch, even if the client requests more. A longer wait would only hide a dead connection.
/// Kafka: none found.
pub const FETCH_WAIT_MAX: Duration = Duration::from_secs(300);

/// Producer ids taken from the metadata at a time, as Kafka does: a block costs one metadata
/// record, and a restart wastes what is left of it.
pub const PRODUCER_ID_BLOCK: i32 = 1000;

/// Reads that wait for a disk at the same time, each on its own thread. This keeps a disk with parallel
/// queues busy, and the threads cost little compared to the reads.
pub const COLD_READS_MAX: usize = 32;

/// The size of one read from the disk for a peer that is being served in parts. It equals what a
/// consumer fetches from a partition by default. A connection holds one such part at a time.
pub const COLD_READ_BYTES: usize = 1024 * 1024;

/// Once a fetch reply holds this many bytes of verified batches in memory, further partitions
/// follow in the next reply. Fresh batches stay in their files, and do not count.
pub const FETCH_LOADED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// A replica that moves to another log directory pauses once at most this much is left to copy. A disk writes it
/// sooner than a client retries.
pub const MOVE_REST_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// The logs that are recovered at once after a crash. Most of that time is spent waiting for reads and syncs, and a disk
/// completes more of them if it gets many at a time.
pub(crate) const RECOVERIES_AT_ONCE: usize = 16;

/// Each recovery thread needs this much of the logs' limit on open files, so a low limit means fewer threads.
pub(crate) const HANDLES_FOR_A_RECOVERY: usize = 64;

/// How long a change waits for a node to learn of it. One that takes longer is about to be fenced.
pub const SPREAD_WAIT: Duration = Duration::from_secs(5);
