//! Delayed delivery: one task for each partition that this node leads in a topic with `delivery.delay`.
//!
//! The task sleeps until the high watermark moves or a record is due. It then lets its `Schedule` take a
//! step on a blocking thread. Followers do nothing: all state is in the log that they copy.
//!
//! Lock order: `lanes` is held for a look-up. The lock of a schedule is held for a step, and comes before
//! those of its partition.

mod count;
mod lanes;
mod pending;
mod refusal;
mod schedule;
mod walk;

pub use self::lanes::Delays;
pub use self::refusal::PendingRefusal;
pub use self::schedule::DelayedBacklog;
