//! What the partitions of a node share: facts about the cluster, and the queues in which they leave
//! work for the replicator and the broker.
//!
//! Nothing here starts a task. The locks are held for a few instructions. They come after those of
//! a partition, and none of them is held while a partition is called.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use env::Env;
use metadata::{NodeId, PartitionAtEpoch};
use parking_lot::Mutex;
use records::Offset;
use tokio::sync::Notify;

use super::events::ReplicaEvents;
use super::{Partition, PartitionId};
use crate::throttle::Throttle;

/// Another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// `host:port` at which other nodes reach it.
    pub address: String,
    /// Its broker epoch.
    pub epoch: i64,
    /// Whether it is registered and not fenced.
    pub alive: bool,
    /// Whether it is so slow that it joins only the ISRs that need it.
    pub is_demoted: bool,
}

/// What the metadata says about nodes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClusterNodes {
    /// The broker epoch of this node; -1 until it is registered.
    pub local_broker_epoch: i64,
    pub peers: BTreeMap<NodeId, Peer>,
}

/// Whether replicas on demoted (slow) brokers may join an ISR.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DemotedBrokers {
    Allowed,
    Excluded,
}

/// A queue of work for one task, with the signal that wakes it.
#[derive(Debug)]
pub(crate) struct WorkQueue<T = Arc<Partition>> {
    /// `None` once it is closed.
    items: Mutex<Option<Vec<T>>>,
    wakeup: Notify,
}

impl<T> Default for WorkQueue<T> {
    fn default() -> WorkQueue<T> {
        WorkQueue {
            items: Mutex::new(Some(Vec::new())),
            wakeup: Notify::new(),
        }
    }
}

impl<T> WorkQueue<T> {
    pub fn push(&self, item: T) {
        if let Some(items) = &mut *self.items.lock() {
            items.push(item);
        }
        self.wake();
    }

    pub fn take_all(&self) -> Vec<T> {
        self.items
            .lock()
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default()
    }

    pub fn wake(&self) {
        self.wakeup.notify_one();
    }

    pub async fn wait_for_wakeup(&self) {
        self.wakeup.notified().await;
    }

    /// Drops all items, also later ones. A partition and its context would otherwise keep each
    /// other alive.
    pub fn close(&self) {
        let items = self.items.lock().take();
        // Dropped after the lock is released, because that may drop a partition.
        drop(items);
    }

    fn is_closed(&self) -> bool {
        self.items.lock().is_none()
    }
}

/// What a partition asks of the fetcher for a leader.
#[derive(Debug)]
pub(crate) enum FetcherTask {
    /// It began or ceased to follow that leader, or its position has to be reported again.
    Update(Arc<Partition>),
    /// It has stored a new log start.
    AcknowledgeLogStart(Arc<Partition>),
}

/// What the partitions of a node share.
#[derive(Debug)]
pub struct ReplicationContext {
    pub(crate) env: Env,
    pub(crate) node: NodeId,
    pub(crate) nodes: ArcSwap<ClusterNodes>,
    /// The work of the fetcher for each leader.
    fetcher_queues: Mutex<BTreeMap<NodeId, Arc<WorkQueue<FetcherTask>>>>,
    /// The leaders that have no fetcher yet.
    pub(crate) new_leaders: WorkQueue<NodeId>,
    /// The partitions that need another ISR.
    pub(crate) isr_change_queue: WorkQueue,
    /// The partitions with a replica that may fall behind.
    pub(crate) lag_watch_queue: WorkQueue,
    /// The followers that have to store their leader's log start.
    pub(crate) log_start_queue: WorkQueue,
    pub(super) events: ReplicaEvents,
    /// See [`ReplicationContext::mark_data_dir_stale`].
    may_data_dir_be_stale: AtomicBool,
    /// Notified when a follower's log start keeps it out of an ISR.
    pub follower_starts_late: Notify,
    /// The damaged offset ranges that every other replica has said to lack too.
    pub(super) lost_ranges: Mutex<BTreeMap<PartitionId, Vec<Range<Offset>>>>,
    /// For what leaders here send, and for what followers here receive.
    pub(crate) leader_throttle: Throttle,
    pub(crate) follower_throttle: Throttle,
}

