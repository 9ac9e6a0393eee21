//! All limits of the HTTP front end.
//!
//! `cargo xtask limits` writes `docs/guide/limits.md` from this file. A constant stays off that page if its line ends with `// internal`.

use std::time::Duration;

/// Open connections. Each uses a file descriptor that Kafka clients then cannot use.
pub const CONNECTIONS_MAX: usize = 1024;

/// Connections from one address, except loopback. The limit keeps one client from using all connections.
pub const CONNECTIONS_PER_ADDRESS_MAX: usize = 512;

/// Total size of the request line and headers. The cursor of the largest search fits.
pub const HEAD_BYTES_MAX: usize = 64 << 10;

/// Timeout for each of these steps: the TLS handshake, the next request's headers, and its body.
pub const RECEIVE_WAIT: Duration = Duration::from_secs(30);

/// Timeout for processing a request. Each wait during processing is shorter, but a request can wait many times.
pub const HANDLER_WAIT: Duration = Duration::from_secs(120);

/// Size of a request body without records.
pub const BODY_BYTES_MAX: usize = 64 << 10;

/// Size of a request body with records.
pub const RECORDS_BYTES_MAX: usize = 8 << 20;

/// Total size of all large request bodies in flight. Further requests wait.
pub const BODIES_BYTES_MAX: usize = 64 << 20;

/// Records in one request. A parsed record is 50 times larger than its shortest JSON.
pub const RECORDS_MAX: usize = 10_000;

/// Items in one page.
pub const PAGE_MAX: usize = 1000;

/// Total size of the records that one search holds, which is roughly the size of its response.
pub const FOUND_BYTES_MAX: usize = 8 << 20;

/// One decompressed batch. The log accepts no larger one.
pub const BATCH_BYTES_MAX: usize = 64 << 20; // internal

/// Partitions in one search or stream. The cursor lists each partition.
pub const PARTITIONS_MAX: usize = 2000;

/// Concurrent searches and dead-letter requests. Further requests wait.
pub const SEARCHES_MAX: usize = 8;

/// Threads that decode and filter records, or render metrics.
pub const WORKERS_MAX: usize = 2; // internal

/// Open streams. Each stream holds one fetch per node.
pub const STREAMS_MAX: usize = 256;

/// Remembered logins, of all users and of one.
pub const LOGINS_MAX: (usize, usize) = (10_000, 100); // internal

/// Validity of a sign-in (one working day).
pub const LOGIN_LIFETIME: Duration = Duration::from_secs(12 * 3600);

/// Size of a request body with a schema. The largest schema fits, with its quotes escaped.
pub const SCHEMA_BODY_BYTES_MAX: usize = 3 << 20;

/// The texts of the schemas that one search or stream holds.
pub const SCHEMAS_BYTES_MAX: usize = 4 << 20; // internal

/// Size of one key or value as JSON.
pub const DECODED_BYTES_MAX: usize = 4 << 20;
