//! The metadata quorum: commits the records of operations and replays them into the image that
//! everyone reads.
//!
//! This is the only interface to openraft, which nothing outside this module sees. A cluster begins as
//! one node that leads itself. Others join it, and up to five of them vote.
//!
//! | file | what it does |
//! |---|---|
//! | `controller`, `forward` | carry out operations here, or have the leader do it |
//! | `tasks`, `lead`, `follow` | what a node does by itself |
//! | `sessions`, `contact`, `members` | who is there, and who votes |
//! | `monitor`, `readings`, `outliers`, `demote`, `slow_nodes` | which nodes are slow, and what the leader does about them |
//! | `announce`, `announcements`, `removals` | how a node takes over from one that is not fenced |
//! | `clocks` | the time that the majority has |
//! | `seek`, `join`, `begin` | how a node finds or founds its cluster, becomes a member, and gets ready |
//! | `folder`, `recover` | whether a data directory is old or foreign, and what an operator can do without a majority |
//! | `messages`, `peers`, `addresses`, `network`, `answer`, `snapshots_in` | what nodes say to each other |
//! | `old_nodes` | how nodes of releases without the link are kept out |
//! | `state_machine`, `published`, `types`, `opened` | replay, images, files |
//!
//! Invariants:
//! - [`Quorum::submit`] returns after its records are committed, replayed on this node, and passed to
//!   observers.
//! - An operation is carried out twice only if its effect allows that, and never after its validity.
//! - Records are replayed only on the image they were decided against.
//! - Observers receive every change, in order.
//! - Nothing is written after a failed write. The quorum then stays out of service on this node until it
//!   is restarted.
//!
//! Lock order: no lock is taken while holding another, with one exception. The lock on the snapshot
//! files is held during work on them, and that on the newest snapshot's metadata may be taken under
//! it. The observers' lock is held while a change is passed to them.

mod addresses;
mod announce;
mod announcements;
mod answer;
mod begin;
mod clocks;
mod config;
mod contact;
mod controller;
mod demote;
mod error;
mod folder;
mod follow;
mod forward;
mod join;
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
mod readings;
mod recover;
mod removals;
mod seek;
mod sessions;
mod slow_nodes;
mod snapshots_in;
mod stall;
mod state_machine;
mod status;
mod tasks;
pub(crate) mod types;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use env::Env;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use uuid::Uuid;

pub use clocks::ClusterClock;
pub use config::QuorumConfig;
pub use error::QuorumError;
pub use old_nodes::refuse_old_node;
pub use published::{Change, Observer, Watch};
pub use recover::Survivors;
pub use seek::{Admission, SeekOutcome, Seeker};
pub use status::{MemberStatus, PeerStatus, QuorumStatus, Reach};

pub use crate::files::incarnation::Trust;

use crate::files::writer::{Job, Writer};
use crate::ids::NodeId;
use crate::image::Image;
use crate::limits::OPERATIONS_WAITING_MAX;
use crate::operation::{Loss, Operation, Outcome};
use addresses::{Addresses, Sender};
use contact::{Contact, ISOLATED_AFTER};
use controller::Controller;
use folder::{Content, DataDirectory};
use messages::Message;
use node::Node;
use opened::{OpenedFiles, StoredFiles};
use peers::Peers;
use types::{Raft, StoredMembership};

/// A boxed future, compiled once in this crate. The body of an `async fn` is compiled again in
/// every crate that awaits it. For starting and stopping a node that would mean all of openraft, in
/// each program and each test.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// How long a stopping leader waits for the others to hear of it.
const LEAVE_WITHIN: Duration = Duration::from_millis(200);

/// How long a node that has founded a cluster stops if another cluster takes it for a member. Running members call within two
/// seconds, and the rest is for machines that boot after it. Later, a forgotten node must not be able to stop it.
const PROBATION: Duration = Duration::from_secs(600);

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

