//! A consumer that waits at an empty queue needs no timers or requests of its own.
//!
//! Its fetch waits at the leader without a deadline. The node's maintenance does the rest for all
//! consumers together:
//!
//! - It wakes the consumers of a queue whose leaders or partitions have changed.
//! - It sends each of those leaders a heartbeat. That keeps the waiting fetches of this node alive
//!   there, and fails them here if the connection is broken.
//! - It has all consumers check their permissions after a change of the metadata.

use std::collections::BTreeSet;
use std::time::Duration;

use broker::topology::Queue;
use broker::{Image, NodeId, TopicId};
use tokio::sync::watch;

use super::consumer_watches::Leaders;
use super::queue_manager::QueueManager;
use super::rpc::{DispatcherRequest, NodeHeartbeat, QueueRequest, QueueResponse};
use crate::limits::{CONSUMER_HEARTBEAT_INTERVAL, MEMBER_SILENCE_MAX};

/// What the maintenance remembers between two calls of [`QueueManager::tend_idle_consumers`].
#[derive(Default)]
pub(super) struct IdleConsumerProgress {
    /// The version of the metadata that the watched queues show.
    leaders_version: u64,
    /// The applied version of the metadata at the last check of permissions.
    permissions_version: u64,
    next_heartbeat_at: Duration,
}

fn leaders_in(image: &Image, (topic, queue_id): (TopicId, u64)) -> Leaders {
    let queue = image.topology().queue_of(topic);
    let exists = queue.is_some_and(|queue| queue.id == queue_id);
    let topic = image.topic_by_id(topic).filter(|_| exists);
    let partitions = topic.into_iter().flat_map(|topic| &topic.partitions);
    partitions
        .map(|partition| Some((partition.leader?, partition.leader_epoch)))
        .collect()
}

impl QueueManager {
    /// Follows the leaders of a queue. They get this node's heartbeats while a receiver exists.
    pub(crate) fn watch_leaders(&self, queue: &Queue) -> watch::Receiver<Leaders> {
        let key = (queue.topic, queue.id);
        let mut watched_queues = self.consumer_watches.watched_queues.lock();
        // The image is read under the lock, so that the maintenance cannot pass a newer one by.
        let new_watch = || watch::Sender::new(leaders_in(&self.node().image(), key));
        watched_queues
            .entry(key)
            .or_insert_with(new_watch)
            .subscribe()
    }

    /// Sends a fetch to the leader of a queue's partition, once and without a deadline. Returns
    /// `None` if that fails, or if the partition's leader changes meanwhile.
    pub(crate) async fn fetch_from_current_leader(
        &self,
        queue: &Queue,
        partition: usize,
        leaders: &mut watch::Receiver<Leaders>,
        fetch: QueueRequest,
    ) -> Option<QueueResponse> {
        let leader_in = |leaders: &Leaders| leaders.get(partition).copied().flatten();
        let leader @ (node, _) = leader_in(&leaders.borrow_and_update())?;
        let request = DispatcherRequest((queue.topic, queue.id, partition.try_into().ok()?), fetch);
        let link = self.node().link();

        tokio::select! {
            biased;
            response = link.send(node, &request, link.validity(Duration::MAX)) => response.ok()?.ok(),
            _ = leaders.wait_for(|leaders| leader_in(leaders) != Some(leader)) => None,
        }
    }

    /// Records a sign of life from a node.
    pub(super) fn record_heard_from(&self, node: NodeId) {
        if node != self.node().id {
            self.consumer_watches
                .last_heard_at
                .lock()
                .insert(node, self.now());
        }
    }

    /// When a node was last known to be alive and connected. Zero if that is too long ago to count.
    pub(super) fn last_heard_from(&self, node: NodeId) -> Duration {
        if node == self.node().id {
            return self.now();
        }
        let last_heard_at = self.consumer_watches.last_heard_at.lock();
        last_heard_at.get(&node).copied().unwrap_or_default()
    }

    /// Forgets the nodes that have been silent for too long. Returns whether there were any.
    pub(super) fn forget_silent_nodes(&self) -> bool {
        let now = self.now();
        let mut last_heard_at = self.consumer_watches.last_heard_at.lock();
        let count_before = last_heard_at.len();
        last_heard_at.retain(|_, heard_at| now <= *heard_at + MEMBER_SILENCE_MAX);
        last_heard_at.len() < count_before
    }

    /// Does what is due for this node's consumers. The maintenance calls it after each change of
    /// the metadata, and about once a second.
    pub(super) fn tend_idle_consumers(&self, progress: &mut IdleConsumerProgress) {
        self.announce_new_leaders(&mut progress.leaders_version);

        let now = self.now();
        if now < progress.next_heartbeat_at {
            return;
        }
        progress.next_heartbeat_at = now + CONSUMER_HEARTBEAT_INTERVAL;
        self.send_heartbeats();

        // This wakes every consumer, so it does not follow each single change.
        let applied_version = *self.node().applied_version.borrow();
        if applied_version != progress.permissions_version {
            progress.permissions_version = applied_version;
            self.consumer_watches.permission_checks.send_replace(());
        }
    }

    /// Wakes the consumers of each queue whose leaders have changed since `announced_version`.
    fn announce_new_leaders(&self, announced_version: &mut u64) {
        let watched_queues = self.consumer_watches.watched_queues.lock();
        let image = self.node().image();
        if image.version() == *announced_version {
            return;
        }

        *announced_version = image.version();
        for (key, watch) in watched_queues.iter() {
            let leaders = leaders_in(&image, *key);
            if *watch.borrow() != leaders {
                watch.send_replace(leaders);
            }
        }
    }

    /// Forgets the queues without consumers, and sends a heartbeat to each leader of the others.
    fn send_heartbeats(&self) {
        let mut nodes = BTreeSet::new();
        let mut watched_queues = self.consumer_watches.watched_queues.lock();
        watched_queues.retain(|_, watch| !watch.is_closed());
        for watch in watched_queues.values() {
            nodes.extend(watch.borrow().iter().flatten().map(|(node, _)| *node));
        }
        drop(watched_queues);

        nodes.remove(&self.node().id);
        for node in nodes {
            let link = self.node().link().clone();
            // If the node does not react, the link closes the connection and fails the fetches.
            self.internal_client.spawn(async move {
                _ = link
                    .call(node, &NodeHeartbeat, CONSUMER_HEARTBEAT_INTERVAL)
                    .await;
            });
        }
    }
}

#[cfg(test)]
mod tests;
