//! Answers messages of other nodes.
//!
//! A message for another node or another cluster is refused.
//!
//! A node that cannot rely on its data directory may have forgotten whom it voted for. It votes for
//! nobody, and accepts entries only from a leader that a majority of the others has followed since
//! this process began.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use link::{ClusterMembership, Validity};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, AppendError, VoteRequest};

use super::clocks::ClockSync;
use super::contact::PRE_VOTE_TIMEOUT;
use super::data_directory::ClusterMatch;
use super::error::QuorumError;
use super::join;
use super::messages::{
    Appended, Envelope, Message, Ping, Pong, Reply, Response, WireLogId, WireVote,
};
use super::node::Node;
use super::status::Reachability;
use super::types::{LogId, Vote};
use crate::files::segment;
use crate::ids::NodeId;
use crate::operation::Operation;

/// Handles a quorum message from another node, unless it is meant for another node or cluster.
///
/// A response to a member carries this node's cluster identity, and the counters by which nodes
/// recognize an old copy of a data directory.
pub(super) async fn handle_message(
    node: Arc<Node>,
    envelope: Envelope,
    validity: Validity,
) -> Response {
    if let Some(reason) = rejection_reason(&node, &envelope) {
        return Reply::Rejected { reason }.without_sender_state();
    }

    let reply = match observe_peer(&node, &envelope) {
        _ if node.has_left.load(Ordering::Acquire) || node.data_dir.is_halted() => {
            return Reply::Stopping.without_sender_state();
        }
        ClusterMatch::Different => {
            return Reply::Rejected {
                reason: handle_foreign_cluster(&node, &envelope),
            }
            .without_sender_state();
        }
        // An operator has recovered the cluster without the sender. The identity in the response
        // tells it to halt.
        ClusterMatch::LeftBehind => Reply::Rejected {
            reason: "the cluster was recovered without it".to_owned(),
        },
        ClusterMatch::Same => match dispatch_message(&node, &envelope, validity).await {
            Ok(reply) => reply,
            Err(error) => {
                return Reply::Failed {
                    reason: error.to_string(),
                }
                .without_sender_state();
            }
        },
    };
    reply.with_sender_state(node.data_dir.sender_state())
}

/// Checks whether the sender of a message belongs to this cluster. If so, records its address and
/// that it is alive.
fn observe_peer(node: &Node, envelope: &Envelope) -> ClusterMatch {
    let sender_state = Some(&envelope.sender_state);
    // A node that has no id yet wants to join, so it belongs to no other cluster.
    let Some(sender) = envelope.from else {
        return ClusterMatch::Same;
    };
    let cluster_match = node.data_dir.observe_peer(Some(sender), sender_state);
    if cluster_match == ClusterMatch::Same {
        node.peers.record_address(sender, &envelope.address);
        node.peers
            .record_reachability(sender, Reachability::of(sender_state));
        node.sessions.record_message(sender, node.contact.now());
    }
    cluster_match
}

/// The reason to reject a message: it is for another node or cluster, or its sender uses an id that
/// is taken. `None` if it is valid.
fn rejection_reason(node: &Node, envelope: &Envelope) -> Option<String> {
    let local_cluster = node.peers.addresses.cluster_id();
    let sender_cluster = &envelope.cluster_id;
    if node.peers.local_address().is_empty() {
        return Some(
            "this node takes no other nodes, because it has no listener for them".to_owned(),
        );
    }

    if !local_cluster.is_empty() && !sender_cluster.is_empty() && local_cluster != *sender_cluster {
        return Some(format!(
            "this node belongs to cluster {local_cluster}, not to {sender_cluster}; {}",
            handle_foreign_cluster(node, envelope)
        ));
    }

    if envelope.from == Some(node.id) {
        return Some(format!(
            "this node has the id {} too: give each node its own",
            node.id
        ));
    }

    if let Some(from) = envelope.from
        && node.leadership().is_leader
        && node
            .sessions
            .get(from)
            .is_some_and(|session| session.is_responsive(node.contact.now()))
        && let Some(address) = node
            .peers
            .address(from)
            .filter(|current| *current != envelope.address)
    {
        return Some(format!("node {from} is running already at {address}"));
    }

    let to = envelope.to.filter(|to| *to != node.id)?;
    Some(format!("this is node {}, not node {to}", node.id))
}

