//! The task in which the leader pings one other node, and what the answers do to its session.

use std::sync::Arc;
use std::time::Duration;

use link::TrafficClass;

use super::contact::{PING_EVERY, SESSION_SILENCE, VOTER_SILENCE};
use super::members;
use super::messages::{Message, Ping, Reply, WireVote};
use super::node::Node;
use super::peers::AskError;
use super::sessions::Sessions;
use super::stall::Stall;
use super::status::{MemberStatus, Reach};
use crate::ids::NodeId;

impl Sessions {
    /// All members as their leader sees them.
    pub(super) fn members(&self, node: &Node) -> Vec<MemberStatus> {
        let metrics = node.raft.metrics();
        let metrics = metrics.borrow();
        let now = node.contact.now();
        let members = metrics.membership_config.nodes().map(|(id, _)| {
            let stored = match &metrics.replication {
                _ if *id == node.id => metrics.last_log_index,
                Some(progress) => progress.get(id).copied().flatten().map(|stored| stored.index),
                None => None,
            };
            let heard = match self.get(*id) {
                _ if *id == node.id => Some(Duration::ZERO),
                Some(session) if session.followed.is_some() => Some(session.silence(now)),
                Some(_) | None => None,
            };
            MemberStatus {
                node: *id,
                is_voter: metrics.membership_config.voter_ids().any(|voter| voter == *id),
                stored,
                heard_ms_ago: heard.map(|ago| u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)),
                address: node.peers.address(*id),
            }
        });
        members.collect()
    }
}

/// Pings one node and updates its session, for as long as this node leads with `own_vote`.
pub(super) async fn ping_peer(node: Arc<Node>, peer: NodeId, own_vote: WireVote) {
    node.sessions.begin(peer, node.contact.now());
    // A new leader may not have replayed all that is committed. Its own image must not count as up to date then.
    let inherited = node.last_entry().map_or(0, |last| last.index);
    let mut stall = Stall::default();

    loop {
        let sent = node.contact.now();
        if node.sessions.is_paused(sent) {
            env::clock::sleep(PING_EVERY / 4).await;
            continue;
        }

        let version = node.published.image().version().max(inherited);
        let ping = Ping {
            term: own_vote.term,
            echo: node.sessions.echo(peer, majority_at(&node)),
            version,
            members: node.sessions.members(&node),
        };
        let ping = Message::Ping(ping, node.clock.timing_for(peer));
        match node.peers.ask(peer, ping, SESSION_SILENCE).await {
            Ok(Reply::Pong(pong, reading)) => {
                node.clock.compare(node.id, node.others().len() + 1, peer, reading, sent);
                // A stalled node's answers do not count until it is fenced, so its contact ends first.
                if is_stalled(&node, peer, &mut stall, pong.version) {
                    let _ = node.raft.trigger().heartbeat().await;
                    env::clock::sleep(PING_EVERY).await;
                    continue;
                }

                let is_first =
                    node.sessions.get(peer).is_some_and(|session| session.answer.is_none());
                let counted = (node.peers.reach(peer) == Reach::Answers).then_some(own_vote);
                if node.sessions.answered(peer, sent, node.contact.now(), &pong, counted) {
                    node.peers.link.disconnect(peer, TrafficClass::Consensus);
                }
                // Tells the node what is committed. Its answer tells this one if another was elected.
                if pong.version < version || pong.vote.term > own_vote.term {
                    let _ = node.raft.trigger().heartbeat().await;
                }
                if is_first {
                    // The next ping has an echo and begins the node's contact.
                    continue;
                }
                tokio::select! {
                    () = env::clock::sleep(PING_EVERY) => {}
                    () = node.peers.link.disconnected(peer, TrafficClass::Heartbeat) => {}
                }
            }
            Err(AskError::Absent(_)) => {
                node.sessions.gone(peer);
                env::clock::sleep(PING_EVERY).await;
            }
            Ok(_) | Err(_) => {
                env::clock::sleep(PING_EVERY / 4).await;
            }
        }
    }
}

/// Whether a node has to be fenced, or stay so, although it answers pings: its disk hangs, or it stores no metadata.
fn is_stalled(node: &Node, peer: NodeId, stall: &mut Stall, version: u64) -> bool {
    let image = node.published.image();
    let takes_no_metadata = stall.observe(version, image.version(), node.contact.now());
    (node.is_hung(peer) && !is_needed_beside_wiped_voter(node, peer))
        || (takes_no_metadata && image.is_alive(peer) && has_majority_without(node, peer))
}

/// Whether the majority depends on `peer` because another voter has lost its data. That voter reports quick disks, but cannot
/// confirm a leader yet.
fn is_needed_beside_wiped_voter(node: &Node, peer: NodeId) -> bool {
    let answers_without_vote = |other: NodeId| {
        other != peer
            && node.is_voter(other)
            && node
                .sessions
                .get(other)
                .is_some_and(|it| it.answer.is_some() && it.followed.is_none())
    };
    node.others().into_iter().any(answers_without_vote) && !has_majority_without(node, peer)
}

/// Whether the other voters that follow this leader are a majority.
pub(super) fn has_majority_without(node: &Node, left_out: NodeId) -> bool {
    majority_among(node, |voter| voter != left_out)
        .is_some_and(|at| node.contact.now() < at + VOTER_SILENCE)
}

/// When a majority of the voters last followed this leader.
pub(super) fn majority_at(node: &Node) -> Option<Duration> {
    majority_among(node, |_| true)
}

/// When a majority of the voters last followed this leader, counting only the voters that pass `counts`.
fn majority_among(node: &Node, is_counted: impl Fn(NodeId) -> bool) -> Option<Duration> {
    let members = node.raft.server_metrics().borrow().membership_config.clone();
    let now = node.contact.now();
    members::majority_at(members.membership().get_joint_config(), |voter| {
        let followed =
            if voter == node.id { Some(now) } else { node.sessions.get(voter)?.followed() };
        followed.filter(|_| is_counted(voter))
    })
}
