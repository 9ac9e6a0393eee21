//! The transaction coordinator, as a state machine without I/O.
//!
//! One [`TransactionShard`] owns all transactional ids that hash to one partition of
//! `__transaction_state` ([`partition_for`](crate::partition_for)). A driver passes it requests and
//! the time, as it does with a
//! [`GroupShard`](crate::GroupShard). The shard returns [`TransactionEffects`]: records to append, replies,
//! and [`MarkerWrite`]s, which are transactions whose end markers the driver has to write.
//!
//! Invariants:
//! - every request is answered by its own effects; none is parked;
//! - a transaction that has an outcome keeps it: it is recorded before the first marker is written,
//!   and every partition of the transaction gets that outcome;
//! - a transaction that has begun is ended, by its producer, by the next one, or by its timeout;
//! - a client of transaction version 2 never uses a producer id and epoch for two transactions;
//! - no client gets the epoch 32,767, so that a marker can always fence it;
//! - replaying the records in order rebuilds the state.
//!
//! Not here: producer ids (the driver gets unused ones), writing markers, authorization, and
//! two-phase commit (KIP-939).

mod config;
mod effects;
mod error;
pub mod limits;
mod list;
mod reply;
mod request;
mod rules;
pub mod schema;
mod shard;
mod state;

pub use config::TransactionConfig;
pub use effects::{MarkerWrite, TransactionEffects};
pub use error::TransactionError;
pub use reply::{ListedTransaction, TransactionDescription, TransactionList, TransactionReply};
pub use request::{
    AddPartitionsRequest, EndRequest, GATEWAY_PREFIX, IdPattern, InitRequest, ListRequest,
    MarkersWritten, TransactionRequest, is_gateway_id,
};
pub use shard::TransactionShard;
pub use state::{
    Producer, TopicPartition, TransactionMetadata, TransactionPhase, TransactionStart,
    TransactionStarts, TransactionState,
};

#[cfg(test)]
mod tests;
