//! Actors as a state machine: mailboxes, activations, states, stored replies and reminders.
//!
//! A [`ActorShard`] owns the actors whose ids hash to one partition. Its driver passes it calls,
//! the responses of workers, and the time. It returns [`Effects`]: records to append, and messages
//! to send. It does no I/O, and reads no clock.
//!
//! Invariants:
//! - an actor has at most one running call, and only the response to that one, from its worker, is
//!   accepted;
//! - a caller hears 503 only about a call that no worker has received;
//! - the records of one response are the first of their step, and small enough for one batch up to
//!   the last;
//! - replaying the records rebuilds all states, reminders and stored replies.

mod actor;
mod connections;
pub mod limits;
mod quotas;
mod response;
mod shard;
mod store;
#[cfg(test)]
mod tests;
mod turn;
mod windows;

pub use shard::{ActorShard, ServiceStats};
pub use turn::{ActorId, Call, Effect, Effects, Limits, ServiceRegistry, Ticket, Turn};
