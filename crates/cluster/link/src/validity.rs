//! The validity of a request: its sender's epoch and its deadline.

use std::fmt;

use env::clock::Deadline;
use serde::{Deserialize, Serialize};

use crate::error::Rejection;
use crate::request::Effect;

/// A node of the cluster: a broker, a voter, or both.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct NodeId(pub i32);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl From<i32> for NodeId {
    fn from(id: i32) -> NodeId {
        NodeId(id)
    }
}

/// openraft's test suite makes its node ids so.
impl From<u64> for NodeId {
    fn from(id: u64) -> NodeId {
        NodeId(i32::try_from(id).unwrap_or(i32::MAX))
    }
}

/// One period in which the cluster accepts the writes of a node.
///
/// An epoch begins when a process registers, or is admitted again. It ends when the cluster fences
/// or removes the node. The node's clients then go to other nodes, and what they had sent before
/// must not be stored after what they send there. A node that stops in order keeps its epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeEpoch {
    number: u64,
    has_ended: bool,
}

impl NodeEpoch {
    /// The epoch that begins after this one.
    #[must_use]
    pub fn next(self) -> NodeEpoch {
        NodeEpoch {
            number: self.number + 1,
            has_ended: false,
        }
    }

    /// This epoch, once the cluster has ended it.
    #[must_use]
    pub fn ended(self) -> NodeEpoch {
        NodeEpoch {
            has_ended: true,
            ..self
        }
    }

    /// Whether the cluster has ended this epoch.
    #[must_use]
    pub fn has_ended(self) -> bool {
        self.has_ended
    }

    /// Whether a write of this epoch may take effect. `latest_known` is the sender's epoch in the
    /// receiver's metadata, which may be behind.
    #[must_use]
    pub fn is_current(self, latest_known: NodeEpoch) -> bool {
        !self.has_ended && self >= latest_known
    }
}

/// The conditions under which a request may still take effect.
///
/// A caller takes one when its client's request arrives, and uses it for every retry. A handler
/// that passes its work to another task passes this along, and that task checks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The node that has sent the request.
    pub sender: NodeId,
    /// The sender's epoch. `None` if the request's [`Effect`] needs none.
    pub epoch: Option<NodeEpoch>,
    /// When the sender stops waiting, on this node's clock.
    pub deadline: Deadline,
}

impl Validity {
    /// These conditions, without the epoch if `effect` needs none.
    #[must_use]
    pub fn for_effect(self, effect: Effect) -> Validity {
        Validity {
            epoch: self.epoch.filter(|_| effect.needs_epoch()),
            ..self
        }
    }

    /// Fails once the request may no longer take effect, because its sender has been fenced or its
    /// deadline has passed. `epoch_of` returns a node's epoch in the metadata.
    pub fn check(&self, epoch_of: impl FnOnce(NodeId) -> NodeEpoch) -> Result<(), Rejection> {
        // A simulation can switch these checks off.
        if env::scheduler::accepts_late_requests() {
            return Ok(());
        }
        if self
            .epoch
            .is_some_and(|epoch| !epoch.is_current(epoch_of(self.sender)))
        {
            return Err(Rejection::StaleEpoch);
        }
        if self.deadline.has_passed() {
            return Err(Rejection::Expired);
        }
        Ok(())
    }
}
