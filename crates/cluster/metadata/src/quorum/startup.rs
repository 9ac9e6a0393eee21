//! Assembles a quorum from its files: chooses how the node starts, and starts Raft and the
//! background tasks.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use env::Env;
use openraft::errors::RaftError;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::addresses::{Addresses, LocalIdentity};
use super::clocks::ClusterClock;
use super::config::{self, QuorumConfig};
use super::contact::Contact;
use super::controller::Controller;
use super::data_directory::{DataDirectory, LogContent};
use super::error::QuorumError;
use super::node::{self, Node, Raft};
use super::opened::{OpenedFiles, StoredFiles, is_alone};
use super::peers::Peers;
use super::{
    Inner, Quorum, Running, StartMode, announcements, handlers, latency_stats, network, old_nodes,
    removals, sessions, tasks,
};
use crate::files::incarnation::DirectoryTrust;
use crate::files::writer::WriterCommand;
use crate::ids::NodeId;
use crate::limits::OPERATIONS_WAITING_MAX;

/// How long a node that has founded a cluster stops if another cluster takes it for a member.
/// Running members call within two seconds, and the rest is for machines that boot after it. Later,
/// a forgotten node must not be able to stop it.
const NEW_CLUSTER_PROBATION: Duration = Duration::from_secs(600);

impl StartMode {
    /// Chooses how a node starts, from its stored Raft membership and from whether its data
    /// directory is intact, a copy or empty. `None` if its files belong to another node.
    fn choose(
        node: NodeId,
        files: &OpenedFiles,
        config: &QuorumConfig,
        trust: DirectoryTrust,
    ) -> Option<StartMode> {
        let is_member = files.members.nodes().any(|(member, _)| *member == node);
        let has_address = config.address.is_some();
        match trust {
            // An empty directory counts as `Lost` if the node is to join a cluster.
            _ if files.members.nodes().next().is_none() && trust == DirectoryTrust::Lost => {
                Some(StartMode::Join)
            }
            // Nodes may have joined since the copy was made, so listen for them first.
            DirectoryTrust::Copied if is_alone(node, &files.members) && has_address => {
                Some(StartMode::Listen)
            }
            DirectoryTrust::Whole | DirectoryTrust::Copied if is_alone(node, &files.members) => {
                Some(StartMode::Lead {
                    is_new: files.log_store_is_empty,
                })
            }
            // A node that is no member either stopped before it had the entry that makes it one, or
            // was removed.
            _ => (is_member || has_address).then_some(StartMode::Rejoin),
        }
    }

    /// The monotonic time until which this single-node cluster counts as new. If another cluster
    /// takes the node for a member before then, this cluster was founded by mistake, and the node
    /// halts.
    ///
    /// `None` if the node has other members, runs from a copied directory, or is past that time.
    fn probation_end(self, env: &Env, data_dir: &DataDirectory) -> Option<Duration> {
        let remaining = match self {
            StartMode::Lead { is_new: true, .. } => NEW_CLUSTER_PROBATION,
            StartMode::Join | StartMode::Rejoin => return None,
            _ if data_dir.is_new_copy() => return None,
            StartMode::Lead { .. } => {
                NEW_CLUSTER_PROBATION.checked_sub(data_dir.age(env.clock.wall_ms())?)?
            }
            // The last process was halted by such a call, and marked its directory for listening.
            // The probation starts again.
            StartMode::Listen => NEW_CLUSTER_PROBATION,
        };
        Some(env.clock.monotonic() + remaining)
    }
}

