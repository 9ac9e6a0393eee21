//! How the leader makes a node a member of its cluster.
//!
//! The node first asks for the cluster's id and an id of its own, before it writes anything
//! ([`super::discovery`]). Then it starts and introduces itself, and the leader adds it as a member
//! without a vote. A node that was removed or was only half added introduces itself again at its
//! next start.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;

use super::addresses::parse_voter;
use super::contact::{LEADER_TIMEOUT, PRE_VOTE_TIMEOUT};
use super::messages::Reply;
use super::node::Node;
use crate::ids::NodeId;
use crate::level::{Level, LevelRange};

/// How long a majority may take to accept a new member.
const ADD_LEARNER_TIMEOUT: Duration = Duration::from_secs(10);

/// Handles the request of an empty node at `address` to join the cluster. Rejects it unless the
/// `levels` that it supports include the cluster's metadata version.
///
/// Without a `requested_id`, it gets the id of the member that had this address, or a new one.
pub(super) fn handle_join_request(
    node: &Node,
    requested_id: Option<NodeId>,
    address: &str,
    levels: LevelRange,
) -> Reply {
    let level = node.published.image().level();
    let LevelRange { oldest, newest } = levels;
    // The metadata of an old release is upgraded to `Level::OLDEST` at once, so that level counts.
    if !(oldest..=newest).contains(&level.max(Level::OLDEST)) {
        let reason = format!(
            "the cluster has version {level}, and this node knows {oldest} to {newest}; start it with the release of the others"
        );
        return Reply::Rejected { reason };
    }

    let had_address = |other: &NodeId| {
        node.peers
            .address(*other)
            .is_some_and(|current| current == address)
    };
    choose_id(
        node,
        requested_id.or_else(|| node.other_nodes().into_iter().rfind(had_address)),
    )
}

/// Picks an id for a new node, or checks the one that its operator chose. A node that is not an
/// up-to-date leader refers to the leader instead.
fn choose_id(node: &Node, requested_id: Option<NodeId>) -> Reply {
    // A new leader may not have replayed the cluster's id yet, or the ids that are in use.
    let last_applied = node.raft.data_metrics().borrow_watched().last_applied;
    let is_current =
        last_applied.is_some_and(|highest_id| highest_id.leader_id.term == node.leadership().term);
    if !node.leads_with_majority() || !is_current || node.published.image().level() < Level::OLDEST
    {
        return Reply::Leader(node.known_leader());
    }

    let image = node.published.image();
    let now = node.contact.now();
    if let Some(requested_id) = requested_id {
        let is_used = requested_id == node.id
            || node
                .sessions
                .get(requested_id)
                .is_some_and(|session| !session.is_expired(now));
        if is_used {
            let reason = format!(
                "node {requested_id} is running already: give the new node another id, or none"
            );
            return Reply::Rejected { reason };
        }
    }

    let mut used_ids: BTreeSet<NodeId> = node.other_nodes();
    used_ids.insert(node.id);
    // A node that was removed may still be a replica somewhere.
    let replicas = image.topics().flat_map(|topic| topic.partitions.iter());
    used_ids.extend(replicas.flat_map(|partition| partition.replicas.iter().copied()));
    let highest_id = used_ids.last().map_or(0, |highest_id| highest_id.0);
    let id = requested_id.unwrap_or_else(|| node.promise_id(highest_id));
    Reply::Admitted {
        cluster_id: image.cluster_id().to_owned(),
        node: id,
        identity: image.identity().cloned(),
    }
}

/// Handles a node's greeting. The quorum's leader adds it as a Raft learner if it is no member yet;
/// any other node refers to the leader.
pub(super) fn handle_hello(node: &Arc<Node>, from: Option<NodeId>, address: &str) -> Reply {
    if !node.leadership().is_leader {
        return Reply::Leader(node.known_leader());
    }

    let members = node
        .raft
        .server_metrics()
        .borrow_watched()
        .membership_config
        .clone();
    if let Some(from) = from
        && members.membership().get_node(&from).is_none()
    {
        // A full disk keeps this node's vote from its file. The new member's entry would wait for
        // it, and so block the deletions that free space. The caller introduces itself again.
        if node
            .is_vote_blocked
            .load(std::sync::atomic::Ordering::Acquire)
        {
            tracing::info!(node = %from, "the node cannot join while this node's disk is full");
            return Reply::Ack;
        }

        let node = node.clone();
        let member = parse_voter(address);
        // The caller introduces itself again if this fails.
        env::spawn(async move {
            tracing::info!(node = %from, host = member.host, port = member.port, "a node joins the cluster");
            let addition = env::clock::timeout(
                ADD_LEARNER_TIMEOUT,
                node.raft.add_learner(from, member, /* blocking */ false),
            );
            if let Some(Err(error)) = addition.await {
                tracing::info!(node = %from, %error, "the node cannot join yet");
            }
        });
    }
    Reply::Ack
}

/// Whether this node has replayed all metadata that the leader had at its last ping. A leader needs
/// a majority, and must have replayed its whole log.
pub(super) fn is_up_to_date(node: &Node) -> bool {
    let leadership = node.leadership();
    let version = node.published.image().version();
    if leadership.is_leader {
        return !node.contact.is_lost()
            && node.last_log_id().is_none_or(|last| version >= last.index);
    }
    let has_contact = !node.contact.is_leader_lost(LEADER_TIMEOUT) && !node.contact.is_lost();
    has_contact
        && node
            .contact
            .leader_version()
            .is_some_and(|leader_version| version >= leader_version)
}

/// Whether the leader has lately heard from every other broker that counts as alive. A starting
/// node waits for that before it registers: after a power cut, it would otherwise leave the in-sync
/// sets to a machine that stays off.
pub(super) fn has_leader_heard_all_brokers(node: &Node) -> bool {
    let status = node.status();
    let image = node.published.image();
    let timeout_ms = u64::try_from(PRE_VOTE_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
    let mut members = status.voters.iter().chain(&status.observers);
    members.all(|member| {
        member.node == node.id
            || !image.is_alive(member.node)
            || member.heard_ms_ago.is_some_and(|ago| ago < timeout_ms)
    })
}
