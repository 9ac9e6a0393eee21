//! Runs the state machines of `coordinators` over the partitions that this node leads: groups, transactions, queues,
//! sessions, actors, notices and delayed records.
//!
//! All their state is in logs, so another leader goes on where this one stopped. They know no protocol.

pub mod actors;
mod answering;
mod asking;
mod coordinator;
pub mod delay;
mod drivers;
mod drops;
mod group_operations;
pub mod groups;
pub mod ledgers;
mod positions;
pub mod queues;
pub mod schemas;
pub mod sessions;
pub mod transactions;

pub use asking::DriverQuestion;
pub use drivers::Drivers;