impl Quorum {
    /// Opens the metadata files in `dir`, decides whether this node leads alone or needs others,
    /// and starts Raft and the quorum's tasks.
    pub(super) async fn open_unboxed(
        env: Env,
        dir: PathBuf,
        id: NodeId,
        config: QuorumConfig,
    ) -> Result<Quorum, QuorumError> {
        let stored_files = StoredFiles::read(&env, &dir)?;
        old_nodes::ensure_no_old_nodes(&env, id, &stored_files, &config).await?;

        let mut files = OpenedFiles::open(&env, &dir, stored_files, &config)?;
        let content = if !files.log_store_is_empty {
            LogContent::Entries {
                has_other_members: !is_alone(id, &files.members),
            }
        } else if config.join.is_empty() || config.address.is_none() {
            LogContent::Founding
        } else {
            LogContent::Joining(config.identity.clone())
        };
        let startup = DataDirectory::open(&env, &dir, id, content).and_then(|data_dir| {
            let stored_members = files.members.nodes().map(|(member, _)| *member).collect();
            let start_mode = StartMode::choose(id, &files, &config, data_dir.trust());
            Ok((
                Arc::new(data_dir),
                start_mode.ok_or(QuorumError::OtherNode {
                    dir,
                    node: id,
                    found: stored_members,
                })?,
            ))
        });
        let (data_dir, start_mode) = match startup {
            Ok(startup) => startup,
            Err(error) => {
                // Stop the writer thread, so that the caller can open the files again.
                let _ = files.writer.run(|done| WriterCommand::Stop { done }).await;
                return Err(error);
            }
        };
        let leads_alone = matches!(start_mode, StartMode::Lead { .. });
        files.is_alone.store(
            leads_alone || start_mode == StartMode::Listen,
            Ordering::Release,
        );
        if !leads_alone {
            files.log.forget_leadership(id);
        }
        data_dir.adopt_identity(files.published.observe(data_dir.clone()).identity());
        let removals = removals::Removals::observe(&env, &files.published);
        let sender = LocalIdentity {
            node: Some(id),
            address: config.address.clone().unwrap_or_default(),
            cluster_id: config.cluster_id.clone().unwrap_or_default(),
        };
        let published = files.published;
        let addresses = Addresses::new(sender, published.clone(), config.node_listener.clone());
        let peers = Arc::new(Peers::new(env.clone(), addresses, Some(data_dir.clone())));
        peers.record_membership(&files.members);
        let snapshot_end = files.snapshots.newest_log_id();
        let purged = files.log.purge_superseded(snapshot_end).await;
        purged.map_err(|error| QuorumError::Storage {
            reason: error.to_string(),
        })?;
        let raft = Raft::new(
            id,
            Arc::new(config::raft_config(&config)?),
            network::Network(peers.clone()),
            files.log,
            files.state_machine,
        )
        .await
        .map_err(|error| match error {
            RaftError::Fatal(fatal) => fatal.into(),
            RaftError::APIError(error) => QuorumError::Open {
                reason: error.to_string(),
            },
        })?;

        let (queue, submissions) = mpsc::channel(OPERATIONS_WAITING_MAX);
        let clock = config
            .clock
            .clone()
            .unwrap_or_else(|| Arc::new(ClusterClock::new(env.clock.clone())));
        let node = Arc::new(Node {
            clock,
            contact: Contact::new(env.clock.clone(), leads_alone),
            probation_end: start_mode.probation_end(&env, &data_dir),
            env,
            id,
            raft: raft.clone(),
            published,
            peers,
            sessions: sessions::Sessions::default(),
            announcements: announcements::Announcements::default(),
            removals,
            latencies: latency_stats::LatencyStats::default(),
            is_alone: files.is_alone,
            is_vote_blocked: files.writer.is_vote_blocked.clone(),
            found_members: tokio::sync::Notify::new(),
            data_dir,
            snapshots: files.snapshots,
            defaults: config.defaults,
            expects_others: config.expects_others,
            foreign_caller: Mutex::default(),
            removed_members: Mutex::default(),
            join_addresses: config.join.clone(),
            last_promised_id: Mutex::default(),
            incoming_snapshot: node::IncomingSnapshot::default(),
            candidacy: node::Candidacy::default(),
            members_from_leader: Mutex::default(),
            queue: Mutex::new(Some(queue)),
            is_stopping: AtomicBool::new(false),
            has_left: AtomicBool::new(false),
            bytes_since_snapshot: files.bytes_since_snapshot,
            snapshot_bytes: config.snapshot_log_bytes,
        });
        node.peers.link.serve(&node, handlers::handle_message);
        let controller = Controller {
            node: node.clone(),
            writer: files.writer.clone(),
        };
        let running = Running {
            controller: node.env.supervisor.spawn(controller.run(submissions)),
            tasks: node.env.supervisor.spawn(tasks::run(node.clone())),
            writer: files.thread,
        };
        Ok(Quorum {
            inner: Arc::new(Inner {
                raft,
                node,
                start_mode,
                config,
                writer: files.writer,
                running: Mutex::new(Some(running)),
            }),
        })
    }
}
