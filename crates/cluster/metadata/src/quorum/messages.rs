//! What nodes say to each other about the quorum. Each message is a request on the link.
//!
//! Entries travel as a frame of the log and snapshots as pieces of the file, so that their
//! checksums and limits hold in transit too. The types are our own: openraft's may change with its
//! versions.

use bytes::Bytes;
use link::{Effect, Rejection, Request, TrafficClass};
use serde::{Deserialize, Serialize};

use super::clocks::{ClockReading, ClockSync};
use super::data_directory::SenderState;
use super::error::QuorumError;
use super::status::MemberStatus;
use super::types::{LogId, Vote, log_id};
use crate::ids::NodeId;
use crate::latencies::Latencies;
use crate::level::{Level, LevelRange};
use crate::operation::{Operation, Outcome};
use crate::safety::Identity;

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
    pub(super) sender_state: SenderState,
    pub(super) message: Message,
}

/// A reply, with what its sender says about itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Response {
    pub(super) reply: Reply,
    /// `None` from a node that is no member of the sender's cluster, or stops.
    pub(super) sender_state: Option<SenderState>,
    pub(super) levels: LevelRange,
}

impl Request for Envelope {
    const NAME: &'static str = "quorum";
    type Response = Response;

    /// Classifies the message for the RPC layer between nodes. A fenced node may send a `Read` or a
    /// `Conditional` message, and both may be retried.
    fn effect(&self) -> Effect {
        match &self.message {
            Message::Submit(operation) => operation.effect(),
            Message::PreVote { .. } | Message::Probe => Effect::Read,
            // All others name their Raft term or are safe to repeat, and a fenced node needs them
            // to rejoin.
            _ => Effect::Conditional,
        }
    }

