//! What a follower does: it watches the leader, and replaces it when it is lost.
//!
//! A leader is lost if its process is gone (its connection closes and its address refuses a new
//! one) or if it is silent for [`LEADER_TIMEOUT`]. Before a voter stands for election, it asks the
//! others whether they would elect it ([`Message::PreVote`]). So a node that alone lost the leader
//! disturbs nobody.
//!
//! It then has the votes stored by the voters before openraft asks for them. An election is
//! repeated after a short time, which a busy disk may exceed again and again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use link::TrafficClass;
use openraft::async_runtime::WatchReceiver;

use super::contact::LEADER_TIMEOUT;
use super::messages::{Message, Reply, WireVote};
use super::node::{Leadership, Node};
use super::peers::PeerError;
use crate::ids::NodeId;

/// How long voters wait for the winner of an election before the next one, and at most as long
/// again.
const ELECTION_WAIT: Duration = Duration::from_millis(250);

/// The pause between two attempts.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// The longest pause, after many attempts.
const RETRY_BACKOFF_MAX: Duration = Duration::from_millis(500);

/// How long a quick answer may take.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(250);

/// How long a voter may take to store its vote.
const VOTE_TIMEOUT: Duration = Duration::from_secs(5);

/// The loop of a Raft follower: watches the leader, and runs for election or searches for a new one
/// when it is lost. Runs until dropped, which happens when `leadership` changes.
pub(super) async fn follow(node: Arc<Node>, leadership: Leadership) {
    node.contact.reset_leader_timer();
    loop {
        match leadership.leader {
            Some(leader) => watch_leader(&node, leader).await,
            // An election may be under way.
            None if leadership.is_voter && !node.is_only_voter() => {
                env::clock::sleep(ELECTION_WAIT + node.jitter(ELECTION_WAIT)).await;
            }
            None => {}
        }

        if node.is_unfit_to_lead() {
            // A slow node lets others go first. It still stands if nobody else wins, because it may
            // have the longest log.
            env::clock::sleep(ELECTION_WAIT).await;
        }

        let mut backoff = RETRY_BACKOFF;
        while leadership.leader.is_none() || node.contact.is_leader_lost(LEADER_TIMEOUT) {
            if leadership.is_voter
                && node.data_dir.may_vote()
                && run_for_election(&node, leadership).await
            {
                // The next election is due if nobody wins this one.
                env::clock::sleep(ELECTION_WAIT + node.jitter(ELECTION_WAIT)).await;
            }
            search_leader(&node).await;
            env::clock::sleep(backoff + node.jitter(backoff)).await;
            backoff = (2 * backoff).min(RETRY_BACKOFF_MAX);
        }
    }
}

/// Returns when the quorum's leader is lost: it has timed out, or nothing listens at its address.
/// Checks the latter whenever the connection closes.
async fn watch_leader(node: &Node, leader: NodeId) {
    let mut backoff = RETRY_BACKOFF;
    while !node.contact.is_leader_lost(LEADER_TIMEOUT) {
        match node
            .peers
            .call(leader, Message::Hello, REQUEST_TIMEOUT)
            .await
        {
            Ok(_) => {
                backoff = RETRY_BACKOFF;
                tokio::select! {
                    () = node.contact.wait_for_leader_loss() => {}
                    () = node.peers.link.disconnected(leader, TrafficClass::Heartbeat) => {}
                }
            }
            Err(PeerError::NoListener(_)) => node.contact.record_leader_exit(),
            Err(_) => {
                env::clock::sleep(backoff).await;
                backoff = (2 * backoff).min(RETRY_BACKOFF_MAX);
            }
        }
    }
}

