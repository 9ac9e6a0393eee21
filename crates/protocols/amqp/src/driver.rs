//! What every node runs for its queues, even if it has no AMQP listener. All of it acts with the node's permissions, not a client's.
//!
//! At the leader of each partition, a `dispatcher` delivers the records to consumers. A `round` is a batch of published messages, and
//! appends a copy of each to its queues. Each node also lists its `clients` and counts their `traffic`. The `census` adds those up over
//! all nodes, for limits and monitoring.

mod blind_keys;
pub(crate) mod capacity;
pub(crate) mod census;
pub(crate) mod clients;
pub(crate) mod dead_letters;
pub(crate) mod delays;
pub(crate) mod denials;
mod dispatcher;
pub(crate) mod inspect;
mod other_readers;
mod reservations;
pub(crate) mod round;
pub(crate) mod routing;
pub(crate) mod rpc;
mod sealing;
mod serving;
pub(crate) mod slots;
pub(crate) mod traffic;
