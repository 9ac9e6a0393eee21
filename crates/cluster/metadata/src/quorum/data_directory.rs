//! Whether this node's data directory still holds what the node has acknowledged, and whether it
//! belongs to this cluster.
//!
//! A data directory stores an *incarnation*: a number that rises when the node registers, when it
//! stops, and once a second while it writes. The number is durable before any other node hears of
//! it. Every message carries the newest numbers that its sender knows ([`SenderState`]), and every
//! node stores them. So a node that hears of a higher number for itself knows that its directory is
//! an old copy. [`DirectoryTrust`] says what follows from that.
//!
//! Lock order: `file`, which is held while it is written, then `state`, which is held for a
//! comparison.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use env::Env;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use super::error::QuorumError;
use super::published::{Change, Observer};
use crate::files::error::FileError;
use crate::files::incarnation::{DirectoryTrust, IncarnationFile, IncarnationState};
use crate::ids::NodeId;
use crate::limits::INCARNATIONS_MAX;
use crate::safety::Identity;

/// A node that lost its directory continues this far above its newest known incarnation. A node
/// that is down may know a higher one.
const INCARNATIONS_SKIPPED: u64 = 1_000_000;

/// What a node says about itself with every message and reply.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct SenderState {
    pub(super) identity: Option<Identity>,
    pub(super) incarnations: BTreeMap<NodeId, u64>,
    pub(super) may_vote: bool,
}

/// Whether another node belongs to this node's cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClusterMatch {
    Same,
    /// An operator has recovered the cluster without the other node.
    LeftBehind,
    /// The two clusters only share a `cluster.id`.
    Different,
}

/// This node's data directory: its incarnation, and how far it can be trusted.
#[derive(Debug)]
pub(super) struct DataDirectory {
    node: NodeId,
    /// The log directory, as messages name it.
    pub(super) path: PathBuf,
    /// The file `incarnation` was missing or out of date at the start, or the directory was not
    /// trusted.
    needs_write: bool,
    /// The file is a copy, from which no earlier process has registered.
    is_copy: bool,
    file: Mutex<IncarnationFile>,
    state: Mutex<DirectoryState>,
    /// Wakes the task that saves the state.
    pub(super) changed: Notify,
    /// Records were written since the incarnation last rose.
    pub(super) has_progressed: AtomicBool,
    /// Why the node has to stop, once it has to.
    pub(super) halt_reason: watch::Sender<Option<String>>,
    /// Whether the node has to stop. A request reads this instead of `halt`, so that it takes no
    /// lock.
    pub(super) has_halted: AtomicBool,
}

#[derive(Debug, Default)]
struct DirectoryState {
    stored: IncarnationState,
    /// The newest incarnation that others know of this node.
    incarnation_seen_by_peers: u64,
    /// This process has led, or has begun to register. It is too late to start over then.
    has_served: bool,
    /// This process has registered, or has recovered the cluster.
    is_confirmed: bool,
    /// This process has registered. A recovery does not count.
    has_registered: bool,
    /// The nodes that must answer before a copy is trusted.
    copy_verifiers: BTreeSet<NodeId>,
    /// The nodes that this process has heard from.
    responded_nodes: BTreeSet<NodeId>,
}

/// What the metadata log holds at the start.
#[derive(Clone, Debug)]
pub(super) enum LogContent {
    /// Nothing, and the node founds a cluster.
    Founding,
    /// Nothing, and the node joins a cluster with this identity.
    Joining(Option<Identity>),
    /// Entries, which name other nodes or do not.
    Entries { has_other_members: bool },
}

/// What lets a node trust its data directory again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Confirmation {
    /// The broker has registered.
    Registration,
    /// An operator has recovered the cluster from this node.
    Recovery,
}

/// Whether a node goes on using its data directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DirectoryUse {
    InUse,
    /// The node shuts down cleanly.
    Closed,
}

