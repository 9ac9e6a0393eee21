//! The task that does what the node's role demands: [`lead()`], [`follow()`], or nothing while the node is alone. Beside that, it
//! maintains the incarnation of the data directory.
//!
//! It sleeps until openraft reports a change, so a node that is alone has no timer.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::error::Fatal;

use super::follow::{follow, search};
use super::lead::lead;
use super::node::{Leadership, Node};
use super::types::ServerMetrics;
use crate::ids::NodeId;

/// How often the incarnation rises while the node writes. A snapshot of its disk counts as old after this time.
const ADVANCE_EVERY: Duration = Duration::from_secs(1);

/// The pause after the file `incarnation` was written, so that news of several nodes share a write.
const SAVE_PAUSE: Duration = Duration::from_millis(100);

/// What a node has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Duty {
    /// There is nobody else.
    Nothing,
    Lead(Leadership),
    Follow(Leadership),
}

impl Duty {
    fn of(node: &Node, metrics: &ServerMetrics) -> Duty {
        let leadership = Leadership::of(metrics);
        if node.alone.load(Ordering::Acquire) {
            Duty::Nothing
        } else if leadership.leads {
            Duty::Lead(leadership)
        } else {
            Duty::Follow(leadership)
        }
    }
}

/// Runs until the quorum stops.
pub(super) async fn run(node: Arc<Node>) {
    tokio::select! {
        () = do_duty(node.clone()) => {}
        () = maintain_incarnation(&node) => {}
        () = super::monitor::run(node.clone()) => {}
    }

    if let Err(Fatal::Panicked) = node.raft.with_raft_state(|_| ()).await {
        node.env.supervisor.fail("the task of the metadata quorum has panicked".to_owned());
    }
}

/// Saves the incarnations that this node hears of others, and raises its own while it writes records. Runs until dropped.
async fn maintain_incarnation(node: &Node) {
    let folder = &node.folder;
    let mut advanced_at = Duration::ZERO;
    let mut is_logged = false;
    let mut saved = folder.stored();
    loop {
        let may_advance = || !node.alone.load(Ordering::Acquire) && folder.is_confirmed();
        let is_due = node.contact.now() >= advanced_at + ADVANCE_EVERY;
        folder.prune(|| node.others());
        let mut before = folder.stored();
        let written =
            if is_due && may_advance() && folder.has_progressed.swap(false, Ordering::AcqRel) {
                advanced_at = node.contact.now();
                *before.incarnations.entry(node.id).or_default() += 1;
                folder.advance(true).await
            } else if before != saved && !node.alone.load(Ordering::Acquire) {
                folder.save(|_| {}).await
            } else {
                if !(may_advance() && folder.has_progressed.load(Ordering::Acquire)) {
                    // Cleared, so that the next write wakes this task again.
                    folder.has_progressed.fetch_and(may_advance(), Ordering::AcqRel);
                    folder.changed.notified().await;
                } else {
                    env::clock::timeout(SAVE_PAUSE, folder.changed.notified()).await;
                }
                continue;
            };

        match written {
            Ok(()) => {
                saved = before;
                is_logged = false;
            }
            Err(error) if !std::mem::replace(&mut is_logged, true) => tracing::warn!(
                dir = %folder.path.display(), %error,
                "cannot write the file incarnation; until this works again, an old copy of a data directory may go unnoticed"
            ),
            Err(_) => {}
        }
        env::clock::sleep(SAVE_PAUSE).await;
    }
}

/// Leads, follows or idles, and switches whenever the node's [`Duty`] changes. Returns when openraft stops.
async fn do_duty(node: Arc<Node>) {
    if !node.alone.load(Ordering::Acquire) {
        // The others may know that this directory is an old copy. A node that needs no vote of theirs would not hear it in time.
        search(&node).await;
    }

    let mut metrics = node.raft.server_metrics();
    let mut old_leader: Option<NodeId> = None;
    loop {
        let duty = Duty::of(&node, &metrics.borrow_and_update());
        let changes = async {
            loop {
                node.peers.joined(&metrics.borrow_and_update().membership_config);
                if Duty::of(&node, &metrics.borrow()) != duty {
                    return true;
                }
                tokio::select! {
                    changed = metrics.changed() => if changed.is_err() { return false },
                    () = node.has_company.notified() => {}
                }
            }
        };

        let work = async {
            match duty {
                Duty::Nothing => std::future::pending().await,
                Duty::Lead(leadership) => lead(node.clone(), leadership, old_leader).await,
                Duty::Follow(leadership) => follow(node.clone(), leadership).await,
            }
        };

        let is_running = tokio::select! {
            is_running = changes => is_running,
            () = work => true,
        };
        if !is_running {
            return;
        }
        if let Duty::Follow(Leadership { leader: Some(leader), .. }) = duty {
            old_leader = Some(leader);
        }
    }
}