/// What a node has to do after opening its files, before it can serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StartMode {
    /// Lead a quorum that needs nobody else.
    Lead {
        /// Whether the files are new.
        is_new: bool,
        /// Whether it still leads, according to its last vote.
        led_before: bool,
    },
    /// The directory is a copy of a lone node. Listen for nodes that joined after the copy was made, and lead if none calls.
    Listen,
    /// Become a member and replay the log.
    Join,
    /// Find the leader, or be elected.
    Return,
}

impl StartMode {
    /// Chooses how a node starts. `None` if its files belong to another node.
    fn of(
        node: NodeId,
        opened: &OpenedFiles,
        config: &QuorumConfig,
        trust: Trust,
    ) -> Option<StartMode> {
        let is_member = opened.members.nodes().any(|(member, _)| *member == node);
        let has_address = config.address.is_some();
        match trust {
            _ if opened.members.nodes().next().is_none() && trust == Trust::Lost => {
                Some(StartMode::Join)
            }
            Trust::Copied if is_alone(node, &opened.members) && has_address => {
                Some(StartMode::Listen)
            }
            Trust::Whole | Trust::Copied if is_alone(node, &opened.members) => {
                Some(StartMode::Lead {
                    is_new: opened.log_store_is_empty,
                    led_before: opened.led_by == Some(node),
                })
            }
            // A node that is no member either stopped before it had the entry that makes it one, or was removed.
            _ => (is_member || has_address).then_some(StartMode::Return),
        }
    }

    /// The monotonic time at which the [`PROBATION`] ends. `None` unless the cluster is new, or another cluster has stopped
    /// the last process.
    fn probation_end(self, env: &Env, folder: &DataDirectory) -> Option<Duration> {
        let left = match self {
            StartMode::Lead { is_new: true, .. } => PROBATION,
            StartMode::Join | StartMode::Return => return None,
            _ if folder.is_new_copy() => return None,
            StartMode::Lead { .. } => PROBATION.checked_sub(folder.age(env.clock.wall_ms())?)?,
            // A directory that is no copy listens only after `DataDirectory::doubt`.
            StartMode::Listen => PROBATION,
        };
        Some(env.clock.monotonic() + left)
    }
}

/// Whether `node` is the only member there ever was: the first entry has not been followed by another one
/// about members.
fn is_alone(node: NodeId, members: &StoredMembership) -> bool {
    members.log_id().is_none_or(|id| id.index == 0)
        && members.nodes().all(|(member, _)| *member == node)
}

impl std::fmt::Debug for Quorum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Quorum")
            .field("published", &self.inner.node.published)
            .finish_non_exhaustive()
    }
}

