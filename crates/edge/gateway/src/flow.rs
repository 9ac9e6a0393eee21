//! The messages of a client that can wait, on their way to their partitions.
//!
//! An append is *held* while a disk of its partition is full: it is retried without a time limit, as the same batch of the same
//! producer. The client's connection stops reading when its buffer is full, so the client gets backpressure and loses nothing.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use broker::{NodeId, TopicImage, TopicRef};
use bytes::Bytes;
use env::clock::timeout;

use crate::error::{Kind, Result};
use crate::limits::{CALL_TIME_MAX, HELD_AFTER};
use crate::producer::Producer;
use crate::router::{RequestDeadlines, Router};
use crate::stored::Response;

/// The writes of one client, which wait while a disk is full. Clones share their state.
#[derive(Clone)]
pub struct Flow(Arc<Inner>);

struct Inner {
    router: Arc<Router>,
    epoch: link::NodeEpoch,
    /// The number of its appends that are held.
    held: AtomicUsize,
    /// A flow that also counts this flow's held appends.
    parent: Option<Flow>,
}

/// Counts an append as held until the guard is dropped.
struct HeldGuard<'a>(&'a Flow);

impl<'a> HeldGuard<'a> {
    fn new(flow: &'a Flow) -> HeldGuard<'a> {
        for counter in flow.held_counters() {
            counter.fetch_add(1, Relaxed);
        }
        HeldGuard(flow)
    }
}

impl Drop for HeldGuard<'_> {
    fn drop(&mut self) {
        for counter in self.0.held_counters() {
            counter.fetch_sub(1, Relaxed);
        }
    }
}

impl Flow {
    /// Creates a flow that takes writes until the node's current epoch ends.
    pub(crate) fn new(router: Arc<Router>) -> Flow {
        let epoch = router.link().epoch();
        Flow(Arc::new(Inner { router, epoch, held: 0.into(), parent: None }))
    }

    /// Creates a child flow. While an append of the child is held, this flow counts as held too.
    #[must_use]
    pub fn part(&self) -> Flow {
        let router = self.0.router.clone();
        let epoch = self.0.epoch;
        Flow(Arc::new(Inner { router, epoch, held: 0.into(), parent: Some(self.clone()) }))
    }

    /// Whether an append waits for disk space. The answer changes only while the append is polled or dropped.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.0.held.load(Relaxed) > 0
    }

    /// Runs the last work of a connection. Returns `None` after `time`. That timeout restarts while an append is held.
    pub async fn finish<T>(&self, time: Duration, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        let mut left = time;
        while !left.is_zero() {
            if let Some(outcome) = timeout(HELD_AFTER.min(left), &mut work).await {
                return Some(outcome);
            }
            left = if self.is_held() { time } else { left.saturating_sub(HELD_AFTER) };
        }
        None
    }

    /// Fails once the cluster has fenced this node, because the flow's client may have moved on to another node.
    pub fn require_epoch(&self) -> Result<()> {
        self.0.router.require_epoch(self.0.epoch)
    }

    /// The node's epoch in which the flow has begun.
    #[must_use]
    pub fn epoch(&self) -> link::NodeEpoch {
        self.0.epoch
    }

    /// Appends a batch exactly once to `place`, which is a topic and a partition number.
    #[env::boxed]
    pub async fn append(
        &self,
        producer: &Producer,
        place: (&TopicImage, i32),
        batch: Bytes,
        is_delayed: bool,
    ) -> Result<Response> {
        let (topic, partition) = place;
        let write = |deadlines| producer.append(place, batch, is_delayed, deadlines);
        self.write((&topic.name, partition), write).await
    }

    /// Runs a write to a partition. The write times out after `CALL_TIME_MAX`, unless it is held.
    pub async fn write<T, F: Future<Output = Result<T>>>(
        &self,
        place: (&str, i32),
        write: impl FnOnce(RequestDeadlines) -> F,
    ) -> Result<T> {
        self.require_epoch()?;

        let mut write = pin!(write(RequestDeadlines::ENDLESS));
        for _ in 0..CALL_TIME_MAX.as_millis() / HELD_AFTER.as_millis() {
            if let Some(outcome) = timeout(HELD_AFTER, &mut write).await {
                return outcome;
            }
            if self.lacks_room(place) {
                // The write stays held after space is freed, while the replicas catch up.
                let _held = HeldGuard::new(self);
                return write.await;
            }
        }
        Err(Kind::TimedOut.because("the partition has no leader, or its replicas did not answer"))
    }

    /// The counters of held appends of this flow and its ancestors.
    fn held_counters(&self) -> impl Iterator<Item = &AtomicUsize> {
        std::iter::successors(Some(self), |flow| flow.0.parent.as_ref()).map(|flow| &flow.0.held)
    }

    /// Whether a replica of `place`, a topic name and a partition number, is on a disk that is full or has failed.
    #[must_use]
    pub fn lacks_room(&self, place: (&str, i32)) -> bool {
        let (name, number) = place;
        let here = &self.0.router.here;
        let local_replica =
            here.replicas.topic(TopicRef::Name(name)).ok().and_then(|topic| topic.replica(number));
        let image = here.node.image();

        // A single node does not report its disks to the metadata.
        if local_replica.is_some_and(|replica| replica.storage().dir.is_full()) {
            return true;
        }

        let Some(topic) = image.topic(name) else { return false };
        let Some(partition) = topic.partition(number) else { return false };
        let is_on_bad_disk = |node: NodeId| {
            let directory = image.directory_of(topic, number, node);
            directory.is_some_and(|directory| image.ailing(node).contains(&directory))
        };
        partition.replicas.iter().any(|node| is_on_bad_disk(*node))
    }
}
