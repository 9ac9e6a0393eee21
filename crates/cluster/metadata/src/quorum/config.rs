//! Settings of the quorum, and the part of them that openraft gets.
//!
//! openraft's own timers stay off. They would wake a node that is alone several times a second, and
//! they count a follower with a slow disk as lost. This crate sends the heartbeats itself
//! ([`super::sessions`]) and decides when to hold an election ([`super::follow`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft::{SnapshotPolicy, StepDownPolicy};

use super::clocks::ClusterClock;
use super::error::QuorumError;
use crate::decide::defaults::ControllerDefaults;
use crate::limits::{
    ENTRIES_BEHIND_SNAPSHOT, SEGMENT_BYTES_MAX, SNAPSHOT_ENTRIES, SNAPSHOT_LOG_BYTES,
};
use crate::safety::Identity;

/// Settings of the quorum.
#[derive(Clone, Debug)]
pub struct QuorumConfig {
    /// The id of a new cluster; drawn at random if absent. For a node that joins, the id of the
    /// cluster to join. An existing cluster keeps its id.
    pub cluster_id: Option<String>,
    /// The feature levels of a new cluster.
    pub features: BTreeMap<String, i16>,
    /// The number of entries after which a snapshot is taken.
    pub snapshot_entries: u64,
    /// The bytes of entries after which a snapshot is taken.
    pub snapshot_log_bytes: u64,
    /// The number of entries before a snapshot that stay in the log.
    pub entries_behind_snapshot: u64,
    /// The size at which a log segment is full.
    pub segment_bytes: u64,
    /// `host:port` at which other nodes reach this one. `None`: it stays alone.
    pub address: Option<String>,
    /// The name of the listener whose endpoint in a broker's registration is its address for nodes.
    pub node_listener: String,
    /// Members of a cluster to join, `host:port`. Used if the metadata directory is empty, or if
    /// none of the members that it names can be reached.
    pub join: Vec<String>,
    /// The identity of the cluster to join, if it has one.
    pub identity: Option<Identity>,
    /// Whether the operator meant this node to be one of several. If it is alone nevertheless, and
    /// another cluster takes it for a member, it has founded a second cluster by mistake and stops.
    /// Other nodes do that only while their cluster is new.
    pub expects_others: bool,
    /// The start settings that the controller reads.
    pub defaults: ControllerDefaults,
    /// The clock that the quorum keeps at the cluster's time. The rest of the node reads it.
    pub clock: Option<Arc<ClusterClock>>,
}

impl Default for QuorumConfig {
    fn default() -> QuorumConfig {
        QuorumConfig {
            cluster_id: None,
            features: BTreeMap::new(),
            snapshot_entries: env::scheduler::limit_or_tiny(SNAPSHOT_ENTRIES, 20),
            snapshot_log_bytes: SNAPSHOT_LOG_BYTES,
            entries_behind_snapshot: env::scheduler::limit_or_tiny(ENTRIES_BEHIND_SNAPSHOT, 3),
            segment_bytes: env::scheduler::limit_or_tiny(SEGMENT_BYTES_MAX, 8 << 10),
            address: None,
            node_listener: String::new(),
            join: Vec::new(),
            identity: None,
            expects_others: false,
            defaults: ControllerDefaults::default(),
            clock: None,
        }
    }
}

/// The time after which openraft counts a request as late. Requests have limits of their own that
/// are much shorter ([`super::network`]), so this only has to be long.
const NEVER_MS: u64 = 3_600_000;

/// openraft's leader lease, which it takes from the election timeout: a century.
///
/// Its leader refuses entries unless a majority has answered a request that is younger than the
/// lease. Pings do not count for that, so a short lease would stop an idle leader, and one with
/// slow links for good. Voters keep the short [`super::contact::LEADER_LEASE`] themselves
/// ([`super::handlers`]). No read may rely on openraft's lease.
const ENDLESS_LEASE_MS: u64 = 100 * 365 * 24 * 3_600_000;

/// Builds openraft's configuration. Its own timers are off, because the quorum triggers heartbeats
/// and elections itself.
pub(super) fn raft_config(config: &QuorumConfig) -> Result<openraft::Config, QuorumError> {
    openraft::Config {
        cluster_name: "metadata".to_owned(),
        heartbeat_interval: NEVER_MS,
        // openraft draws its timeout from this range with a generator that is not `env`'s. The
        // range has one value, so the draw decides nothing.
        election_timeout_min: ENDLESS_LEASE_MS - 1,
        election_timeout_max: ENDLESS_LEASE_MS,
        enable_tick: false,
        enable_heartbeat: false,
        enable_elect: false,
        // The quorum has its own pre-vote, which knows about pings and old data directories.
        enable_pre_vote: Some(false),
        // A former leader would stand at its start, without a pre-vote and even with an old data
        // directory.
        enable_leader_restore: Some(false),
        // A leader never removes itself from the members, and nodes have no message that hands the
        // leadership over.
        removed_leader_step_down: StepDownPolicy::Never,
        // A node that lost its disk comes back with a shorter log, which the leader has to accept.
        allow_log_reversion: Some(true),
        // One append is one frame. Merged appends could exceed the largest frame that can be read.
        max_append_entries: Some(1),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(config.snapshot_entries),
        max_in_snapshot_log_to_keep: config.entries_behind_snapshot,
        ..openraft::Config::default()
    }
    .validate()
    .map_err(|error| QuorumError::Open {
        reason: error.to_string(),
    })
}
