//! What the leader does by itself: it keeps sessions with all nodes, fences those that are lost,
//! gives nodes a vote, upgrades the cluster, and has the controller spread replicas and leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;

use super::contact::{PING_INTERVAL, PRE_VOTE_TIMEOUT, SESSION_TIMEOUT};
use super::demote;
use super::follow::search_leader;
use super::members::{VoterCandidate, desired_voters};
use super::messages::WireVote;
use super::node::{Leadership, Node};
use super::pings::{self, last_majority_time};
use crate::ids::NodeId;
use crate::level::Level;
use crate::operation::Operation;

/// A node is ready to vote if it lacks no more entries than this.
const ENTRIES_BEHIND_MAX: u64 = 100;

/// How long a member that never got as far as registering may be silent before it is removed.
const UNREGISTERED_MEMBER_TIMEOUT: Duration = Duration::from_secs(60);

/// The shortest time between two rounds of [`Operation::Reconcile`].
const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);

/// The loop of the quorum's leader: pings all nodes, fences lost brokers, changes the voters, and
/// runs the controller's periodic maintenance. Runs until dropped. `old_leader` is the leader
/// before this one.
pub(super) async fn lead(node: Arc<Node>, leadership: Leadership, old_leader: Option<NodeId>) {
    node.data_dir.start_serving();
    let started_at = node.contact.now();
    // The voters that elected this node had not heard from the old leader for this long.
    let old_leader_heard_at = started_at.saturating_sub(PRE_VOTE_TIMEOUT);
    node.sessions
        .restart(old_leader.map(|old| (old, old_leader_heard_at)));

    let leader_vote = WireVote {
        term: leadership.term,
        node: node.id,
        committed: true,
    };
    let mut pings = JoinSet::supervised(&node.env.supervisor);
    pings.spawn(demote::demote_outliers(node.clone()));
    pings.spawn(demote::step_down_if_slow(node.clone()));

    let mut ping_tasks = BTreeMap::new();
    let mut tasks = JoinSet::supervised(&node.env.supervisor);
    let mut fencing = BTreeSet::new();
    let mut is_changing_members = false;
    let mut is_searching = false;
    let mut last_reconcile = LastReconcile {
        finished_at: started_at,
        version: 0,
        is_running: false,
    };
    let inherited_index = node.last_log_id().map_or(0, |last| last.index);
    loop {
        // No ping tells the leader what it has yet to replay.
        node.record_peer_version(inherited_index);
        if node.is_only_voter() && !is_changing_members {
            node.contact.never_expire();
        } else {
            node.contact.extend_as_leader(last_majority_time(&node));
        }

        let others = node.other_nodes();
        if others.is_empty() {
            node.clock.reset_to_local();
        }

        ping_tasks.retain(|peer, ping: &mut tokio::task::AbortHandle| {
            let stays = others.contains(peer);
            if !stays {
                ping.abort();
            }
            stays
        });
        for peer in others {
            ping_tasks
                .entry(peer)
                .or_insert_with(|| pings.spawn(pings::ping_peer(node.clone(), peer, leader_vote)));
        }

        for (lost_node, epoch) in lost_brokers(&node) {
            if fencing.insert(lost_node) {
                let node = node.clone();
                tasks.spawn(async move {
                    fence(&node, lost_node, epoch).await;
                    FinishedTask::Fenced(lost_node)
                });
            }
        }

        if !is_changing_members && let Some(change) = due_membership_change(&node) {
            is_changing_members = true;
            // From now on this node may need others.
            node.contact
                .extend_as_leader(last_majority_time(&node).or(Some(node.contact.now())));
            let node = node.clone();
            tasks.spawn(async move {
                change_members(&node, change).await;
                FinishedTask::Changed
            });
        }

        if node.contact.is_lost() && !is_searching {
            // The others may be elsewhere since a restart of all, and follow another leader.
            is_searching = true;
            let node = node.clone();
            tasks.spawn(async move {
                search_leader(&node).await;
                env::clock::sleep(PING_INTERVAL).await;
                FinishedTask::Searched
            });
        }

        if last_reconcile.is_due(&node) {
            last_reconcile.is_running = true;
            let node = node.clone();
            tasks.spawn(async move {
                let version = node.published.image().version();
                let operation =
                    upgradable_level(&node).map_or(Operation::Reconcile, Operation::Upgrade);
                match node.submit_as_leader(operation).await {
                    Ok(_) => FinishedTask::Reconciled(version),
                    Err(_) => FinishedTask::Reconciled(0),
                }
            });
        }

        tokio::select! {
            () = env::clock::sleep(PING_INTERVAL) => {}
            () = node.sessions.changed.notified() => {}
            Some(finished) = tasks.join_next() => match finished {
                Ok(FinishedTask::Fenced(fenced)) => { fencing.remove(&fenced); }
                Ok(FinishedTask::Changed) => is_changing_members = false,
                Ok(FinishedTask::Searched) => is_searching = false,
                Ok(FinishedTask::Reconciled(version)) => {
                    last_reconcile = LastReconcile { finished_at: node.contact.now(), version, is_running: false };
                }
                Err(error) => tracing::error!(%error, "a task of the metadata leader failed"),
            },
        }
    }
}

