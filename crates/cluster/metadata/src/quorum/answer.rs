//! Answers messages of other nodes.
//!
//! A message for another node or another cluster is refused.
//!
//! A node that cannot rely on its data directory may have forgotten whom it voted for. It votes for nobody, and accepts entries
//! only from a leader that a majority of the others has followed since this process began.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use link::{Members, Validity};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest};

use super::clocks::Timing;
use super::contact::VOTER_SILENCE;
use super::error::QuorumError;
use super::folder::ClusterMatch;
use super::join;
use super::messages::{
    Appended, Envelope, Message, Ping, Pong, Reply, Response, WireLogId, WireVote,
};
use super::node::Node;
use super::status::Reach;
use super::types::{LogId, Vote};
use crate::files::segment;
use crate::ids::NodeId;
use crate::operation::Operation;

/// Acts on a message of another node, if it is meant for this one.
pub(super) async fn answer(node: Arc<Node>, envelope: Envelope, validity: Validity) -> Response {
    if let Some(reason) = misdirected(&node, &envelope) {
        return Reply::Refused { reason }.unstamped();
    }

    let reply = match observe_peer(&node, &envelope) {
        _ if node.has_left.load(Ordering::Acquire) || node.folder.is_halted() => {
            return Reply::Stopping.unstamped();
        }
        ClusterMatch::Different => {
            return Reply::Refused { reason: stranger(&node, &envelope) }.unstamped();
        }
        ClusterMatch::LeftBehind => {
            Reply::Refused { reason: "the cluster was recovered without it".to_owned() }
        }
        ClusterMatch::Same => match act(&node, &envelope, validity).await {
            Ok(reply) => reply,
            Err(error) => return Reply::Failed { reason: error.to_string() }.unstamped(),
        },
    };
    reply.stamped(node.folder.stamp())
}

/// Checks whether the sender of a message belongs to this cluster. If so, records its address and that it is alive.
fn observe_peer(node: &Node, envelope: &Envelope) -> ClusterMatch {
    let stamp = Some(&envelope.stamp);
    let Some(from) = envelope.from else { return ClusterMatch::Same };
    let cluster_match = node.folder.observe_peer(Some(from), stamp);
    if cluster_match == ClusterMatch::Same {
        node.peers.heard(from, &envelope.address);
        node.peers.note(from, Reach::of(stamp));
        node.sessions.heard(from, node.contact.now());
    }
    cluster_match
}

/// The reason to refuse a message: it is for another node or cluster, or its sender uses an id that is taken. `None` if it is in
/// order.
fn misdirected(node: &Node, envelope: &Envelope) -> Option<String> {
    let own = node.peers.addresses.cluster_id();
    let theirs = &envelope.cluster_id;
    if node.peers.own_address().is_empty() {
        return Some(
            "this node takes no other nodes, because it has no listener for them".to_owned(),
        );
    }

    if !own.is_empty() && !theirs.is_empty() && own != *theirs {
        return Some(format!(
            "this node belongs to cluster {own}, not to {theirs}; {}",
            stranger(node, envelope)
        ));
    }

    if envelope.from == Some(node.id) {
        return Some(format!("this node has the id {} too: give each node its own", node.id));
    }

    if let Some(from) = envelope.from
        && node.leadership().leads
        && node.sessions.get(from).is_some_and(|session| session.answers(node.contact.now()))
        && let Some(address) = node.peers.address(from).filter(|known| *known != envelope.address)
    {
        return Some(format!("node {from} is running already at {address}"));
    }

    let to = envelope.to.filter(|to| *to != node.id)?;
    Some(format!("this is node {}, not node {to}", node.id))
}

/// Handles a call from a node of another cluster, and returns the reason to give it. If the caller takes this node for a member,
/// logs advice for the operator, or halts if this node has founded its own cluster by mistake.
fn stranger(node: &Node, envelope: &Envelope) -> String {
    let dir = node.folder.path.display();
    let caller = &envelope.address;
    let advice = format!(
        "the node at {caller} takes this one for a member of its cluster, but {dir} belongs to another cluster. If this \
         node has lost its disk, stop it, move that directory away, and start it with --join {caller}. Keep the directory: it \
         may hold records that the cluster never saw; 'walser dump' prints them. If the node is not meant to be a member, stop \
         the other cluster, or run 'walser cluster remove' there"
    );

    if envelope.to.is_some() && node.yields_to_other_cluster() {
        node.folder.doubt();
        node.folder.halt(advice);
    } else if envelope.to.is_some()
        && node.stranger.lock().replace((caller.clone(), node.contact.now())).is_none()
    {
        tracing::error!("{advice}");
    }
    format!("the data directory {dir} at {} belongs to another cluster", node.peers.own_address())
}

