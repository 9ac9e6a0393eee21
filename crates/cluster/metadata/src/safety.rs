//! What the metadata knows beyond leaders and in-sync sets, so that no operation loses a record:
//! the identity of the cluster, and for each partition who else is complete.

use records::{LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::node_list::NodeList;

/// Tells a cluster from others with the same `cluster.id`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// Drawn at random when the cluster is founded, upgraded or recovered.
    pub id: Uuid,
    /// Set if an operator made this cluster from the survivors of another.
    pub recovery: Option<Recovery>,
}

/// Where a recovered cluster comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// The identity of the cluster that lost its majority.
    pub previous: Option<Uuid>,
    /// The only nodes whose data directories pass from that cluster to this one.
    pub survivors: NodeList,
}

/// The in-sync replicas that have to sync a record before it is committed (`sync.replicas`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncReplicas {
    /// All but one, if the others are a majority of the replicas. That one, the *straggler*, has
    /// only written the record, and loses it in a power cut.
    Majority,
    /// All of them.
    All,
}

/// What protects the committed records of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ElectionState {
    /// Replicas outside the ISR that hold all committed records, and so may lead (KIP-966). The
    /// leader commits nothing while there are any.
    pub eligible: NodeList,
    /// Whether the next election compares the logs: a complete replica has crashed, or none is left
    /// after a recovery. A crashed replica may have been the straggler, so it never leads without
    /// that comparison.
    pub needs_log_comparison: bool,
    pub(crate) unclean_epoch: i32,
    pub(crate) replicated_offset: i64,
    pub(crate) log_comparison_epoch: i32,
    /// Not serialized here, because it has a metadata record of its own.
    #[serde(skip)]
    pub(crate) losses: LossEpochs,
}

/// The first and the last leader epoch whose log may lack records that consumers had seen: after an
/// unclean election, or after a crash of the last complete replica of a relaxed topic, or when a
/// crashed replica has waited in vain for a second one. Both are 0 if there was none since the
/// cluster began to record them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossEpochs {
    first: i32,
    last: i32,
}

impl LossEpochs {
    /// These losses, and one more in `epoch`.
    pub(crate) fn with_loss(self, epoch: i32) -> LossEpochs {
        LossEpochs {
            first: if self.first == 0 { epoch } else { self.first },
            last: self.last.max(epoch),
        }
    }
}

impl ElectionState {
    /// The last epoch of the [`LossEpochs`]. A stored offset from an earlier epoch is valid only up
    /// to the end of that epoch.
    #[must_use]
    pub fn last_loss_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.losses.last)
    }

    /// Whether a log may have been truncated after `epoch`. This also covers elections that a
    /// release without [`LossEpochs`] has recorded.
    #[must_use]
    pub fn may_be_truncated_after(&self, epoch: LeaderEpoch) -> bool {
        self.unclean_epoch
            .max(self.log_comparison_epoch)
            .max(self.losses.last)
            > epoch.0
    }

    /// The leader epoch to assume for a stored offset that has none; `None` if it needs no check.
    /// From the first loss on, all offsets are stored with an epoch, so one without is older than
    /// that loss.
    #[must_use]
    pub fn assumed_offset_epoch(&self) -> Option<LeaderEpoch> {
        (self.losses.first > 0).then(|| LeaderEpoch(self.losses.first - 1))
    }

    /// The newest epoch that began with an unclean election; 0 if none did. Followers discard
    /// records of earlier epochs that their leader lacks.
    #[must_use]
    pub fn unclean_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.unclean_epoch)
    }

    /// The newest epoch that began by comparing logs after a crash; 0 if none did. A replica that
    /// did not take part quarantines the records that it has to truncate.
    #[must_use]
    pub fn log_comparison_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.log_comparison_epoch)
    }

    /// All replicas have passed this offset, so compaction may remove tombstones and markers below
    /// it. A replica that ends earlier may have missed them.
    #[must_use]
    pub fn replicated_offset(&self) -> Offset {
        Offset(self.replicated_offset)
    }

    /// The state after an unclean election in `epoch` of a log that ends at `end`.
    #[must_use]
    pub fn after_unclean_election(&self, epoch: LeaderEpoch, end: Offset) -> ElectionState {
        ElectionState {
            unclean_epoch: epoch.0,
            replicated_offset: self.replicated_offset.min(end.0),
            losses: self.losses,
            ..ElectionState::default()
        }
    }

    /// The state once all replicas have passed `offset`.
    #[must_use]
    pub fn with_replicated_offset(&self, offset: Offset) -> ElectionState {
        ElectionState {
            replicated_offset: self.replicated_offset.max(offset.0),
            ..self.clone()
        }
    }
}
