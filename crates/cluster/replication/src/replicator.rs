//! What the partitions of a node share.
//!
//! - [`sessions`]: followers that read from leaders on this node.
//! - [`fetcher`]: one task for each other node that leads partitions with a replica here.
//! - [`in_sync`]: wanted changes of in-sync sets, and replicas that fall behind.
//! - [`reports`]: what the broker has to save, or to tell the controller.
//!
//! Until a partition has a replica on another node, no task and no timer exists.
//!
//! The locks here are held for a few instructions. They come after those of a partition, and none of them
//! is held while a partition is called.

mod copies;
mod fetcher;
mod in_sync;
mod network;
mod reports;
mod sessions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use env::Env;
use metadata::NodeId;
use tokio::sync::Notify;

use self::fetcher::Fetchers;
use self::in_sync::{Changes, Watched};
use self::network::Network;
use self::reports::Reports;
use self::sessions::Sessions;
use crate::throttle::Throttle;

pub(crate) use self::fetcher::Fetcher;
pub(crate) use self::sessions::Session;
pub use self::sessions::{AnswerFault, AnswerPart, AnswerRecords, FollowerAnswer, FollowerRefusal};

/// `replica.lag.time.max.ms`, unless it is set.
const LAG_MAX: Duration = Duration::from_secs(30);

/// Another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// `host:port` at which other nodes reach it.
    pub address: String,
    /// Its broker epoch.
    pub epoch: i64,
    /// Whether it is registered and not fenced.
    pub alive: bool,
    /// Whether it is so slow that it joins only the in-sync sets that need it.
    pub is_demoted: bool,
}

/// What the metadata says about nodes.
#[derive(Debug)]
struct Nodes {
    /// The broker epoch of this node; -1 until it is registered.
    own_epoch: i64,
    peers: BTreeMap<NodeId, Peer>,
}

/// What the partitions of a node share: sessions with followers, tasks that copy from leaders, and wanted
/// changes of in-sync sets.
#[derive(Debug)]
pub struct Replicator {
    pub(crate) env: Env,
    node: NodeId,
    network: Arc<dyn Network>,
    nodes: ArcSwap<Nodes>,
    lag_max_ms: AtomicU64,
    sessions: Sessions,
    fetchers: Fetchers,
    changes: Changes,
    watched: Watched,
    reports: Reports,
    /// Tells that a follower's log start keeps it out of an in-sync set.
    pub late_start: Notify,
    /// The damaged offsets that every other replica has said to lack too.
    pub(crate) lost: parking_lot::Mutex<
        std::collections::BTreeMap<
            crate::partition::PartitionId,
            Vec<std::ops::Range<records::Offset>>,
        >,
    >,
    /// For what leaders here send, and for what followers here receive.
    pub(crate) sending: Throttle,
    receiving: Throttle,
    /// `log.check.reads.enable`.
    pub(crate) checks_reads: AtomicBool,
}

impl Replicator {
    /// Starts nothing until a partition has a replica on another node. From then on, partitions have to be
    /// created and updated within a tokio runtime.
    #[must_use]
    pub fn new(env: Env, node: NodeId) -> Arc<Replicator> {
        let network = Arc::new(network::Connections::new(env.clone(), node));
        Replicator::with_network(env, node, network)
    }

    pub(crate) fn with_network(
        env: Env,
        node: NodeId,
        network: Arc<dyn Network>,
    ) -> Arc<Replicator> {
        Arc::new(Replicator {
            env,
            node,
            network,
            nodes: ArcSwap::from_pointee(Nodes { own_epoch: -1, peers: BTreeMap::new() }),
            lag_max_ms: AtomicU64::new(u64::try_from(LAG_MAX.as_millis()).unwrap_or(u64::MAX)),
            sessions: Sessions::default(),
            fetchers: Fetchers::default(),
            changes: Changes::default(),
            watched: Watched::default(),
            reports: Reports::default(),
            late_start: Notify::new(),
            lost: parking_lot::Mutex::default(),
            sending: Throttle::default(),
            receiving: Throttle::default(),
            checks_reads: AtomicBool::new(true),
        })
    }

    /// Takes over what the metadata says about nodes. To be called at every change, after the partitions
    /// were updated from the same image. `own_epoch` is the broker epoch of this process.
    pub fn set_nodes(self: &Arc<Self>, own_epoch: i64, nodes: BTreeMap<NodeId, Peer>) {
        let before = self.nodes.swap(Arc::new(Nodes { own_epoch, peers: nodes }));
        let now = self.nodes.load();
        if before.own_epoch == now.own_epoch && before.peers == now.peers {
            return;
        }
        self.sessions.end_older(|node| now.peers.get(&node).map(|peer| peer.epoch));
        // They connect to leaders that came back, or moved.
        self.fetchers.wake_all();
        // Replicas that have caught up may join now that their nodes are alive.
        self.check_watched();
    }

    /// Whether the cluster has other nodes.
    pub(crate) fn has_peers(&self) -> bool {
        !self.nodes.load().peers.is_empty()
    }

    /// Sets `replica.lag.time.max.ms`: a replica that has been behind for longer leaves the in-sync set.
    pub fn set_lag_max(&self, lag: Duration) {
        let ms = u64::try_from(lag.as_millis()).unwrap_or(u64::MAX);
        self.lag_max_ms.store(ms, Ordering::Relaxed);
    }

    /// Sets how many bytes a second this node sends to throttled replicas, and how many its own receive.
    pub fn set_rates(&self, send: u64, receive: u64) {
        let now = self.env.clock.monotonic();
        self.sending.set_rate(send, now);
        self.receiving.set_rate(receive, now);
    }

    /// Sets `log.check.reads.enable`.
    pub fn set_checks_reads(&self, checks: bool) {
        self.checks_reads.store(checks, Ordering::Relaxed);
    }

    /// Ends all tasks and sessions. Partitions copy nothing afterwards.
    pub async fn stop(&self) {
        self.watched.stop();
        self.changes.stop();
        self.sessions.end_all();
        self.fetchers.stop().await;
    }

    /// Whether a node may join in-sync sets: the process with this epoch is alive.
    pub(crate) fn is_eligible(&self, node: NodeId, epoch: i64, takes_demoted: bool) -> bool {
        let nodes = self.nodes.load();
        nodes.peers.get(&node).is_some_and(|peer| {
            peer.alive && peer.epoch == epoch && (takes_demoted || !peer.is_demoted)
        })
    }

    /// Whether a process with this broker epoch was replaced by another one.
    fn is_replaced(&self, node: NodeId, epoch: i64) -> bool {
        self.nodes.load().peers.get(&node).is_some_and(|peer| peer.epoch > epoch)
    }

    fn own_epoch(&self) -> i64 {
        self.nodes.load().own_epoch
    }

    pub(crate) fn address_of(&self, node: NodeId) -> Option<String> {
        self.nodes.load().peers.get(&node).map(|peer| peer.address.clone())
    }

    fn lag_max(&self) -> Duration {
        Duration::from_millis(self.lag_max_ms.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests;
