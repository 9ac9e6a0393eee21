//! The metadata quorum: commits the records of operations and replays them into the image that
//! everyone reads.
//!
//! This is the only interface to openraft, which nothing outside this module sees. A cluster begins
//! as one node that leads itself. Others join it, and up to five of them vote.
//!
//! | file | what it does |
//! |---|---|
//! | `controller`, `forward` | carry out operations here, or have the leader do it |
//! | `tasks`, `lead`, `follow` | what a node does by itself |
//! | `sessions`, `contact`, `members` | who is there, and who votes |
//! | `monitor`, `latency_stats`, `outliers`, `demote`, `slow_nodes` | which nodes are slow, and what the leader does about them |
//! | `announce`, `announcements`, `removals` | how a node takes over from one that is not fenced |
//! | `clocks` | the time that the majority has |
//! | `discovery`, `join`, `startup`, `readiness` | how a node finds or founds its cluster, becomes a member, and gets ready |
//! | `data_directory`, `recover` | whether a data directory is old or foreign, and what an operator can do without a majority |
//! | `messages`, `peers`, `addresses`, `network`, `handlers`, `incoming_snapshots` | what nodes say to each other |
//! | `old_nodes` | how nodes of releases without the link are kept out |
//! | `state_machine`, `published`, `types`, `opened` | replay, images, files |
//!
//! Invariants:
//! - [`Quorum::submit`] returns after its records are committed, replayed on this node, and passed
//!   to observers.
//! - An operation is carried out twice only if its effect allows that, and never after its
//!   validity.
//! - Records are replayed only on the image they were decided against.
//! - Observers receive every change, in order.
//! - Nothing is written after a failed write. The quorum then stays out of service on this node
//!   until it is restarted.
//!
//! Lock order: no lock is taken while holding another, with one exception. The lock on the snapshot
//! files is held during work on them, and that on the newest snapshot's metadata may be taken under
//! it. The observers' lock is held while a change is passed to them.

mod addresses;
mod announce;
mod announcements;
mod clocks;
mod config;
mod contact;
mod controller;
mod data_directory;
mod demote;
mod discovery;
mod error;
mod follow;
mod forward;
mod handlers;
mod incoming_snapshots;
mod join;
mod latency_stats;
mod lead;
mod members;
mod messages;
mod monitor;
mod network;
mod node;
mod old_nodes;
mod opened;
mod outliers;
mod peers;
mod pings;
mod published;
mod readiness;
mod recover;
mod removals;
mod sessions;
mod slow_nodes;
mod stall;
mod startup;
mod state_machine;
mod status;
mod tasks;
pub(crate) mod types;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use env::Env;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use uuid::Uuid;

pub use clocks::ClusterClock;
pub use config::QuorumConfig;
pub use discovery::{Admission, ClusterDiscovery, DiscoveryOutcome};
pub use error::QuorumError;
pub use old_nodes::reject_old_node;
pub use published::{Change, Observer, Watch};
pub use recover::Survivors;
pub use status::{MemberStatus, PeerStatus, QuorumStatus, Reachability};

pub use crate::files::incarnation::DirectoryTrust;

use crate::files::writer::{Writer, WriterCommand};
use crate::ids::NodeId;
use crate::image::Image;
use crate::operation::{DataLossReport, Operation, Outcome};
use contact::ISOLATED_AFTER;
use data_directory::{Confirmation, DirectoryUse};
use messages::Message;
use node::Node;
use node::Raft;

/// What a node has to do after opening its files, before it can serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StartMode {
    /// Lead a quorum that needs nobody else.
    Lead {
        /// Whether the files are new.
        is_new: bool,
    },
    /// The directory is a copy of a lone node. Listen for nodes that joined after the copy was
    /// made, and lead if none calls.
    Listen,
    /// Become a member and replay the log.
    Join,
    /// Find the leader, or be elected.
    Rejoin,
}

/// A boxed future, compiled once in this crate. The body of an `async fn` is compiled again in
/// every crate that awaits it. For starting and stopping a node that would mean all of openraft, in
/// each program and each test.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// How long a stopping leader waits for the others to hear of it.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(200);

/// A handle to a running quorum. Clones are cheap and share the quorum.
#[derive(Clone)]
pub struct Quorum {
    inner: Arc<Inner>,
}

