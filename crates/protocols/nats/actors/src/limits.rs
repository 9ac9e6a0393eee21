//! The limits of actors that are no settings.

/// Each call carries the state in a header.
pub const STATE_BYTES_MAX: usize = 64 << 10;
/// The reminders of an actor. Each change writes them all.
pub const REMINDERS_MAX: usize = 32;
/// The name of a reminder.
pub const REMINDER_NAME_BYTES_MAX: usize = 64;
/// A `Nats-Msg-Id`.
pub const MESSAGE_ID_BYTES_MAX: usize = 256;
/// How long the reply to a call with an id is kept.
pub const REPLY_KEPT_MS: i64 = 600_000;
/// The calls that wait or run in one shard.
pub const MAILBOX_BYTES_MAX: usize = 32 << 20;
/// An actor takes no further call while so much waits for it.
pub const ACTOR_MAILBOX_BYTES_MAX: usize = 4 << 20;

/// The pause before a reminder is tried again.
pub(crate) const RETRY_MS: i64 = 1_000;
/// The longest pause after a worker has answered a reminder with an error.
pub(crate) const RETRY_MS_MAX: i64 = 300_000;
/// The reminders of one shard that a worker has under way at first, and at most.
pub(crate) const WINDOW_FIRST: usize = 1;
pub(crate) const WINDOW_MAX: usize = 1_024;
/// A reminder that waits for room at one worker looks for another after this time.
pub(crate) const IN_LINE_MS: i64 = 30_000;
/// How long an actor avoids the worker that has let its call time out.
pub(crate) const SUSPECT_MS: i64 = 60_000;
/// How often a call is offered to workers that have just left.
pub(crate) const ATTEMPTS_MAX: u8 = 4;
/// The timers of one tick, which holds up the shard's calls.
pub(crate) const TIMERS_PER_TICK_MAX: usize = 512;
/// About what an entry takes beside its bytes.
pub(crate) const ENTRY_BYTES: usize = 160;