/// Handles a call from a node of another cluster, and returns the reason to give it. If the caller
/// takes this node for a member, logs advice for the operator, or halts if this node has founded
/// its own cluster by mistake.
fn handle_foreign_cluster(node: &Node, envelope: &Envelope) -> String {
    let dir = node.data_dir.path.display();
    let caller = &envelope.address;
    let advice = format!(
        "the node at {caller} takes this one for a member of its cluster, but {dir} belongs to another cluster. If this \
         node has lost its disk, stop it, move that directory away, and start it with --join {caller}. Keep the directory: it \
         may hold records that the cluster never saw; 'walser dump' prints them. If the node is not meant to be a member, stop \
         the other cluster, or run 'walser cluster remove' there"
    );

    // A message with a receiver id shows that the caller takes this node for a member.
    if envelope.to.is_some() && node.yields_to_other_cluster() {
        // The mark makes the next start listen for that cluster before it leads alone.
        node.data_dir.mark_as_copy();
        node.data_dir.halt(advice);
    } else if envelope.to.is_some()
        && node
            .foreign_caller
            .lock()
            .replace((caller.clone(), node.contact.now()))
            .is_none()
    {
        tracing::error!("{advice}");
    }
    format!(
        "the data directory {dir} at {} belongs to another cluster",
        node.peers.local_address()
    )
}

/// Carries out a message from a node of this cluster: a Raft RPC, a heartbeat, a step of joining,
/// or a forwarded operation.
async fn dispatch_message(
    node: &Arc<Node>,
    envelope: &Envelope,
    validity: Validity,
) -> Result<Reply, QuorumError> {
    let from = envelope.from;
    Ok(match &envelope.message {
        Message::JoinRequest {
            node: requested_id,
            levels,
        } => join::handle_join_request(node, *requested_id, &envelope.address, *levels),
        Message::Probe => Reply::Probed {
            last: node.last_log_id(),
            has_leader: node.has_leader(),
            may_vote: node.data_dir.may_vote(),
        },
        // A node that may have lost data may have forgotten its earlier votes.
        Message::Vote { .. } if !node.data_dir.may_vote() => Reply::Rejected {
            reason: format!("node {} does not vote until it has caught up", node.id),
        },
        Message::Append { vote, .. } | Message::Snapshot { vote, .. }
            if !node.data_dir.may_vote() && !node.contact.is_confirmed(*vote) =>
        {
            Reply::Rejected {
                reason: "a majority of the other voters has to confirm the leader first".to_owned(),
            }
        }
        Message::Hello => join::handle_hello(node, from, &envelope.address),
        Message::Leaving => {
            if let Some(from) = from {
                node.sessions.record_exit(from);
                if node.leadership().leader == Some(from) {
                    node.contact.record_leader_exit();
                }
            }
            Reply::Ack
        }
        Message::Ping(ping, clock_sync) => {
            handle_ping(node, from, ping, clock_sync.clone()).await?
        }
        Message::Latencies(peer_latencies) => {
            let now = node.contact.now();
            if let Some(from) = from {
                node.latencies.record_report(from, *peer_latencies, now);
            }
            Reply::Latencies(node.local_latencies(now))
        }
        Message::Announce { version } => {
            node.record_peer_version(*version);
            Reply::Ack
        }
        Message::PreVote { last: last_log_id } => {
            Reply::PreVoteGranted(grants_pre_vote(node, from, *last_log_id))
        }
        Message::Vote {
            vote,
            last: last_log_id,
        } => handle_vote(node, *vote, *last_log_id).await?,
        Message::Append {
            vote,
            previous,
            committed,
            entries: body,
        } => {
            let entries = if body.is_empty() {
                Vec::new()
            } else {
                decode_entries(body)?
            };
            let log_ids = entries.iter().map(|entry| WireLogId::from(entry.log_id));
            check_history(node, *vote, log_ids.chain(*previous).chain(*committed))?;
            let request = AppendEntriesRequest {
                vote: Vote::from(*vote),
                prev_log_id: previous.map(LogId::from),
                entries,
                leader_commit: committed.map(LogId::from),
            };

            let last_log_id = request.last_log_id();
            node.contact.record_append();
            let response = node
                .raft
                .append_entries(request)
                .await
                .map_err(|error| storage_error(&error))?;
            Reply::Appended(match response {
                Ok(stored) if stored == last_log_id => Appended::All,
                Ok(stored) => Appended::UpTo(stored.map(WireLogId::from)),
                Err(AppendError::Conflict { .. }) => Appended::Conflict,
                Err(AppendError::HigherVote(vote)) => Appended::HigherVote(WireVote::from(&vote)),
            })
        }
        Message::Snapshot {
            vote,
            position,
            is_last,
            chunk,
        } => {
            let vote = node
                .incoming_snapshot
                .receive_chunk(node, *vote, *position, chunk, *is_last)
                .await?;
            Reply::SnapshotTaken { vote }
        }
        Message::Submit(operation) => handle_forwarded_operation(node, operation, validity).await,
    })
}

