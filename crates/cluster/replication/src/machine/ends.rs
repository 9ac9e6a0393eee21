//! The ends of a replica's log, as the state machine sees them.

use records::Offset;

/// How far a log reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ends {
    /// The offset after the last record.
    pub log_end: Offset,
    /// Everything below this offset is held.
    pub held: Offset,
}
