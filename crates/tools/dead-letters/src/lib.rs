//! Reads, redrives and discards the records of dead-letter topics (KIP-1191), as a client of the
//! cluster.
//!
//! The command line and the gateway share this code and one ledger. Callers select the dead
//! letters. The gateway connects with a node's permissions, and so checks those of its caller
//! itself.

mod dead_letter;
mod epochs;
mod error;
mod ledger;
mod ledger_cache;
mod rate_limiter;
mod reader;
mod settlement;

pub use dead_letter::{
    ConsumedDeadLetters, DeadLetter, DeadLetterId, DeadLetterReader, ERROR_HEADER_PREFIX,
    OriginalFinder, SourcePosition,
};
pub use error::Error;
pub use ledger::LEDGER_TOPIC;
pub use ledger_cache::{LedgerCache, PartitionEpoch};
pub use rate_limiter::RateLimiter;
pub use reader::PartitionRange;
pub use settlement::{
    SENT_RECORDS_MAX, SettleAction, Settlement, SettlementCounts, SettlementRun, StampPolicy,
    record_bytes,
};
