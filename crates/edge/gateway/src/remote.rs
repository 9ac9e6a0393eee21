//! The client that a protocol's background tasks use: this node, and the router to the others. It
//! has a node's permissions.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use broker::coordinator::{Coordinator, Machine};
use broker::security::SecurityGuard;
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
use crate::peers::retry_while_unavailable;
use crate::producer::Producer;
use crate::request::{Position, Pull, PullResult, Request};
use crate::router::{RequestDeadlines, Router, Rpc};
use crate::stored::{PartitionId, Response, TopicAndPartition};
use crate::transactions::Transactor;

/// A client of the cluster with a node's permissions. It checks no ACL, so the code of a connection
/// never gets it.
pub struct InternalClient {
    /// Sends requests to other nodes.
    pub router: Arc<Router>,
    /// Appends batches exactly once.
    pub producer: Arc<Producer>,
    /// Appends to several partitions in one transaction.
    pub transactor: Transactor,
    /// Decides what users may do.
    pub guard: Arc<SecurityGuard>,
    /// The partitions of this node.
    pub replicas: Arc<Replicas>,
    /// The groups, queues and delayed messages of this node.
    pub drivers: Arc<Drivers>,
    /// The permits for lagging subscribers that read from the local disk.
    pub(crate) local_read_permits: Semaphore,
    /// The permits for lagging subscribers that read from tiered storage.
    pub(crate) remote_read_permits: Semaphore,
    /// Serializes the creation of topics, because many clients may find a topic missing at once.
    topic_creation_lock: tokio::sync::Mutex<()>,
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
        self.0
            .poll_unpin(context)
            .map(|joined| joined.map_err(unavailable)?)
    }
}

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl InternalClient {
    pub(crate) fn new(router: Arc<Router>, guard: Arc<SecurityGuard>) -> InternalClient {
        InternalClient {
            producer: Arc::new(Producer::new(router.clone())),
            transactor: Transactor::new(router.clone()),
            guard,
            replicas: router.local.replicas.clone(),
            drivers: router.local.drivers.clone(),
            local_read_permits: Semaphore::const_new(CATCH_UP_READS_MAX),
            remote_read_permits: Semaphore::const_new(CATCH_UP_READS_MAX),
            topic_creation_lock: tokio::sync::Mutex::new(()),
            tasks: Mutex::new(Some(JoinSet::supervised(
                &router.local.replicas.node.env.supervisor,
            ))),
            router,
        }
    }

    /// This node.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.router.local.node
    }

    /// The timestamp for a new message.
    #[must_use]
    pub fn message_timestamp_ms(&self) -> i64 {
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
        // Reap the finished tasks, so that the set does not grow without bound.
        while tasks.try_join_next().is_some() {}
        Some(tasks.spawn(Box::pin(task)))
    }

    pub(crate) async fn stop(&self) {
        let tasks = self.tasks.lock().take();
        tasks.unwrap_or_default().shutdown().await;
    }

    /// The memory for messages on their way to consumers.
    #[must_use]
    pub fn delivery_budget(&self) -> &broker::budget::Deliveries {
        self.replicas.budget.deliveries()
    }

    /// Returns a topic, and runs `create` first if it is missing.
    pub async fn ensure_topic<T>(
        &self,
        name: &str,
        create: impl Future<Output = T>,
    ) -> Result<Arc<TopicImage>> {
        let find = || self.topic(name).map_err(|error| unavailable(error.message));
        if find().is_err() {
            let _creation_guard = self.topic_creation_lock.lock().await;
            if find().is_err() {
                // Ignore the outcome, because another node may create the topic first.
                drop(Box::pin(create).await);
            }
        }
        retry_while_unavailable(|| std::future::ready(find())).await
    }

    /// Runs a state machine over the partitions of its topic that this node leads, until the
    /// gateway stops.
    pub fn run_coordinator<M: Machine>(&self, coordinator: &Arc<Coordinator<M>>) {
        self.drivers.register_coordinator(coordinator);
        self.spawn(coordinator.clone().run_timer_loop());
    }

    /// Calls `evict` whenever the cluster has fenced this node, which ends the node's epoch. The
    /// node's existing connections can store nothing after that.
    pub fn on_fenced(&self, evict: impl Fn() + Send + 'static) {
        let local = self.router.local.clone();
        self.spawn(async move {
            let mut metadata_updates = local.node.applied_version.subscribe();
            let mut current_epoch = local.node.link().epoch();
            while metadata_updates.changed().await.is_ok() {
                let previous_epoch = current_epoch;
                current_epoch = local.node.link().epoch();
                // A change from an epoch that had already ended is the node's return, and evicts
                // nobody.
                if previous_epoch != current_epoch && !previous_epoch.has_ended() {
                    evict();
                }
            }
        });
    }

    /// A topic by its name.
    pub fn topic(&self, name: &str) -> Result<Arc<TopicImage>> {
        leader::find_topic(self.node(), name)
    }

    /// A partition that this node leads.
    pub fn leader_partition(&self, topic_partition: &TopicAndPartition) -> Result<Arc<Partition>> {
        self.router.local.leader_partition(topic_partition)
    }

    /// Reads from a partition that this node leads.
    #[env::boxed]
    pub async fn read_leader_partition(&self, pull: Pull) -> Result<PullResult> {
        self.router.local.read_filtered(pull).await
    }

    /// The topic name and partition number for a partition id. Fails if the topic was deleted.
    pub(crate) fn topic_partition_of(&self, partition: PartitionId) -> Result<TopicAndPartition> {
        let name = self
            .node()
            .image()
            .topic_by_id(partition.topic_id())
            .map(|topic| topic.name.clone());
        Ok((
            name.ok_or_else(|| Kind::NoTopic.error("The topic was deleted."))?,
            partition.number,
        ))
    }

    /// Sends a request to the leader of a partition, and retries through a failover until
    /// `timeout`.
    pub async fn call_leader<R: Rpc>(
        &self,
        partition: PartitionId,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Reply> {
        self.router
            .call_leader(
                &self.topic_partition_of(partition)?,
                request,
                self.router.deadlines_after(timeout),
            )
            .await
    }

    /// Asks the partition's leader for the offset of a position (start, end or timestamp).
    #[env::boxed]
    pub async fn offset_at(
        &self,
        topic_partition: &TopicAndPartition,
        position: Position,
        timeout: Duration,
    ) -> Result<i64> {
        let request = Request::ResolveOffset {
            topic_partition: topic_partition.clone(),
            position,
        };
        Ok(self
            .router
            .call_leader(
                topic_partition,
                &request,
                self.router.deadlines_after(timeout),
            )
            .await?
            .offset)
    }

    /// The offset that a group has committed. Fails with [`Kind::NoOffset`] if it has none.
    #[env::boxed]
    pub async fn committed_offset(
        &self,
        group: &Arc<str>,
        topic_partition: TopicAndPartition,
        timeout: Duration,
    ) -> Result<i64> {
        let request = Request::FetchOffset {
            group: group.clone(),
            topic_partition,
        };
        Ok(self
            .router
            .call_coordinator(group, &request, self.router.deadlines_after(timeout))
            .await?
            .offset)
    }

    /// Appends a batch that already has a producer id, and retries through a failover unless the
    /// topic is deleted.
    #[env::boxed]
    pub async fn append_with_producer_id(
        &self,
        partition: PartitionId,
        batch: Bytes,
        deadlines: RequestDeadlines,
    ) -> Result<Response> {
        let topic_partition = self.topic_partition_of(partition)?;
        let topic_id = partition.topic_id();
        let request = Request::Store {
            topic_partition: topic_partition.clone(),
            topic: topic_id,
            batch,
            is_delayed: false,
        };
        let node_epoch = self.router.link().epoch();
        self.router
            .call_leader_with_precondition(
                &topic_partition,
                &request,
                deadlines,
                node_epoch,
                || self.router.require_topic_exists(topic_id),
            )
            .await
    }

    /// Waits until all live nodes have the metadata that this one has.
    #[env::boxed]
    pub async fn wait_for_metadata_propagation(&self) {
        self.node().wait_for_metadata_on_all_nodes().await;
    }
}
