//! Reads, redrives and discards the letters of dead-letter topics (KIP-1191), as a client of the cluster.
//!
//! The command line and the gateway share this code and one ledger. Callers select the letters. The gateway
//! connects with a node's rights, and so checks the permissions itself.

mod epochs;
mod error;
mod ledger;
mod letters;
mod pace;
mod reader;
mod settlement;
mod tally;

pub use error::Error;
pub use ledger::LEDGER;
pub use letters::{Consumed, DeadLetter, LetterId, Letters, Originals, PREFIX, SourceRecord};
pub use pace::Pace;
pub use reader::Extent;
pub use settlement::{Action, Counts, REMEMBERED_MAX, Settlement, StampPolicy};
pub use tally::Tally;
