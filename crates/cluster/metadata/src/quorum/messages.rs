//! What nodes say to each other about the quorum, and its encoding.
//!
//! A message is a version byte, an [`Envelope`] in postcard, and a body without a length. In version 2, a [`Stamp`] comes before
//! the envelope. A node sends it once all nodes know it. A reply always has version 1, and its stamp instead of a body, where
//! release 4ae1dc5 does not look. The [`Levels`] of its sender follow the stamp, where release 4a70d7a does not look. Neither
//! release reads the body of a `Seek`, which has the levels, or of a `Ping`, which has a `Timing`.
//!
//! Entries travel as a frame of the log and snapshots as pieces of the file, so that their checksums and limits hold in transit
//! too. The types are our own: openraft's may change with its versions.

use openraft::CommittedLeaderId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::clocks::Reading;
use super::error::QuorumError;
use super::folder::Stamp;
use super::status::MemberStatus;
use super::types::{LogId, Vote};
use crate::ids::NodeId;
use crate::latencies::Latencies;
use crate::level::{Level, Levels};
use crate::operation::{Operation, Outcome};
use crate::safety::Identity;

/// The version of replies, and of messages without a stamp.
const VERSION: u8 = 1;

/// The version of messages with a stamp.
const STAMPED: u8 = 2;

/// A message with its sender and receiver.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Envelope {
    /// Empty if the sender does not know the cluster yet.
    pub(super) cluster_id: String,
    /// `None` if the sender has no id yet.
    pub(super) from: Option<NodeId>,
    /// Where other nodes reach the sender.
    pub(super) address: String,
    /// `None` if the sender only knows the address.
    pub(super) to: Option<NodeId>,
    pub(super) message: Message,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Message {
    /// Introduces the sender. The leader makes it a member if it is none.
    Hello,
    /// The sender is about to stop.
    Leaving,
    /// A heartbeat of the leader.
    Ping(Ping),
    /// Asks whether the voter would elect the sender. Changes nothing.
    Canvass { last: Option<WireLogId> },
    /// Asks for a vote.
    Vote { vote: WireVote, last: Option<WireLogId> },
    /// Entries, as a frame in the body, or none.
    Append { vote: WireVote, previous: Option<WireLogId>, committed: Option<WireLogId> },
    /// A piece of a snapshot, in the body.
    Snapshot { vote: WireVote, position: u64, is_last: bool },
    /// Operations of the sender's callers.
    Submit { operations: Vec<Operation> },
    /// Like `Admit`, from a node that may found the cluster if there is none.
    Seek { node: Option<NodeId> },
    /// Asks what a node has left of the cluster. Changes nothing.
    Probe,
    /// The sender's latencies, for a voter.
    Latencies(Latencies),
    /// The sender has this version of the metadata, and is about to act on it.
    Announce { version: u64 },
}

impl Message {
    /// Whether the message is always sent with a stamp, because release 4ae1dc5 does not know it anyway.
    pub(super) fn needs_stamp(&self) -> bool {
        matches!(self, Message::Seek { .. } | Message::Probe)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Reply {
    /// The message was not acted on.
    Refused { reason: String },
    /// The receiver is stopping.
    Stopping,
    /// To `Admit`.
    Admitted { cluster_id: String, node: NodeId },
    /// To `Admit` and `Hello`: the leader is another node, if there is one.
    Leader(Option<(NodeId, String)>),
    /// To `Hello`, `Leaving` and `Announce`.
    Noted,
    /// To `Ping`.
    Pong(Pong),
    /// To `Canvass`.
    WouldElect(bool),
    /// To `Vote`.
    Voted { vote: WireVote, granted: bool, last: Option<WireLogId> },
    /// To `Append`.
    Appended(Appended),
    /// To `Snapshot`.
    SnapshotTaken { vote: WireVote },
    /// To `Submit`: one result per operation, and the version of the image that has them.
    Submitted(Vec<Result<(Outcome, u64), Fault>>),
    /// To `Seek`: the sender may join.
    Enrolled { cluster_id: String, node: NodeId, identity: Option<Identity> },
    /// To `Seek`: the receiver's data directory is empty too. `founder` is the address of the node that it waits for.
    Empty { address: String, process: u128, founder: Option<String> },
    /// To `Probe`.
    Probed { last: Option<WireLogId>, has_leader: bool, may_vote: bool },
    /// To a `Ping` with a body.
    TimedPong(Pong, Reading),
    /// To `Latencies`: the voter's own latencies.
    Latencies(Latencies),
}

/// A heartbeat of the leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Ping {
    pub(super) term: u64,
    /// See [`super::contact`].
    pub(super) echo: Option<Echo>,
    /// The leader's newest image.
    pub(super) version: u64,
    /// All members, for the status that each node can show.
    pub(super) members: Vec<MemberStatus>,
}

/// The time in a node's last answer, on the node's own clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Echo {
    pub(super) clock_ms: u64,
    /// How long before that answer the leader last knew that a majority follows it.
    pub(super) lag_ms: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Pong {
    /// The newest vote of the node.
    pub(super) vote: WireVote,
    pub(super) clock_ms: u64,
    /// The node's newest image.
    pub(super) version: u64,
}

/// A Raft vote, as messages carry it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct WireVote {
    pub(super) term: u64,
    pub(super) node: NodeId,
    pub(super) committed: bool,
}

/// A Raft log id, as messages carry it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct WireLogId {
    pub(super) term: u64,
    node: NodeId,
    pub(super) index: u64,
}