    fn class(&self) -> TrafficClass {
        match self.message {
            Message::Vote { .. }
            | Message::Append { .. }
            | Message::Snapshot { .. }
            | Message::Submit(_) => TrafficClass::Consensus,
            _ => TrafficClass::Heartbeat,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Message {
    /// Introduces the sender. The leader makes it a member if it is none.
    Hello,
    /// The sender is about to stop.
    Leaving,
    /// A heartbeat of the leader.
    Ping(Ping, ClockSync),
    /// Asks whether the voter would elect the sender. Changes nothing.
    PreVote { last: Option<WireLogId> },
    /// Asks for a vote.
    Vote {
        vote: WireVote,
        last: Option<WireLogId>,
    },
    /// Entries, as a frame of the log, or no bytes.
    Append {
        vote: WireVote,
        previous: Option<WireLogId>,
        committed: Option<WireLogId>,
        entries: Bytes,
    },
    /// A piece of a snapshot.
    Snapshot {
        vote: WireVote,
        position: u64,
        is_last: bool,
        chunk: Bytes,
    },
    /// An operation of one of the sender's callers.
    Submit(Box<Operation>),
    /// Asks for the cluster's id and a node id, which may be proposed. The sender may found the
    /// cluster if there is none.
    JoinRequest {
        node: Option<NodeId>,
        levels: LevelRange,
    },
    /// Asks what a node has left of the cluster. Changes nothing.
    Probe,
    /// The sender's latencies, for a voter.
    Latencies(Latencies),
    /// The sender has this version of the metadata, and is about to act on it.
    Announce { version: u64 },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Reply {
    /// The message was not acted on.
    Rejected { reason: String },
    /// The receiver could not act on the message.
    Failed { reason: String },
    /// The receiver is stopping.
    Stopping,
    /// To `JoinRequest` and `Hello`: the leader is another node, if there is one.
    Leader(Option<(NodeId, String)>),
    /// To `Hello`, `Leaving` and `Announce`.
    Ack,
    /// To `Ping`.
    Pong(Pong, ClockReading),
    /// To `PreVote`.
    PreVoteGranted(bool),
    /// To `Vote`.
    Voted {
        vote: WireVote,
        granted: bool,
        last: Option<WireLogId>,
    },
    /// To `Append`.
    Appended(Appended),
    /// To `Snapshot`.
    SnapshotTaken { vote: WireVote },
    /// To `Submit`: the outcome, and the version of the image that has it.
    Submitted(Box<Result<(Outcome, u64), ForwardError>>),
    /// To `JoinRequest`: the sender may join.
    Admitted {
        cluster_id: String,
        node: NodeId,
        identity: Option<Identity>,
    },
    /// To `JoinRequest`: the receiver's data directory is empty too. `founder` is the address of
    /// the node that it waits for.
    Empty {
        address: String,
        process: u128,
        founder: Option<String>,
    },
    /// To `Probe`.
    Probed {
        last: Option<WireLogId>,
        has_leader: bool,
        may_vote: bool,
    },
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
pub(super) enum ForwardError {
    /// It does not lead. Nothing was changed.
    NotLeader(String),
    Full,
    TooLarge {
        bytes: u64,
        bytes_max: u64,
    },
    NotUpgraded(Level),
    Rejected(Rejection),
    /// Anything after which the operation may have been carried out.
    Unconfirmed(String),
}

impl From<&Vote> for WireVote {
    fn from(vote: &Vote) -> WireVote {
        let leader = vote.leader_id();
        WireVote {
            term: leader.term,
            node: leader.node_id,
            committed: vote.is_committed(),
        }
    }
}

impl From<WireVote> for Vote {
    fn from(wire_vote: WireVote) -> Vote {
        let mut vote = Vote::new(wire_vote.term, wire_vote.node);
        vote.committed = wire_vote.committed;
        vote
    }
}

impl From<LogId> for WireLogId {
    fn from(id: LogId) -> WireLogId {
        WireLogId {
            term: id.leader_id.term,
            node: id.leader_id.node_id,
            index: id.index,
        }
    }
}

impl From<WireLogId> for LogId {
    fn from(id: WireLogId) -> LogId {
        log_id(id.term, id.node, id.index)
    }
}

impl From<QuorumError> for ForwardError {
    /// Converts the leader's error for the node that has forwarded the operation. An error that
    /// does not prove that nothing was changed becomes `Unconfirmed`.
    fn from(error: QuorumError) -> ForwardError {
        let to_u64 = |bytes: usize| u64::try_from(bytes).unwrap_or(u64::MAX);
        match error {
            QuorumError::NoLeader { reason } => ForwardError::NotLeader(reason),
            QuorumError::Stopped => ForwardError::NotLeader("the leader is stopping".to_owned()),
            QuorumError::Full => ForwardError::Full,
            QuorumError::Rejected(rejection) => ForwardError::Rejected(rejection),
            QuorumError::NotUpgraded { level } => ForwardError::NotUpgraded(level),
            QuorumError::TooLarge { bytes, bytes_max } => ForwardError::TooLarge {
                bytes: to_u64(bytes),
                bytes_max: to_u64(bytes_max),
            },
            QuorumError::Unconfirmed { reason } => ForwardError::Unconfirmed(reason),
            other => ForwardError::Unconfirmed(other.to_string()),
        }
    }
}

impl From<ForwardError> for QuorumError {
    fn from(error: ForwardError) -> QuorumError {
        let to_usize = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        match error {
            ForwardError::NotLeader(reason) => QuorumError::NoLeader { reason },
            ForwardError::Full => QuorumError::Full,
            ForwardError::Rejected(rejection) => QuorumError::Rejected(rejection),
            ForwardError::NotUpgraded(level) => QuorumError::NotUpgraded { level },
            ForwardError::TooLarge { bytes, bytes_max } => QuorumError::TooLarge {
                bytes: to_usize(bytes),
                bytes_max: to_usize(bytes_max),
            },
            ForwardError::Unconfirmed(reason) => QuorumError::Unconfirmed { reason },
        }
    }
}

impl Envelope {
    /// A message that does not say who sends it, or to whom.
    pub(super) fn anonymous(message: Message) -> Envelope {
        Envelope {
            cluster_id: String::new(),
            from: None,
            address: String::new(),
            to: None,
            sender_state: SenderState::default(),
            message,
        }
    }
}

impl Reply {
    pub(super) fn with_sender_state(self, stamp: SenderState) -> Response {
        Response {
            reply: self,
            sender_state: Some(stamp),
            levels: LevelRange::SUPPORTED,
        }
    }

    pub(super) fn without_sender_state(self) -> Response {
        Response {
            reply: self,
            sender_state: None,
            levels: LevelRange::SUPPORTED,
        }
    }
}
