//! Sends openraft's requests to other nodes.
//!
//! openraft would repeat a request after a fixed time. Here a request may take as long as a slow disk
//! needs, because the leader knows from its pings that the node still runs. A node that has taken entries
//! already answers at once when they come again.

use std::sync::Arc;
use std::time::Duration;

use openraft::error::{
    Fatal, InstallSnapshotError, RPCError, RaftError, ReplicationClosed, StreamingError,
    Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, Snapshot};

use super::messages::{Appended, Message, Reply, WireLogId, WireVote};
use super::peers::{AskError, Peers};
use super::types::{LogId, NOBODY, Types, Vote, Voter};
use crate::files::segment;
use crate::ids::NodeId;
use crate::limits::MESSAGE_BYTES;

/// How long a node may take to store entries or a piece of a snapshot. After that, the connection may be
/// dead without a sign, and the request is repeated on another one.
const STORE_WITHIN: Duration = Duration::from_secs(5);

/// How long a node may take to install a snapshot.
const INSTALL_WITHIN: Duration = Duration::from_secs(60);

/// The pause before the next request to a node that could not be reached.
const BACKOFF: Duration = Duration::from_millis(100);
/// The pause after [`BACKOFFS`] failed attempts.
const BACKOFF_MAX: Duration = Duration::from_millis(500);
const BACKOFFS: usize = 100;

/// Creates connections to other members.
#[derive(Debug)]
pub(super) struct Network(pub(super) Arc<Peers>);

/// Sends requests to one member.
#[derive(Debug)]
pub(super) struct Link {
    peers: Arc<Peers>,
    target: NodeId,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: NodeId, _: &Voter) -> Link {
        Link { peers: self.0.clone(), target }
    }
}

type RpcError<E> = RPCError<NodeId, Voter, E>;

impl Link {
    async fn ask(&self, message: Message, within: Duration) -> Result<Reply, Unreachable> {
        let asked = self.peers.ask(self.target, message, within).await;
        asked.map_err(|error| Unreachable::new(&error))
    }
}

fn unexpected() -> Unreachable {
    Unreachable::new(&AskError::Refused("the answer does not fit the request".to_owned()))
}

/// Converts the vote in a voter's answer, `theirs`, for openraft. A node collects votes before openraft stands, so a voter can
/// hold a later vote for this very node. openraft would adopt that vote and go on leading without having won its term, so such a
/// vote is attributed to nobody.
fn answered_vote(own: WireVote, theirs: WireVote) -> Vote {
    if theirs.node == own.node && theirs.term > own.term {
        return Vote::new(theirs.term, NOBODY);
    }
    Vote::from(theirs)
}

impl RaftNetwork<Types> for Link {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<NodeId>, RpcError<RaftError<NodeId>>> {
        let own = WireVote::from(&request.vote);
        let entries = if request.entries.is_empty() {
            Vec::new()
        } else {
            segment::encode_frame(&request.entries)
        };
        let message = Message::Append {
            vote: own,
            previous: request.prev_log_id.map(WireLogId::from),
            committed: request.leader_commit.map(WireLogId::from),
            entries: entries.into(),
        };

        match self.ask(message, STORE_WITHIN).await? {
            Reply::Appended(appended) => Ok(match appended {
                Appended::All => AppendEntriesResponse::Success,
                Appended::UpTo(id) => AppendEntriesResponse::PartialSuccess(id.map(LogId::from)),
                Appended::Conflict => AppendEntriesResponse::Conflict,
                Appended::HigherVote(vote) => {
                    AppendEntriesResponse::HigherVote(answered_vote(own, vote))
                }
            }),
            _ => Err(unexpected().into()),
        }
    }

    /// Not used, because [`Link::full_snapshot`] sends the pieces itself.
    async fn install_snapshot(
        &mut self,
        _: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<NodeId>, RpcError<RaftError<NodeId, InstallSnapshotError>>>
    {
        Err(unexpected().into())
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<Types>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<NodeId>, StreamingError<Types, Fatal<NodeId>>> {
        let content = bytes::Bytes::from(snapshot.snapshot.into_inner());
        let link = &*self;
        let send = async move {
            let mut newest = WireVote::from(&vote);
            let mut position = 0;
            let mut pieces = content.chunks(MESSAGE_BYTES).peekable();
            while let Some(piece) = pieces.next() {
                let is_last = pieces.peek().is_none();
                let message = Message::Snapshot {
                    vote: WireVote::from(&vote),
                    position,
                    is_last,
                    piece: content.slice_ref(piece),
                };
                let within = if is_last { INSTALL_WITHIN } else { STORE_WITHIN };
                let Reply::SnapshotTaken { vote: theirs } = link.ask(message, within).await? else {
                    return Err(unexpected());
                };

                newest = theirs;
                if theirs > WireVote::from(&vote) {
                    break;
                }
                position += u64::try_from(piece.len()).unwrap_or(0);
            }
            Ok(SnapshotResponse::new(answered_vote(WireVote::from(&vote), newest)))
        };

        tokio::select! {
            sent = send => sent.map_err(StreamingError::Unreachable),
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<NodeId>,
        _: RPCOption,
    ) -> Result<VoteResponse<NodeId>, RpcError<RaftError<NodeId>>> {
        let vote = WireVote::from(&request.vote);
        let last = request.last_log_id.map(WireLogId::from);
        match self.ask(Message::Vote { vote, last }, STORE_WITHIN).await? {
            Reply::Voted { vote: theirs, granted, last } => {
                Ok(VoteResponse::new(answered_vote(vote, theirs), last.map(LogId::from), granted))
            }
            _ => Err(unexpected().into()),
        }
    }

    fn backoff(&self) -> Backoff {
        let first = std::iter::repeat_n(BACKOFF, BACKOFFS);
        Backoff::new(first.chain(std::iter::repeat(BACKOFF_MAX)))
    }
}
