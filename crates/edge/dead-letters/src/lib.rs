//! Reads, redrives and discards the letters of dead-letter topics (KIP-1191), as a client of the cluster.
//!
//! The command line and the gateway share this code and one ledger. Callers select the letters. The gateway
//! connects with a node's rights, and so checks the permissions itself.

mod epochs;
mod ledger;
mod letters;
mod origin;
mod reader;
mod settlement;
mod tally;

use client::{ClientError, TopicPartition};
pub use ledger::LEDGER;
pub use letters::{Consumed, Letter, Letters, Originals, PREFIX};
pub use origin::{Claim, Trust};
pub use reader::Extent;
use records::Offset;
pub use settlement::{Action, Settlement};
pub use tally::Tally;

/// Why letters could not be read or settled.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A partition gives nothing although it has records.
    #[error("cannot read {place} at offset {offset}; 'walser cluster status' may show why")]
    Stuck {
        /// The partition.
        place: TopicPartition,
        /// The next offset to read.
        offset: Offset,
    },
}
