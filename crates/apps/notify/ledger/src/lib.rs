//! The ledger of notices: consents, waiting messages, inboxes and deliveries, as a state machine
//! over one partition.
//!
//! It does no I/O, and has no clock or randomness: a request and the time go in, records and a
//! reply come out.
//!
//! Invariants:
//! - A credit is in one place: free in its user's head, or in the message that it pays for.
//! - The records of one user in one step belong into one batch ([`user_of_record`]). So a crash
//!   never parts a credit from its message.
//! - A message leaves the state `Waiting` once.
//! - Every request may be repeated after a change of leader, and then changes nothing more.

mod consenting;
mod delivering;
mod ledger;
pub mod limits;
mod reading;
mod request;
mod sending;
mod stored;
#[cfg(test)]
mod tests;
mod user_state;
mod user_update;

pub use ledger::{Ledger, StepContext};
pub use request::{
    Answers, AttemptOptions, AttemptReport, Cancellation, ChangeCursor, DeliveryAttempt, Filter,
    LedgerError, MessageCounts, NewMessage, ReadSelection, Reply, Request, Scan, Summary,
    UserOperation, Verdict,
};
pub use stored::{
    Consent, ConsentAction, Delivery, DeliveryProgress, HistoryEntry, Message, MessageId, Origin,
    State, UnsentReason, UserProfile, digest, user_hash, user_key, user_of_record,
};
pub use user_state::NotifyStats;
