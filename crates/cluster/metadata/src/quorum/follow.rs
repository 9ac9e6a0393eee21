//! What a follower does: it watches the leader, and replaces it when it is lost.
//!
//! A leader is lost if its process is gone (its connection closes and its address refuses a new one) or if
//! it is silent for [`LEADER_SILENCE`]. Before a voter stands for election, it asks the others whether
//! they would elect it ([`Message::Canvass`]). So a node that alone lost the leader disturbs nobody.
//!
//! It then has the votes stored by the voters before openraft asks for them. openraft waits for a vote
//! only for a fixed time, which a busy disk may exceed again and again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use link::TrafficClass;

use super::contact::LEADER_SILENCE;
use super::messages::{Message, Reply, WireVote};
use super::node::{Leadership, Node};
use super::peers::AskError;
use crate::ids::NodeId;

/// How long voters wait for the winner of an election before the next one, and at most as long again.
const ELECTION_WAIT: Duration = Duration::from_millis(250);

/// The pause between two attempts.
const RETRY: Duration = Duration::from_millis(20);

/// The longest pause, after many attempts.
const RETRY_MAX: Duration = Duration::from_millis(500);

/// How long a quick answer may take.
const QUICK: Duration = Duration::from_millis(250);

/// How long a voter may take to store its vote.
const VOTE_WITHIN: Duration = Duration::from_secs(5);

/// Watches the leader, and stands for election or searches for a new one when it is lost. Runs until dropped, which happens when
/// `leadership` changes.
pub(super) async fn follow(node: Arc<Node>, leadership: Leadership) {
    node.contact.new_leader();
    loop {
        match leadership.leader {
            Some(leader) => watch(&node, leader).await,
            // An election may be under way.
            None if leadership.is_voter && !node.is_only_voter() => {
                env::clock::sleep(ELECTION_WAIT + node.jitter(ELECTION_WAIT)).await;
            }
            None => {}
        }

        if node.is_unfit_to_lead() {
            // A slow node lets others go first. It still stands if nobody else wins, because it may have the longest log.
            env::clock::sleep(ELECTION_WAIT).await;
        }

        let mut pause = RETRY;
        while leadership.leader.is_none() || node.contact.leader_lost(LEADER_SILENCE) {
            if leadership.is_voter && node.folder.may_vote() && stand(&node, leadership).await {
                // The next election is due if nobody wins this one.
                env::clock::sleep(ELECTION_WAIT + node.jitter(ELECTION_WAIT)).await;
            }
            search(&node).await;
            env::clock::sleep(pause + node.jitter(pause)).await;
            pause = (2 * pause).min(RETRY_MAX);
        }
    }
}

/// Returns when the leader is lost.
async fn watch(node: &Node, leader: NodeId) {
    let mut pause = RETRY;
    while !node.contact.leader_lost(LEADER_SILENCE) {
        match node.peers.ask(leader, Message::Hello, QUICK).await {
            Ok(_) => {
                pause = RETRY;
                tokio::select! {
                    () = node.contact.until_lost() => {}
                    () = node.peers.link.disconnected(leader, TrafficClass::Heartbeat) => {}
                }
            }
            Err(AskError::Absent(_)) => node.contact.leader_gone(),
            Err(_) => {
                env::clock::sleep(pause).await;
                pause = (2 * pause).min(RETRY_MAX);
            }
        }
    }
}

/// Starts an election if a majority of the voters would elect this node. Returns whether it did.
async fn stand(node: &Arc<Node>, leadership: Leadership) -> bool {
    let last = node.last_entry();
    let _candidacy = node.candidacy.begin();
    let would_elect = |reply: &Reply| matches!(reply, Reply::WouldElect(true));
    if !majority(node, &Message::Canvass { last }, QUICK, would_elect).await {
        return false;
    }
    env::clock::sleep(node.contact.lease()).await;
    if !node.folder.may_vote() || !is_current(node, leadership).await {
        return false;
    }
    let vote = WireVote { term: leadership.term + 1, node: node.id, committed: false };
    // Only an election raises this node's term. So a later vote must not prevent one, or the node with the longest log
    // could stay behind in terms for ever.
    let has_stored = |reply: &Reply| matches!(reply, Reply::Voted { granted, vote: theirs, .. } if *granted || *theirs > vote);
    if !majority(node, &Message::Vote { vote, last }, VOTE_WITHIN, has_stored).await
        || !is_current(node, leadership).await
    {
        return false;
    }

    tracing::info!(
        term = vote.term,
        "this node stands for election as leader of the cluster metadata"
    );
    node.raft.trigger().elect().await.is_ok()
}

/// Whether this node is still in the same term, and does not lead. openraft reports a win only once the vote is stored,
/// so a node with a slow disk would otherwise stand against itself.
async fn is_current(node: &Node, leadership: Leadership) -> bool {
    let asked = node.raft.with_raft_state(move |state| {
        state.vote_ref().leader_id().term == leadership.term && !state.server_state.is_leader()
    });
    asked.await.unwrap_or(false)
}

/// Asks all voters, and returns whether a majority agrees, this node included.
async fn majority(
    node: &Arc<Node>,
    message: &Message,
    within: Duration,
    agrees: impl Fn(&Reply) -> bool,
) -> bool {
    let members = node.raft.server_metrics().borrow().membership_config.clone();
    let mut asked = JoinSet::new();
    for voter in members.voter_ids().filter(|voter| *voter != node.id) {
        let node = node.clone();
        let message = message.clone();
        asked.spawn(async move { (voter, node.peers.ask(voter, message, within).await) });
    }

    let mut agreed = vec![node.id];
    loop {
        let is_majority = |set: &BTreeSet<NodeId>| {
            2 * agreed.iter().filter(|voter| set.contains(voter)).count() > set.len()
        };
        if members.membership().get_joint_config().iter().all(is_majority) {
            return true;
        }
        match asked.join_next().await {
            Some(Ok((voter, Ok(reply)))) if agrees(&reply) => agreed.push(voter),
            Some(_) => {}
            None => return false,
        }
    }
}

/// Tells all nodes that might know the leader where this one is. The leader makes itself known.
pub(super) async fn search(node: &Arc<Node>) {
    let mut asked = JoinSet::new();
    for other in node.others() {
        let node = node.clone();
        asked.spawn(async move { node.peers.ask(other, Message::Hello, QUICK).await });
    }

    let mut is_reached = false;
    while let Some(answer) = asked.join_next().await {
        if let Ok(Ok(reply)) = answer {
            is_reached = true;
            introduce(node, reply).await;
        }
    }

    if !is_reached {
        for address in &node.join {
            if let Ok(reply) = node.peers.ask_at(address, Message::Hello, QUICK).await {
                introduce(node, reply).await;
            }
        }
    }
}

/// If a reply names the leader, notes its address and introduces this node to it.
async fn introduce(node: &Arc<Node>, reply: Reply) {
    if let Reply::Leader(Some((leader, address))) = reply
        && leader != node.id
    {
        node.peers.heard(leader, &address);
        let _ = node.peers.ask(leader, Message::Hello, QUICK).await;
    }
}
