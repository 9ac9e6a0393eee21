//! The limits of JetStream that are no settings.
//!
//! `cargo xtask limits` writes `docs/guide/limits.md` from this file. Each constant ends its comment with `nats-server: …`, or its line with `// internal`.

/// Length of a consumer's name. A stream's name is that of a topic.
/// nats-server: 255 bytes.
pub const NAME_BYTES_MAX: usize = 255;
/// Size of the configuration of a stream or a consumer as JSON, with its description and metadata.
/// nats-server: 4 KiB for the description, and 128 KiB for the metadata.
pub const CONFIG_BYTES_MAX: usize = 64 << 10;
/// Subjects of a stream, or filters of a consumer. Each is compared with the others.
/// nats-server: none found.
pub const FILTERS_MAX: usize = 256;
/// Replicas of a stream.
/// nats-server: 5.
pub const REPLICAS_MAX: i64 = 5;
/// Consumers of a stream.
/// nats-server: none found.
pub const CONSUMERS_MAX: usize = 100_000;
/// Pull requests that wait at one consumer, whatever its `max_waiting` says.
/// nats-server: none found.
pub const WAITING_MAX: usize = 16_384;
/// Size of the headers of a stored message.
/// nats-server: 64 KiB.
pub const HEADER_BYTES_MAX: usize = 65_535;
/// Subjects or deleted sequences in one answer about a stream.
/// nats-server: 100,000 subjects.
pub const DETAILS_MAX: usize = 100_000;

/// The level of the API from which clients use the lifetimes of messages, and pause consumers.
pub const API_LEVEL: u8 = 1; // internal
/// Names in one page of a list.
pub const NAMES_PER_PAGE: usize = 1_024; // internal
/// Descriptions in one page of a list.
pub const INFOS_PER_PAGE: usize = 256; // internal
/// Messages that expire in one step.
pub(crate) const EXPIRIES_PER_STEP: usize = 10_000; // internal
/// Deliveries in one round, after which other tasks get their turn.
pub(crate) const ROUND_MESSAGES_MAX: usize = 1_024; // internal
pub(crate) const ROUND_BYTES_MAX: usize = 1 << 20; // internal
/// The matches that a consumer looks up at once.
pub(crate) const LOOKAHEAD: usize = 1_024; // internal
/// A push consumer with flow control sends so much ahead of its subscriber.
pub(crate) const FLOW_WINDOW_BYTES: usize = 4 << 20; // internal
/// The pause of a consumer whose subscriber has too much to read.
pub(crate) const LAGGING_PAUSE_MS: i64 = 2; // internal
/// The pause of a consumer that lacks a permission or memory for its next message.
pub(crate) const DENIED_PAUSE_MS: i64 = 1_000; // internal
/// Removed messages in the middle of a log are freed once they take this much, and more than the others.
pub(crate) const FREEING_BYTES_MIN: u64 = 64 << 20; // internal
/// The unacknowledged messages that a consumer may have while the consumers of its node lack memory.
/// nats-server: none found.
pub const UNACKED_WITHOUT_MEMORY_MAX: usize = 1_000;
/// The pull requests that may wait at a consumer while the consumers of its node lack memory.
/// nats-server: none found.
pub const WAITING_WITHOUT_MEMORY_MAX: usize = 4;
/// What one checkpoint can change. A purge needs at most 200 bytes for each 1,024 sequences that it touches.
/// nats-server: has no checkpoints.
pub const CHECKPOINT_BYTES_MAX: usize = 44 << 20;
/// A message gets into a summary after this time, and within twice as long.
pub(crate) const SUMMARY_DELAY_MS: i64 = 10_000; // internal
/// The summaries of one checkpoint.
pub(crate) const SUMMARIES_MAX: usize = 16; // internal
pub(crate) const SUMMARY_BYTES_MAX: usize = 256 << 10; // internal
