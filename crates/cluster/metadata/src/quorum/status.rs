//! What a node knows about the quorum, for people and for DescribeQuorum.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::data_directory::SenderState;
use crate::files::incarnation::DirectoryTrust;
use crate::ids::NodeId;
use crate::level::Level;

/// The state of the quorum as this node knows it. The leader tells the others with every ping.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuorumStatus {
    /// The leader, if there is one.
    pub leader: Option<NodeId>,
    /// The number of the newest election.
    pub term: u64,
    /// The log index up to which the log is committed and replayed here.
    pub committed: u64,
    /// The nodes that elect the leader and decide what is committed.
    pub voters: Vec<MemberStatus>,
    /// The nodes that follow without a vote.
    pub observers: Vec<MemberStatus>,
    /// The other members, as this node hears them itself. While there is a leader, two observers do
    /// not call each other.
    pub peers: Vec<PeerStatus>,
    /// How far this node can rely on its data directory.
    pub trust: DirectoryTrust,
    /// The address of a node of another cluster that has lately taken this one for a member.
    pub foreign_caller: Option<String>,
    /// The nodes whose clocks are far from the cluster's time, with the milliseconds that they are
    /// ahead.
    pub clock_skews: BTreeMap<NodeId, i64>,
}

/// Another member, as this node hears it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The node.
    pub node: NodeId,
    /// Its address for other nodes, if known.
    pub address: Option<String>,
    /// Whether it is one of the voters.
    pub is_voter: bool,
    /// Whether and how it has lately answered.
    pub reachability: Reachability,
    /// The highest level that it knew in its last reply.
    pub level: Level,
}

/// Whether and how a node has lately answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reachability {
    /// It takes part.
    Answers,
    /// It answers, but does not vote, because its data directory is empty, old or a copy.
    CatchesUp,
    /// The process at its address refuses this node, for this reason.
    Refuses(String),
    /// It runs release 1.0.0 or older, and cannot be in this cluster.
    RunsOldRelease,
    /// It has not answered lately.
    Silent,
}

impl Reachability {
    pub(super) fn of(stamp: Option<&SenderState>) -> Reachability {
        if stamp.is_none_or(|stamp| stamp.may_vote) {
            Reachability::Answers
        } else {
            Reachability::CatchesUp
        }
    }
}

/// One member of the quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// The node.
    pub node: NodeId,
    /// Whether it votes.
    pub is_voter: bool,
    /// The log index up to which it has stored the log; `None` if that is unknown.
    pub stored: Option<u64>,
    /// How long ago the leader last heard from it, in milliseconds; `None` if it never did, or if
    /// the node may not vote yet.
    pub heard_ms_ago: Option<u64>,
    /// Its address for other nodes, if known.
    pub address: Option<String>,
}
