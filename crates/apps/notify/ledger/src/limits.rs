//! All limits of the ledger. Those of one user bound the work of a request, and the size of its batch.

/// Consents of one user, each to a template and an item.
pub const CONSENTS_MAX: usize = 200;
/// Free credits of one consent.
pub const CREDITS_MAX: u32 = 1_000;
/// Messages of one user.
pub const MESSAGES_MAX: usize = 1_000;
/// Changes of consent that a user's history keeps.
pub const HISTORY_MAX: usize = 256;
/// Changes of consent that a user's token makes in a minute. Each rewrites the history, and anyone may get a token.
pub const CHANGES_PER_MINUTE_MAX: usize = 100;
/// Attempts that a delivery's log keeps.
pub const LOG_MAX: usize = 10;
/// An ended message gives way to a new one only after this time, because it holds its idempotency key.
pub const KEY_LIFETIME_MS: i64 = DAY_MS;
/// How long a resent delivery may try, at least.
pub const RESEND_MS: i64 = DAY_MS;
/// One day.
pub const DAY_MS: i64 = 86_400_000;

/// A step ends once it has visited so many users, or made so many records. It holds the lock of its partition.
pub(crate) const STEP_MAX: usize = 1_000;
/// A step ends once its records have so many bytes.
pub(crate) const STEP_BYTES_MAX: usize = 1 << 20;
/// A step ends once it has looked at so many messages.
pub(crate) const STEP_MESSAGES_MAX: usize = 10_000;
/// A step ends once it has passed over so many messages.
pub(crate) const STEP_SLOTS_MAX: usize = 100_000;
/// A page of an inbox ends with the notice that takes its records past this size.
pub(crate) const PAGE_BYTES_MAX: usize = 256 << 10;
/// Changed inboxes that are remembered. A node that falls further behind looks at all its streams.
pub(crate) const CHANGES_MAX: usize = 16_384;
/// The longest time between two looks at the wall clock and the catalogue, which both change without notice.
pub(crate) const TICK_MS_MAX: i64 = 1_000;
