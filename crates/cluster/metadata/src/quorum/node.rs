//! This node as a member of the quorum: what its tasks and its answers to other nodes share.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use env::{Env, Random};
use link::Validity;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};

use super::announcements::Announcements;
use super::contact::{Contact, LEADER_TIMEOUT};
use super::data_directory::DataDirectory;
use super::error::QuorumError;
use super::latency_stats::LatencyStats;
use super::messages::WireLogId;
use super::peers::Peers;
use super::published::PublishedImage;
use super::sessions::Sessions;
use super::state_machine::{Snapshots, StateMachine};
use super::status::{PeerStatus, QuorumStatus};
use super::types::{ServerMetrics, Types};
use crate::decide::defaults::ControllerDefaults;
use crate::ids::NodeId;
use crate::operation::{Operation, Outcome};

pub(super) type Raft = openraft::Raft<Types, StateMachine>;

/// How long a caller waits for a leader.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long an operation may take effect after its caller has submitted it. The leader answers
/// sooner by itself if it loses its majority.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the removal of a node waits until the node has lost its vote.
const VOTER_REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a call from another cluster is reported.
const FOREIGN_CALL_TTL: Duration = Duration::from_secs(10);

/// State that is shared between tasks. No lock here is taken while holding another.
pub(super) struct Node {
    pub(super) env: Env,
    pub(super) id: NodeId,
    pub(super) raft: Raft,
    pub(super) published: Arc<PublishedImage>,
    pub(super) peers: Arc<Peers>,
    pub(super) contact: Contact,
    pub(super) clock: Arc<crate::quorum::clocks::ClusterClock>,
    pub(super) announcements: Announcements,
    pub(super) removals: Arc<super::removals::Removals>,
    /// The leader's view of the other nodes; unused on others.
    pub(super) sessions: Sessions,
    pub(super) latencies: LatencyStats,
    /// Whether no other node is or was a member.
    pub(super) is_alone: Arc<AtomicBool>,
    /// Whether a full disk keeps the vote of this node, which is alone, from its file.
    pub(super) is_vote_blocked: Arc<AtomicBool>,
    /// Wakes the node's task when it turns out not to be alone without a change of the members.
    pub(super) found_members: Notify,
    pub(super) data_dir: Arc<DataDirectory>,
    pub(super) snapshots: Arc<Snapshots>,
    pub(super) defaults: ControllerDefaults,
    /// See [`super::QuorumConfig::expects_others`].
    pub(super) expects_others: bool,
    /// The monotonic time until which this node's cluster counts as new. `None` if it was
    /// established before this start.
    pub(super) probation_end: Option<Duration>,
    /// The address of the last node of another cluster that took this one for a member, and when it
    /// did.
    pub(super) foreign_caller: Mutex<Option<(String, Duration)>>,
    /// Members that were unregistered while this node led.
    pub(super) removed_members: Mutex<BTreeSet<NodeId>>,
    /// Members of a cluster, given by the operator.
    pub(super) join_addresses: Vec<String>,
    /// The highest id that was promised to a new node.
    pub(super) last_promised_id: Mutex<i32>,
    /// The snapshot that is arriving.
    pub(super) incoming_snapshot: IncomingSnapshot,
    /// Whether this node is asking for votes.
    pub(super) candidacy: Candidacy,
    /// What the leader last said about the members.
    pub(super) members_from_leader: Mutex<Vec<crate::quorum::status::MemberStatus>>,
    pub(super) queue: Mutex<Option<mpsc::Sender<Submission>>>,
    /// Callers no longer wait for a leader.
    pub(super) is_stopping: AtomicBool,
    /// Other nodes get no more answers.
    pub(super) has_left: AtomicBool,
    /// Bytes appended to the log since the last snapshot, and the number at which one is due.
    pub(super) bytes_since_snapshot: Arc<AtomicU64>,
    pub(super) snapshot_bytes: u64,
}

/// Whether this node is asking for votes.
#[derive(Debug, Default)]
pub(super) struct Candidacy(AtomicBool);

