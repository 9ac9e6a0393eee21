//! What clients do on a node, for its operator: the open [`Connections`], and the last [`drops`]
//! and rejections.
//!
//! The task of a connection knows its entry, so any layer can add to it without a parameter.
//! Outside such a task that does nothing.
//!
//! Invariants: nothing here is stored or decides anything, and the memory of each entry is bounded.

mod connections;
pub mod drops;
#[cfg(test)]
mod tests;
mod text;

pub use connections::{
    ClientDetails, Connection, ConnectionTotals, Connections, Registration, USED_NAMES_MAX,
    UsedName, close_requested, current_connection_id, record_client_id, record_subscription,
    record_topic_read, record_topic_write, record_user, record_vhost,
};
