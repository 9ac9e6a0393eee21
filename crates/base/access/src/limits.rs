//! All limits of the policy. Every node keeps all of it in memory.

use std::ops::RangeInclusive;

/// Most ACLs. A change copies them once.
pub const ACLS_MAX: usize = 100_000;

/// Most users, entities with quotas, delegation tokens, revoked keys, and remembered deletions.
pub const ENTRIES_MAX: usize = 50_000;

/// The hexadecimal digits in the id of a certificate's key. Nobody finds a second key for 128 bits of a hash.
pub const KEY_ID_DIGITS: usize = 32;

/// Most delegation tokens that one principal may have asked for. Any user can ask, and must not crowd out others.
pub const TOKENS_PER_REQUESTER_MAX: usize = 1_000;

/// The values of `admin.password` that are remembered for one node. A start with a new value hashes it once for each.
pub(crate) const ADMIN_PASSWORDS_PER_NODE_MAX: usize = 16;

/// The former credentials that are remembered for the user of `admin.password`. A password has two, and each costs a start one hash.
pub(crate) const FORMER_ADMIN_CREDENTIALS_MAX: usize = 32;

/// Most renewers of one delegation token.
pub const RENEWERS_MAX: usize = 16;

/// Longest name, principal or salt, in bytes. Subjects of certificates are the longest in practice.
pub const NAME_BYTES_MAX: usize = 1_024;

/// Iterations of a SCRAM credential, as in Kafka. The broker runs them for each login with PLAIN.
pub const ITERATIONS: RangeInclusive<u32> = 4_096..=16_384;

/// Iterations of an imported hash. Mosquitto's default is 101, and OWASP advises 210,000.
pub const IMPORTED_ITERATIONS: RangeInclusive<u32> = 1..=250_000;

/// The memory of a compiled regular expression, and the steps of one match. Clients choose the names that it is tried on.
pub const REGEX_BYTES_MAX: usize = 1 << 20;
/// See [`REGEX_BYTES_MAX`].
pub const REGEX_STEPS_MAX: usize = 20_000;

/// The sources that are remembered for a topic with copies. With more, any read denial closes that topic to its user.
pub(crate) const COPY_SOURCES_MAX: usize = 1_000;
