//! The limits of actors that are no settings.
//!
//! `cargo xtask limits` writes `docs/guide/limits.md` from this file. A constant stays off that page if its line ends with `// internal`.

/// Size of an actor's state. Each call carries the state in a header.
pub const STATE_BYTES_MAX: usize = 64 << 10;
/// Reminders of an actor. Each change rewrites all of them.
pub const REMINDERS_MAX: usize = 32;
/// Length of a reminder's name.
pub const REMINDER_NAME_BYTES_MAX: usize = 64;
/// Length of a `Nats-Msg-Id`.
pub const MESSAGE_ID_BYTES_MAX: usize = 256;
/// Time for which the broker keeps the reply to a call that has an id.
pub const REPLY_KEPT_MS: i64 = 600_000;
/// Total size of the waiting and running calls in one shard.
pub const MAILBOX_BYTES_MAX: usize = 32 << 20;
/// Total size of the calls that wait for one actor.
pub const ACTOR_MAILBOX_BYTES_MAX: usize = 4 << 20;

/// The pause before a reminder is tried again.
pub(crate) const RETRY_MS: i64 = 1_000; // internal
/// The longest pause after a worker has answered a reminder with an error.
pub(crate) const RETRY_MS_MAX: i64 = 300_000; // internal
/// The reminders of one shard that a worker has under way at first, and at most.
pub(crate) const WINDOW_FIRST: usize = 1; // internal
pub(crate) const WINDOW_MAX: usize = 1_024; // internal
/// A reminder that waits for room at one worker looks for another after this time.
pub(crate) const IN_LINE_MS: i64 = 30_000; // internal
/// How long an actor avoids the worker that has let its call time out.
pub(crate) const SUSPECT_MS: i64 = 60_000; // internal
/// How often a call is offered to workers that have just left.
pub(crate) const ATTEMPTS_MAX: u8 = 4; // internal
/// The timers of one tick, which holds up the shard's calls.
pub(crate) const TIMERS_PER_TICK_MAX: usize = 512; // internal
/// The actors and reminders of departed workers that one step cleans up.
pub(crate) const CLEANUPS_PER_STEP_MAX: usize = 512; // internal
/// About what an entry takes beside its bytes.
pub(crate) const ENTRY_BYTES: usize = 160; // internal
