//! Sends openraft's requests to other nodes.
//!
//! openraft would repeat a request after a fixed time. Here a request may take as long as a slow
//! disk needs, because the leader knows from its pings that the node still runs. A node that has
//! taken entries already answers at once when they come again.

use std::sync::Arc;
use std::time::Duration;

use openraft::OptionalSend;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};

use super::messages::{Appended, Message, Reply, WireLogId, WireVote};
use super::peers::{PeerError, Peers};
use super::types::{LogId, NOBODY, RaftSnapshot, Types, Vote, Voter};
use crate::files::segment;
use crate::ids::NodeId;
use crate::limits::MESSAGE_BYTES;

/// How long a node may take to store entries or a piece of a snapshot. After that, the connection
/// may be dead without a sign, and the request is repeated on another one.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a node may take to install a snapshot.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause before the next request to a node that could not be reached.
const BACKOFF: Duration = Duration::from_millis(100);
/// The pause after [`SHORT_BACKOFF_ATTEMPTS`] failed attempts.
const BACKOFF_MAX: Duration = Duration::from_millis(500);
const SHORT_BACKOFF_ATTEMPTS: usize = 100;

/// Creates connections to other members.
#[derive(Debug)]
pub(super) struct Network(pub(super) Arc<Peers>);

/// Sends requests to one member.
#[derive(Debug)]
pub(super) struct RaftClient {
    peers: Arc<Peers>,
    target: NodeId,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = RaftClient;

    async fn new_client(&mut self, target: NodeId, _: &Voter) -> RaftClient {
        RaftClient {
            peers: self.0.clone(),
            target,
        }
    }
}

impl RaftClient {
    async fn call(&self, message: Message, timeout: Duration) -> Result<Reply, Unreachable<Types>> {
        let result = self.peers.call(self.target, message, timeout).await;
        result.map_err(|error| Unreachable::new(&error))
    }
}

fn unexpected_reply() -> Unreachable<Types> {
    Unreachable::new(&PeerError::RejectedByPeer(
        "the answer does not fit the request".to_owned(),
    ))
}

/// Converts the vote in a voter's response for openraft. A node collects votes before openraft
/// starts an election, so a voter can hold a later vote for this very node. openraft would adopt
/// that vote and go on leading without having won its term, so such a vote is attributed to nobody.
fn response_vote(local_vote: WireVote, peer_vote: WireVote) -> Vote {
    if peer_vote.node == local_vote.node && peer_vote.term > local_vote.term {
        return Vote::new(peer_vote.term, NOBODY);
    }
    Vote::from(peer_vote)
}

impl RaftNetworkV2<Types> for RaftClient {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let local_vote = WireVote::from(&request.vote);
        let entries = if request.entries.is_empty() {
            Vec::new()
        } else {
            segment::encode_frame(&request.entries)
        };
        let message = Message::Append {
            vote: local_vote,
            previous: request.prev_log_id.map(WireLogId::from),
            committed: request.leader_commit.map(WireLogId::from),
            entries: entries.into(),
        };

        match self.call(message, STORE_TIMEOUT).await? {
            Reply::Appended(appended) => Ok(match appended {
                Appended::All => Ok(request.last_log_id()),
                Appended::UpTo(id) => Ok(id.map(LogId::from)),
                Appended::Conflict => Err(AppendError::Conflict {
                    // Entries at the start of the log cannot conflict.
                    log_id: request.prev_log_id.ok_or_else(unexpected_reply)?,
                    hint: None,
                }),
                Appended::HigherVote(vote) => {
                    Err(AppendError::HigherVote(response_vote(local_vote, vote)))
                }
            }),
            _ => Err(unexpected_reply().into()),
        }
    }

    /// Sends a snapshot in chunks. Stops early if the receiver has a higher vote, because this node
    /// then no longer leads.
    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let content = bytes::Bytes::from(snapshot.snapshot);
        let client = &*self;
        let send = async move {
            let mut last_vote = WireVote::from(&vote);
            let mut position = 0;
            let mut chunks = content.chunks(MESSAGE_BYTES).peekable();
            while let Some(chunk) = chunks.next() {
                let is_last = chunks.peek().is_none();
                let message = Message::Snapshot {
                    vote: WireVote::from(&vote),
                    position,
                    is_last,
                    chunk: content.slice_ref(chunk),
                };
                let timeout = if is_last {
                    INSTALL_TIMEOUT
                } else {
                    STORE_TIMEOUT
                };
                let Reply::SnapshotTaken { vote: peer_vote } =
                    client.call(message, timeout).await?
                else {
                    return Err(unexpected_reply());
                };

                last_vote = peer_vote;
                if peer_vote > WireVote::from(&vote) {
                    break;
                }
                position += u64::try_from(chunk.len()).unwrap_or(0);
            }
            Ok(SnapshotResponse::new(response_vote(
                WireVote::from(&vote),
                last_vote,
            )))
        };

        tokio::select! {
            sent = send => sent.map_err(StreamingError::Unreachable),
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let vote = WireVote::from(&request.vote);
        let last = request.last_log_id.map(WireLogId::from);
        match self
            .call(Message::Vote { vote, last }, STORE_TIMEOUT)
            .await?
        {
            Reply::Voted {
                vote: peer_vote,
                granted,
                last,
            } => Ok(VoteResponse::new(
                response_vote(vote, peer_vote),
                last.map(LogId::from),
                granted,
            )),
            _ => Err(unexpected_reply().into()),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        let first = std::iter::repeat_n(BACKOFF, SHORT_BACKOFF_ATTEMPTS);
        Some(Backoff::new(first.chain(std::iter::repeat(BACKOFF_MAX))))
    }
}
