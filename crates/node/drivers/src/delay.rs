//! Delayed delivery: one task for each partition that this node leads in a topic with
//! `delivery.delay`.
//!
//! The task sleeps until the high watermark moves or a record is due. It then lets its
//! `DelaySchedule` take a step on a blocking thread. Followers do nothing: all state is in the log
//! that they copy.
//!
//! Lock order: `workers` is held for a look-up. The lock of a schedule is held for a step, and
//! comes before those of its partition.

mod count;
mod error;
mod pending;
mod scan;
mod schedule;
mod workers;

pub use self::error::PendingMessageError;
pub use self::schedule::DelayedBacklog;
pub use self::workers::Delays;
