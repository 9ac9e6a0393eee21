//! Delayed delivery: the timers of one partition, and the form in which waiting records are stored.
//!
//! A delayed record stays in its partition, hidden from consumers. When it is due, the leader
//! appends a visible copy. The batch with the copy also holds a hidden [`TimerCheckpoint`] that
//! says which timers are done, so no crash can separate the two.
//!
//! [`hide_delayed_records`] converts a produced batch, [`strip_hidden_records`] converts a stored
//! one for a consumer, [`DelayTimers`] knows where records wait, and a [`TimerSelection`] selects
//! those to append again. [`PendingMessages`] has the half records of transactional messages, and
//! the recalls.
//!
//! Not here: I/O and clocks. [`DelayTimers`] and [`TimerSelection`] do not know what a record is.

mod intake;
mod key;
pub mod limits;
mod owners;
mod pending;
mod selection;
pub(crate) mod stored;
mod timers;

#[cfg(test)]
mod tests;

pub use self::intake::{DelayError, hide_delayed_records};
pub use self::key::FiringKey;
pub use self::pending::{HalfOutcome, PendingMessageChange, PendingMessages};
pub use self::selection::{SelectedTimer, TimerAction, TimerSelection};
pub use self::stored::{
    BatchRewriteError, DELIVER_AFTER, DELIVER_AT, HiddenRecord, RecordContent, build_change_batch,
    build_checkpoint_batch, build_next_batch, build_placeholder_batch, build_snapshot_batch,
    filter_records, for_each_hidden_record, has_hidden_records, is_delayed_until,
    strip_hidden_records,
};
pub use self::timers::{DelayTimer, DelayTimers, TimerCheckpoint};