/// Starts a Raft election if a majority of the voters grants a pre-vote. Returns whether it did.
///
/// The voters store their votes before openraft asks for them, because [`ELECTION_WAIT`] can be too
/// short for a busy disk.
async fn run_for_election(node: &Arc<Node>, leadership: Leadership) -> bool {
    let last_log_id = node.last_log_id();
    // While this guard lives, the node grants pre-votes only to better candidates.
    let _candidacy = node.candidacy.begin();
    let would_elect = |reply: &Reply| matches!(reply, Reply::PreVoteGranted(true));
    if !majority_agrees(
        node,
        &Message::PreVote { last: last_log_id },
        REQUEST_TIMEOUT,
        would_elect,
    )
    .await
    {
        return false;
    }
    // Voters reject candidates for a short time after the old leader's last append.
    env::clock::sleep(node.contact.remaining_leader_lease()).await;
    if !node.data_dir.may_vote() || !is_still_follower_in_term(node, leadership).await {
        return false;
    }
    let vote = WireVote {
        term: leadership.term + 1,
        node: node.id,
        committed: false,
    };
    // A voter that has a higher vote counts too. Only an election raises this node's term, so
    // otherwise the node with the longest log could stay behind in terms for ever.
    let has_stored = |reply: &Reply| matches!(reply, Reply::Voted { granted, vote: peer_vote, .. } if *granted || *peer_vote > vote);
    if !majority_agrees(
        node,
        &Message::Vote {
            vote,
            last: last_log_id,
        },
        VOTE_TIMEOUT,
        has_stored,
    )
    .await
        || !is_still_follower_in_term(node, leadership).await
    {
        return false;
    }

    tracing::info!(
        term = vote.term,
        "this node stands for election as leader of the cluster metadata"
    );
    node.raft
        .trigger()
        .elect(/* pre-vote */ false)
        .await
        .is_ok()
}

/// Whether this node is still in the same term, and does not lead. openraft reports a win only once
/// the vote is stored, so a node with a slow disk would otherwise stand against itself.
async fn is_still_follower_in_term(node: &Node, leadership: Leadership) -> bool {
    let check = node.raft.with_raft_state(move |state| {
        state.vote_ref().leader_id().term == leadership.term && !state.server_state.is_leader()
    });
    check.await.unwrap_or(false)
}

/// Sends `message` to all voters, and returns whether a majority `agrees`, this node included.
/// During a membership change, that needs a majority of both voter sets.
async fn majority_agrees(
    node: &Arc<Node>,
    message: &Message,
    timeout: Duration,
    agrees: impl Fn(&Reply) -> bool,
) -> bool {
    let members = node
        .raft
        .server_metrics()
        .borrow_watched()
        .membership_config
        .clone();
    let mut requests = JoinSet::new();
    for voter in members.voter_ids().filter(|voter| *voter != node.id) {
        let node = node.clone();
        let message = message.clone();
        requests.spawn(async move { (voter, node.peers.call(voter, message, timeout).await) });
    }

    let mut agreed = vec![node.id];
    loop {
        let is_majority = |voters: &BTreeSet<NodeId>| {
            2 * agreed.iter().filter(|voter| voters.contains(voter)).count() > voters.len()
        };
        if members
            .membership()
            .get_joint_config()
            .iter()
            .all(is_majority)
        {
            return true;
        }
        match requests.join_next().await {
            Some(Ok((voter, Ok(reply)))) if agrees(&reply) => agreed.push(voter),
            Some(_) => {}
            None => return false,
        }
    }
}

/// Searches for the quorum's leader by greeting all known nodes, or the configured join addresses
/// if none responds. Then greets the leader that they name.
pub(super) async fn search_leader(node: &Arc<Node>) {
    let mut requests = JoinSet::new();
    for other in node.other_nodes() {
        let node = node.clone();
        requests.spawn(async move {
            node.peers
                .call(other, Message::Hello, REQUEST_TIMEOUT)
                .await
        });
    }

    let mut is_reached = false;
    while let Some(response) = requests.join_next().await {
        if let Ok(Ok(reply)) = response {
            is_reached = true;
            greet_leader(node, reply).await;
        }
    }

    if !is_reached {
        for address in &node.join_addresses {
            if let Ok(reply) = node
                .peers
                .call_at(address, Message::Hello, REQUEST_TIMEOUT)
                .await
            {
                greet_leader(node, reply).await;
            }
        }
    }
}

/// If `reply` names the quorum's leader, records its address and sends it a `Hello`, so that it
/// knows where this node is.
async fn greet_leader(node: &Arc<Node>, reply: Reply) {
    if let Reply::Leader(Some((leader, address))) = reply
        && leader != node.id
    {
        node.peers.record_address(leader, &address);
        let _ = node
            .peers
            .call(leader, Message::Hello, REQUEST_TIMEOUT)
            .await;
    }
}
