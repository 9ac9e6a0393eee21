//! The tasks and connections of replication. They call the partitions, and take their work from the [`Context`].
//!
//! - [`sessions`] and [`serving`]: followers that read from leaders on this node.
//! - [`fetcher`]: one task for each other node that leads partitions with a replica here.
//! - [`in_sync`]: wanted changes of in-sync sets, and replicas that fall behind.
//!
//! Until a partition has a replica on another node, no timer exists.

mod copies;
mod fetcher;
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
use self::in_sync::{Changes, WatchedPartitions};
use self::network::Network;
use self::sessions::Sessions;
use crate::partition::context::{Context, Nodes, Peer};

pub use self::frames::{OPEN_STREAM, answer_head};
pub use self::serving::{FollowerStream, Reports};

/// `replica.lag.time.max.ms`, unless it is set.
const LAG_MAX: Duration = Duration::from_secs(30);

/// The sessions with followers, the tasks that copy from leaders, and the wanted changes of in-sync sets.
#[derive(Debug)]
pub struct Replicator {
    /// What the partitions of this node share.
    pub context: Arc<Context>,
    network: Arc<dyn Network>,
    lag_max_ms: AtomicU64,
    sessions: Sessions,
    changes: Changes,
    watched: WatchedPartitions,
    /// `None` after the stop.
    tasks: Mutex<Option<Vec<JoinHandle<()>>>>,
}

impl Replicator {
    /// Starts nothing until the cluster has another node.
    #[must_use]
    pub fn new(env: Env, node: NodeId) -> Arc<Replicator> {
        let network = Arc::new(network::Connections::new(env.clone(), node));
        Replicator::with_network(env, node, network)
    }

    fn with_network(env: Env, node: NodeId, network: Arc<dyn Network>) -> Arc<Replicator> {
        Arc::new(Replicator {
            context: Arc::new(Context::new(env, node)),
            network,
            lag_max_ms: AtomicU64::new(u64::try_from(LAG_MAX.as_millis()).unwrap_or(u64::MAX)),
            sessions: Sessions::default(),
            changes: Changes::default(),
            watched: WatchedPartitions::default(),
            tasks: Mutex::new(Some(Vec::new())),
        })
    }

    /// Takes over what the metadata says about nodes. To be called within a tokio runtime at every change, after the
    /// partitions were updated from the same image. `own_epoch` is the broker epoch of this process.
    pub fn set_nodes(self: &Arc<Self>, own_epoch: i64, peers: BTreeMap<NodeId, Peer>) {
        let nodes = Arc::new(Nodes { own_epoch, peers });
        if self.context.nodes.swap(nodes.clone()) == nodes {
            return;
        }
        if !nodes.peers.is_empty() && self.tasks.lock().as_ref().is_some_and(Vec::is_empty) {
            self.spawn(self.clone().start_fetchers());
            self.spawn(self.clone().watch());
        }

        self.sessions.end_older(|node| self.context.epoch_of(node));
        // They connect to leaders that came back, or moved.
        self.context.wake_fetchers();
        // Replicas that have caught up may join now that their nodes are alive.
        self.check_watched();
    }

    /// Sets `replica.lag.time.max.ms`: a replica that has been behind for longer leaves the in-sync set.
    pub fn set_lag_max(&self, lag: Duration) {
        let ms = u64::try_from(lag.as_millis()).unwrap_or(u64::MAX);
        self.lag_max_ms.store(ms, Ordering::Relaxed);
    }

    /// Sets how many bytes a second this node sends to throttled replicas, and how many its own receive.
    pub fn set_rates(&self, send: u64, receive: u64) {
        let now = self.context.env.clock.monotonic();
        self.context.sending.set_rate(send, now);
        self.context.receiving.set_rate(receive, now);
    }

    /// Ends all tasks and sessions. Partitions copy nothing afterwards.
    pub async fn stop(&self) {
        self.context.close();
        self.sessions.end_all();

        let tasks = self.tasks.lock().take();
        for task in tasks.into_iter().flatten() {
            task.abort();
            // An error says that it was aborted.
            let _ = task.await;
        }
        self.watched.clear();
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(tasks) = &mut *self.tasks.lock() {
            tasks.push(self.context.env.supervisor.spawn(task));
        }
    }

    /// Starts a fetcher for each leader that a partition begins to follow. Runs until aborted.
    async fn start_fetchers(self: Arc<Self>) {
        loop {
            self.context.new_leaders.woken().await;
            for leader in self.context.new_leaders.take() {
                self.spawn(Fetcher::new(leader, self.context.clone(), self.network.clone()).run());
            }
        }
    }
}

#[cfg(test)]
mod tests;
