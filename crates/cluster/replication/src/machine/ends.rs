//! The ends of a replica's log, as the state machine sees them.

use records::Offset;

/// The end offsets of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnds {
    /// The offset after the last record.
    pub log_end: Offset,
    /// All records below this offset are stored: on stable storage, or in memory if the topic has
    /// `durability=relaxed`.
    pub stored_end: Offset,
}
