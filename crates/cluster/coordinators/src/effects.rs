//! What the driver has to do after a transition.

pub(crate) mod record;

pub use self::record::CoordinatorRecord;
use crate::reply::GroupReply;
use records::{ProducerEpoch, ProducerId};

/// The driver's id of a request that is not answered yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RequestToken(pub u64);

/// The result of a request or of a tick.
///
/// The driver appends `records` in order as one batch, and releases `replies` once that batch is
/// durable. It may split a batch that is too large, such as the deletion of a group with very many
/// offsets, at any record: every prefix can be replayed. If the append fails, the driver converts
/// the replies with [`GroupReply::into_error`], closes the shard with
/// [`GroupShard::close_after_failure`](crate::GroupShard::close_after_failure), and loads a new
/// shard from the log.
#[derive(Debug, Default, PartialEq)]
#[must_use = "dropped effects are lost records and unanswered requests"]
pub struct Effects {
    /// Records to append, in order.
    pub records: Vec<CoordinatorRecord>,
    /// The records belong to this producer's transaction, so they are appended as its batch.
    pub transaction: Option<(ProducerId, ProducerEpoch)>,
    /// Replies to release once `records` are durable; at once if there are no records and
    /// `awaits_earlier_appends` is false.
    pub replies: Vec<(RequestToken, GroupReply)>,
    /// The replies show state that earlier records wrote, such as an offset or an assignment. Hold
    /// them until all earlier appends of this shard are durable, else a client sees state that a
    /// crash may undo.
    pub awaits_earlier_appends: bool,
}

impl Effects {
    /// Whether there is nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records.is_empty() && self.replies.is_empty()
    }
}
