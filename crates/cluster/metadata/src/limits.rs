//! All limits of the cluster metadata, each with its reason.

/// Length of a topic name, in characters. With `-` and the partition number, it must fit into a file name (255 characters).
/// Kafka: 249.
pub const TOPIC_NAME_CHARS_MAX: usize = 249;

/// Partitions that one operation can create or move. An operation is one metadata log entry, and all other operations wait while it is
/// written, synced and replayed.
/// Kafka: 10,000.
pub const PARTITIONS_PER_OPERATION_MAX: usize = 10_000;

/// Most replicas of a partition. The smallest protocol field that holds the number is an `i16`.
pub const REPLICAS_PER_PARTITION_MAX: usize = i16::MAX as usize;

/// The replicas of a partition whose topic has no fixed replication factor, if the cluster has that
/// many brokers. Three are the fewest that survive the loss of one with a majority left.
pub const REPLICAS_DEFAULT: usize = 3;

/// Most partitions that one [`crate::Operation::Reconcile`] changes. More follow with the next one, so
/// that other operations do not wait long and followers do not all begin to copy at once.
pub const TENDED_PARTITIONS_MAX: usize = 2_000;

/// Size of a configuration value. The limit keeps the cluster metadata small.
/// Kafka: 32,767 bytes.
pub const CONFIG_VALUE_BYTES_MAX: usize = 32_767;

/// Groups that have their own settings. Every node keeps them in memory.
/// Kafka: none found.
pub const CONFIGURED_GROUPS_MAX: usize = 20_000;

/// Length of the id of a group that has its own settings. A metadata snapshot repeats the id for each setting.
/// Kafka: none found.
pub const CONFIGURED_GROUP_ID_BYTES_MAX: usize = 1_024;

/// Most producer ids in one block. A node requests the next block long before it has used up one of
/// this size, and a crash wastes at most one block.
pub const PRODUCER_ID_BLOCK_MAX: i32 = 10_000;

/// Most operations that queue for the quorum. Further callers wait until there is room.
pub const OPERATIONS_WAITING_MAX: usize = 1_024;

/// Most operations that are committed in one log entry.
pub const OPERATIONS_PER_ENTRY_MAX: usize = 256;

/// Once an entry has this many records, no further operation is added to it. A single operation may
/// exceed the limit.
pub const RECORDS_PER_ENTRY_SOFT_MAX: usize = 10_000;

/// Most bytes of records in one entry. An operation with more is refused. This is half the largest
/// frame, so that everything written can be read back.
pub const ENTRY_BYTES_MAX: usize = FRAME_BYTES_MAX / 2;

/// Most bytes in one frame of the metadata log. A larger declared length is treated as damage, not
/// allocated.
pub const FRAME_BYTES_MAX: usize = 64 << 20;

/// The size at which a segment of the metadata log is full, in bytes.
pub const SEGMENT_BYTES_MAX: u64 = 4 << 20;

/// Largest snapshot that is read, in bytes.
pub const SNAPSHOT_BYTES_MAX: u64 = 1 << 30;

/// A snapshot is taken after this many entries, which limits the replay at the next start.
pub const SNAPSHOT_ENTRIES: u64 = 5_000;

/// A snapshot is also taken after this many bytes of entries.
pub const SNAPSHOT_LOG_BYTES: u64 = 20 << 20;

/// Entries kept in the log before the snapshot, so that a node that was briefly away can catch up
/// from the log.
pub const ENTRIES_BEHIND_SNAPSHOT: u64 = 1_000;

/// Bytes of entries or of a snapshot in one message to another node. Only a single larger entry exceeds it.
pub const MESSAGE_BYTES: usize = 1 << 20;

/// Deleted topics that the image remembers, so that a node that was away deletes their files too. Files of a topic that
/// was deleted even earlier are reported and left alone.
pub const DELETED_TOPICS_MAX: usize = 10_000;

/// Nodes whose incarnations a folder remembers. Beyond that, it forgets those that have left the cluster.
pub const INCARNATIONS_MAX: usize = 256;

/// Queues in a cluster. Every node keeps them in memory.
/// RabbitMQ: no limit.
pub const QUEUES_MAX: usize = 100_000;
/// Exchanges in a cluster. Every node keeps them in memory.
/// RabbitMQ: no limit.
pub const EXCHANGES_MAX: usize = 100_000;
/// Bindings in a cluster. Every node keeps them in memory.
/// RabbitMQ: none found.
pub const BINDINGS_MAX: usize = 250_000;

/// AMQP policies. Each new queue is matched against the policies of its virtual host. NServiceBus creates a policy for each endpoint.
/// RabbitMQ: none found.
pub const POLICIES_MAX: usize = 5_000;

/// Size of the arguments of one queue, exchange or binding. All arguments in the cluster must fit into a metadata snapshot.
/// RabbitMQ: one frame of 128 KiB.
pub const ARGUMENTS_BYTES_MAX: usize = 1_024;

/// Mirrors of a cluster. Each has connections from all nodes to its source.
pub const MIRRORS_MAX: usize = 64;

/// A slow replica stays in sync unless so many others are, and `min.insync.replicas`.
pub const IN_SYNC_WITHOUT_DEMOTED_MIN: usize = 2;

/// Streams of JetStream in a cluster. The subjects of a new one are compared with all others.
pub const STREAMS_MAX: usize = 10_000;
