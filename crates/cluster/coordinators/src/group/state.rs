//! The states of a group, and the protocol type of consumers.

use std::fmt;

/// The protocol type whose metadata names topics.
pub(crate) const CONSUMER_PROTOCOL_TYPE: &str = "consumer";

/// The state of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum GroupState {
    /// The group has no members. It may have offsets.
    Empty,
    /// Waiting for the members to join the next generation.
    PreparingRebalance,
    /// Waiting for the leader's assignment.
    CompletingRebalance,
    /// A streams group lacks topics, or they have the wrong size.
    NotReady,
    /// A managed group waits for its assignor.
    Assigning,
    /// The members of a managed group move to their targets.
    Reconciling,
    /// The assignment is there.
    Stable,
    /// The group does not exist.
    Dead,
}

impl GroupState {
    /// Kafka's name of the state.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::NotReady => "NotReady",
            Self::Assigning => "Assigning",
            Self::Reconciling => "Reconciling",
            Self::Stable => "Stable",
            Self::Dead => "Dead",
        }
    }
}

impl fmt::Display for GroupState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
