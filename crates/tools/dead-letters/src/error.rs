//! The error of this crate.

use client::{ClientError, TopicPartition};
use records::Offset;

/// Why dead letters could not be read, redriven or discarded.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// Fetches from a partition return nothing although it has records.
    #[error(
        "cannot read {topic_partition} at offset {offset}; 'walser cluster status' may show why"
    )]
    FetchStalled {
        /// The partition.
        topic_partition: TopicPartition,
        /// The next offset to read.
        offset: Offset,
    },
}