impl Candidacy {
    pub(super) fn is_active(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Sets the flag until the returned guard is dropped, also if the task is cancelled.
    pub(super) fn begin(&self) -> impl Drop {
        struct End<'a>(&'a AtomicBool);
        impl Drop for End<'_> {
            fn drop(&mut self) {
                self.0.store(false, Ordering::Relaxed);
            }
        }
        self.0.store(true, Ordering::Relaxed);
        End(&self.0)
    }
}

/// The current term and leader as this node knows them, and its own role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leadership {
    pub(super) term: u64,
    pub(super) leader: Option<NodeId>,
    /// Whether this node leads.
    pub(super) is_leader: bool,
    pub(super) is_voter: bool,
}

impl Leadership {
    /// Reads the term, the leader and this node's role from openraft's metrics. This node counts as
    /// the leader only while it is in the leader state.
    pub(super) fn of(metrics: &ServerMetrics) -> Leadership {
        let is_leader = metrics.state.is_leader() && metrics.current_leader == Some(metrics.id);
        Leadership {
            term: metrics.vote.leader_id().term,
            leader: metrics
                .current_leader
                .filter(|leader| is_leader || *leader != metrics.id),
            is_leader,
            is_voter: metrics
                .membership_config
                .voter_ids()
                .any(|voter| voter == metrics.id),
        }
    }
}

impl Node {
    pub(super) fn leadership(&self) -> Leadership {
        Leadership::of(&self.raft.server_metrics().borrow_watched())
    }

    /// Whether this node has to assume that it founded its cluster by mistake, if another cluster
    /// takes it for a member. A cluster that has ever had a second node never does.
    pub(super) fn yields_to_other_cluster(&self) -> bool {
        let is_new = self
            .probation_end
            .is_some_and(|end| self.contact.now() < end);
        self.is_alone.load(Ordering::Acquire) && (self.expects_others || is_new)
    }

    /// Whether this node is the only voter.
    pub(super) fn is_only_voter(&self) -> bool {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().collect();
        voters.len() == 1 && voters.contains(&self.id)
    }

    /// Members and registered brokers, without this node.
    pub(super) fn other_nodes(&self) -> BTreeSet<NodeId> {
        let members = self
            .raft
            .server_metrics()
            .borrow_watched()
            .membership_config
            .clone();
        let mut others: BTreeSet<NodeId> = members.nodes().map(|(node, _)| *node).collect();
        others.extend(self.published.image().brokers().map(|broker| broker.id));
        others.remove(&self.id);
        others
    }

    /// Notes that another node may act on this version of the metadata.
    pub(super) fn record_peer_version(&self, version: u64) {
        self.announcements.record(
            version,
            self.published.image().version(),
            self.contact.now(),
        );
    }

    /// The last entry of this node's log.
    pub(super) fn last_log_id(&self) -> Option<WireLogId> {
        self.raft
            .data_metrics()
            .borrow_watched()
            .last_log
            .map(WireLogId::from)
    }

    /// Returns an error if the quorum can no longer write on this node.
    pub(super) fn check_running(&self) -> Result<(), QuorumError> {
        if let Some(reason) = self.data_dir.halt_reason.borrow().clone() {
            return Err(QuorumError::Halted { reason });
        }
        let running: Result<(), Fatal<Types>> =
            self.raft.metrics().borrow_watched().running_state.clone();
        running.map_err(QuorumError::from)
    }

    /// Whether this node leads and a majority follows it.
    pub(super) fn leads_with_majority(&self) -> bool {
        self.leadership().is_leader && !self.contact.is_lost() && self.check_running().is_ok()
    }

    /// Whether this node is in contact with a leader that a majority follows.
    pub(super) fn has_leader(&self) -> bool {
        self.leadership().leader.is_some() && !self.contact.is_lost()
    }

    pub(super) fn is_voter(&self, node: NodeId) -> bool {
        self.raft
            .server_metrics()
            .borrow_watched()
            .membership_config
            .voter_ids()
            .any(|voter| voter == node)
    }

