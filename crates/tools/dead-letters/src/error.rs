//! Why dead letters could not be read or settled.

use client::{ClientError, TopicPartition};
use records::Offset;

/// Why dead letters could not be read or settled.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// Fetches from a partition return nothing although it has records.
    #[error("cannot read {place} at offset {offset}; 'walser cluster status' may show why")]
    Stuck {
        /// The partition.
        place: TopicPartition,
        /// The next offset to read.
        offset: Offset,
    },
}
