//! What the partitions of a node share: facts about the cluster, and the lists on which they leave work for the replicator.
//!
//! Nothing here starts a task. The locks are held for a few instructions. They come after those of a partition, and none of
//! them is held while a partition is called.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use arc_swap::ArcSwap;
use env::Env;
use metadata::NodeId;
use parking_lot::Mutex;
use records::Offset;
use tokio::sync::Notify;

use super::reports::Reports;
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
    /// Whether it is so slow that it joins only the in-sync sets that need it.
    pub is_demoted: bool,
}

/// What the metadata says about nodes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Nodes {
    /// The broker epoch of this node; -1 until it is registered.
    pub own_epoch: i64,
    pub peers: BTreeMap<NodeId, Peer>,
}

/// A queue of work for one task, with the signal that wakes it.
#[derive(Debug)]
pub(crate) struct Inbox<T = Arc<Partition>> {
    /// `None` once it is closed.
    items: Mutex<Option<Vec<T>>>,
    woken: Notify,
}

impl<T> Default for Inbox<T> {
    fn default() -> Inbox<T> {
        Inbox { items: Mutex::new(Some(Vec::new())), woken: Notify::new() }
    }
}

impl<T> Inbox<T> {
    pub fn add(&self, item: T) {
        if let Some(items) = &mut *self.items.lock() {
            items.push(item);
        }
        self.wake();
    }

    pub fn take(&self) -> Vec<T> {
        self.items.lock().as_mut().map(std::mem::take).unwrap_or_default()
    }

    pub fn wake(&self) {
        self.woken.notify_one();
    }

    pub async fn woken(&self) {
        self.woken.notified().await;
    }

    /// Drops all items, also later ones. A partition and its context would otherwise keep each other alive.
    pub fn close(&self) {
        let left = self.items.lock().take();
        drop(left);
    }

    fn is_closed(&self) -> bool {
        self.items.lock().is_none()
    }
}

/// What the partitions of a node share.
#[derive(Debug)]
pub struct Context {
    pub(crate) env: Env,
    pub(crate) node: NodeId,
    pub(crate) nodes: ArcSwap<Nodes>,
    /// By leader: the partitions that began or ceased to follow it, or whose position has to be named again.
    following: Mutex<BTreeMap<NodeId, Arc<Inbox>>>,
    /// The leaders that have no fetcher yet.
    pub(crate) new_leaders: Inbox<NodeId>,
    /// The partitions that want another in-sync set.
    pub(crate) changes: Inbox,
    /// The partitions with a replica that may fall behind.
    pub(crate) to_watch: Inbox,
    pub(super) reports: Reports,
    /// Tells that a follower's log start keeps it out of an in-sync set.
    pub late_start: Notify,
    /// The damaged offsets that every other replica has said to lack too.
    pub(super) lost: Mutex<BTreeMap<PartitionId, Vec<Range<Offset>>>>,
    /// For what leaders here send, and for what followers here receive.
    pub(crate) sending: Throttle,
    pub(crate) receiving: Throttle,
}

impl Context {
    pub(crate) fn new(env: Env, node: NodeId) -> Context {
        Context {
            env,
            node,
            nodes: ArcSwap::from_pointee(Nodes { own_epoch: -1, peers: BTreeMap::new() }),
            following: Mutex::default(),
            new_leaders: Inbox::default(),
            changes: Inbox::default(),
            to_watch: Inbox::default(),
            reports: Reports::default(),
            late_start: Notify::new(),
            lost: Mutex::default(),
            sending: Throttle::default(),
            receiving: Throttle::default(),
        }
    }

    /// The inbox of the fetcher for a leader.
    pub(crate) fn fetcher(&self, leader: NodeId) -> Arc<Inbox> {
        let mut following = self.following.lock();
        let inbox = following.entry(leader).or_insert_with(|| {
            self.new_leaders.add(leader);
            Arc::default()
        });
        if self.new_leaders.is_closed() {
            inbox.close();
        }
        inbox.clone()
    }

    pub(crate) fn wake_fetchers(&self) {
        for inbox in self.following.lock().values() {
            inbox.wake();
        }
    }

    pub(crate) fn close(&self) {
        self.new_leaders.close();
        self.changes.close();
        self.to_watch.close();
        for inbox in self.following.lock().values() {
            inbox.close();
        }
    }

    /// Whether the cluster has other nodes.
    pub(super) fn has_peers(&self) -> bool {
        !self.nodes.load().peers.is_empty()
    }

    /// Whether a node may join in-sync sets: its process with this broker epoch is alive, and it is not demoted unless
    /// `takes_demoted`.
    pub(super) fn is_eligible(&self, node: NodeId, epoch: i64, takes_demoted: bool) -> bool {
        let nodes = self.nodes.load();
        nodes.peers.get(&node).is_some_and(|peer| {
            peer.alive && peer.epoch == epoch && (takes_demoted || !peer.is_demoted)
        })
    }

    pub(crate) fn own_epoch(&self) -> i64 {
        self.nodes.load().own_epoch
    }

    pub(crate) fn epoch_of(&self, node: NodeId) -> Option<i64> {
        self.nodes.load().peers.get(&node).map(|peer| peer.epoch)
    }

    pub(crate) fn address_of(&self, node: NodeId) -> Option<String> {
        self.nodes.load().peers.get(&node).map(|peer| peer.address.clone())
    }
}
