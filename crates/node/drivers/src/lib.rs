//! Runs the state machines of `coordinators` over the partitions that this node leads: groups,
//! transactions, queues and delayed records. Protocols register further ones with
//! [`Drivers::register_coordinator`].
//!
//! All their state is in logs, so another leader goes on where this one stopped. They know no
//! protocol.

mod accounts;
pub mod claims;
pub mod coordinator;
pub mod delay;
mod drivers;
mod drops;
mod elections;
mod group_operations;
pub mod groups;
pub mod queues;
pub mod register;
mod requests;
mod serving;
pub mod transactions;

pub use drivers::Drivers;