impl ReplicationContext {
    /// The context of a node that is not registered as a broker yet, and knows no other nodes.
    pub(crate) fn new(env: Env, node: NodeId) -> ReplicationContext {
        ReplicationContext {
            env,
            node,
            nodes: ArcSwap::from_pointee(ClusterNodes {
                local_broker_epoch: -1,
                peers: BTreeMap::new(),
            }),
            fetcher_queues: Mutex::default(),
            new_leaders: WorkQueue::default(),
            isr_change_queue: WorkQueue::default(),
            lag_watch_queue: WorkQueue::default(),
            log_start_queue: WorkQueue::default(),
            events: ReplicaEvents::default(),
            may_data_dir_be_stale: AtomicBool::new(false),
            follower_starts_late: Notify::new(),
            lost_ranges: Mutex::default(),
            leader_throttle: Throttle::default(),
            follower_throttle: Throttle::default(),
        }
    }

    /// The work queue of the task that fetches from `leader`. The first call for a leader has the
    /// replicator start that task.
    pub(crate) fn fetcher_queue(&self, leader: NodeId) -> Arc<WorkQueue<FetcherTask>> {
        let mut queues = self.fetcher_queues.lock();
        let queue = queues.entry(leader).or_insert_with(|| {
            self.new_leaders.push(leader);
            Arc::default()
        });
        // Replication has stopped, so no task would ever empty the queue.
        if self.new_leaders.is_closed() {
            queue.close();
        }
        queue.clone()
    }

    pub(crate) fn wake_fetchers(&self) {
        for queue in self.fetcher_queues.lock().values() {
            queue.wake();
        }
    }

    /// Closes all work queues, so that they keep no partition alive after replication has stopped.
    pub(crate) fn close(&self) {
        self.new_leaders.close();
        self.isr_change_queue.close();
        self.lag_watch_queue.close();
        self.log_start_queue.close();
        for queue in self.fetcher_queues.lock().values() {
            queue.close();
        }
    }

    /// Whether the cluster has other nodes.
    pub(super) fn has_peers(&self) -> bool {
        !self.nodes.load().peers.is_empty()
    }

    /// Whether a node may join ISRs: its process with this broker epoch is alive, and it is not
    /// demoted for being slow, unless `demoted` allows that.
    pub(super) fn is_isr_eligible(
        &self,
        node: NodeId,
        broker_epoch: i64,
        demoted: DemotedBrokers,
    ) -> bool {
        let nodes = self.nodes.load();
        nodes.peers.get(&node).is_some_and(|peer| {
            peer.alive
                && peer.epoch == broker_epoch
                && (demoted == DemotedBrokers::Allowed || !peer.is_demoted)
        })
    }

    pub(crate) fn local_broker_epoch(&self) -> i64 {
        self.nodes.load().local_broker_epoch
    }

    pub(crate) fn broker_epoch_of(&self, node: NodeId) -> Option<i64> {
        self.nodes.load().peers.get(&node).map(|peer| peer.epoch)
    }

    pub(crate) fn address_of(&self, node: NodeId) -> Option<String> {
        self.nodes
            .load()
            .peers
            .get(&node)
            .map(|peer| peer.address.clone())
    }

    /// Records that this node's data directory is, or may be, an old copy. Call it before any
    /// partition is created.
    pub fn mark_data_dir_stale(&self) {
        self.may_data_dir_be_stale.store(true, Ordering::Release);
    }

    pub(super) fn may_data_dir_be_stale(&self) -> bool {
        self.may_data_dir_be_stale.load(Ordering::Acquire)
    }

    /// Waits until the high watermark of any partition has moved since the last call.
    pub async fn wait_for_any_commit(&self) {
        self.events.wait_for_any_commit().await;
    }

    /// Waits until the high watermark of a replicated partition has moved since the last call.
    /// Returns the partitions whose committed records were truncated meanwhile.
    pub async fn wait_for_replicated_commit(&self) -> Vec<PartitionId> {
        self.events.wait_for_replicated_commit().await
    }

    /// Waits until followers on this node cannot store records, and takes their partitions. They
    /// come again while that lasts.
    pub async fn wait_for_unwritable_followers(&self) -> Vec<PartitionAtEpoch> {
        self.events.wait_for_unwritable_followers().await
    }

    /// Waits until replicas on this node seem to be damaged, and takes them.
    pub async fn wait_for_damaged_replicas(&self) -> Vec<Arc<Partition>> {
        self.events.wait_for_damaged_replicas().await
    }

    /// Waits until replicas on this node ask for another leader, and takes their partitions. Either
    /// a follower has committed records that its leader lacks, or a leader cannot use its log.
    pub async fn wait_for_election_requests(&self) -> Vec<PartitionAtEpoch> {
        self.events.wait_for_election_requests().await
    }
}
