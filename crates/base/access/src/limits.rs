//! All limits of the policy. Every node keeps all of it in memory.
//!
//! `cargo xtask limits` writes `docs/guide/limits.md` from this file. A constant stays off that page if its line ends with `// internal`.

use std::ops::RangeInclusive;

/// Users that have a password. A user with only a certificate or a bearer token does not count.
pub const USERS_MAX: usize = 250_000;

/// ACLs. One ACL with `%u` can give each MQTT or NATS user its own topics.
pub const ACLS_MAX: usize = 500_000;

/// Total size of all users and ACLs, which a backup reads in one piece. With short names, a user takes about 400 bytes, and an ACL about 100.
pub const USERS_AND_ACLS_BYTES_MAX: usize = 112 << 20;

/// At most what a record of the metadata takes beside its texts and keys.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 24; // internal

/// Users, client ids and addresses that have their own quotas. A default quota counts once.
pub const QUOTA_ENTITIES_MAX: usize = 50_000;

/// Delegation tokens.
pub const TOKENS_MAX: usize = 50_000;

/// Delegation tokens that one user has requested. Any user can request tokens, and must not crowd out others.
pub const TOKENS_PER_REQUESTER_MAX: usize = 1_000;

/// Renewers of one delegation token.
pub const RENEWERS_MAX: usize = 16;

/// Revoked keys of certificates.
pub const REVOKED_KEYS_MAX: usize = 50_000;

/// Deleted users that the cluster remembers. Beyond that, it forgets the oldest one whose name is unused.
pub const DELETIONS_MAX: usize = 50_000;

/// Length of a name, a principal or a salt. Subjects of certificates are the longest in practice.
pub const NAME_BYTES_MAX: usize = 1_024;

/// The hexadecimal digits in the id of a certificate's key. Nobody finds a second key for 128 bits of a hash.
pub const KEY_ID_DIGITS: usize = 32; // internal

/// The values of `admin.password` that are remembered for one node. A start with a new value hashes it once for each.
pub(crate) const ADMIN_PASSWORDS_PER_NODE_MAX: usize = 16; // internal

/// The former credentials that are remembered for the user of `admin.password`. A password has two, and each costs a start one hash.
pub(crate) const FORMER_ADMIN_CREDENTIALS_MAX: usize = 32; // internal

/// Iterations of a SCRAM credential, as in Kafka. The broker runs them for each login with PLAIN.
pub const ITERATIONS: RangeInclusive<u32> = 4_096..=ITERATIONS_MAX; // internal
/// Iterations of a SCRAM credential. It needs at least 4,096.
const ITERATIONS_MAX: u32 = 16_384;

/// Iterations of an imported hash. Mosquitto's default is 101, and OWASP advises 210,000.
pub const IMPORTED_ITERATIONS: RangeInclusive<u32> = 1..=IMPORTED_ITERATIONS_MAX; // internal
/// Iterations of a password hash that is imported from another broker.
const IMPORTED_ITERATIONS_MAX: u32 = 250_000;

/// Memory of a compiled regular expression in an AMQP permission or policy.
pub const REGEX_BYTES_MAX: usize = 1 << 20;
/// Steps of one match of such an expression. Clients choose the names that it is tried on.
pub const REGEX_STEPS_MAX: usize = 20_000;

/// Source topics that the cluster remembers for a topic with copies, such as dead letters. With more, any read denial closes that topic to its user.
pub(crate) const COPY_SOURCES_MAX: usize = 1_000;