/// Answers a candidate's request for a vote, after a granted vote is durable.
///
/// openraft's leader lease never ends ([`super::config`]), so it would refuse every candidate. Once
/// the quorum's own lease is over, the request therefore says that the leader has handed over. That
/// lifts only the lease: openraft still compares the logs and the votes.
async fn handle_vote(
    node: &Node,
    vote: WireVote,
    candidate_last: Option<WireLogId>,
) -> Result<Reply, QuorumError> {
    let local_vote = node.raft.with_raft_state(|state| *state.vote_ref()).await?;
    let request = VoteRequest {
        vote: Vote::from(vote),
        last_log_id: candidate_last.map(LogId::from),
        leadership_transfer_from: (!node.contact.is_within_leader_lease()).then_some(local_vote),
    };
    let response = node
        .raft
        .vote(request)
        .await
        .map_err(|error| storage_error(&error))?;
    Ok(Reply::Voted {
        vote: WireVote::from(&response.vote),
        granted: response.vote_granted,
        last: response.last_log_id.map(WireLogId::from),
    })
}

/// Halts the node if the Raft leader lacks an entry that is committed here. That shows if one of
/// the leader's `log_ids` cannot be in the same log as that entry. A leader whose `vote` is
/// outdated proves nothing.
///
/// This happens when a node runs from an old copy of its disk. openraft assumes that it cannot, and
/// would mix the two histories.
pub(super) fn check_history(
    node: &Node,
    vote: WireVote,
    mut log_ids: impl Iterator<Item = WireLogId>,
) -> Result<(), QuorumError> {
    let committed = node
        .raft
        .data_metrics()
        .borrow_watched()
        .last_applied
        .map(WireLogId::from);
    let is_deposed = || vote < WireVote::from(&node.raft.server_metrics().borrow_watched().vote);
    let Some(committed) = committed
        .filter(|committed| log_ids.any(|log_id| log_id.contradicts(*committed)) && !is_deposed())
    else {
        return Ok(());
    };

    let reason = format!(
        "{} has committed metadata (entry {}) that the leader, node {}, lacks. So this node or the others went on from an \
         old copy; only you know which data directories were restored. Nothing was changed here. To keep this directory's history, \
         stop the others, start this node, and run 'walser cluster recover'. To give it up, move the directory away and \
         start with an empty one and --join",
        node.data_dir.path.display(),
        committed.index,
        vote.node
    );
    node.data_dir.halt(reason.clone());
    Err(QuorumError::Halted { reason })
}