struct Inner {
    raft: Raft,
    node: Arc<Node>,
    start_mode: StartMode,
    config: QuorumConfig,
    writer: Writer,
    /// `None` once the quorum has stopped.
    running: Mutex<Option<Running>>,
}

struct Running {
    controller: JoinHandle<()>,
    tasks: JoinHandle<()>,
    writer: env::thread::Thread,
}

impl std::fmt::Debug for Quorum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Quorum")
            .field("published", &self.inner.node.published)
            .finish_non_exhaustive()
    }
}

impl Quorum {
    /// Opens the quorum and waits until it is ready: [`Quorum::open`], then [`Quorum::ready`]. Only
    /// for a node that is alone. Others must answer messages in between.
    pub fn start(
        env: Env,
        dir: PathBuf,
        node: NodeId,
        config: QuorumConfig,
    ) -> BoxFuture<'static, Result<Quorum, QuorumError>> {
        Box::pin(async move {
            let quorum = Quorum::open_unboxed(env, dir, node, config).await?;
            quorum.become_ready().await?;
            Ok(quorum)
        })
    }

    /// Whether `dir` holds no entry, so that the node has to find or found its cluster. Changes
    /// nothing.
    #[must_use]
    pub fn is_empty(env: &Env, dir: &std::path::Path) -> bool {
        crate::files::recovery::is_empty(&*env.disk, dir)
    }

    /// Opens or creates the files in `dir`. From now on the node can answer others
    /// ([`Quorum::link`]), and must do so to become ready, unless it is alone. The image is as old
    /// as the files.
    ///
    /// The caller must hold the lock on the log directory: two processes that write to the same
    /// `dir` destroy it.
    pub fn open(
        env: Env,
        dir: PathBuf,
        node: NodeId,
        config: QuorumConfig,
    ) -> BoxFuture<'static, Result<Quorum, QuorumError>> {
        Box::pin(Quorum::open_unboxed(env, dir, node, config))
    }

    /// Waits until the image is up to date and the cluster has an id. A node of a larger cluster
    /// waits for a leader however long that takes. After an error, the quorum has stopped.
    pub fn ready(&self) -> BoxFuture<'_, Result<(), QuorumError>> {
        Box::pin(self.become_ready())
    }

    /// What the data directory may have lost since the node last ran; `None` after a clean
    /// shutdown. The node has to report that before it registers. `is_relaxed` says whether its
    /// topics by default acknowledge records before they sync them.
    ///
    /// From this call on, the node halts if its directory turns out to be an old copy.
    #[must_use]
    pub fn data_loss_report(&self, is_relaxed: bool) -> Option<DataLossReport> {
        let state = self.inner.node.data_dir.start_serving();
        match state.trust {
            // The directory is empty, or older than what the node has acknowledged.
            DirectoryTrust::Lost | DirectoryTrust::Forked => Some(DataLossReport::Everything),
            DirectoryTrust::Whole | DirectoryTrust::Copied if state.was_copied_in_use => {
                Some(DataLossReport::CopiedInUse)
            }
            DirectoryTrust::Whole | DirectoryTrust::Copied => {
                // A clean shutdown clears `is_in_use`.
                state
                    .is_in_use
                    .then_some(DataLossReport::Crash { is_relaxed })
            }
        }
    }

    /// Marks the data directory as trusted, so that the node may vote in the Raft quorum. Call it
    /// once the node has reported any data loss and has registered.
    ///
    /// In a cluster of several nodes, this raises the directory's incarnation, a counter that
    /// exposes old copies of it.
    pub async fn confirm_data_directory(&self) -> Result<(), QuorumError> {
        let data_dir = &self.inner.node.data_dir;
        data_dir.record_registration();
        if self.is_alone() {
            data_dir.confirm_alone().await;
            return Ok(());
        }

        match data_dir.confirm(Confirmation::Registration).await {
            // Only creating the incarnation file needs disk space. A node with an intact directory
            // has to start on a full disk too.
            Err(error)
                if crate::files::error::is_disk_full(&error)
                    && data_dir.trust() == DirectoryTrust::Whole =>
            {
                data_dir.confirm_in_memory();
                Ok(())
            }
            result => result.map_err(|error| QuorumError::Storage {
                reason: error.to_string(),
            }),
        }
    }

    /// The broker epoch in which each log directory beside that of the metadata was last used.
    #[must_use]
    pub fn directory_epochs(&self) -> BTreeMap<Uuid, i64> {
        self.inner.node.data_dir.incarnation_state().directories
    }

    /// Stores durably the broker epoch in which each log directory was last used.
    /// [`Quorum::directory_epochs`] returns them.
    pub async fn save_directory_epochs(
        &self,
        epochs: BTreeMap<Uuid, i64>,
    ) -> Result<(), QuorumError> {
        if epochs == self.directory_epochs() {
            return Ok(());
        }
        let saved = self
            .inner
            .node
            .data_dir
            .save(move |state| state.directories.clone_from(&epochs));
        saved.await.map_err(|error| QuorumError::Storage {
            reason: error.to_string(),
        })
    }

    /// Notes that the node has stored records, so that earlier copies of its data directory soon
    /// count as old.
    pub fn record_progress(&self) {
        self.inner.node.data_dir.record_progress();
    }

    /// Waits until the node has to stop because going on could lose or falsify records, and returns
    /// why. The node responds to no other node from then on.
    pub async fn halted(&self) -> QuorumError {
        let data_dir = &self.inner.node.data_dir;
        let reason = data_dir
            .halt_reason
            .subscribe()
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|reason| reason.clone());
        // Write the directory's state unchanged, so that the next process knows it. If this fails,
        // the other nodes tell that process again.
        let _ = data_dir.save(|_| {}).await;
        QuorumError::Halted {
            reason: reason.unwrap_or_default(),
        }
    }

    /// Asks which nodes are left of a cluster without a majority.
    pub fn survivors(&self) -> BoxFuture<'_, Result<Survivors, QuorumError>> {
        Box::pin(recover::find_survivors(&self.inner.node))
    }

    /// Makes a cluster of `survivors`, of which this node must have the newest metadata.
    pub fn recover<'a>(
        &'a self,
        survivors: &'a [NodeId],
    ) -> BoxFuture<'a, Result<(), QuorumError>> {
        Box::pin(recover::recover(&self.inner.node, survivors))
    }

    /// Whether the node has to answer other nodes before it is ready.
    #[must_use]
    pub fn waits_for_others(&self) -> bool {
        !matches!(self.inner.start_mode, StartMode::Lead { .. })
    }

    /// Decides an operation against the newest image and returns its outcome after the records are
    /// committed and replayed on this node. Refused items are part of the outcome, not an error.
    ///
    /// If another node leads the quorum, it decides. If there is no leader, waits for one for up to
    /// ten seconds.
    pub async fn submit(&self, operation: Operation) -> Result<Outcome, QuorumError> {
        self.inner.node.submit(operation).await
    }

    /// This node's link to the cluster. The caller passes it the connections of other nodes.
    #[must_use]
    pub fn link(&self) -> &Arc<link::Link> {
        &self.inner.node.peers.link
    }

    /// Whether this node is the only one that was ever in the cluster.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.inner.node.is_alone.load(Ordering::Acquire)
    }

    /// Whether this node has lost contact to a leader that a majority follows. Others may have
    /// taken over its partitions then, so it must accept no writes. Costs a look at the clock.
    #[must_use]
    pub fn has_lost_contact(&self) -> bool {
        self.inner.node.contact.is_lost() || self.has_halted()
    }

    /// Whether the node has to stop. [`Quorum::halted`] says why.
    #[must_use]
    pub fn has_halted(&self) -> bool {
        self.inner.node.data_dir.has_halted.load(Ordering::Relaxed)
    }

    /// Whether this node has yet to compare its clock with that of another node that could tell it.
    #[must_use]
    pub fn is_clock_unverified(&self) -> bool {
        !self.inner.node.clock.is_compared()
    }

    /// Whether the clocks differ, and no majority has said which is right.
    #[must_use]
    pub fn is_time_disputed(&self) -> bool {
        self.time_uncertainty_ms() > 0
    }

    /// While the clocks are in dispute, how much later the cluster's time may turn out to be. 0
    /// otherwise.
    #[must_use]
    pub fn time_uncertainty_ms(&self) -> i64 {
        self.inner.node.clock.uncertainty_ms()
    }

    /// The state of the quorum as this node knows it.
    #[must_use]
    pub fn status(&self) -> QuorumStatus {
        self.inner.node.status()
    }

    /// The newest image.
    #[must_use]
    pub fn image(&self) -> Arc<Image> {
        self.inner.node.published.image()
    }

    /// Returns when the newest image has at least this version.
    pub async fn wait_for_image(&self, version: u64) {
        self.inner.node.published.wait_for_version(version).await;
    }

    /// Returns a stream of all changes from now on.
    #[must_use]
    pub fn watch(&self) -> Watch {
        self.inner.node.published.watch()
    }

    /// Registers an observer for all changes from now on; see [`Observer`]. Returns the image that
    /// the first change applies to.
    pub fn observe(&self, observer: Arc<dyn Observer>) -> Arc<Image> {
        self.inner.node.published.observe(observer)
    }

    /// Completes all submitted operations, tells the other nodes, and stops. After it returns, the
    /// quorum no longer touches the disk, and another process may use the directory. Acknowledged
    /// operations are durable even without a shutdown.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.shut_down())
    }

    /// Stops the controller, Raft and the writer thread, in this order. A member of a larger
    /// cluster records the clean shutdown in its data directory, and tells the other nodes. A
    /// second call does nothing.
    async fn shut_down(&self) {
        let Some(running) = self.inner.running.lock().take() else {
            return;
        };

        let node = &self.inner.node;
        node.queue.lock().take();
        node.is_stopping.store(true, Ordering::Release);
        self.inner.writer.stop_waiting_for_space();
        if let Err(error) = running.controller.await {
            tracing::warn!(%error, "the controller task failed before shutdown");
        }

        node.has_left.store(true, Ordering::Release);
        running.tasks.abort();
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "the quorum failed before shutdown");
        }

        if !self.is_alone() {
            let data_dir = &node.data_dir;
            // Raising the incarnation, which exposes old copies of the directory, is only allowed
            // once the directory is trusted. Otherwise its state is written unchanged.
            let saved = if data_dir.is_confirmed() {
                data_dir.bump_incarnation(DirectoryUse::Closed).await
            } else {
                data_dir.save(|_| {}).await
            };
            if let Err(error) = saved {
                tracing::warn!(%error, "cannot record that the node stops in order");
            }
        }

        self.announce_shutdown().await;
        self.link().close();
        let _ = self
            .inner
            .writer
            .run(|done| WriterCommand::Stop { done })
            .await;
        // The thread has replied to `Stop` and is about to exit.
        running.writer.join();

        // openraft does not wait for a snapshot in progress.
        node.snapshots.close().await;
        node.published.close();
    }

    /// Tells the other nodes that this one stops, so that they need not wait for a timeout.
    /// Failures are ignored.
    async fn announce_shutdown(&self) {
        let mut requests = env::JoinSet::new();
        for other in self.inner.node.other_nodes() {
            let peers = self.inner.node.peers.clone();
            requests.spawn(async move {
                let _ = peers.call(other, Message::Leaving, LEAVE_TIMEOUT).await;
            });
        }
        let all_done = async { while requests.join_next().await.is_some() {} };
        let _ = env::clock::timeout(LEAVE_TIMEOUT, all_done).await;
    }
}

impl Drop for Inner {
    /// Aborts the tasks. They hold their own references to the node, so they would keep the quorum
    /// running.
    fn drop(&mut self) {
        if let Some(running) = self.running.lock().take() {
            self.node.peers.link.close();
            running.controller.abort();
            running.tasks.abort();
        }
    }
}

impl Quorum {
    /// Whether the clients of this node should look for another one: it has been cut off for long,
    /// or by a hung disk.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        self.inner.node.contact.is_lost()
            && (self.inner.node.contact.is_lost_for(ISOLATED_AFTER)
                || self.is_cut_off_by_hung_disk())
    }

    /// Registers the channel with the metadata version that this node's partitions have applied. A
    /// node that was cut off counts as cut off until that version includes what it has missed.
    pub fn track_applied_version(&self, applied: watch::Receiver<u64>) {
        let _ = self.inner.node.contact.applied_version.set(applied);
    }
}

#[cfg(test)]
mod tests;
