//! What the leader does by itself: it keeps sessions with all nodes, fences those that are lost, gives
//! nodes a vote, upgrades the cluster, and has the controller spread replicas and leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use openraft::ChangeMembers;

use super::contact::{PING_EVERY, SESSION_SILENCE, VOTER_SILENCE};
use super::demote;
use super::follow::search;
use super::members::{Member, wanted_voters};
use super::messages::WireVote;
use super::node::{Leadership, Node};
use super::pings::{self, majority_at};
use crate::ids::NodeId;
use crate::level::Level;
use crate::operation::Operation;

/// A node is ready to vote if it lacks no more entries than this.
const ENTRIES_BEHIND_MAX: u64 = 100;

/// How long a member that never got as far as registering may be silent before it is removed.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

/// The shortest time between two rounds of [`Operation::Tend`].
const TEND_EVERY: Duration = Duration::from_secs(1);

/// The leader's loop: pings all nodes, fences lost ones, changes the voters, and tends the cluster. Runs until dropped.
/// `old_leader` is the leader before this one.
pub(super) async fn lead(node: Arc<Node>, leadership: Leadership, old_leader: Option<NodeId>) {
    node.folder.serve();
    let begun = node.contact.now();
    let heard = begun.saturating_sub(VOTER_SILENCE);
    node.sessions.restart(old_leader.map(|old| (old, heard)));

    let own_vote = WireVote { term: leadership.term, node: node.id, committed: true };
    let mut pings = JoinSet::supervised(&node.env.supervisor);
    pings.spawn(demote::demote_outliers(node.clone()));
    pings.spawn(demote::make_way_if_unfit(node.clone()));

    let mut pinged = BTreeMap::new();
    let mut work = JoinSet::supervised(&node.env.supervisor);
    let mut fencing = BTreeSet::new();
    let mut changing = false;
    let mut searching = false;
    let mut tended = Tended { at: begun, version: 0, is_running: false };
    let inherited = node.last_entry().map_or(0, |last| last.index);
    loop {
        // No ping tells the leader what it has yet to replay.
        node.note_version(inherited);
        if node.is_only_voter() && !changing {
            node.contact.needs_nobody();
        } else {
            node.contact.led_at(majority_at(&node));
        }

        let others = node.others();
        if others.is_empty() {
            node.clock.stand_alone();
        }

        pinged.retain(|peer, ping: &mut tokio::task::AbortHandle| {
            let stays = others.contains(peer);
            if !stays {
                ping.abort();
            }
            stays
        });
        for peer in others {
            pinged
                .entry(peer)
                .or_insert_with(|| pings.spawn(pings::ping_peer(node.clone(), peer, own_vote)));
        }

        for (lost, epoch) in lost_brokers(&node) {
            if fencing.insert(lost) {
                let node = node.clone();
                work.spawn(async move {
                    fence(&node, lost, epoch).await;
                    FinishedTask::Fenced(lost)
                });
            }
        }

        if !changing && let Some(change) = wanted_change(&node) {
            changing = true;
            // From now on this node may need others.
            node.contact.led_at(majority_at(&node).or(Some(node.contact.now())));
            let node = node.clone();
            work.spawn(async move {
                change_members(&node, change).await;
                FinishedTask::Changed
            });
        }

        if node.contact.is_lost() && !searching {
            // The others may be elsewhere since a restart of all, and follow another leader.
            searching = true;
            let node = node.clone();
            work.spawn(async move {
                search(&node).await;
                env::clock::sleep(PING_EVERY).await;
                FinishedTask::Searched
            });
        }

        if tended.is_due(&node) {
            tended.is_running = true;
            let node = node.clone();
            work.spawn(async move {
                let version = node.published.image().version();
                let operation = next_level(&node).map_or(Operation::Tend, Operation::Upgrade);
                match node.decide(operation).await {
                    Ok(_) => FinishedTask::Tended(version),
                    Err(_) => FinishedTask::Tended(0),
                }
            });
        }

        tokio::select! {
            () = env::clock::sleep(PING_EVERY) => {}
            () = node.sessions.changed.notified() => {}
            Some(done) = work.join_next() => match done {
                Ok(FinishedTask::Fenced(fenced)) => { fencing.remove(&fenced); }
                Ok(FinishedTask::Changed) => changing = false,
                Ok(FinishedTask::Searched) => searching = false,
                Ok(FinishedTask::Tended(version)) => {
                    tended = Tended { at: node.contact.now(), version, is_running: false };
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
    Tended(u64),
}

/// The last run of [`Operation::Tend`]. That decides by the image alone, so it is submitted only after changes.
struct Tended {
    at: Duration,
    version: u64,
    /// Whether a run is under way.
    is_running: bool,
}

impl Tended {
    fn is_due(&self, node: &Node) -> bool {
        let image = node.published.image();
        !self.is_running
            && (image.version() > self.version || next_level(node).is_some())
            && node.contact.now().saturating_sub(self.at) >= TEND_EVERY
            && !node.contact.is_lost()
    }
}

/// The highest level that all nodes have just shown to know, if the cluster is below it.
fn next_level(node: &Node) -> Option<Level> {
    let now = node.contact.now();
    let current = node.published.image().level();
    if current >= Level::NEWEST {
        return None;
    }

    let mut levels = node.others().into_iter().map(|peer| {
        node.sessions.get(peer).filter(|it| it.answers(now)).map(|_| node.peers.level(peer))
    });
    levels
        .try_fold(Level::NEWEST, |lowest, level| Some(lowest.min(level?)))
        .filter(|it| *it > current)
}

/// Brokers that count as alive but do not answer, with their epochs. None while this node has no majority: then
/// it may be the one that is cut off.
fn lost_brokers(node: &Node) -> Vec<(NodeId, i64)> {
    if node.contact.is_lost() {
        return Vec::new();
    }
    let image = node.published.image();
    let now = node.contact.now();
    let is_lost = |id: NodeId| node.sessions.get(id).is_some_and(|session| session.is_dead(now));
    let alive = image.brokers().filter(|broker| !broker.fenced && broker.id != node.id);
    alive.filter(|broker| is_lost(broker.id)).map(|broker| (broker.id, broker.epoch)).collect()
}

async fn fence(node: &Node, lost: NodeId, epoch: i64) {
    let fault = if node.reports_stall(lost) { "has a hung disk" } else { "does not answer" };
    tracing::warn!(node = %lost, "this node {fault}; others take over its partitions");
    if let Err(error) = node.decide(Operation::FenceBroker { node: lost, epoch }).await {
        tracing::warn!(node = %lost, %error, "cannot fence the node yet");
        env::clock::sleep(PING_EVERY).await;
    }
}

type Change = ChangeMembers<NodeId, super::types::Voter>;

/// The change of the quorum's members that is due, if any.
fn wanted_change(node: &Node) -> Option<Change> {
    let metrics = node.raft.metrics();
    let metrics = metrics.borrow();
    let members = metrics.membership_config.membership();
    if let [_, newest] = members.get_joint_config().as_slice() {
        // A leader died in the middle of a change.
        return Some(ChangeMembers::ReplaceAllVoters(newest.clone()));
    }

    let now = node.contact.now();
    let image = node.published.image();
    let silence =
        |id: NodeId| node.sessions.get(id).map_or(Duration::ZERO, |session| session.silence(now));
    let removed = {
        let mut removed = node.removed.lock();
        removed.retain(|id| members.get_node(id).is_some() && image.broker(*id).is_none());
        removed.clone()
    };
    let has_left = |id: NodeId| {
        // Its directories stay in the image. The leader that removed it may have died before it took its vote.
        let was_registered = !image.directories(id).is_empty();
        let silence_max = if was_registered { SESSION_SILENCE } else { FORGOTTEN_AFTER };
        image.broker(id).is_none() && (removed.contains(&id) || silence(id) > silence_max)
    };

    let end = metrics.last_log_index.unwrap_or(0);
    let progress = metrics.replication.as_ref()?;
    let is_ready = |id: NodeId| {
        let stored = progress.get(&id).copied().flatten().map_or(0, |stored| stored.index);
        let answers = node
            .sessions
            .get(id)
            .is_some_and(|session| session.followed().is_some() && !session.is_dead(now));
        let is_close = stored > 0 && stored + ENTRIES_BEHIND_MAX >= end;
        id == node.id || (answers && is_close && image.broker(id).is_some())
    };

    let staying = members.nodes().map(|(id, _)| *id).filter(|id| !has_left(*id));
    let rack = |id: NodeId| image.broker(id).and_then(|broker| broker.rack.as_deref());
    let staying: Vec<Member<'_>> = staying
        .map(|id| Member {
            node: id,
            rack: rack(id),
            is_ready: is_ready(id),
            is_down: image.broker(id).is_some() && silence(id) >= SESSION_SILENCE,
            silence: silence(id),
        })
        .collect();
    let voters: BTreeSet<NodeId> = members.voter_ids().collect();
    if let Some(wanted) = wanted_voters(node.id, &voters, &staying) {
        return Some(ChangeMembers::ReplaceAllVoters(wanted));
    }

    let left: BTreeSet<NodeId> =
        members.learner_ids().filter(|id| *id != node.id && has_left(*id)).collect();
    (!left.is_empty()).then_some(ChangeMembers::RemoveNodes(left))
}

/// Proposes a change of the quorum's members. After a failure it pauses, so that the caller does not retry at once.
async fn change_members(node: &Node, change: Change) {
    tracing::info!(?change, "the members of the metadata quorum change");
    let keeps_removed_as_learners = true;
    if let Err(error) = node.raft.change_membership(change, keeps_removed_as_learners).await {
        tracing::warn!(%error, "cannot change the members of the metadata quorum yet");
        env::clock::sleep(PING_EVERY).await;
    }
}
