//! The task that does what the node's standing demands: [`lead()`], [`follow()`], or nothing while the node
//! is alone. Beside that, it keeps the folder's incarnation.
//!
//! It sleeps until openraft reports a change, so a node that is alone has no timer.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::error::Fatal;

use super::follow::{follow, search};
use super::lead::lead;
use super::node::{Node, Standing};
use super::types::ServerMetrics;
use crate::ids::NodeId;

/// How often the incarnation rises while the node writes. A snapshot of its disk counts as old after this time.
const ADVANCE_EVERY: Duration = Duration::from_secs(1);

/// The pause after the folder's state was written, so that news of several nodes share a write.
const SAVE_PAUSE: Duration = Duration::from_millis(100);

/// What a node has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Duty {
    /// There is nobody else.
    Nothing,
    Lead(Standing),
    Follow(Standing),
}

impl Duty {
    fn of(node: &Node, metrics: &ServerMetrics) -> Duty {
        let standing = Standing::of(metrics);
        match node.alone.load(Ordering::Acquire) {
            true => Duty::Nothing,
            false if standing.leads => Duty::Lead(standing),
            false => Duty::Follow(standing),
        }
    }
}

/// Runs until the quorum stops.
pub(super) async fn run(node: Arc<Node>) {
    tokio::select! {
        () = do_duty(node.clone()) => {}
        () = keep_folder(&node) => {}
        () = super::monitor::run(node.clone()) => {}
    }

    if let Err(Fatal::Panicked) = node.raft.with_raft_state(|_| ()).await {
        node.env.supervisor.fail("the task of the metadata quorum has panicked".to_owned());
    }
}

/// Saves what the node hears of others, and raises its own incarnation while it writes.
async fn keep_folder(node: &Node) {
    let folder = &node.folder;
    let mut advanced_at = Duration::ZERO;
    let mut is_told = false;
    let mut saved = folder.stored();
    loop {
        let counts = || !node.alone.load(Ordering::Acquire) && folder.is_confirmed();
        let is_due = node.contact.now() >= advanced_at + ADVANCE_EVERY;
        folder.prune(|| node.others());
        let mut before = folder.stored();
        let written = if is_due && counts() && folder.has_progressed.swap(false, Ordering::AcqRel) {
            advanced_at = node.contact.now();
            *before.incarnations.entry(node.id).or_default() += 1;
            folder.advance(true).await
        } else if before != saved && !node.alone.load(Ordering::Acquire) {
            folder.save(|_| {}).await
        } else {
            if !(counts() && folder.has_progressed.load(Ordering::Acquire)) {
                // Cleared, so that the next write wakes this task again.
                folder.has_progressed.fetch_and(counts(), Ordering::AcqRel);
                folder.changed.notified().await;
            } else {
                env::clock::timeout(SAVE_PAUSE, folder.changed.notified()).await;
            }
            continue;
        };

        match written {
            Ok(()) => {
                saved = before;
                is_told = false;
            }
            Err(error) if !std::mem::replace(&mut is_told, true) => tracing::warn!(
                dir = %folder.path.display(), %error,
                "cannot write the file incarnation; until this works again, an old copy of a folder may go unnoticed"
            ),
            Err(_) => {}
        }
        env::clock::sleep(SAVE_PAUSE).await;
    }
}

async fn do_duty(node: Arc<Node>) {
    if !node.alone.load(Ordering::Acquire) {
        // The others may know that this folder is old. A node that needs no vote of theirs would not hear it in time.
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
                Duty::Lead(standing) => lead(node.clone(), standing, old_leader).await,
                Duty::Follow(standing) => follow(node.clone(), standing).await,
            }
        };

        let is_running = tokio::select! {
            is_running = changes => is_running,
            () = work => true,
        };
        if !is_running {
            return;
        }
        if let Duty::Follow(Standing { leader: Some(leader), .. }) = duty {
            old_leader = Some(leader);
        }
    }
}
