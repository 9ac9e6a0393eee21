//! Errors of operations. Each front end maps them to its own codes.

pub use archive::Download;
use bucket::BucketError;
use records::Offset;

/// The pause before a failed read from the bucket is tried again. It is about as long as the cache
/// remembers the failure.
const RETRY_PAUSE: std::time::Duration = std::time::Duration::from_millis(500);

/// Why a partition cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PartitionError {
    /// No topic has this name.
    #[error("this cluster has no such topic")]
    UnknownTopic,
    /// No topic has this id; it may have been deleted.
    #[error("this cluster has no topic with this id")]
    UnknownTopicId,
    /// The topic has no partition with this index.
    #[error("the topic has no such partition")]
    UnknownPartition,
    /// Another broker leads the partition.
    #[error("this broker does not lead the partition")]
    NotLeader,
    /// The leader is new, and its high watermark may be behind what consumers have seen.
    #[error("the leader is new and does not know the end of the partition yet")]
    HighWatermarkUnknown,
    /// The partition is here, but its log cannot be used.
    #[error("the partition's log is offline")]
    Offline,
    /// Only the broker writes to this topic.
    #[error("the topic is internal and written by the broker alone")]
    Internal,
    /// The client knows an older leader epoch.
    #[error("the leader epoch is out of date")]
    FencedEpoch,
    /// The client knows a newer leader epoch than this broker.
    #[error("the leader epoch is not known here yet")]
    UnknownEpoch,
}

impl PartitionError {
    /// Whether there is no such partition.
    #[must_use]
    pub fn is_unknown(self) -> bool {
        use PartitionError::{UnknownPartition, UnknownTopic, UnknownTopicId};
        matches!(self, UnknownTopic | UnknownTopicId | UnknownPartition)
    }
}

/// Why a read has failed.
#[derive(Debug, thiserror::Error)]
pub enum PartitionReadError {
    /// The partition cannot be used.
    #[error(transparent)]
    Partition(#[from] PartitionError),
    /// The client may not read the topic.
    #[error("the client may not read the topic")]
    Denied,
    /// The log has no such offset.
    #[error("offset {requested} is outside {start}..={end}")]
    OutOfRange {
        /// The requested offset.
        requested: Offset,
        /// The first offset of the log.
        start: Offset,
        /// The high watermark.
        end: Offset,
    },
    /// The records at this offset are damaged. Others of the partition can be read.
    #[error("{0}")]
    Damaged(String),
    /// The records at this offset are damaged, and another replica will repair them.
    #[error("the records are being repaired from another replica")]
    Repairing,
    /// The disk failed.
    #[error("the log cannot be read: {0}")]
    Storage(String),
    /// The read would have to wait for the disk, which the caller must not.
    #[error("the records are not in memory")]
    NotInMemory,
    /// The records are in the bucket, and on their way from there.
    #[error("the records are being downloaded from the bucket")]
    Downloading(Download),
    /// The records are in the bucket, which fails for now.
    #[error("{0}")]
    BucketUnavailable(String),
    /// The bucket has lost or damaged the records. No reader skips them automatically.
    #[error("{0}")]
    LostInBucket(String),
}

impl PartitionReadError {
    /// Whether the records are in tiered storage, and a later read may succeed without an operator.
    #[must_use]
    pub fn is_waiting_for_bucket(&self) -> bool {
        matches!(
            self,
            PartitionReadError::Downloading(_) | PartitionReadError::BucketUnavailable(_)
        )
    }

    /// Waits until the failed read is worth another attempt: until its download from tiered storage
    /// has ended, or else for a moment.
    pub async fn wait_before_retry(&self) {
        match self {
            PartitionReadError::Downloading(download) => download.clone().wait().await,
            _ => env::clock::sleep(RETRY_PAUSE).await,
        }
    }
}

impl From<BucketError> for PartitionReadError {
    fn from(error: BucketError) -> PartitionReadError {
        match error {
            BucketError::Failed(_) => PartitionReadError::BucketUnavailable(error.to_string()),
            BucketError::Missing(_) | BucketError::Damaged(_) => {
                PartitionReadError::LostInBucket(error.to_string())
            }
        }
    }
}

/// The metadata quorum did not accept a change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the metadata quorum is not available: {0}")]
pub struct QuorumUnavailable(pub String);
