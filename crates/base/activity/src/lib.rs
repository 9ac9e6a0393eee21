//! What clients do on a node, for its operator: the open [`Connections`], and the last [`drops`] and rejections.
//!
//! The task of a connection knows its entry, so any layer can add to it without a parameter. Outside such a task that does nothing.
//!
//! Invariants: nothing here is stored or decides anything, and the memory of each entry is bounded.

mod connections;
pub mod drops;
#[cfg(test)]
mod tests;
mod text;

pub use connections::{
    Connection, Connections, Notes, READS_MAX, Registration, Totals, UsedName, close_requested,
    current_number, note_client, note_filter, note_host, note_topic, note_user, note_write,
};
