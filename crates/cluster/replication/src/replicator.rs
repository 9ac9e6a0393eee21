//! The tasks and connections of replication. They call the partitions, and take their work from the
//! [`ReplicationContext`].
//!
//! - [`sessions`] and [`serving`]: followers that fetch from leaders on this node.
//! - [`fetcher`]: one task for each other node that leads partitions with a replica here.
//! - [`in_sync`]: ISR changes to propose, and replicas that fall behind.
//!
//! Until a partition has a replica on another node, no timer exists.

mod fetcher;
mod followed;
mod frames;
mod in_sync;
mod network;
mod serving;
mod sessions;
mod streaming;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use env::Env;
use metadata::NodeId;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use self::fetcher::Fetcher;
use self::in_sync::{IsrChanges, WatchedPartitions};
use self::network::Network;
use self::sessions::FetchSessions;
use crate::partition::context::{ClusterNodes, Peer, ReplicationContext};

pub use self::frames::{OPEN_STREAM, encode_response_header};
pub use self::serving::{FollowerStream, ReportReader};

/// `replica.lag.time.max.ms`, unless it is set.
const DEFAULT_MAX_LAG: Duration = Duration::from_secs(30);

/// The sessions with followers, the tasks that fetch from leaders, and the ISR changes to propose.
#[derive(Debug)]
pub struct Replicator {
    /// What the partitions of this node share.
    pub context: Arc<ReplicationContext>,
    network: Arc<dyn Network>,
    max_lag_ms: AtomicU64,
    sessions: FetchSessions,
    isr_changes: IsrChanges,
    watched: WatchedPartitions,
    /// `None` after the stop.
    tasks: Mutex<Option<Vec<JoinHandle<()>>>>,
}

impl Replicator {
    /// Starts nothing until the cluster has another node.
    #[must_use]
    pub fn new(env: Env, node: NodeId) -> Arc<Replicator> {
        let network = Arc::new(network::NodeConnector::new(env.clone(), node));
        Replicator::with_network(env, node, network)
    }

    /// A replicator that connects to leaders through `network`. It has no tasks until the cluster
    /// has another node.
    fn with_network(env: Env, node: NodeId, network: Arc<dyn Network>) -> Arc<Replicator> {
        Arc::new(Replicator {
            context: Arc::new(ReplicationContext::new(env, node)),
            network,
            max_lag_ms: AtomicU64::new(
                u64::try_from(DEFAULT_MAX_LAG.as_millis()).unwrap_or(u64::MAX),
            ),
            sessions: FetchSessions::default(),
            isr_changes: IsrChanges::default(),
            watched: WatchedPartitions::default(),
            tasks: Mutex::new(Some(Vec::new())),
        })
    }

    /// Applies what the metadata says about the other nodes, and starts the background tasks once
    /// there are any. Call it within a tokio runtime at every change, after the partitions were
    /// updated from the same metadata image.
    pub fn set_nodes(self: &Arc<Self>, local_broker_epoch: i64, peers: BTreeMap<NodeId, Peer>) {
        let nodes = Arc::new(ClusterNodes {
            local_broker_epoch,
            peers,
        });
        let previous_nodes = self.context.nodes.swap(nodes.clone());
        if previous_nodes == nodes {
            return;
        }
        if !nodes.peers.is_empty() && self.tasks.lock().as_ref().is_some_and(Vec::is_empty) {
            self.spawn(self.clone().start_fetchers());
            self.spawn(self.clone().run_lag_checks());
            self.spawn(self.clone().store_log_starts());
        }

        self.sessions
            .close_stale(|node| self.context.broker_epoch_of(node));
        // Fetchers connect to leaders that came back, or have a new address.
        self.context.wake_fetchers();
        // Replicas that have caught up may join the ISR now that their nodes are alive.
        self.check_watched_partitions();
    }

    /// Sets `replica.lag.time.max.ms`: a replica that has been behind for longer leaves the ISR.
    pub fn set_max_lag(&self, lag: Duration) {
        let ms = u64::try_from(lag.as_millis()).unwrap_or(u64::MAX);
        self.max_lag_ms.store(ms, Ordering::Relaxed);
    }

    /// Sets how many bytes a second this node sends to throttled replicas, and how many its own
    /// receive.
    pub fn set_throttle_rates(&self, leader_rate: u64, follower_rate: u64) {
        let now = self.context.env.clock.monotonic();
        self.context.leader_throttle.set_rate(leader_rate, now);
        self.context.follower_throttle.set_rate(follower_rate, now);
    }

    /// Ends all tasks and fetch sessions. Nothing is replicated afterwards.
    pub async fn stop(&self) {
        self.context.close();
        self.sessions.close_all();

        let tasks = self.tasks.lock().take();
        for task in tasks.into_iter().flatten() {
            task.abort();
            // An error says that it was aborted.
            let _ = task.await;
        }
        self.watched.clear();
    }

    /// Spawns a task that [`Replicator::stop`] aborts. Does nothing after the stop.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(tasks) = &mut *self.tasks.lock() {
            tasks.push(self.context.env.supervisor.spawn(task));
        }
    }

    /// Stores the log starts that followers have heard from their leaders. Runs until aborted.
    async fn store_log_starts(self: Arc<Self>) {
        loop {
            self.context.log_start_queue.wait_for_wakeup().await;
            let mut partitions = self.context.log_start_queue.take_all();
            let store = move || {
                // The log reports failures of its disk itself.
                partitions.retain(|partition| partition.store_leader_log_start().is_err());
                partitions
            };
            // The runtime is stopping if there is an error.
            let failed = env::blocking(store).await.unwrap_or_default();
            if !failed.is_empty() {
                env::clock::sleep(followed::RETRY_AFTER).await;
            }
            for partition in failed {
                // The leader responds to a new position with its log start.
                partition.update_fetcher();
            }
        }
    }

    /// Starts a fetcher for each leader that a partition begins to follow. Runs until aborted.
    async fn start_fetchers(self: Arc<Self>) {
        loop {
            self.context.new_leaders.wait_for_wakeup().await;
            for leader in self.context.new_leaders.take_all() {
                self.spawn(Fetcher::new(leader, self.context.clone(), self.network.clone()).run());
            }
        }
    }
}

#[cfg(test)]
mod tests;