impl WireLogId {
    /// Whether no log can have both entries: the later one would be of an earlier leader.
    pub(super) fn contradicts(self, other: WireLogId) -> bool {
        let by_leader = (self.term, self.node).cmp(&(other.term, other.node));
        by_leader.is_ne() && by_leader != self.index.cmp(&other.index)
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Appended {
    All,
    UpTo(Option<WireLogId>),
    Conflict,
    HigherVote(WireVote),
}

/// Why the leader did not carry out a forwarded operation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Fault {
    /// It does not lead. Nothing was changed.
    NotLeader(String),
    Full,
    TooLarge {
        bytes: u64,
        bytes_max: u64,
    },
    NotUpgraded(Level),
    /// Anything after which the operation may have been carried out.
    Unconfirmed(String),
}

impl From<&Vote> for WireVote {
    fn from(vote: &Vote) -> WireVote {
        let leader = vote.leader_id();
        WireVote { term: leader.term, node: leader.node_id, committed: vote.is_committed() }
    }
}

impl From<WireVote> for Vote {
    fn from(ballot: WireVote) -> Vote {
        let mut vote = Vote::new(ballot.term, ballot.node);
        vote.committed = ballot.committed;
        vote
    }
}

impl From<LogId> for WireLogId {
    fn from(id: LogId) -> WireLogId {
        WireLogId { term: id.leader_id.term, node: id.leader_id.node_id, index: id.index }
    }
}

impl From<WireLogId> for LogId {
    fn from(place: WireLogId) -> LogId {
        LogId::new(CommittedLeaderId::new(place.term, place.node), place.index)
    }
}

impl From<QuorumError> for Fault {
    fn from(error: QuorumError) -> Fault {
        let count = |bytes: usize| u64::try_from(bytes).unwrap_or(u64::MAX);
        match error {
            QuorumError::NoLeader { reason } => Fault::NotLeader(reason),
            QuorumError::Stopped => Fault::NotLeader("the leader is stopping".to_owned()),
            QuorumError::Full => Fault::Full,
            QuorumError::NotUpgraded { level } => Fault::NotUpgraded(level),
            QuorumError::TooLarge { bytes, bytes_max } => {
                Fault::TooLarge { bytes: count(bytes), bytes_max: count(bytes_max) }
            }
            QuorumError::Unconfirmed { reason } => Fault::Unconfirmed(reason),
            other => Fault::Unconfirmed(other.to_string()),
        }
    }
}

impl From<Fault> for QuorumError {
    fn from(fault: Fault) -> QuorumError {
        let count = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        match fault {
            Fault::NotLeader(reason) => QuorumError::NoLeader { reason },
            Fault::Full => QuorumError::Full,
            Fault::NotUpgraded(level) => QuorumError::NotUpgraded { level },
            Fault::TooLarge { bytes, bytes_max } => {
                QuorumError::TooLarge { bytes: count(bytes), bytes_max: count(bytes_max) }
            }
            Fault::Unconfirmed(reason) => QuorumError::Unconfirmed { reason },
        }
    }
}

impl Envelope {
    pub(super) fn encode(
        &self,
        stamp: Option<&Stamp>,
        body: &[u8],
    ) -> Result<Vec<u8>, QuorumError> {
        let mut bytes = match stamp {
            Some(stamp) => put(&(stamp, self), vec![STAMPED])?,
            None => put(self, vec![VERSION])?,
        };
        bytes.extend(body);
        Ok(bytes)
    }

    /// Decodes a message into its envelope, its stamp if it has one, and its body.
    pub(super) fn decode(bytes: &[u8]) -> Result<(Envelope, Option<Stamp>, &[u8]), QuorumError> {
        match bytes.split_first() {
            Some((&VERSION, rest)) => take(rest).map(|(envelope, body)| (envelope, None, body)),
            Some((&STAMPED, rest)) => {
                take(rest).map(|((stamp, envelope), body)| (envelope, Some(stamp), body))
            }
            other => Err(unknown_version(other)),
        }
    }
}

impl Reply {
    pub(super) fn encode(&self, stamp: Option<&Stamp>) -> Result<Vec<u8>, QuorumError> {
        let bytes = put(self, vec![VERSION])?;
        match stamp {
            Some(stamp) => put(&(stamp, Levels::OWN), bytes),
            None => Ok(bytes),
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<(Reply, Option<Stamp>, Levels), QuorumError> {
        match bytes.split_first() {
            Some((&VERSION, rest)) => match take(rest)? {
                (reply, []) => Ok((reply, None, Levels::OWN)),
                (reply, stamp) => take(stamp).map(|(stamp, rest)| {
                    (reply, Some(stamp), postcard::from_bytes(rest).unwrap_or(Levels::OWN))
                }),
            },
            other => Err(unknown_version(other)),
        }
    }
}

/// Encodes the body of a message. The receiver takes an empty one for that of an earlier release.
pub(super) fn body<T: Serialize>(value: &T) -> Vec<u8> {
    put(value, Vec::new()).unwrap_or_default()
}

fn put<T: Serialize>(value: &T, bytes: Vec<u8>) -> Result<Vec<u8>, QuorumError> {
    postcard::to_extend(value, bytes)
        .map_err(|error| QuorumError::Message { reason: error.to_string() })
}

/// Decodes a value, and returns it with the remaining bytes. The lengths in it are checked against the bytes that are left.
fn take<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), QuorumError> {
    postcard::take_from_bytes(bytes)
        .map_err(|error| QuorumError::Message { reason: error.to_string() })
}

fn unknown_version(first: Option<(&u8, &[u8])>) -> QuorumError {
    let reason = match first {
        Some((version, _)) => {
            format!(
                "it has version {version}, which this node does not know; run the same release on all nodes"
            )
        }
        None => "it is empty".to_owned(),
    };
    QuorumError::Message { reason }
}
