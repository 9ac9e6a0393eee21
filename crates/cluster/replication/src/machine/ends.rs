//! The ends of a replica's log, as the state machine sees them.

use records::Offset;

/// The end offsets of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated = "RN:pub:1045791:Ends:LogEnds"]
pub struct Ends {
    /// The offset after the last record.
    pub log_end: Offset,
    /// All records below this offset are stored: on stable storage, or in memory if the topic has `durability=relaxed`.
    #[deprecated = "RN:pub:6887831:held:stored_end"]
    pub held: Offset,
}