impl DataDirectory {
    /// Reads the incarnation file in the metadata directory `dir`, and decides how far the
    /// directory can be trusted. The incarnation is a counter that exposes old copies of a
    /// directory.
    ///
    /// A file with another creation time than the one stored in it is a copy. Fails if the node has
    /// already run from an old copy.
    pub(super) fn open(
        env: &Env,
        dir: &Path,
        node: NodeId,
        content: LogContent,
    ) -> Result<DataDirectory, QuorumError> {
        let (mut file, on_disk) = IncarnationFile::open(env.disk.clone(), dir)?;
        let path = dir.parent().unwrap_or(dir).to_owned();
        let mut stored = on_disk.clone().unwrap_or_default();
        let is_copy = stored
            .created_ns
            .zip(file.created_ns())
            .is_some_and(|(recorded_ns, actual_ns)| recorded_ns != actual_ns);
        match content {
            LogContent::Founding => stored = IncarnationState::default(),
            LogContent::Joining(identity) => {
                stored = IncarnationState {
                    identity: identity.or(stored.identity),
                    trust: DirectoryTrust::Lost,
                    ..IncarnationState::default()
                };
            }
            LogContent::Entries { .. } if stored.trust == DirectoryTrust::Forked => {
                return Err(QuorumError::Halted {
                    reason: old_copy_message(&path, node),
                });
            }
            LogContent::Entries { has_other_members } => {
                // A founder registers while it is alone, and writes nothing then. Only its first
                // clean shutdown after others have joined gives it an incarnation.
                stored.is_in_use |= has_other_members && !stored.incarnations.contains_key(&node);
                if is_copy {
                    stored.was_copied_in_use |= stored.is_in_use;
                    if stored.trust == DirectoryTrust::Whole {
                        stored.trust = DirectoryTrust::Copied;
                    }
                }
            }
        }

        let needs_write =
            stored.trust != DirectoryTrust::Whole || on_disk.as_ref() != Some(&stored);
        if stored.trust == DirectoryTrust::Lost && on_disk.as_ref() != Some(&stored) {
            // Entries must not arrive before this is durable. Everything else can be found out
            // again.
            file.write(&stored).map_err(FileError::io(dir))?;
        }

        Ok(DataDirectory {
            node,
            path,
            needs_write,
            is_copy,
            file: Mutex::new(file),
            state: Mutex::new(DirectoryState {
                stored,
                ..DirectoryState::default()
            }),
            changed: Notify::new(),
            has_progressed: AtomicBool::new(false),
            halt_reason: watch::Sender::new(None),
            has_halted: AtomicBool::new(false),
        })
    }

    pub(super) fn incarnation_state(&self) -> IncarnationState {
        self.state.lock().stored.clone()
    }

    pub(super) fn trust(&self) -> DirectoryTrust {
        self.state.lock().stored.trust
    }

    pub(super) fn may_vote(&self) -> bool {
        self.trust() == DirectoryTrust::Whole && !self.is_halted()
    }

    pub(super) fn is_halted(&self) -> bool {
        self.has_halted.load(Ordering::Acquire)
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.state.lock().is_confirmed
    }

    /// Whether this is a copy that has not registered yet. If such a node leads, the original
    /// cluster may still run elsewhere.
    pub(super) fn is_new_copy(&self) -> bool {
        self.is_copy && !self.state.lock().has_registered
    }

    /// The time since the file `incarnation` was created. `None` if the file is missing, if the
    /// file system keeps no creation times, or if the clock is behind that time.
    pub(super) fn age(&self, now_ms: i64) -> Option<Duration> {
        let born_ms = self.file.lock().created_ns()? / 1_000_000;
        u64::try_from(i128::from(now_ms) - born_ms)
            .ok()
            .map(Duration::from_millis)
    }

    pub(super) fn record_registration(&self) {
        self.state.lock().has_registered = true;
    }

    pub(super) fn sender_state(&self) -> SenderState {
        let IncarnationState {
            identity,
            incarnations,
            ..
        } = self.incarnation_state();
        SenderState {
            identity,
            incarnations,
            may_vote: self.may_vote(),
        }
    }

    /// Makes the node stop, because going on could lose records. Only the first reason is kept.
    pub(super) fn halt(&self, reason: String) {
        self.halt_reason.send_if_modified(|current| {
            let is_first = current.is_none();
            if is_first {
                *current = Some(reason);
            }
            is_first
        });
        self.has_halted.store(true, Ordering::Release);
    }

    /// Compares the cluster identity that another node has sent with this node's. An operator's
    /// recovery gives the cluster a new identity, and names the survivors. Halts this node if it is
    /// not one of them.
    ///
    /// If both are of one cluster, merges the peer's incarnations: the counters that expose old
    /// copies of data directories.
    pub(super) fn observe_peer(
        &self,
        peer: Option<NodeId>,
        sender_state: Option<&SenderState>,
    ) -> ClusterMatch {
        let mut state = self.state.lock();
        let peer_identity = sender_state.and_then(|sender_state| sender_state.identity.as_ref());
        let local_identity = state.stored.identity.as_ref();
        if let Some(survivors) = recovery_survivors(local_identity, peer_identity) {
            if !survivors.contains(&self.node) {
                self.halt(left_behind_message(&self.path, self.node));
                return ClusterMatch::Different;
            }
        } else if let Some(survivors) = recovery_survivors(peer_identity, local_identity) {
            if peer.is_some_and(|peer| !survivors.contains(&peer)) {
                return ClusterMatch::LeftBehind;
            }
        } else if local_identity
            .zip(peer_identity)
            .is_some_and(|(local_identity, peer_identity)| local_identity.id != peer_identity.id)
        {
            return ClusterMatch::Different;
        }

        let mut has_changed = state.adopt_identity(peer_identity);
        for (&node, &incarnation) in sender_state
            .iter()
            .flat_map(|sender_state| &sender_state.incarnations)
        {
            if node == self.node {
                state.incarnation_seen_by_peers = state.incarnation_seen_by_peers.max(incarnation);
            } else if state.incarnation(node) < incarnation {
                state.stored.incarnations.insert(node, incarnation);
                has_changed = true;
            }
        }

        has_changed |= self.detect_old_copy(&mut state);
        state.responded_nodes.extend(peer);
        state.trust_copy_if_verified();
        if has_changed {
            self.changed.notify_one();
        }
        ClusterMatch::Same
    }

