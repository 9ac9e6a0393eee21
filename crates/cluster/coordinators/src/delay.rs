//! Delayed delivery: the timers of one partition, and the form in which waiting records are stored.
//!
//! A delayed record stays in its partition, hidden from consumers. When it is due, the leader appends a visible copy. The batch with the copy also holds a hidden [`Mark`] that says which timers are done, so no crash can separate the two.
//!
//! [`hold`] converts a produced batch, [`reveal`] converts a stored one for a consumer, [`Timers`] knows where records wait, and a [`Round`] selects those to append again. [`Pending`] has the half records of transactional messages, and the recalls.
//!
//! Not here: I/O and clocks. [`Timers`] and [`Round`] do not know what a record is.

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

pub use self::intake::{HoldRefusal, hold};
pub use self::key::Key;
pub use self::pending::{End, Note, Pending};
pub use self::selection::{Purpose, Round, SelectedTimer};
pub use self::stored::{
    Content, DELIVER_AFTER, DELIVER_AT, Hidden, Unreadable, each_hidden, has_hidden,
    is_delayed_until, mark_batch, next_batch, note_batch, reveal, select, snapshot_batch, stand_in,
};
pub use self::timers::{Mark, Timer, Timers};
