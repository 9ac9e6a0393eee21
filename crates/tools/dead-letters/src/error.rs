//! Why dead letters could not be read or settled.

use client::{ClientError, TopicPartition};
use records::Offset;

/// Why dead letters could not be read or settled.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A record was not acknowledged in time. Its letter stays open.
    #[error(
        "a partition does not acknowledge the records of some dead letters, so those stay open"
    )]
    Late,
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