    /// Compares this directory's incarnation, a counter that only rises, with the newest that other
    /// nodes know of it. Returns whether it just turned out to be an old copy.
    ///
    /// The directory then counts as `Lost`, and the node does not vote until it has caught up. If
    /// the node has already served from it, its history has `Forked`, and it halts.
    fn detect_old_copy(&self, state: &mut DirectoryState) -> bool {
        let local_incarnation = state.incarnation(self.node);
        let peer_incarnation = state.incarnation_seen_by_peers;
        if local_incarnation >= peer_incarnation
            || matches!(
                state.stored.trust,
                DirectoryTrust::Lost | DirectoryTrust::Forked
            )
        {
            return false;
        }

        if state.has_served {
            state.stored.trust = DirectoryTrust::Forked;
            self.halt(old_copy_message(&self.path, self.node));
        } else {
            tracing::warn!(
                dir = %self.path.display(), incarnation = local_incarnation, known = peer_incarnation,
                "this data directory is older than what the other nodes know of it. The node does not vote or lead until it has \
                 copied what it lacks"
            );
            state.stored.trust = DirectoryTrust::Lost;
        }
        true
    }

    /// Names the nodes that can tell whether a copy is old.
    pub(super) fn set_copy_verifiers(&self, witnesses: BTreeSet<NodeId>) {
        let mut state = self.state.lock();
        state.copy_verifiers = witnesses;
        state.trust_copy_if_verified();
    }

    /// Trusts the copied directory of a node that is alone, because no other node has shown it to
    /// be old.
    pub(super) fn accept_copy(&self) {
        self.state
            .lock()
            .replace_trust(DirectoryTrust::Copied, DirectoryTrust::Whole);
    }

    /// Marks the directory as a copy, so that the next start listens for other nodes first.
    pub(super) fn mark_as_copy(&self) {
        self.state
            .lock()
            .replace_trust(DirectoryTrust::Whole, DirectoryTrust::Copied);
    }

    /// Notes that the node acts on its directory from now on, so that it must halt if that turns
    /// out to be old. Returns the stored state.
    pub(super) fn start_serving(&self) -> IncarnationState {
        let mut state = self.state.lock();
        state.has_served = true;
        state.stored.clone()
    }

    /// Trusts the data directory again. Raises its incarnation, the counter that exposes old
    /// copies, above any that other nodes know.
    ///
    /// Call it once the cluster knows what the directory may have lost, and the node has caught up
    /// with the metadata.
    ///
    /// Only a registration ends the status as a copy, because the controller then makes the
    /// original's tiered-storage bucket read-only.
    pub(super) async fn confirm(self: &Arc<Self>, confirmation: Confirmation) -> io::Result<()> {
        let seen_by_peers = self.state.lock().incarnation_seen_by_peers;
        // A node that is down may know a higher incarnation of a lost directory.
        let skipped = if self.start_serving().trust == DirectoryTrust::Lost {
            INCARNATIONS_SKIPPED
        } else {
            0
        };
        let node = self.node;
        self.save(move |stored| {
            // A directory that was used as an old copy is never trusted again.
            if stored.trust != DirectoryTrust::Forked {
                let incarnation = stored.incarnations.entry(node).or_default();
                *incarnation = seen_by_peers.max(*incarnation).saturating_add(1 + skipped);
                stored.trust = DirectoryTrust::Whole;
                stored.is_in_use = true;
                stored.was_copied_in_use = false;
                if confirmation == Confirmation::Registration {
                    // The write stores the file's actual creation time instead, so it no longer
                    // looks like a copy.
                    stored.created_ns = None;
                }
            }
        })
        .await?;
        self.state.lock().is_confirmed = true;
        Ok(())
    }

    /// Confirms that the data directory of a single-node cluster is the current one. Writes the
    /// incarnation file only if it has to change, so that an ordinary start costs no sync.
    pub(super) async fn confirm_alone(self: &Arc<Self>) {
        // Without a stored creation time, the write stores the file's actual one, so it no longer
        // looks like a copy.
        if self.needs_write
            && let Err(error) = self
                .save(|stored| (stored.was_copied_in_use, stored.created_ns) = (false, None))
                .await
        {
            tracing::debug!(%error, "cannot write the file incarnation; the next start tries again");
        }
        self.confirm_in_memory();
    }