fn decode_entries(body: &[u8]) -> Result<Vec<super::types::Entry>, QuorumError> {
    let invalid = |reason: String| QuorumError::Message { reason };
    let (frame, _) =
        segment::read_frame(body).ok_or_else(|| invalid("its entries are damaged".to_owned()))?;
    segment::decode_entries(frame).map_err(invalid)
}

fn storage_error(error: &impl std::fmt::Display) -> QuorumError {
    QuorumError::Storage {
        reason: error.to_string(),
    }
}

/// Answers a ping. If it comes from the current or a newer leader, also corrects this node's clock
/// and extends its *contact*: the time for which it may trust that the cluster has not fenced it.
///
/// Fails if this node can no longer follow, so that it does not look as if it did.
async fn handle_ping(
    node: &Node,
    from: Option<NodeId>,
    ping: &Ping,
    clock_sync: ClockSync,
) -> Result<Reply, QuorumError> {
    node.check_running()?;
    let vote = WireVote::from(&node.raft.server_metrics().borrow_watched().vote);
    let version = node.published.image().version();

    if let Some(from) = from.filter(|from| (ping.term, *from) >= (vote.term, vote.node)) {
        // Before the contact begins, so that a starting node serves nobody with a wrong time.
        node.clock.apply_sync(node.id, clock_sync);

        // Also before the contact is extended: coordinators here must serve no reads until this
        // node has the leader's metadata version.
        node.record_peer_version(ping.version);

        // The echo returns this node's clock reading from the last pong that the leader has seen.
        // The contact counts from then, so a ping that was delayed extends nothing.
        node.contact
            .record_pinging_leader((ping.term, from), ping.echo);
        node.contact.record_ping(ping.echo, ping.version, version);
        node.members_from_leader.lock().clone_from(&ping.members);

        // Pings come regularly, so they also serve as the timer for snapshots of the metadata log.
        node.snapshot_if_due().await;
    }

    let pong = Pong {
        vote,
        clock_ms: node.contact.now_ms(),
        version,
    };
    Ok(Reply::Pong(pong, node.clock.read()))
}

/// Answers a Raft pre-vote: whether this voter would elect `candidate` now, whose log ends with
/// `candidate_last`. It would not while it still has a leader.
fn grants_pre_vote(
    node: &Node,
    candidate: Option<NodeId>,
    candidate_last: Option<WireLogId>,
) -> bool {
    let leadership = node.leadership();
    let has_leader = if leadership.is_leader {
        !node.contact.is_lost()
    } else {
        // A leader that asks for a pre-vote itself has stopped leading.
        leadership.leader.is_some()
            && leadership.leader != candidate
            && !node.contact.is_leader_lost(PRE_VOTE_TIMEOUT)
    };

    let local_last = node.last_log_id();
    // If two candidates ask each other, the one with the shorter log, or else the lower id, gives
    // way.
    let gives_way =
        !node.candidacy.is_active() || (candidate_last, candidate) > (local_last, Some(node.id));
    !has_leader
        && candidate_last >= local_last
        && gives_way
        && node.data_dir.may_vote()
        && node.check_running().is_ok()
}

/// Carries out an operation that another node has forwarded to this leader. After the removal of a
/// broker, also waits until that is no voter.
async fn handle_forwarded_operation(
    node: &Node,
    operation: &Operation,
    validity: Validity,
) -> Reply {
    if !node.leads_with_majority() {
        return Reply::Rejected {
            reason: format!("node {} does not lead the quorum", node.id),
        };
    }

    let result = node
        .submit_as_leader_with(operation.clone(), validity)
        .await;
    if let (Operation::UnregisterBroker { node: removed }, Ok(_)) =
        (operation.without_user(), &result)
    {
        node.remove_voter(*removed).await;
    }
    Reply::Submitted(Box::new(
        result.map_err(super::messages::ForwardError::from),
    ))
}