impl Quorum {
    /// Opens the quorum and waits until it is ready: [`Quorum::open`], then [`Quorum::ready`]. Only for a
    /// node that is alone. Others must answer messages in between.
    pub fn start(
        env: Env,
        dir: PathBuf,
        node: NodeId,
        config: QuorumConfig,
    ) -> BoxFuture<'static, Result<Quorum, QuorumError>> {
        Box::pin(async move {
            let quorum = Quorum::open_now(env, dir, node, config).await?;
            quorum.get_ready().await?;
            Ok(quorum)
        })
    }

    /// Whether `dir` holds no entry, so that the node has to find or found its cluster. Changes nothing.
    #[must_use]
    pub fn is_empty(env: &Env, dir: &std::path::Path) -> bool {
        crate::files::recovery::is_empty(&*env.disk, dir)
    }

    /// Opens or creates the files in `dir`. From now on the node can answer others ([`Quorum::link`]),
    /// and must do so to become ready, unless it is alone. The image is as old as the files.
    ///
    /// The caller must hold the lock on the log directory: two processes that write to the same
    /// `dir` destroy it.
    pub fn open(
        env: Env,
        dir: PathBuf,
        node: NodeId,
        config: QuorumConfig,
    ) -> BoxFuture<'static, Result<Quorum, QuorumError>> {
        Box::pin(Quorum::open_now(env, dir, node, config))
    }

    /// Waits until the image is up to date and the cluster has an id. A node of a larger cluster waits for a
    /// leader however long that takes. After an error, the quorum has stopped.
    pub fn ready(&self) -> BoxFuture<'_, Result<(), QuorumError>> {
        Box::pin(self.get_ready())
    }

    /// Opens the metadata files in `dir`, decides whether this node leads alone or needs others, and starts Raft and the quorum's tasks.
    async fn open_now(
        env: Env,
        dir: PathBuf,
        id: NodeId,
        config: QuorumConfig,
    ) -> Result<Quorum, QuorumError> {
        let stored = StoredFiles::read(&env, &dir)?;
        old_nodes::require_stopped(&env, id, &stored, &config).await?;

        let mut opened = OpenedFiles::open(&env, &dir, stored, &config)?;
        let content = if !opened.log_store_is_empty {
            Content::Entries { has_company: !is_alone(id, &opened.members) }
        } else if config.join.is_empty() || config.address.is_none() {
            Content::Founding
        } else {
            Content::Joining(config.identity.clone())
        };
        let begun = DataDirectory::open(&env, &dir, id, content).and_then(|folder| {
            let found = opened.members.nodes().map(|(member, _)| *member).collect();
            let start_mode = StartMode::of(id, &opened, &config, folder.trust());
            Ok((
                Arc::new(folder),
                start_mode.ok_or(QuorumError::OtherNode { dir, node: id, found })?,
            ))
        });
        let (folder, start_mode) = match begun {
            Ok(begun) => begun,
            Err(error) => {
                let _ = opened.writer.run(|done| Job::Stop { done }).await;
                return Err(error);
            }
        };
        let leads_alone = matches!(start_mode, StartMode::Lead { .. });
        opened.alone.store(leads_alone || start_mode == StartMode::Listen, Ordering::Release);
        if !leads_alone {
            opened.log.forget_leadership(id);
        }
        folder.adopt(opened.published.observe(folder.clone()).identity());
        let removals = removals::Removals::observe(&env, &opened.published);
        let sender = Sender {
            node: Some(id),
            address: config.address.clone().unwrap_or_default(),
            cluster_id: config.cluster_id.clone().unwrap_or_default(),
        };
        let published = opened.published;
        let addresses = Addresses::new(sender, published.clone(), config.node_listener.clone());
        let peers = Arc::new(Peers::new(env.clone(), addresses, Some(folder.clone())));
        peers.joined(&opened.members);
        let raft = Raft::new(
            id,
            Arc::new(config::raft_config(&config)?),
            network::Network(peers.clone()),
            opened.log,
            opened.state_machine,
        )
        .await?;

        let (queue, submissions) = mpsc::channel(OPERATIONS_WAITING_MAX);
        let clock =
            config.clock.clone().unwrap_or_else(|| Arc::new(ClusterClock::new(env.clock.clone())));
        let node = Arc::new(Node {
            clock,
            contact: Contact::new(env.clock.clone(), leads_alone),
            probation_end: start_mode.probation_end(&env, &folder),
            env,
            id,
            raft: raft.clone(),
            published,
            peers,
            sessions: sessions::Sessions::default(),
            announcements: announcements::Announcements::default(),
            removals,
            readings: readings::Readings::default(),
            alone: opened.alone,
            has_company: tokio::sync::Notify::new(),
            folder,
            snapshots: opened.snapshots,
            defaults: config.defaults,
            expects_others: config.expects_others,
            stranger: Mutex::default(),
            removed: Mutex::default(),
            join: config.join.clone(),
            promised: Mutex::default(),
            incoming: node::IncomingSnapshot::default(),
            candidacy: node::Candidacy::default(),
            members_from_leader: Mutex::default(),
            queue: Mutex::new(Some(queue)),
            is_stopping: AtomicBool::new(false),
            has_left: AtomicBool::new(false),
            grown: opened.grown,
            snapshot_bytes: config.snapshot_log_bytes,
        });
        node.peers.link.serve(&node, answer::answer);
        let controller = Controller { node: node.clone(), writer: opened.writer.clone() };
        let running = Running {
            controller: node.env.supervisor.spawn(controller.run(submissions)),
            tasks: node.env.supervisor.spawn(tasks::run(node.clone())),
            writer: opened.thread,
        };
        Ok(Quorum {
            inner: Arc::new(Inner {
                raft,
                node,
                start_mode,
                config,
                writer: opened.writer,
                running: Mutex::new(Some(running)),
            }),
        })
    }

    /// What the data directory has lost since the node last ran, as far as the quorum can tell. The node has to report that
    /// before it registers. `is_relaxed` says whether the node's topics are relaxed by default.
    #[must_use]
    pub fn loss(&self, is_relaxed: bool) -> Option<Loss> {
        let stored = self.inner.node.folder.serve();
        match stored.trust {
            Trust::Lost | Trust::Forked => Some(Loss::Everything),
            Trust::Whole | Trust::Copied if stored.is_unsure => Some(Loss::Unsure),
            Trust::Whole | Trust::Copied => stored.is_in_use.then_some(Loss::Crash { is_relaxed }),
        }
    }

    /// Begins a new incarnation of the data directory, once the node has reported its loss and has registered. The node votes
    /// from now on, and earlier copies of the directory count as old.
    pub async fn confirm_folder(&self) -> Result<(), QuorumError> {
        let folder = &self.inner.node.folder;
        folder.note_registration();
        if self.is_alone() {
            folder.confirm_alone().await;
            return Ok(());
        }

        match folder.confirm(true).await {
            // The file does not exist yet. The node has to start on a full disk too.
            Err(error)
                if crate::files::error::is_full(&error) && folder.trust() == Trust::Whole =>
            {
                folder.confirm_unwritten();
                Ok(())
            }
            confirmed => {
                confirmed.map_err(|error| QuorumError::Storage { reason: error.to_string() })
            }
        }
    }

    /// The broker epoch in which each log directory beside that of the metadata was last used.
    #[must_use]
    pub fn directory_runs(&self) -> BTreeMap<Uuid, i64> {
        self.inner.node.folder.stored().directories
    }

    /// Replaces what [`Quorum::directory_runs`] returns, durably.
    pub async fn save_directory_runs(&self, runs: BTreeMap<Uuid, i64>) -> Result<(), QuorumError> {
        if runs == self.directory_runs() {
            return Ok(());
        }
        let saved = self.inner.node.folder.save(move |stored| stored.directories.clone_from(&runs));
        saved.await.map_err(|error| QuorumError::Storage { reason: error.to_string() })
    }

    /// Notes that the node has stored records, so that earlier copies of its data directory soon count as old.
    pub fn note_progress(&self) {
        self.inner.node.folder.note_progress();
    }

    /// Returns when going on could lose or falsify records. The node answers no other node from then on, and has to stop.
    pub async fn halted(&self) -> QuorumError {
        let folder = &self.inner.node.folder;
        let reason =
            folder.halt.subscribe().wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        // If this fails, the other nodes tell the next process again.
        let _ = folder.save(|_| {}).await;
        QuorumError::Halted { reason: reason.unwrap_or_default() }
    }

    /// Asks which nodes are left of a cluster without a majority.
    pub fn survivors(&self) -> BoxFuture<'_, Result<Survivors, QuorumError>> {
        Box::pin(recover::survivors(&self.inner.node))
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
    /// If another node leads the quorum, it decides. If there is no leader, waits for one for up to ten
    /// seconds.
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
        self.inner.node.alone.load(Ordering::Acquire)
    }

    /// Whether this node has lost contact to a leader that a majority follows. Others may have taken over
    /// its partitions then, so it must accept no writes. Costs a look at the clock.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        self.inner.node.contact.is_lost() || self.has_halted()
    }

    /// Whether the node has to stop. [`Quorum::halted`] says why.
    #[must_use]
    pub fn has_halted(&self) -> bool {
        self.inner.node.folder.has_halted.load(Ordering::Relaxed)
    }

    /// Whether this node has yet to compare its clock with that of another node that could tell it.
    #[must_use]
    pub fn doubts_time(&self) -> bool {
        !self.inner.node.clock.is_compared()
    }

    /// Whether the clocks differ, and no majority has said which is right.
    #[must_use]
    pub fn disputes_time(&self) -> bool {
        self.time_doubt_ms() > 0
    }

    /// While the clocks are in dispute, how much later the cluster's time may turn out to be. 0 otherwise.
    #[must_use]
    pub fn time_doubt_ms(&self) -> i64 {
        self.inner.node.clock.doubt_ms()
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

    /// Completes all submitted operations, tells the other nodes, and stops. After it returns, the quorum
    /// no longer touches the disk, and another process may use the directory. Acknowledged operations are
    /// durable even without a shutdown.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.shut_down())
    }

    /// Stops the controller, Raft and the writer thread, in this order. A member of a cluster records the orderly stop. A second call does
    /// nothing.
    async fn shut_down(&self) {
        let Some(running) = self.inner.running.lock().take() else {
            return;
        };

        let node = &self.inner.node;
        node.queue.lock().take();
        node.is_stopping.store(true, Ordering::Release);
        self.inner.writer.end_waiting();
        if let Err(error) = running.controller.await {
            tracing::warn!(%error, "the controller task failed before shutdown");
        }

        node.has_left.store(true, Ordering::Release);
        running.tasks.abort();
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "the quorum failed before shutdown");
        }

        if !self.is_alone() {
            let folder = &node.folder;
            let saved = if folder.is_confirmed() {
                let is_in_use = false;
                folder.advance(is_in_use).await
            } else {
                folder.save(|_| {}).await
            };
            if let Err(error) = saved {
                tracing::warn!(%error, "cannot record that the node stops in order");
            }
        }

        self.leave().await;
        self.link().close();
        let _ = self.inner.writer.run(|done| Job::Stop { done }).await;
        // The thread has replied to `Stop` and is about to exit.
        running.writer.join();

        // openraft does not wait for a snapshot in progress.
        node.snapshots.close().await;
        node.published.close();
    }

    /// Tells the other nodes that this one stops, so that they need not find out.
    async fn leave(&self) {
        let mut notices = env::JoinSet::new();
        for other in self.inner.node.others() {
            let peers = self.inner.node.peers.clone();
            notices.spawn(async move {
                let _ = peers.ask(other, Message::Leaving, LEAVE_WITHIN).await;
            });
        }
        let all = async { while notices.join_next().await.is_some() {} };
        let _ = env::clock::timeout(LEAVE_WITHIN, all).await;
    }
}

impl Drop for Inner {
    /// Aborts the tasks. They hold their own references to the node, so they would keep the quorum running.
    fn drop(&mut self) {
        if let Some(running) = self.running.lock().take() {
            self.node.peers.link.close();
            running.controller.abort();
            running.tasks.abort();
        }
    }
}

impl Quorum {
    /// Whether the clients of this node should look for another one: it has been cut off for long, or by a hung disk.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        self.inner.node.contact.is_lost()
            && (self.inner.node.contact.is_lost_for(ISOLATED_AFTER)
                || self.is_cut_off_by_hung_disk())
    }

    /// Registers the channel with the metadata version that this node's partitions have applied. A node that was cut off counts
    /// as cut off until that version includes what it has missed.
    pub fn wait_for_roles(&self, applied: watch::Receiver<u64>) {
        let _ = self.inner.node.contact.applied.set(applied);
    }
}

#[cfg(test)]
mod tests;
