//! Tests a whole broker on a simulated machine, through raw frames.
//!
//! They cover what a client can see: the versions that are served, quirks that old clients rely on,
//! invalid bytes, and the behaviour of each API. Expected errors and messages are those of Apache
//! Kafka 4.3.1.

mod cluster;
mod cold;
mod configs;
mod delay;
mod fetch;
mod groups;
mod hostile;
mod log_dirs;
mod managed_groups;
mod node;
mod offsets;
mod order;
mod produce;
mod queues;
mod security;
mod topic_ids;
mod topics;
mod transactions;
mod versions;
