//! The task in which the leader pings one other node, and what the answers do to its session.

use std::sync::Arc;
use std::time::Duration;

use link::TrafficClass;
use openraft::async_runtime::WatchReceiver;

use super::contact::{PING_INTERVAL, PRE_VOTE_TIMEOUT, SESSION_TIMEOUT};
use super::members;
use super::messages::{Message, Ping, Reply, WireVote};
use super::node::Node;
use super::peers::PeerError;
use super::sessions::Sessions;
use super::stall::StallDetector;
use super::status::{MemberStatus, Reachability};
use crate::ids::NodeId;

impl Sessions {
    /// The status of all quorum members as their leader sees them: how much of the log each has
    /// stored, and when it last responded.
    pub(super) fn members(&self, node: &Node) -> Vec<MemberStatus> {
        let metrics = node.raft.metrics();
        let metrics = metrics.borrow_watched();
        let now = node.contact.now();
        let members = metrics.membership_config.nodes().map(|(id, _)| {
            let stored_index = match &metrics.replication {
                _ if *id == node.id => metrics.last_log_index,
                Some(progress) => progress
                    .get(id)
                    .copied()
                    .flatten()
                    .map(|stored_index| stored_index.index),
                None => None,
            };
            let silent_for = match self.get(*id) {
                _ if *id == node.id => Some(Duration::ZERO),
                Some(session) if session.followed_at.is_some() => Some(session.silent_for(now)),
                Some(_) | None => None,
            };
            MemberStatus {
                node: *id,
                is_voter: metrics
                    .membership_config
                    .voter_ids()
                    .any(|voter| voter == *id),
                stored: stored_index,
                heard_ms_ago: silent_for
                    .map(|ago| u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)),
                address: node.peers.address(*id),
            }
        });
        members.collect()
    }
}

/// Sends heartbeats to one node and updates its session, for as long as this node leads with
/// `leader_vote`.
///
/// Each ping echoes the node's last response, which extends its *contact*: the lease during which
/// it knows that it is not fenced.
pub(super) async fn ping_peer(node: Arc<Node>, peer: NodeId, leader_vote: WireVote) {
    node.sessions.begin(peer, node.contact.now());
    // A new leader may not have replayed all that is committed. Its own image must not count as up
    // to date then.
    let inherited_index = node.last_log_id().map_or(0, |last| last.index);
    let mut stall = StallDetector::default();

    loop {
        let sent_at = node.contact.now();
        if node.sessions.is_paused(sent_at) {
            env::clock::sleep(PING_INTERVAL / 4).await;
            continue;
        }

        let version = node.published.image().version().max(inherited_index);
        let ping = Ping {
            term: leader_vote.term,
            echo: node.sessions.echo(peer, last_majority_time(&node)),
            version,
            members: node.sessions.members(&node),
        };
        let ping = Message::Ping(ping, node.clock.sync_for(peer));
        match node.peers.call(peer, ping, SESSION_TIMEOUT).await {
            Ok(Reply::Pong(pong, reading)) => {
                node.clock.record_sample(
                    node.id,
                    node.other_nodes().len() + 1,
                    peer,
                    reading,
                    sent_at,
                );
                // A stalled node's answers do not count until it is fenced, so its contact ends
                // first.
                if is_stalled(&node, peer, &mut stall, pong.version) {
                    let _ = node.raft.trigger().heartbeat().await;
                    env::clock::sleep(PING_INTERVAL).await;
                    continue;
                }

                let is_first = node
                    .sessions
                    .get(peer)
                    .is_some_and(|session| session.last_response.is_none());
                let countable_vote =
                    (node.peers.reachability(peer) == Reachability::Answers).then_some(leader_vote);
                let was_unreachable = node.sessions.record_pong(
                    peer,
                    sent_at,
                    node.contact.now(),
                    &pong,
                    countable_vote,
                );
                if was_unreachable {
                    node.peers.link.disconnect(peer, TrafficClass::Consensus);
                }
                // Tells the node what is committed. Its answer tells this one if another was
                // elected.
                if pong.version < version || pong.vote.term > leader_vote.term {
                    let _ = node.raft.trigger().heartbeat().await;
                }
                if is_first {
                    // The next ping has an echo and begins the node's contact.
                    continue;
                }
                tokio::select! {
                    () = env::clock::sleep(PING_INTERVAL) => {}
                    () = node.peers.link.disconnected(peer, TrafficClass::Heartbeat) => {}
                }
            }
            Err(PeerError::NoListener(_)) => {
                node.sessions.record_exit(peer);
                env::clock::sleep(PING_INTERVAL).await;
            }
            Ok(_) | Err(_) => {
                env::clock::sleep(PING_INTERVAL / 4).await;
            }
        }
    }
}

/// Whether a node has to be fenced, or stay so, although it answers pings: its disk hangs, or it
/// stores no metadata.
fn is_stalled(node: &Node, peer: NodeId, stall: &mut StallDetector, version: u64) -> bool {
    let image = node.published.image();
    let is_stuck = stall.observe(version, image.version(), node.contact.now());
    (node.is_hung(peer) && !is_needed_beside_wiped_voter(node, peer))
        || (is_stuck && image.is_alive(peer) && has_majority_without(node, peer))
}

/// Whether the quorum's majority depends on `peer`, because another voter has lost its data. That
/// voter responds and looks healthy, but may not vote until it has caught up.
fn is_needed_beside_wiped_voter(node: &Node, peer: NodeId) -> bool {
    let responds_without_vote = |other: NodeId| {
        other != peer
            && node.is_voter(other)
            && node.sessions.get(other).is_some_and(|session| {
                session.last_response.is_some() && session.followed_at.is_none()
            })
    };
    node.other_nodes().into_iter().any(responds_without_vote) && !has_majority_without(node, peer)
}

/// Whether the other voters that follow this leader are a majority.
pub(super) fn has_majority_without(node: &Node, excluded: NodeId) -> bool {
    last_majority_time_among(node, |voter| voter != excluded)
        .is_some_and(|majority_time| node.contact.now() < majority_time + PRE_VOTE_TIMEOUT)
}

/// When a majority of the voters last followed this leader.
pub(super) fn last_majority_time(node: &Node) -> Option<Duration> {
    last_majority_time_among(node, |_| true)
}

/// The latest time at which a majority of the voters was known to follow this leader, counting only
/// those that pass `is_counted`. `None` if there was none.
fn last_majority_time_among(node: &Node, is_counted: impl Fn(NodeId) -> bool) -> Option<Duration> {
    let members = node
        .raft
        .server_metrics()
        .borrow_watched()
        .membership_config
        .clone();
    let now = node.contact.now();
    members::last_majority_time(members.membership().get_joint_config(), |voter| {
        let followed_at = if voter == node.id {
            Some(now)
        } else {
            node.sessions.get(voter)?.followed_at()
        };
        followed_at.filter(|_| is_counted(voter))
    })
}