/// Carries out a message from a node of this cluster.
async fn act(
    node: &Arc<Node>,
    envelope: &Envelope,
    validity: Validity,
) -> Result<Reply, QuorumError> {
    let from = envelope.from;
    Ok(match &envelope.message {
        Message::Seek { node: wanted, levels } => {
            join::enrol(node, *wanted, &envelope.address, *levels)
        }
        Message::Probe => Reply::Probed {
            last: node.last_entry(),
            has_leader: node.has_leader(),
            may_vote: node.folder.may_vote(),
        },
        Message::Vote { .. } if !node.folder.may_vote() => Reply::Refused {
            reason: format!("node {} does not vote until it has caught up", node.id),
        },
        Message::Append { vote, .. } | Message::Snapshot { vote, .. }
            if !node.folder.may_vote() && !node.contact.is_confirmed(*vote) =>
        {
            Reply::Refused {
                reason: "a majority of the other voters has to confirm the leader first".to_owned(),
            }
        }
        Message::Hello => join::welcome(node, from, &envelope.address),
        Message::Leaving => {
            if let Some(from) = from {
                node.sessions.gone(from);
                if node.leadership().leader == Some(from) {
                    node.contact.leader_gone();
                }
            }
            Reply::Noted
        }
        Message::Ping(ping, timing) => pong(node, from, ping, timing.clone()).await?,
        Message::Latencies(theirs) => {
            let now = node.contact.now();
            if let Some(from) = from {
                node.readings.heard(from, *theirs, now);
            }
            Reply::Latencies(node.readings.own(now))
        }
        Message::Announce { version } => {
            node.note_version(*version);
            Reply::Noted
        }
        Message::Canvass { last } => Reply::WouldElect(would_elect(node, from, *last)),
        Message::Vote { vote, last } => {
            let request = VoteRequest::new(Vote::from(*vote), last.map(LogId::from));
            let response = node.raft.vote(request).await.map_err(|error| failed(&error))?;
            Reply::Voted {
                vote: WireVote::from(&response.vote),
                granted: response.vote_granted,
                last: response.last_log_id.map(WireLogId::from),
            }
        }
        Message::Append { vote, previous, committed, entries: body } => {
            let entries = if body.is_empty() { Vec::new() } else { entries(body)? };
            let log_ids = entries.iter().map(|entry| WireLogId::from(entry.log_id));
            check_history(node, *vote, log_ids.chain(*previous).chain(*committed))?;
            let request = AppendEntriesRequest {
                vote: Vote::from(*vote),
                prev_log_id: previous.map(LogId::from),
                entries,
                leader_commit: committed.map(LogId::from),
            };

            node.contact.appended();
            let response =
                node.raft.append_entries(request).await.map_err(|error| failed(&error))?;
            Reply::Appended(match response {
                AppendEntriesResponse::Success => Appended::All,
                AppendEntriesResponse::PartialSuccess(id) => {
                    Appended::UpTo(id.map(WireLogId::from))
                }
                AppendEntriesResponse::Conflict => Appended::Conflict,
                AppendEntriesResponse::HigherVote(vote) => {
                    Appended::HigherVote(WireVote::from(&vote))
                }
            })
        }
        Message::Snapshot { vote, position, is_last, piece } => {
            let vote = node.incoming.take(node, *vote, *position, piece, *is_last).await?;
            Reply::SnapshotTaken { vote }
        }
        Message::Submit(operation) => submit(node, operation, validity).await,
    })
}

