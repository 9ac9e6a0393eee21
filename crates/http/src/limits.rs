//! All limits of the HTTP front end.
//!
//! `cargo xtask limits` writes `docs/guide/limits.md` from this file. A constant stays off that page if its line ends with `// internal`.

use std::time::Duration;

/// Open connections. Each takes a file descriptor from the Kafka clients.
pub const CONNECTIONS_MAX: usize = 1024;

/// Connections from one address that is not loopback, so that one peer cannot take them all.
pub const CONNECTIONS_PER_ADDRESS_MAX: usize = 512;

/// A request's line and headers. The cursor of the largest search fits.
pub const HEAD_BYTES_MAX: usize = 64 << 10;

/// The time for a TLS handshake, for the next request's head, and for its body.
pub const RECEIVE_WAIT: Duration = Duration::from_secs(30);

/// The time for a handler. Every wait inside it is shorter, but there can be many.
pub const HANDLER_WAIT: Duration = Duration::from_secs(120);

/// A body without records.
pub const BODY_BYTES_MAX: usize = 64 << 10;

/// A body with records.
pub const RECORDS_BYTES_MAX: usize = 8 << 20;

/// All large bodies in flight. Further requests wait.
pub const BODIES_BYTES_MAX: usize = 64 << 20;

/// Records in one request. A parsed record is 50 times larger than its shortest JSON.
pub const RECORDS_MAX: usize = 10_000;

/// Items in one page.
pub const PAGE_MAX: usize = 1000;

/// The records that one search holds, and so roughly its answer.
pub const FOUND_BYTES_MAX: usize = 8 << 20;

/// One decompressed batch. The log accepts no larger one.
pub const BATCH_BYTES_MAX: usize = 64 << 20; // internal

/// Partitions in one search or stream. Its cursor names each of them.
pub const PARTITIONS_MAX: usize = 2000;

/// Searches and dead-letter requests at a time. Further ones wait.
pub const SEARCHES_MAX: usize = 8;

/// Threads that decode and filter records, or render metrics.
pub const WORKERS_MAX: usize = 2; // internal

/// Open streams. Each holds one fetch for each node.
pub const STREAMS_MAX: usize = 256;

/// Remembered logins, of all users and of one.
pub const LOGINS_MAX: (usize, usize) = (10_000, 100); // internal

/// How long a login is remembered: a working day.
pub const LOGIN_LIFETIME: Duration = Duration::from_secs(12 * 3600);

/// A body with a schema: the largest one fits, with its quotes escaped.
pub const SCHEMA_BODY_BYTES_MAX: usize = 3 << 20;

/// The texts of the schemas that one search or stream holds.
pub const SCHEMAS_BYTES_MAX: usize = 4 << 20; // internal

/// One key or value as JSON.
pub const DECODED_BYTES_MAX: usize = 4 << 20;
