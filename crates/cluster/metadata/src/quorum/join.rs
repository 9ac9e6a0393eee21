//! How the leader makes a node a member of its cluster.
//!
//! The node first asks for the cluster's id and an id of its own, before it writes anything ([`super::seek`]).
//! Then it starts and introduces itself, and the leader adds it as a member without a vote. A node that
//! was removed or was only half added introduces itself again at its next start.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::addresses::voter;
use super::contact::{LEADER_SILENCE, VOTER_SILENCE};
use super::messages::Reply;
use super::node::Node;
use crate::ids::NodeId;
use crate::level::{Level, Levels};

/// How long a majority may take to accept a new member.
const ADD_WITHIN: Duration = Duration::from_secs(10);

/// Answers an empty node at `address` that wants to join. Without an id of its own, it gets that of the member that had this
/// address.
pub(super) fn enrol(node: &Node, wanted: Option<NodeId>, address: &str, levels: Levels) -> Reply {
    let level = node.published.image().level();
    let Levels { oldest, newest } = levels;
    // The leader raises a level below the oldest at once.
    if !(oldest..=newest).contains(&level.max(Level::OLDEST)) {
        let reason = format!(
            "the cluster has version {level}, and this node knows {oldest} to {newest}; start it with the release of the others"
        );
        return Reply::Refused { reason };
    }

    let was_there =
        |other: &NodeId| node.peers.address(*other).is_some_and(|known| known == address);
    choose_id(node, wanted.or_else(|| node.others().into_iter().rfind(was_there)))
}

/// Picks an id for a new node, or checks the one that its operator chose.
fn choose_id(node: &Node, wanted: Option<NodeId>) -> Reply {
    // A new leader may not have replayed the cluster's id yet, or the ids that are in use.
    let replayed = node.raft.data_metrics().borrow().last_applied;
    let is_current = replayed.is_some_and(|last| last.leader_id.term == node.leadership().term);
    if !node.leads() || !is_current || node.published.image().level() < Level::OLDEST {
        return Reply::Leader(node.known_leader());
    }

    let image = node.published.image();
    let now = node.contact.now();
    if let Some(wanted) = wanted {
        let is_used = wanted == node.id
            || node.sessions.get(wanted).is_some_and(|session| !session.is_dead(now));
        if is_used {
            let reason =
                format!("node {wanted} is running already: give the new node another id, or none");
            return Reply::Refused { reason };
        }
    }

    let mut used: BTreeSet<NodeId> = node.others();
    used.insert(node.id);
    // A node that was removed may still be a replica somewhere.
    let replicas = image.topics().flat_map(|topic| topic.partitions.iter());
    used.extend(replicas.flat_map(|partition| partition.replicas.iter().copied()));
    let last = used.last().map_or(0, |last| last.0);
    let id = wanted.unwrap_or_else(|| node.promise_id(last));
    Reply::Enrolled {
        cluster_id: image.cluster_id().to_owned(),
        node: id,
        identity: image.identity().cloned(),
    }
}

/// Answers a node that introduces itself, and makes it a member if it is none.
pub(super) fn welcome(node: &Arc<Node>, from: Option<NodeId>, address: &str) -> Reply {
    if !node.leadership().leads {
        return Reply::Leader(node.known_leader());
    }

    let members = node.raft.server_metrics().borrow().membership_config.clone();
    if let Some(from) = from
        && members.membership().get_node(&from).is_none()
    {
        let node = node.clone();
        let member = voter(address);
        // The caller introduces itself again if this fails.
        env::spawn(async move {
            tracing::info!(node = %from, host = member.host, port = member.port, "a node joins the cluster");
            let waits_for_catch_up = false;
            let added = env::clock::timeout(
                ADD_WITHIN,
                node.raft.add_learner(from, member, waits_for_catch_up),
            );
            if let Some(Err(error)) = added.await {
                tracing::info!(node = %from, %error, "the node cannot join yet");
            }
        });
    }
    Reply::Noted
}

/// Whether this node has a leader, and has replayed what that had when it last pinged.
pub(super) fn is_up_to_date(node: &Node) -> bool {
    let leadership = node.leadership();
    let version = node.published.image().version();
    if leadership.leads {
        return !node.contact.is_lost()
            && node.last_entry().is_none_or(|last| version >= last.index);
    }
    let is_heard = !node.contact.leader_lost(LEADER_SILENCE) && !node.contact.is_lost();
    is_heard && node.contact.leader_version().is_some_and(|theirs| version >= theirs)
}

/// Whether the leader has lately heard from every other broker that counts as alive. A starting node waits for that before it
/// registers: after a power cut, it would otherwise leave the in-sync sets to a machine that stays off.
pub(super) fn is_settled(node: &Node) -> bool {
    let status = node.status();
    let image = node.published.image();
    let limit = u64::try_from(VOTER_SILENCE.as_millis()).unwrap_or(u64::MAX);
    let mut members = status.voters.iter().chain(&status.observers);
    members.all(|member| {
        member.node == node.id
            || !image.is_alive(member.node)
            || member.heard_ms_ago.is_some_and(|ago| ago < limit)
    })
}
