//! Queues: many consumers share the records of a partition, and acknowledge (settle) each record
//! individually.
//!
//! A [`SharePartition`] runs at the partition's leader, one for each group. It knows offsets, and
//! neither records nor protocols. A [`ShareStateShard`] stores the progress of queues in one
//! partition of `__share_group_state`.
//!
//! Invariants:
//! - at most one consumer holds a record at a time;
//! - a record is done only if it was accepted, or discarded, or is not in the log;
//! - a group with a dead-letter topic discards a record only once that topic has it;
//! - stored progress only moves up, so writes may be repeated or arrive late. Only a reset takes it
//!   back;
//! - stored progress refers to the log as it was under the leader of the stored epoch.
//!
//! Leases and retry times are stored. The lock of a consumer with a session is not, because the
//! session ends with the leader.

pub mod anchored;
mod dead_letters;
mod engine;
mod in_flight;
mod key_order;
pub mod keyed;
pub mod limits;
mod progress;
mod schema;
mod shard;
mod terms;

pub use dead_letters::DeadLetterBatch;
pub use engine::SharePartition;
pub use key_order::OrderingKeyHash;
pub use progress::count_unfinished;
pub use shard::{ShareStateShard, StateEffects, StateRequest};
pub use terms::{
    AcknowledgeType, AcknowledgedRange, ConsumerId, DeadLetterCause, DeadRange, Delivery,
    FetchBudget, InFlightCounts, InFlightSnapshot, InFlightState, LastAttempt, Lease,
    LeaseExtension, NotAcquired, QueueConfig,
};

#[cfg(test)]
mod tests;