/// Which background task of the leader has finished.
enum FinishedTask {
    Fenced(NodeId),
    Changed,
    Searched,
    /// Nothing else is due until there is an image after this version.
    Reconciled(u64),
}

/// The last run of [`Operation::Reconcile`]. That decides by the image alone, so it is submitted
/// only after changes.
struct LastReconcile {
    finished_at: Duration,
    version: u64,
    /// Whether a run is under way.
    is_running: bool,
}

impl LastReconcile {
    fn is_due(&self, node: &Node) -> bool {
        let image = node.published.image();
        !self.is_running
            && (image.version() > self.version || upgradable_level(node).is_some())
            && node.contact.now().saturating_sub(self.finished_at) >= RECONCILE_INTERVAL
            && !node.contact.is_lost()
    }
}

/// The highest metadata version level that all nodes support, if the cluster is below it. `None`
/// while any node does not respond.
fn upgradable_level(node: &Node) -> Option<Level> {
    let now = node.contact.now();
    let current = node.published.image().level();
    if current >= Level::NEWEST {
        return None;
    }

    let mut levels = node.other_nodes().into_iter().map(|peer| {
        node.sessions
            .get(peer)
            .filter(|session| session.is_responsive(now))
            .map(|_| node.peers.level(peer))
    });
    levels
        .try_fold(Level::NEWEST, |lowest, level| Some(lowest.min(level?)))
        .filter(|level| *level > current)
}

/// The unfenced brokers whose sessions have expired, with their broker epochs. Empty while this
/// leader has no majority: then it may be the one that is cut off.
fn lost_brokers(node: &Node) -> Vec<(NodeId, i64)> {
    if node.contact.is_lost() {
        return Vec::new();
    }
    let image = node.published.image();
    let now = node.contact.now();
    let is_lost = |id: NodeId| {
        node.sessions
            .get(id)
            .is_some_and(|session| session.is_expired(now))
    };
    let alive = image
        .brokers()
        .filter(|broker| !broker.fenced && broker.id != node.id);
    alive
        .filter(|broker| is_lost(broker.id))
        .map(|broker| (broker.id, broker.epoch))
        .collect()
}

/// Fences a broker whose session has expired; `epoch` is its broker epoch. After a failure it
/// pauses, so that the caller does not retry at once.
async fn fence(node: &Node, lost_node: NodeId, epoch: i64) {
    let problem = if node.reports_hung_disk(lost_node) {
        "has a hung disk"
    } else {
        "does not answer"
    };
    tracing::warn!(node = %lost_node, "this node {problem}; others take over its partitions");
    if let Err(error) = node
        .submit_as_leader(Operation::FenceBroker {
            node: lost_node,
            epoch,
        })
        .await
    {
        tracing::warn!(node = %lost_node, %error, "cannot fence the node yet");
        env::clock::sleep(PING_INTERVAL).await;
    }
}

