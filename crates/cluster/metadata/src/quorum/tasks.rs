//! The task that does what the node's role demands: [`lead()`], [`follow()`], or nothing while the
//! node is alone. Beside that, it maintains the incarnation of the data directory.
//!
//! It sleeps until openraft reports a change, so a node that is alone has no timer.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;

use super::data_directory::DirectoryUse;
use super::follow::{follow, search_leader};
use super::lead::lead;
use super::node::{Leadership, Node};
use super::types::ServerMetrics;
use crate::ids::NodeId;

/// How often the incarnation rises while the node writes. A snapshot of its disk counts as old
/// after this time.
const INCARNATION_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after the file `incarnation` was written, so that news of several nodes share a write.
const SAVE_PAUSE: Duration = Duration::from_millis(100);

/// What a node has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// There is nobody else.
    Alone,
    Lead(Leadership),
    Follow(Leadership),
}

impl Role {
    fn of(node: &Node, metrics: &ServerMetrics) -> Role {
        let leadership = Leadership::of(metrics);
        if node.is_alone.load(Ordering::Acquire) {
            Role::Alone
        } else if leadership.is_leader {
            Role::Lead(leadership)
        } else {
            Role::Follow(leadership)
        }
    }
}

/// Runs the quorum's background tasks until Raft stops. A panic of Raft fails the whole node.
pub(super) async fn run(node: Arc<Node>) {
    tokio::select! {
        () = run_role(node.clone()) => {}
        () = maintain_incarnation(&node) => {}
        () = super::monitor::run(node.clone()) => {}
    }

    // The call does nothing; its error tells why Raft has stopped.
    if let Err(Fatal::Panicked) = node.raft.with_raft_state(|_| ()).await {
        node.env
            .supervisor
            .fail("the task of the metadata quorum has panicked".to_owned());
    }
}

/// Maintains the incarnations, the counters that expose old copies of data directories: saves those
/// that this node hears of others, and raises its own while it writes records. Runs until dropped.
async fn maintain_incarnation(node: &Node) {
    let data_dir = &node.data_dir;
    let mut advanced_at = Duration::ZERO;
    let mut is_logged = false;
    let mut last_saved = data_dir.incarnation_state();
    loop {
        let may_advance = || !node.is_alone.load(Ordering::Acquire) && data_dir.is_confirmed();
        let is_due = node.contact.now() >= advanced_at + INCARNATION_INTERVAL;
        data_dir.prune_incarnations(|| node.other_nodes());
        let mut current = data_dir.incarnation_state();
        let result =
            if is_due && may_advance() && data_dir.has_progressed.swap(false, Ordering::AcqRel) {
                advanced_at = node.contact.now();
                *current.incarnations.entry(node.id).or_default() += 1;
                data_dir.bump_incarnation(DirectoryUse::InUse).await
            } else if current != last_saved && !node.is_alone.load(Ordering::Acquire) {
                data_dir.save(|_| {}).await
            } else {
                if !(may_advance() && data_dir.has_progressed.load(Ordering::Acquire)) {
                    // Cleared, so that the next write wakes this task again.
                    data_dir
                        .has_progressed
                        .fetch_and(may_advance(), Ordering::AcqRel);
                    data_dir.changed.notified().await;
                } else {
                    env::clock::timeout(SAVE_PAUSE, data_dir.changed.notified()).await;
                }
                continue;
            };

        match result {
            Ok(()) => {
                last_saved = current;
                is_logged = false;
            }
            Err(error) if !is_logged => {
                is_logged = true;
                tracing::warn!(
                    dir = %data_dir.path.display(), %error,
                    "cannot write the file incarnation; until this works again, an old copy of a data directory may go unnoticed"
                );
            }
            Err(_) => {}
        }
        env::clock::sleep(SAVE_PAUSE).await;
    }
}

/// Runs the leader's loop, the follower's loop or nothing, and switches whenever the node's Raft
/// role changes. Returns when openraft stops.
async fn run_role(node: Arc<Node>) {
    if !node.is_alone.load(Ordering::Acquire) {
        // The others may know that this directory is an old copy. A node that needs no vote of
        // theirs would not hear it in time.
        search_leader(&node).await;
    }

    let mut metrics = node.raft.server_metrics();
    let mut old_leader: Option<NodeId> = None;
    loop {
        let role = Role::of(&node, &metrics.borrow_and_update());
        let role_change = async {
            loop {
                node.peers
                    .record_membership(&metrics.borrow_and_update().membership_config);
                if Role::of(&node, &metrics.borrow_watched()) != role {
                    return true;
                }
                tokio::select! {
                    changed = metrics.changed() => if changed.is_err() { return false },
                    () = node.found_members.notified() => {}
                }
            }
        };

        let work = async {
            match role {
                Role::Alone => std::future::pending().await,
                Role::Lead(leadership) => lead(node.clone(), leadership, old_leader).await,
                Role::Follow(leadership) => follow(node.clone(), leadership).await,
            }
        };

        let is_running = tokio::select! {
            is_running = role_change => is_running,
            () = work => true,
        };
        if !is_running {
            return;
        }
        if let Role::Follow(Leadership {
            leader: Some(leader),
            ..
        }) = role
        {
            old_leader = Some(leader);
        }
    }
}