/// Halts the node if its leader lacks an entry that is committed here, which shows in one of the leader's `log_ids`. openraft
/// would take that for impossible, and mix the two histories.
pub(super) fn check_history(
    node: &Node,
    vote: WireVote,
    mut log_ids: impl Iterator<Item = WireLogId>,
) -> Result<(), QuorumError> {
    let committed = node.raft.data_metrics().borrow().last_applied.map(WireLogId::from);
    let is_deposed = || vote < WireVote::from(&node.raft.server_metrics().borrow().vote);
    let Some(committed) =
        committed.filter(|it| log_ids.any(|log_id| log_id.contradicts(*it)) && !is_deposed())
    else {
        return Ok(());
    };

    let reason = format!(
        "{} has committed metadata (entry {}) that the leader, node {}, lacks. So this node or the others went on from an \
         old copy; only you know which data directories were restored. Nothing was changed here. To keep this directory's history, \
         stop the others, start this node, and run 'walser cluster recover'. To give it up, move the directory away and \
         start with an empty one and --join",
        node.folder.path.display(),
        committed.index,
        vote.node
    );
    node.folder.halt(reason.clone());
    Err(QuorumError::Halted { reason })
}

fn entries(body: &[u8]) -> Result<Vec<super::types::Entry>, QuorumError> {
    let refuse = |reason: String| QuorumError::Message { reason };
    let (frame, _) =
        segment::frame(body).ok_or_else(|| refuse("its entries are damaged".to_owned()))?;
    segment::entries(frame).map_err(refuse)
}

fn failed(error: &impl std::fmt::Display) -> QuorumError {
    QuorumError::Storage { reason: error.to_string() }
}

/// Answers a ping. If it comes from the current or a newer leader, also corrects this node's clock and extends its *contact*: the time
/// for which it may trust that the cluster has not fenced it.
///
/// Fails if this node can no longer follow, so that it does not look as if it did.
async fn pong(
    node: &Node,
    from: Option<NodeId>,
    ping: &Ping,
    timing: Timing,
) -> Result<Reply, QuorumError> {
    node.check_running()?;
    let vote = WireVote::from(&node.raft.server_metrics().borrow().vote);
    let version = node.published.image().version();

    if let Some(from) = from.filter(|from| (ping.term, *from) >= (vote.term, vote.node)) {
        // Before the contact begins, so that a starting node serves nobody with a wrong time.
        node.clock.follow(node.id, timing);

        // Also before the contact is extended: another node may act on this version already.
        node.note_version(ping.version);

        // The echo returns this node's clock reading from the last pong that the leader has seen. The contact counts from then, so a
        // ping that was delayed extends nothing.
        node.contact.pinged_by((ping.term, from), ping.echo);
        node.contact.heard(ping.echo, ping.version, version);
        node.members_from_leader.lock().clone_from(&ping.members);

        // Pings come regularly, so they also serve as the timer for snapshots of the metadata log.
        node.snapshot_if_due().await;
    }

    let pong = Pong { vote, clock_ms: node.contact.now_ms(), version };
    Ok(Reply::Pong(pong, node.clock.read()))
}

/// Whether this voter would elect the node `from` now, whose log ends with the entry `last`.
fn would_elect(node: &Node, from: Option<NodeId>, last: Option<WireLogId>) -> bool {
    let leadership = node.leadership();
    let has_leader = if leadership.leads {
        !node.contact.is_lost()
    } else {
        leadership.leader.is_some()
            && leadership.leader != from
            && !node.contact.leader_lost(VOTER_SILENCE)
    };

    let own_last = node.last_entry();
    // If two candidates canvass each other, the one with the shorter log, or else the lower id, gives way.
    let gives_way = !node.candidacy.now() || (last, from) > (own_last, Some(node.id));
    !has_leader
        && last >= own_last
        && gives_way
        && node.folder.may_vote()
        && node.check_running().is_ok()
}

/// Carries out an operation that another node forwards.
async fn submit(node: &Node, operation: &Operation, validity: Validity) -> Reply {
    if !node.leads() {
        return Reply::Refused { reason: format!("node {} does not lead the quorum", node.id) };
    }

    let result = node.decide_with(operation.clone(), validity).await;
    if let (Operation::UnregisterBroker { node: removed }, Ok(_)) =
        (operation.unconditional(), &result)
    {
        node.take_vote(*removed).await;
    }
    Reply::Submitted(Box::new(result.map_err(super::messages::Fault::from)))
}
