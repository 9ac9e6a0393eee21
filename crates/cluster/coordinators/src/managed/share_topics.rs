//! A topic that a share group has used, and the requests and replies about such topics.

use std::sync::Arc;

use records::LeaderEpoch;

/// A topic for which a share group may have queue state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareTopic {
    /// Its id.
    pub id: [u8; 16],
    /// Its name.
    pub name: Arc<str>,
    /// The number of its partitions.
    pub partitions: i32,
    /// The epoch of the last recovery of the group's queue state, as of when the group began to use
    /// the topic. After a later recovery, a queue that has no state may have lost it. The group
    /// sets this field.
    pub state_recovery_epoch: LeaderEpoch,
}

impl ShareTopic {
    /// A topic to add.
    #[must_use]
    pub fn new(id: [u8; 16], name: Arc<str>, partitions: i32) -> ShareTopic {
        ShareTopic {
            id,
            name,
            partitions,
            state_recovery_epoch: LeaderEpoch::ZERO,
        }
    }
}

/// A change to the topics of a share group. Only an empty group can be changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShareChange {
    /// Only reads them.
    None,
    /// Adds topics and raises the epoch. Creates the group if necessary.
    Add(Vec<ShareTopic>),
    /// Removes topics.
    Remove(Vec<[u8; 16]>),
}

/// A share group after a [`ShareChange`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareTopics {
    /// The group epoch.
    pub epoch: i32,
    /// Whether the group has no members.
    pub is_empty: bool,
    /// Its topics that still exist.
    pub topics: Vec<ShareTopic>,
}
