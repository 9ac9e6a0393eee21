//! What the driver of a protocol works with: this node, and the router to the others. It acts with a node's rights.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use broker::coordinator::{Coordinator, Machine};
use broker::security::Guard;
use broker::{Drivers, Node, Partition, Replicas, TopicImage};
use bytes::Bytes;
use env::JoinSet;
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinHandle};

use crate::error::{Kind, Result, unavailable};
use crate::leader;
use crate::limits::CATCH_UP_READS_MAX;
use crate::peers::insist;
use crate::producer::Producer;
use crate::request::{Position, Pull, PullResult, Request};
use crate::router::{RequestDeadlines, Router, Rpc};
use crate::stored::{PartitionId, Response, TopicAndPartition};

/// The cluster as a node may use it. It checks no permission, so the code of a connection never gets it.
pub struct Remote {
    /// Sends requests to other nodes.
    pub router: Arc<Router>,
    /// Appends batches exactly once.
    pub producer: Arc<Producer>,
    /// Decides what users may do.
    pub guard: Arc<Guard>,
    /// The partitions of this node.
    pub replicas: Arc<Replicas>,
    /// The groups, queues and delayed messages of this node.
    pub drivers: Arc<Drivers>,
    /// The permits for subscribers that are behind: the first semaphore for reads from disk, the second for reads from the bucket.
    pub(crate) reads: [Semaphore; 2],
    /// Serializes the creation of topics, because many clients may find a topic missing at once.
    creating: tokio::sync::Mutex<()>,
    /// `None` once the gateway has stopped.
    tasks: Mutex<Option<JoinSet<()>>>,
}

/// A task that ends when this is dropped. It goes on while its owner waits for a slow client.
#[derive(Debug)]
pub struct AbortOnDrop<T>(JoinHandle<T>);

impl<T: Send + 'static> AbortOnDrop<T> {
    /// Spawns `task`.
    pub fn new(task: impl Future<Output = T> + Send + 'static) -> AbortOnDrop<T> {
        AbortOnDrop(env::spawn(task))
    }
}