    /// If this node leads, removes a node that has just been unregistered from the voters. Waits
    /// for that up to [`VOTER_REMOVAL_TIMEOUT`].
    pub(super) async fn remove_voter(&self, removed: NodeId) {
        if !self.leadership().is_leader
            || self.other_nodes().is_empty()
            || self.published.image().broker(removed).is_some()
        {
            return;
        }

        // The leader's loop changes the Raft membership; wake it.
        self.removed_members.lock().insert(removed);
        self.sessions.changed.notify_one();
        let mut metrics = self.raft.server_metrics();
        let removal = metrics.wait_until(|current| {
            current
                .membership_config
                .voter_ids()
                .all(|voter| voter != removed)
        });
        env::clock::timeout(VOTER_REMOVAL_TIMEOUT, async { removal.await.is_ok() }).await;
    }

    /// Where to find the leader, for a node that asks.
    pub(super) fn known_leader(&self) -> Option<(NodeId, String)> {
        let leader = self
            .leadership()
            .leader
            .filter(|_| !self.contact.is_leader_lost(LEADER_TIMEOUT))?;
        Some((leader, self.peers.address(leader)?))
    }

    /// Queues an operation for the controller, and waits for its outcome and the metadata version
    /// that includes it. `validity` limits how late the operation may still take effect.
    async fn enqueue(
        &self,
        operation: Operation,
        validity: Validity,
        routing: Routing,
    ) -> Result<(Outcome, u64), QuorumError> {
        let queue = self.queue.lock().clone().ok_or(QuorumError::Stopped)?;
        let (reply, outcome) = oneshot::channel();
        let submission = Submission {
            validity: validity.for_effect(operation.effect()),
            operation,
            reply,
            deadline: self.contact.now() + LEADER_WAIT_TIMEOUT,
            is_forwarded: routing == Routing::LocalOnly,
            may_have_effect: false,
        };
        queue
            .send(submission)
            .await
            .map_err(|_| QuorumError::Stopped)?;
        outcome.await.unwrap_or(Err(QuorumError::Stopped))
    }

    /// The validity of an operation that is submitted now.
    fn validity(&self) -> Validity {
        self.peers.link.validity(OPERATION_TIMEOUT)
    }

    /// Queues an operation for the controller, and waits for its outcome. After the removal of a
    /// node, also waits until that is no voter.
    pub(super) async fn submit(&self, operation: Operation) -> Result<Outcome, QuorumError> {
        let validity = self.validity();
        let removed = match *operation.without_user() {
            Operation::UnregisterBroker { node }
            | Operation::ManagePlacement(crate::placement_control::PlacementCommand::RemoveNode(
                node,
            )) => Some(node),
            _ => None,
        };
        // While this node is fenced for its shutdown, other nodes do not announce new metadata
        // versions to it. The lock keeps its coordinators from serving stale reads meanwhile.
        let _shutdown_guard = match operation {
            Operation::ControlledShutdown { node, .. } if node == self.id => {
                Some(self.announcements.shutdown_lock.write().await)
            }
            _ => None,
        };

        let (outcome, _) = self.enqueue(operation, validity, Routing::ToLeader).await?;
        if let Some(removed) = removed {
            self.remove_voter(removed).await;
        }
        Ok(outcome)
    }

    /// Submits an operation that this node wants as the leader. It is never forwarded: if another
    /// node leads by now, that one has its own knowledge of the other nodes, so the operation
    /// fails.
    pub(super) async fn submit_as_leader(
        &self,
        operation: Operation,
    ) -> Result<Outcome, QuorumError> {
        Ok(self
            .submit_as_leader_with(operation, self.validity())
            .await?
            .0)
    }

    /// Submits an operation that only this node may decide, as the quorum's leader. Returns its
    /// outcome, and the metadata version that includes it. `validity` limits how late it may still
    /// take effect.
    pub(super) async fn submit_as_leader_with(
        &self,
        operation: Operation,
        validity: Validity,
    ) -> Result<(Outcome, u64), QuorumError> {
        self.enqueue(operation, validity, Routing::LocalOnly).await
    }

    /// An id above `used` for a new node. Two nodes that ask at the same time get different ones.
    pub(super) fn promise_id(&self, highest_used: i32) -> NodeId {
        let mut last_promised = self.last_promised_id.lock();
        *last_promised = highest_used.max(*last_promised).saturating_add(1);
        NodeId(*last_promised)
    }

