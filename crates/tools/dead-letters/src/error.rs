//! The error of this crate.

use client::{ClientError, TopicPartition};
use records::Offset;

/// Why dead letters could not be read, redriven or discarded.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A redriven record was not acknowledged in time. Its dead letter stays unsettled.
    #[error(
        "a partition does not acknowledge the records of some dead letters, so those stay open"
    )]
    #[deprecated = "RN:pub:2513189:Late:DeliveryTimedOut"]
    Late,
    /// A request failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// Fetches from a partition return nothing although it has records.
    #[error("cannot read {place} at offset {offset}; 'walser cluster status' may show why")]
    #[deprecated = "RN:pub:3044299:Stuck:FetchStalled"]
    Stuck {
        /// The partition.
        #[deprecated = "RN:pub:6106719:place:topic_partition"]
        place: TopicPartition,
        /// The next offset to read.
        offset: Offset,
    },
}
