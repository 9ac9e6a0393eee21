//! All limits of this crate, each with its reason.

use std::time::Duration;

/// Milliseconds in a day.
pub const DAY_MS: i64 = 86_400_000;

/// The time for TLS and login together. A stranger must not hold a connection for long.
/// librdkafka waits as long. If the broker gave up first, busy clients would restart SCRAM's key derivation again and again.
pub const LOGIN_WITHIN: Duration = Duration::from_secs(30);

/// The time to fetch an OAuth token or the cluster's authority. The keys of an identity provider get half, because a login waits.
pub const FETCH_WITHIN: Duration = Duration::from_secs(10);

/// The largest request before a login. The largest tokens in use have a few kilobytes.
pub const LOGIN_REQUEST_BYTES_MAX: usize = 64 << 10;

/// The most requests before a login. Negotiation and SCRAM take five.
pub const LOGIN_REQUESTS_MAX: usize = 16;

/// The most connections of one address that have not logged in. Silent ones must not use up `max.connections`.
pub const STRANGERS_PER_ADDRESS_MAX: usize = 1_000;

/// The longest delay of a failed login. It stays below [`LOGIN_WITHIN`], so that clients get their error.
pub const FAILED_LOGIN_DELAY_MAX: Duration = Duration::from_secs(5);

/// An address that has not failed for this long starts over.
pub const FAILURES_REMEMBERED: Duration = Duration::from_secs(60);

/// The most clients or addresses that are metered one by one. Further ones share one meter.
pub const METERED_MAX: usize = 100_000;

/// New connections in a second from one address, on a listener with a login, unless a quota says otherwise.
/// This also limits how fast an address can guess passwords. Loopback is exempt.
pub const CONNECTIONS_PER_SECOND: f64 = 100.0;

/// A connection that would have to wait longer for its turn is closed, as in Kafka.
pub const CONNECTION_DELAY_MAX: Duration = Duration::from_secs(1);

/// The largest file with keys or certificates. The authorities of a whole system take 250 KB.
pub const STORE_BYTES_MAX: u64 = 4 << 20;

/// How often files with keys are compared with what is in use.
pub const RELOAD_EVERY: Duration = Duration::from_secs(2);

/// The time before its expiry at which a certificate is renewed, or causes warnings.
pub const EXPIRY_NOTICE_MS: i64 = 30 * DAY_MS;

/// The lifetime of a node's certificate.
pub const NODE_CERTIFICATE_DAYS: u32 = 365;

/// The lifetime of the cluster's authority. Replacing it means a new file for every client.
pub const AUTHORITY_DAYS: u32 = 20 * 365;

/// The shortest time between two reads of a token issuer's keys. Strangers can cause one.
pub const KEYS_READ_PAUSE: Duration = Duration::from_secs(10);

/// The most redirects on the way to those keys. A server may redirect in a circle.
pub const REDIRECTS_MAX: usize = 5;

/// The size at which the audit log starts a new file.
pub const AUDIT_FILE_BYTES: u64 = 32 << 20;

/// Older files of the audit log that are kept.
pub const AUDIT_FILES_KEPT: u32 = 7;

/// The most bytes of the audit log that wait for the disk.
pub const AUDIT_PENDING_BYTES_MAX: usize = 4 << 20;

/// Lines in a second for each kind of event that is not a change. A flood must not push out the history at once.
pub const AUDIT_LINES_PER_SECOND: f64 = 200.0;
