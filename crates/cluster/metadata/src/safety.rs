//! What the metadata knows beyond leaders and in-sync sets, so that no operation loses a record: the identity of the
//! cluster, and for each partition who else is complete.
//!
//! Release 4ae1dc5 knows none of this. A cluster gets its [`Identity`] once all nodes run a later release, and the
//! controller writes no [`Safety`] before ([`crate::Image::is_upgraded`]).

use records::{LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::NodeList;

/// Tells a cluster from others with the same `cluster.id`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// Drawn at random when the cluster is founded, upgraded or recovered.
    pub id: Uuid,
    /// Set if a person made this cluster from the survivors of another.
    pub recovery: Option<Recovery>,
}

/// Where a recovered cluster comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// The identity of the cluster that lost its majority.
    pub previous: Option<Uuid>,
    /// The only nodes whose folders pass from that cluster to this one.
    pub survivors: NodeList,
}

/// What protects the committed records of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Safety {
    /// Replicas outside the ISR that hold all committed records, and so may lead (KIP-966). The leader commits nothing
    /// while there are any.
    pub eligible: NodeList,
    /// Whether the next election compares the logs: a complete replica has crashed, or none is left after a recovery.
    pub awaits_longest: bool,
    pub(crate) forced_epoch: i32,
    pub(crate) settled: i64,
    pub(crate) compared_epoch: i32,
}

impl Safety {
    /// The newest epoch that began with an unclean election; 0 if none did. Followers give up records of earlier
    /// epochs that their leader lacks.
    #[must_use]
    pub fn forced_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.forced_epoch)
    }

    /// The newest epoch that began by comparing logs after a crash; 0 if none did. A replica that did not take part
    /// keeps a copy of what it has to cut.
    #[must_use]
    pub fn compared_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.compared_epoch)
    }

    /// All replicas have passed this offset, so compaction may remove tombstones and markers below it. A replica
    /// that ends earlier may have missed them.
    #[must_use]
    pub fn settled(&self) -> Offset {
        Offset(self.settled)
    }

    /// The same after an unclean election in `epoch` of a log that ends at `end`.
    #[must_use]
    pub fn forced(&self, epoch: LeaderEpoch, end: Offset) -> Safety {
        Safety { forced_epoch: epoch.0, settled: self.settled.min(end.0), ..Safety::default() }
    }

    /// The same once all replicas have passed `offset`.
    #[must_use]
    pub fn settled_at(&self, offset: Offset) -> Safety {
        Safety { settled: self.settled.max(offset.0), ..self.clone() }
    }
}