impl<T> Future for AbortOnDrop<Result<T>> {
    type Output = Result<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<T>> {
        self.0.poll_unpin(context).map(|it| it.map_err(unavailable)?)
    }
}

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Remote {
    pub(crate) fn new(router: Arc<Router>, guard: Arc<Guard>) -> Remote {
        Remote {
            producer: Arc::new(Producer::new(router.clone())),
            guard,
            replicas: router.here.replicas.clone(),
            drivers: router.here.drivers.clone(),
            reads: [const { Semaphore::const_new(CATCH_UP_READS_MAX) }; 2],
            creating: tokio::sync::Mutex::new(()),
            tasks: Mutex::new(Some(JoinSet::supervised(&router.here.replicas.node.env.supervisor))),
            router,
        }
    }

    /// This node.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.router.here.node
    }

    /// The timestamp for a new message.
    #[must_use]
    pub fn stamp_ms(&self) -> i64 {
        self.node().env.clock.latest_ms()
    }

    /// The time of day.
    #[must_use]
    pub fn now_ms(&self) -> i64 {
        self.node().env.clock.wall_ms()
    }

    /// Runs a task until it ends or the gateway stops. A panic in it stops the node.
    #[track_caller]
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> Option<AbortHandle> {
        let mut tasks = self.tasks.lock();
        let tasks = tasks.as_mut()?;
        while tasks.try_join_next().is_some() {}
        Some(tasks.spawn(Box::pin(task)))
    }

    pub(crate) async fn stop(&self) {
        let tasks = self.tasks.lock().take();
        tasks.unwrap_or_default().shutdown().await;
    }

    /// The memory for messages on their way to consumers.
    #[must_use]
    pub fn deliveries(&self) -> &broker::budget::Deliveries {
        self.replicas.budget.deliveries()
    }

    /// Returns a topic, and runs `create` first if it is missing.
    pub async fn ensure<T>(
        &self,
        name: &str,
        create: impl Future<Output = T>,
    ) -> Result<Arc<TopicImage>> {
        let find = || self.topic(name).map_err(|it| unavailable(it.message));
        if find().is_err() {
            let _turn = self.creating.lock().await;
            if find().is_err() {
                // Ignore the outcome, because another node may create the topic first.
                drop(Box::pin(create).await);
            }
        }
        insist(|| std::future::ready(find())).await
    }

    /// Runs a state machine over the partitions of its topic that this node leads, until the gateway stops.
    pub fn run<M: Machine>(&self, coordinator: &Arc<Coordinator<M>>) {
        self.drivers.register(coordinator);
        self.spawn(coordinator.clone().keep_time());
    }

    /// Calls `evict` whenever the cluster has fenced this node. The node's existing connections can store nothing after that.
    pub fn when_given_up(&self, evict: impl Fn() + Send + 'static) {
        let here = self.router.here.clone();
        self.spawn(async move {
            let mut applied = here.node.applied.subscribe();
            let mut known = here.node.link().epoch();
            while applied.changed().await.is_ok() {
                let before = std::mem::replace(&mut known, here.node.link().epoch());
                if before != known && !before.has_ended() {
                    evict();
                }
            }
        });
    }

    /// A topic by its name.
    pub fn topic(&self, name: &str) -> Result<Arc<TopicImage>> {
        leader::topic(self.node(), name)
    }

    /// A partition that this node leads.
    pub fn led(&self, place: &TopicAndPartition) -> Result<Arc<Partition>> {
        self.router.here.led(place)
    }

    /// Reads from a partition that this node leads.
    #[env::boxed]
    pub async fn read_led(&self, pull: Pull) -> Result<PullResult> {
        self.router.here.read_from(pull).await
    }

    pub(crate) fn place_of(&self, partition: PartitionId) -> Result<TopicAndPartition> {
        let name = self.node().image().topic_by_id(partition.topic_id()).map(|it| it.name.clone());
        Ok((name.ok_or_else(|| Kind::NoTopic.because("The topic was deleted."))?, partition.number))
    }

    /// [`Router::at_leader`] for a partition with an id.
    pub async fn at<R: Rpc>(
        &self,
        partition: PartitionId,
        request: &R,
        within: Duration,
    ) -> Result<R::Reply> {
        self.router.at_leader(&self.place_of(partition)?, request, self.router.within(within)).await
    }

    /// The offset of a position.
    #[env::boxed]
    pub async fn offset_at(
        &self,
        place: &TopicAndPartition,
        at: Position,
        within: Duration,
    ) -> Result<i64> {
        let request = Request::Locate { place: place.clone(), at };
        Ok(self.router.at_leader(place, &request, self.router.within(within)).await?.offset)
    }

    /// The offset that a group has committed. Fails with [`Kind::NoOffset`] if it has none.
    #[env::boxed]
    pub async fn committed(
        &self,
        group: &Arc<str>,
        place: TopicAndPartition,
        within: Duration,
    ) -> Result<i64> {
        let request = Request::FetchOffset { group: group.clone(), place };
        Ok(self.router.at_coordinator(group, &request, self.router.within(within)).await?.offset)
    }

    /// Appends a batch that has its own producer id.
    #[env::boxed]
    pub async fn store(
        &self,
        partition: PartitionId,
        batch: Bytes,
        deadlines: RequestDeadlines,
    ) -> Result<Response> {
        let place = self.place_of(partition)?;
        let topic = partition.topic_id();
        let request = Request::Store { place: place.clone(), topic, batch, is_delayed: false };
        let epoch = self.router.link().epoch();
        self.router
            .repeat(&place, &request, deadlines, epoch, || self.router.require_topic(topic))
            .await
    }

    /// Waits until all live nodes have the metadata that this one has.
    #[env::boxed]
    pub async fn spread_metadata(&self) {
        self.node().spread_metadata().await;
    }
}