    /// Takes a snapshot if the log has grown a lot.
    pub(super) async fn snapshot_if_due(&self) {
        if self.bytes_since_snapshot.load(Ordering::Relaxed) > self.snapshot_bytes {
            // One request is enough. The counter is also reset when the snapshot has been written.
            self.bytes_since_snapshot.store(0, Ordering::Relaxed);
            if let Err(error) = self.raft.trigger().snapshot().await {
                tracing::warn!(%error, "cannot request a metadata snapshot");
            }
        }
    }

    /// A random time below `limit`, so that nodes do not all act at once.
    pub(super) fn jitter(&self, limit: Duration) -> Duration {
        let random: &dyn Random = &*self.env.random;
        let [low, high, ..] = random.id();
        limit * u32::from(u16::from_be_bytes([low, high])) / u32::from(u16::MAX)
    }

    /// Reports the quorum as this node sees it. A follower lists the members that the leader last
    /// told it about.
    pub(super) fn status(&self) -> QuorumStatus {
        let leadership = self.leadership();
        let members = if leadership.is_leader {
            self.sessions.members(self)
        } else {
            self.members_from_leader.lock().clone()
        };
        let (voters, observers) = members.into_iter().partition(|member| member.is_voter);
        let peer = |node: NodeId| PeerStatus {
            node,
            address: self.peers.address(node),
            is_voter: self.is_voter(node),
            reachability: self.peers.reachability(node),
            level: self.peers.level(node),
        };

        // The address of a node of another cluster that has lately taken this one for a member.
        let foreign_caller = self
            .foreign_caller
            .lock()
            .clone()
            .filter(|(_, called_at)| self.contact.now() < *called_at + FOREIGN_CALL_TTL);
        QuorumStatus {
            peers: self
                .other_nodes()
                .union(&self.peers.recently_reachable())
                .copied()
                .map(peer)
                .collect(),
            trust: self.data_dir.trust(),
            clock_skews: self.clock.skewed_nodes(),
            foreign_caller: foreign_caller.map(|(address, _)| address),
            leader: leadership.leader,
            term: leadership.term,
            committed: self.published.image().version(),
            voters,
            observers,
        }
    }
}

/// Where a queued operation may be decided.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Routing {
    /// On whichever node leads the quorum.
    ToLeader,
    /// Only here. It fails if this node does not lead.
    LocalOnly,
}

/// An operation and the channel for its outcome.
pub(super) struct Submission {
    pub(super) operation: Operation,
    /// Receives the outcome, and the version of the image that has it.
    pub(super) reply: oneshot::Sender<Result<(Outcome, u64), QuorumError>>,
    /// The leader checks this against the image on which it decides the operation.
    pub(super) validity: Validity,
    /// When the caller stops waiting for a leader.
    pub(super) deadline: Duration,
    /// Whether another node forwarded it, which then looks for the leader itself.
    pub(super) is_forwarded: bool,
    /// Whether an earlier attempt may have been carried out.
    pub(super) may_have_effect: bool,
}

impl Submission {
    /// Tells the caller the result: the outcome and its metadata version, or an error. If an
    /// earlier attempt may have taken effect, an error that means "nothing was changed" becomes
    /// `Unconfirmed`.
    pub(super) fn complete(self, result: Result<(Outcome, u64), QuorumError>) {
        let result = result.map_err(|error| match error {
            QuorumError::NoLeader { reason } if self.may_have_effect => {
                QuorumError::Unconfirmed { reason }
            }
            QuorumError::Rejected(rejection) if self.may_have_effect => QuorumError::Unconfirmed {
                reason: rejection.to_string(),
            },
            error => error,
        });
        let _ = self.reply.send(result);
    }
}

/// The pieces of an arriving snapshot. A new snapshot replaces an unfinished one. The lock is held
/// for a copy.
#[derive(Debug, Default)]
pub(super) struct IncomingSnapshot(pub(super) Mutex<Vec<u8>>);
