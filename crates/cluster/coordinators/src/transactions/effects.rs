//! What the driver has to do after a transition.

use super::reply::TransactionReply;
use super::state::{TopicPartition, TransactionStarts};
use crate::effects::RequestToken;
use crate::effects::record::CoordinatorRecord;
use records::{ProducerEpoch, ProducerId};
use std::sync::Arc;

/// The result of a request or of a tick.
///
/// The driver appends `records` in order as one batch. Once that batch is committed, it releases
/// `replies` and begins with `endings`. If the append fails, it drops the endings, converts the
/// replies with [`TransactionReply::into_error`], closes the shard with
/// [`TransactionShard::close_after_failure`](super::TransactionShard::close_after_failure), and
/// loads a new shard from the log.
#[derive(Debug, Default, PartialEq)]
#[must_use = "dropped effects are lost records and unanswered requests"]
pub struct TransactionEffects {
    /// Records to append, in order.
    pub records: Vec<CoordinatorRecord>,
    /// Replies to release once `records` are committed; at once if there are no records and
    /// `awaits_earlier_appends` is false.
    pub replies: Vec<(RequestToken, TransactionReply)>,
    /// The replies or endings depend on earlier records. Hold them until all earlier appends of
    /// this shard are committed: a partition would take records for a transaction that a crash
    /// makes unknown.
    pub awaits_earlier_appends: bool,
    /// Transactions whose markers are to be written.
    pub marker_writes: Vec<MarkerWrite>,
}

impl TransactionEffects {
    /// Whether there is nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records.is_empty() && self.replies.is_empty() && self.marker_writes.is_empty()
    }
}

/// A transaction that has an outcome, which its partitions do not know yet.
///
/// The driver repeats each marker until its partition has it, refuses it because the producer has a
/// newer epoch there, or is deleted. It reports that with
/// [`TransactionRequest::MarkersWritten`](super::TransactionRequest::MarkersWritten). When it
/// replaces the shard, it forgets the endings of the old one: the new shard gives them again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarkerWrite {
    /// Distinguishes the marker writes of a shard. Older clients use one epoch for many
    /// transactions.
    pub sequence: u64,
    /// The transactional id.
    pub transactional_id: Arc<str>,
    /// The producer id of the markers.
    pub producer_id: ProducerId,
    /// The epoch of the markers: in version 2 the one after that of the transaction.
    pub epoch: ProducerEpoch,
    /// The outcome.
    pub committed: bool,
    /// The transaction version: 2 if the epoch of the markers is above that of the transaction.
    pub version: i8,
    /// A recovery may have lost the record that the markers were written. Writing them again could
    /// then commit a later transaction.
    pub may_be_complete: bool,
    /// See [`EndRequest::starts`](super::EndRequest::starts).
    pub starts: TransactionStarts,
    /// The partitions.
    pub partitions: Vec<TopicPartition>,
}
