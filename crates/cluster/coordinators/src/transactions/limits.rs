//! Every limit of the transaction coordinator, with its reason. Limits that are settings in Kafka are the
//! defaults of `TransactionConfig`; the others are fixed.

use std::time::Duration;

/// The longest transaction timeout that a client may ask for. Kafka's default: nobody reads past an open
/// transaction with `read_committed`.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(15 * 60);

/// How long a transactional id is kept after its last change. Kafka's default, a week.
pub const ID_EXPIRATION: Duration = Duration::from_secs(7 * 24 * 3_600);

/// How long a gateway's transactional id is kept after its last change.
/// That outlasts the time for which a gateway keeps an idle id, or asks for an outcome.
pub const GATEWAY_ID_EXPIRATION: Duration = Duration::from_secs(120);

/// Transactional ids in one coordinator shard. They use about 100 MB at the usual length. Some applications use a new id for each
/// process, and each id is kept for a week.
/// Kafka: none found.
pub const IDS_PER_SHARD_MAX: usize = 250_000;

/// Length of a transactional id.
/// Kafka: only the limit of the encoding.
pub const ID_BYTES_MAX: usize = 2_048;

/// Bytes that the record of a transaction's end may be longer than those of the transaction. Partitions are
/// only added while this much is left, so that every transaction can be ended.
pub const END_BYTES: usize = 64;
