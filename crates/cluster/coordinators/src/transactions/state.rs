//! What is recorded of a transactional id. `rules` has the changes, `schema` the format.

use records::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// A topic and a partition index.
pub type TopicPartition = (Arc<str>, i32);

/// The first record of a transaction in a partition. It identifies the transaction there, because
/// clients before version 2 use one producer epoch for many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionStart {
    /// Its offset.
    pub offset: Offset,
    /// Its leader epoch; `None` if the record is deleted.
    pub epoch: Option<LeaderEpoch>,
}

impl TransactionStart {
    /// Whether both name the same record.
    #[must_use]
    pub fn is_same_record(self, other: TransactionStart) -> bool {
        self.offset == other.offset && self.epoch.zip(other.epoch).is_none_or(|(a, b)| a == b)
    }
}

/// Where a transaction starts in each partition that has records of it.
pub type TransactionStarts = BTreeMap<TopicPartition, TransactionStart>;

/// The identity of a producer, for the coordinator and for partitions.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct Producer {
    /// The producer id.
    pub id: ProducerId,
    /// The epoch.
    pub epoch: ProducerEpoch,
}

impl Producer {
    /// The last epoch that a client may get. The one above it is left for the marker that fences
    /// the client.
    pub const EPOCH_MAX: ProducerEpoch = ProducerEpoch(i16::MAX - 1);

    /// The producer with the next epoch, which may be one that no client may get. The largest epoch
    /// stays.
    #[must_use]
    pub const fn with_next_epoch(self) -> Self {
        Self {
            id: self.id,
            epoch: ProducerEpoch(self.epoch.0.saturating_add(1)),
        }
    }

    /// Whether no client may get this epoch.
    #[must_use]
    pub fn is_exhausted(self) -> bool {
        self.epoch > Self::EPOCH_MAX
    }
}

/// Everything that is recorded of a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionMetadata {
    /// The producer whose requests are accepted. No client has it yet if its epoch is exhausted.
    pub producer: Producer,
    /// The value of `producer` before its own last request, or a timeout, changed it. The client
    /// may not know of the change, so its next request may still carry this value. `None` once a
    /// new transaction begins, and if another client has taken over.
    pub previous_producer: Option<Producer>,
    /// The timeout of its transactions.
    pub timeout_ms: i32,
    /// The transaction.
    pub phase: TransactionPhase,
    /// When the transaction began. `Timestamp::NONE` before the first one.
    pub started: Timestamp,
    /// The sum of the checksums of the last unclean elections of the open transaction's partitions,
    /// each as it was when the partition was added. If it has changed since, records of the
    /// transaction may be gone.
    pub election_checksum: i64,
    /// The time of the last change.
    pub updated: Timestamp,
    /// The transaction version of the last change. While a transaction is being ended, that of its
    /// markers.
    pub version: i8,
}

/// How far the transaction is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionPhase {
    /// The producer has had no transaction.
    Empty,
    /// Open.
    Ongoing {
        /// Its partitions.
        partitions: BTreeSet<TopicPartition>,
    },
    /// The outcome is recorded, and markers are being written.
    Ending {
        /// The outcome.
        committed: bool,
        /// The producer of the markers.
        marker: Producer,
        /// All its partitions.
        partitions: BTreeSet<TopicPartition>,
        /// See [`EndRequest::starts`](super::EndRequest::starts).
        starts: TransactionStarts,
    },
    /// The last transaction is over, and each of its partitions has a marker.
    Ended {
        /// The outcome.
        committed: bool,
    },
}

/// The state of a transactional id, as clients see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum TransactionState {
    /// The producer has had no transaction.
    Empty,
    /// A transaction is open.
    Ongoing,
    /// A transaction is being committed.
    PrepareCommit,
    /// A transaction is being aborted.
    PrepareAbort,
    /// The last transaction was committed.
    CompleteCommit,
    /// The last transaction was aborted.
    CompleteAbort,
}

impl TransactionState {
    /// All states. The position is the number in records.
    pub const ALL: [Self; 6] = [
        Self::Empty,
        Self::Ongoing,
        Self::PrepareCommit,
        Self::PrepareAbort,
        Self::CompleteCommit,
        Self::CompleteAbort,
    ];

    /// The name in Kafka's protocol.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::PrepareCommit => "PrepareCommit",
            Self::PrepareAbort => "PrepareAbort",
            Self::CompleteCommit => "CompleteCommit",
            Self::CompleteAbort => "CompleteAbort",
        }
    }
}

impl fmt::Display for TransactionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl TransactionPhase {
    /// The phase as clients see it.
    #[must_use]
    pub const fn to_state(&self) -> TransactionState {
        match self {
            Self::Empty => TransactionState::Empty,
            Self::Ongoing { .. } => TransactionState::Ongoing,
            Self::Ending {
                committed: true, ..
            } => TransactionState::PrepareCommit,
            Self::Ending {
                committed: false, ..
            } => TransactionState::PrepareAbort,
            Self::Ended { committed: true } => TransactionState::CompleteCommit,
            Self::Ended { committed: false } => TransactionState::CompleteAbort,
        }
    }

    /// Whether there is a transaction that is not over.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        matches!(self, Self::Ongoing { .. } | Self::Ending { .. })
    }
}
