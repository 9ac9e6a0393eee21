//! Runs the state machines of `coordinators` over the partitions that this node leads: groups, transactions, queues,
//! sessions, actors, notices and delayed records.
//!
//! All their state is in logs, so another leader goes on where this one stopped. They know no protocol.

pub mod actors;
mod coordinator;
pub mod delay;
mod drivers;
mod group_operations;
pub mod groups;
pub mod ledgers;
mod questions;
pub mod queues;
pub mod schemas;
pub mod sessions;
pub mod transactions;

pub use drivers::Drivers;
pub use questions::DriverQuestion;