type Change = ChangeMembers<NodeId, super::types::Voter>;

/// The change of the Raft membership that is due, if any: it finishes an interrupted change,
/// replaces voters, or drops learners that have left the cluster.
fn due_membership_change(node: &Node) -> Option<Change> {
    let metrics = node.raft.metrics();
    let metrics = metrics.borrow_watched();
    let members = metrics.membership_config.membership();
    if let [_, new_voters] = members.get_joint_config().as_slice() {
        // A leader died in the middle of a change.
        return Some(ChangeMembers::ReplaceAllVoters(new_voters.clone()));
    }

    let now = node.contact.now();
    let image = node.published.image();
    let silence = |id: NodeId| {
        node.sessions
            .get(id)
            .map_or(Duration::ZERO, |session| session.silent_for(now))
    };
    let removed = {
        let mut removed = node.removed_members.lock();
        removed.retain(|id| members.get_node(id).is_some() && image.broker(*id).is_none());
        removed.clone()
    };
    let has_left = |id: NodeId| {
        // Its directories stay in the image. The leader that removed it may have died before it
        // took its vote.
        let was_registered = !image.directories(id).is_empty();
        let silence_max = if was_registered {
            SESSION_TIMEOUT
        } else {
            UNREGISTERED_MEMBER_TIMEOUT
        };
        image.broker(id).is_none() && (removed.contains(&id) || silence(id) > silence_max)
    };

    let last_log_index = metrics.last_log_index.unwrap_or(0);
    let progress = metrics.replication.as_ref()?;
    let is_ready = |id: NodeId| {
        let matched = progress
            .get(&id)
            .copied()
            .flatten()
            .map_or(0, |matched| matched.index);
        let is_responsive = node
            .sessions
            .get(id)
            .is_some_and(|session| session.followed_at().is_some() && !session.is_expired(now));
        let is_close = matched > 0 && matched + ENTRIES_BEHIND_MAX >= last_log_index;
        id == node.id || (is_responsive && is_close && image.broker(id).is_some())
    };

    let remaining = members
        .nodes()
        .map(|(id, _)| *id)
        .filter(|id| !has_left(*id));
    let rack = |id: NodeId| image.broker(id).and_then(|broker| broker.rack.as_deref());
    let remaining: Vec<VoterCandidate<'_>> = remaining
        .map(|id| VoterCandidate {
            node: id,
            rack: rack(id),
            is_ready: is_ready(id),
            is_down: image.broker(id).is_some() && silence(id) >= SESSION_TIMEOUT,
            silent_for: silence(id),
        })
        .collect();
    let voters: BTreeSet<NodeId> = members.voter_ids().collect();
    if let Some(desired) = desired_voters(node.id, &voters, &remaining) {
        return Some(ChangeMembers::ReplaceAllVoters(desired));
    }

    let departed: BTreeSet<NodeId> = members
        .non_write_voter_ids()
        .filter(|id| *id != node.id && has_left(*id))
        .collect();
    (!departed.is_empty()).then_some(ChangeMembers::RemoveNodes(departed))
}

/// Proposes a change of the quorum's members. After a failure it pauses, so that the caller does
/// not retry at once.
async fn change_members(node: &Node, change: Change) {
    tracing::info!(?change, "the members of the metadata quorum change");
    if let Err(error) = node
        .raft
        .change_membership(change, /* retain as learners */ true)
        .await
    {
        tracing::warn!(%error, "cannot change the members of the metadata quorum yet");
        env::clock::sleep(PING_INTERVAL).await;
    }
}
