//! Backpressure for the writes of one client.
//!
//! An append is *blocked* while a disk of its partition is full: it is retried without a time
//! limit, as the same batch of the same producer. The client's connection stops reading when its
//! buffer is full, so the client gets backpressure and loses nothing.

use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use broker::{NodeId, TopicImage, TopicRef};
use bytes::Bytes;
use env::clock::timeout;

use crate::error::{Kind, Result};
use crate::limits::{BLOCKED_AFTER, CALL_TIME_MAX};
use crate::producer::Producer;
use crate::router::{RequestDeadlines, Router};
use crate::stored::{Delivery, Response};

/// Tracks the writes of one client, which block while a disk is full. Clones share their state.
#[derive(Clone)]
pub struct WriteFlow(Arc<Inner>);

struct Inner {
    router: Arc<Router>,
    epoch: link::NodeEpoch,
    /// The number of appends that are blocked on a full disk.
    blocked_appends: AtomicUsize,
    /// A flow that also counts this flow's blocked appends.
    parent: Option<WriteFlow>,
}

/// Counts an append as blocked until the guard is dropped.
struct BlockedGuard<'a>(&'a WriteFlow);

impl<'a> BlockedGuard<'a> {
    fn new(flow: &'a WriteFlow) -> BlockedGuard<'a> {
        for counter in flow.blocked_counters() {
            counter.fetch_add(1, Relaxed);
        }
        BlockedGuard(flow)
    }
}

impl Drop for BlockedGuard<'_> {
    fn drop(&mut self) {
        for counter in self.0.blocked_counters() {
            counter.fetch_sub(1, Relaxed);
        }
    }
}

impl WriteFlow {
    /// Creates a flow that takes writes until the node's current epoch ends.
    pub(crate) fn new(router: Arc<Router>) -> WriteFlow {
        let epoch = router.link().epoch();
        WriteFlow(Arc::new(Inner {
            router,
            epoch,
            blocked_appends: 0.into(),
            parent: None,
        }))
    }

    /// Creates a tracker for a part of this client's writes. While an append of the child waits for
    /// disk space, this one counts as blocked too.
    #[must_use]
    pub fn child(&self) -> WriteFlow {
        let router = self.0.router.clone();
        let epoch = self.0.epoch;
        WriteFlow(Arc::new(Inner {
            router,
            epoch,
            blocked_appends: 0.into(),
            parent: Some(self.clone()),
        }))
    }

    /// Whether an append waits for disk space. The result changes only while the append is polled
    /// or dropped.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.0.blocked_appends.load(Relaxed) > 0
    }

    /// Runs the final work of a closing connection. Returns `None` after `time_limit`, which
    /// restarts while an append is blocked on a full disk.
    pub async fn finish_with_timeout<T>(
        &self,
        time_limit: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut work = pin!(work);
        let mut remaining = time_limit;
        while !remaining.is_zero() {
            // Wait in short steps, to notice when an append becomes blocked.
            if let Some(outcome) = timeout(BLOCKED_AFTER.min(remaining), &mut work).await {
                return Some(outcome);
            }
            remaining = if self.is_blocked() {
                time_limit
            } else {
                remaining.saturating_sub(BLOCKED_AFTER)
            };
        }
        None
    }

    /// Fails once the cluster has fenced this node, because the flow's client may have moved on to
    /// another node.
    pub fn require_not_fenced(&self) -> Result<()> {
        self.0.router.require_epoch(self.0.epoch)
    }

    /// The node epoch in which the flow was created.
    #[must_use]
    pub fn epoch(&self) -> link::NodeEpoch {
        self.0.epoch
    }

    /// Appends a batch to a partition exactly once. Blocks while a disk of the partition is full.
    #[env::boxed]
    pub async fn append(
        &self,
        producer: &Producer,
        topic_partition: (&TopicImage, i32),
        batch: Bytes,
        delivery: Delivery,
    ) -> Result<Response> {
        let (topic, partition) = topic_partition;
        let write = |deadlines| producer.append(topic_partition, batch, delivery, deadlines);
        self.write((&topic.name, partition), write).await
    }

    /// Runs a write to a partition. It times out after `CALL_TIME_MAX`, unless a replica's disk is
    /// full: then it waits without a limit.
    pub async fn write<T, F: Future<Output = Result<T>>>(
        &self,
        topic_partition: (&str, i32),
        write: impl FnOnce(RequestDeadlines) -> F,
    ) -> Result<T> {
        let (topic, partition) = topic_partition;
        self.write_across(topic, partition..partition.saturating_add(1), write)
            .await
    }

    /// Like [`WriteFlow::write`], for a write that a full disk of any of these partitions can delay.
    pub async fn write_across<T, F: Future<Output = Result<T>>>(
        &self,
        topic: &str,
        partitions: Range<i32>,
        write: impl FnOnce(RequestDeadlines) -> F,
    ) -> Result<T> {
        self.require_not_fenced()?;

        let mut write = pin!(write(RequestDeadlines::UNLIMITED));
        // Check the disks once per `BLOCKED_AFTER`, until `CALL_TIME_MAX` has passed.
        for _ in 0..CALL_TIME_MAX.as_millis() / BLOCKED_AFTER.as_millis() {
            if let Some(outcome) = timeout(BLOCKED_AFTER, &mut write).await {
                return outcome;
            }
            let is_on_bad_disk = partitions
                .clone()
                .any(|partition| self.has_full_or_failed_disk((topic, partition)));
            if is_on_bad_disk {
                // The write counts as blocked even after space is freed, while the replicas catch
                // up.
                let _blocked = BlockedGuard::new(self);
                return write.await;
            }
        }
        Err(Kind::TimedOut.error("the partition has no leader, or its replicas did not answer"))
    }

    /// The counters of blocked appends of this flow and its ancestors.
    fn blocked_counters(&self) -> impl Iterator<Item = &AtomicUsize> {
        std::iter::successors(Some(self), |flow| flow.0.parent.as_ref())
            .map(|flow| &flow.0.blocked_appends)
    }

    /// Whether a replica of the partition is on a disk that is full or has failed.
    #[must_use]
    pub fn has_full_or_failed_disk(&self, topic_partition: (&str, i32)) -> bool {
        let (topic_name, partition_index) = topic_partition;
        let local = &self.0.router.local;
        let local_replica = local
            .replicas
            .topic(TopicRef::Name(topic_name))
            .ok()
            .and_then(|topic| topic.replica(partition_index));
        let image = local.node.image();

        // A single node does not report its disks to the metadata.
        if local_replica.is_some_and(|replica| replica.storage().dir.is_full()) {
            return true;
        }

        let Some(topic) = image.topic(topic_name) else {
            return false;
        };
        let Some(partition) = topic.partition(partition_index) else {
            return false;
        };
        let is_on_bad_disk = |node: NodeId| {
            let directory = image.directory_of(topic, partition_index, node);
            directory
                .is_some_and(|directory| image.unwritable_directories(node).contains(&directory))
        };
        partition.replicas.iter().any(|node| is_on_bad_disk(*node))
    }
}
