//! What every node runs for its queues, even if it has no AMQP listener. All of it acts with the
//! node's permissions, not a client's.
//!
//! At the leader of each partition, a `dispatcher` delivers the records to consumers. A
//! `publish_batch` appends a copy of each published message to its queues. Each node also lists its
//! `clients` and counts their `traffic`. `node_stats` adds those up over all nodes, for limits and
//! monitoring. `idle_consumers` lets consumers wait without polling.

mod bcc_encryption;
pub(crate) mod capacity;
pub(crate) mod clients;
pub(crate) mod consumer_watches;
pub(crate) mod dead_letters;
pub(crate) mod delays;
mod dispatcher;
mod idle_consumers;
pub(crate) mod inspect;
pub(crate) mod node_stats;
mod other_consumers;
pub(crate) mod publish_batch;
pub(crate) mod queue_manager;
mod reservations;
pub(crate) mod route_acls;
pub(crate) mod rpc;
mod sealing;
mod serving;
pub(crate) mod slots;
#[cfg(test)]
mod tests;
pub(crate) mod traffic;