    /// Counts the directory as confirmed, without writing its file.
    pub(super) fn confirm_in_memory(&self) {
        self.state.lock().is_confirmed = true;
    }

    /// Raises the data directory's incarnation counter durably, so that copies from before count as
    /// old.
    pub(super) async fn bump_incarnation(
        self: &Arc<Self>,
        directory_use: DirectoryUse,
    ) -> io::Result<()> {
        let node = self.node;
        self.save(move |stored| {
            *stored.incarnations.entry(node).or_default() += 1;
            stored.is_in_use = directory_use == DirectoryUse::InUse;
        })
        .await
    }

    /// Forgets nodes that have left, if there are too many.
    pub(super) fn prune_incarnations(&self, members: impl Fn() -> BTreeSet<NodeId>) {
        if self.state.lock().stored.incarnations.len() > INCARNATIONS_MAX {
            let members = members();
            let incarnations = &mut self.state.lock().stored.incarnations;
            incarnations.retain(|node, _| *node == self.node || members.contains(node));
        }
    }

    /// Writes the incarnation file with `change` applied. The state in memory changes only once
    /// that is durable.
    pub(super) async fn save(
        self: &Arc<Self>,
        change: impl Fn(&mut IncarnationState) + Send + 'static,
    ) -> io::Result<()> {
        let data_dir = self.clone();
        let write = move || {
            let mut file = data_dir.file.lock();
            let mut next = data_dir.incarnation_state();
            change(&mut next);
            file.write(&next)?;
            change(&mut data_dir.state.lock().stored);
            Ok(())
        };
        env::blocking(write).await.map_err(io::Error::other)?
    }

    /// Adopts the cluster identity from the metadata, unless the directory knows a newer one.
    pub(super) fn adopt_identity(&self, identity: Option<&Identity>) {
        if self.state.lock().adopt_identity(identity) {
            self.changed.notify_one();
        }
    }

    /// Notes that records were written.
    pub(super) fn record_progress(&self) {
        if !self.has_progressed.swap(true, Ordering::AcqRel) {
            self.changed.notify_one();
        }
    }
}

impl Observer for DataDirectory {
    fn changed(&self, change: &Change) {
        self.adopt_identity(change.image.identity());
        self.record_progress();
    }
}

impl DirectoryState {
    fn incarnation(&self, node: NodeId) -> u64 {
        self.stored.incarnations.get(&node).copied().unwrap_or(0)
    }

    /// Stores `identity` if there is none yet, or if it comes from a recovery of the stored one.
    /// Returns whether it did.
    fn adopt_identity(&mut self, identity: Option<&Identity>) -> bool {
        let current = self.stored.identity.as_ref();
        let is_newer = identity.is_some()
            && (current.is_none() || recovery_survivors(current, identity).is_some());
        if is_newer {
            self.stored.identity = identity.cloned();
        }
        is_newer
    }

    /// Trusts a copied directory once all `copy_verifiers` have been heard, and none has shown it
    /// to be old.
    fn trust_copy_if_verified(&mut self) {
        if !self.copy_verifiers.is_empty() && self.copy_verifiers.is_subset(&self.responded_nodes) {
            self.replace_trust(DirectoryTrust::Copied, DirectoryTrust::Whole);
        }
    }

    fn replace_trust(&mut self, from: DirectoryTrust, to: DirectoryTrust) {
        if self.stored.trust == from {
            self.stored.trust = to;
        }
    }
}

/// The nodes that survived, if the cluster identity `newer` comes from an operator's recovery of
/// the cluster `older`. A directory without an identity is older than any recovery.
fn recovery_survivors<'a>(
    older: Option<&Identity>,
    newer: Option<&'a Identity>,
) -> Option<&'a [NodeId]> {
    let recovery = newer?.recovery.as_ref()?;
    older
        .is_none_or(|older| recovery.previous == Some(older.id))
        .then_some(&recovery.survivors)
}

fn old_copy_message(path: &Path, node: NodeId) -> String {
    format!(
        "{} is an old copy of node {node}'s data directory, and the node ran from it before the others could tell. It may hold \
         records that the cluster never saw; 'walser dump' prints them. Move the directory away, and start the node with an \
         empty one and --join",
        path.display()
    )
}

fn left_behind_message(path: &Path, node: NodeId) -> String {
    format!(
        "the cluster was recovered without node {node}, so {} belongs to its past. It may hold records that the cluster \
         gave up; 'walser dump' prints them. Move the directory away, and start the node with an empty one and --join",
        path.display()
    )
}
