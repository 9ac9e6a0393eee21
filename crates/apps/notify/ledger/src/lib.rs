//! The ledger of notices: consents, waiting messages, inboxes and deliveries, as a state machine over one partition.
//!
//! It does no I/O, and has no clock or randomness: a request and the time go in, records and a reply come out.
//!
//! Invariants:
//! - A credit is in one place: free in its user's head, or in the message that it pays for.
//! - The records of one user in one step belong into one batch ([`user_of`]). So a crash never parts a credit from its message.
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

pub use ledger::{Ledger, Turn};
pub use request::{
    Answers, Ask, AttemptOptions, Cancellation, ChangeCursor, Counts, DeliveryAttempt, Draft,
    Filter, Reading, Refusal, Reply, Report, Request, Scan, Summary, Verdict,
};
pub use stored::{
    Consent, ConsentAction, Delivery, Ending, Entry, Head, Id, Message, Origin, Progress, State,
    digest, key_of, tag_of, user_of,
};
pub use user_state::Figures;
