//! The fixed limits of queues, with their reasons.

use std::time::Duration;

/// In-flight records in one partition of a share group: held by a consumer, waiting for a retry, or being moved to the dead-letter
/// topic. At this limit, the partition delivers only retries.
/// Kafka: 2,000.
pub const OPEN_RECORDS_MAX: i64 = 16_384;

/// Unacknowledged messages in one partition of an AMQP or STOMP queue. They have no timers, so adjacent messages share their state. If
/// they alternate with acknowledged messages, the partition's state uses 80 MB.
/// RabbitMQ: none found.
pub const DIRECT_RECORDS_MAX: i64 = 2_000_000;

/// Stored ranges of such a queue.
pub const DIRECT_RANGES_MAX: usize = 2 * 2_000_000 + 1;

/// Stored ranges and holds of any other queue, if its [`OPEN_RECORDS_MAX`] held records alternate with done ones. One record has no
/// more ranges either. They take 960 KiB, which fits into a batch.
pub const RANGES_MAX: usize = 3 * 16_384 + 1;

/// How long a new leader keeps a stored hold at most. The clock that set its end may have been wrong.
pub const HOLD_MAX: Duration = Duration::from_secs(24 * 3600);

/// The size of the snapshots of all queues in one shard: about half a million queues without failed records.
/// Beyond it no queue is added.
pub const SHARD_BYTES_MAX: usize = 64 << 20;

/// Beyond this size a shard adds no keyed queue, so that other groups still find room.
pub const KEYED_BYTES_MAX: usize = 48 << 20;

/// A shard writes at least this much between two checkpoints. A new coordinator replays about as much.
pub const CHECKPOINT_BYTES_MIN: usize = 8 << 20;

/// Length of a group id or a consumer's name in bytes. Every record of a queue's state repeats the group id.
pub const NAME_BYTES_MAX: usize = 2_048;
