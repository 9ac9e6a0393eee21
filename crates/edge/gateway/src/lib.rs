//! The whole cluster as one caller sees it, from any node.
//!
//! A front end asks the [`Gateway`] for an [`Agent`], and has no other way to partitions, queues and coordinators.
//! Each operation of an agent checks the caller's permissions. It then becomes a task, which the router takes to the
//! leader, over the link if that is another node.
//!
//! Invariant: nothing here is durable. All state is in logs, so a client can go on at any other node.

mod agent;
mod error;
mod filter;
pub mod finding;
mod flow;
mod gateway;
mod halves;
mod leader;
pub mod limits;
mod link;
pub mod live;
pub mod message;
pub mod named;
pub mod notify;
mod operations;
mod orders;
mod peers;
mod producer;
pub mod pulled;
pub mod registry;
mod registry_way;
pub mod routed;
mod router;
mod stored;
pub mod surveyor;
mod task;
mod tenure;
mod trace;
mod transactions;

pub use agent::Agent;
pub use error::{Error, Kind, Result};
pub use filter::Expression;
pub use flow::Flow;
pub use gateway::Gateway;
pub use halves::UNRESOLVED;
pub use leader::Checker;
pub use operations::batches::Fetched;
pub use operations::groups::Committed;
pub use operations::letters::OpenLetters;
pub use operations::queues::{Ending, Terms};
pub use operations::settings::SettingsOf;
pub use operations::writing::{Hiding, IdempotencyKey};
pub use orders::Order;
pub use peers::{END, Offsets, START};
pub use producer::join;
pub use task::{Done, Eviction, Fate, LiteTopics, Place, Position, Source, Start, Stored};
pub use trace::{Event, TRACE_TOPIC};
