//! The calls to other nodes that named messages need, with a node's rights, and the tasks that make them.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use broker::config::Rule;
use broker::security::Guard;
use broker::sessions::{
    Holder, Marks, Page, Parcel, Reply, Request, SESSIONS_TOPIC, partition_for,
};
use broker::{CreateTopic, Level, Node, NodeId, TopicImage};
use env::clock::{sleep, timeout};
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};

use super::mapping::{Mapped, topic_id};
use crate::error::{Kind, Result, incomplete, unavailable};
use crate::flow::Flow;
use crate::leader;
use crate::limits::{CALL_TIME_MAX, NODE_WAIT};
use crate::peers::insist;
use crate::producer::Producer;
use crate::router::{Patience, Router};
use crate::task::{Done, Eviction, Named, Position, Task};

/// The pause before a task in the background repeats a call.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long a connection has to hand its session over. After that, the session goes on from its last save.
const EVICTION_WAIT: Duration = Duration::from_secs(3);
/// How often a silent node is told again that it has lost sessions.
const EVICTIONS_MAX: usize = 200;

pub(crate) struct Remote {
    pub router: Arc<Router>,
    pub producer: Arc<Producer>,
    pub guard: Arc<Guard>,
    /// Many clients may miss a topic at once.
    creating: tokio::sync::Mutex<()>,
    /// `None` once the gateway has stopped.
    tasks: Mutex<Option<JoinSet<()>>>,
}

/// A task that ends when this is dropped. It goes on while its owner waits for a slow client.
#[derive(Debug)]
pub(crate) struct Spawned<T>(JoinHandle<T>);

impl<T: Send + 'static> Spawned<T> {
    pub(crate) fn new(task: impl Future<Output = T> + Send + 'static) -> Spawned<T> {
        Spawned(tokio::spawn(task))
    }
}

impl<T> Future for Spawned<Result<T>> {
    type Output = Result<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<T>> {
        self.0.poll_unpin(context).map(|it| it.map_err(unavailable)?)
    }
}

impl<T> Drop for Spawned<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

fn reply_of(done: Done) -> Result<Reply> {
    done.reply.map(|it| it.plain()).ok_or_else(incomplete)
}

impl Remote {
    pub(crate) fn new(router: Arc<Router>, producer: Arc<Producer>, guard: Arc<Guard>) -> Remote {
        let (creating, tasks) = (tokio::sync::Mutex::new(()), Mutex::new(Some(JoinSet::new())));
        Remote { router, producer, guard, creating, tasks }
    }

    pub(crate) fn node(&self) -> &Node {
        &self.router.here.node
    }

    /// The time for a new message.
    pub(crate) fn stamp_ms(&self) -> i64 {
        self.node().env.clock.latest_ms()
    }

    pub(crate) fn now_ms(&self) -> i64 {
        self.node().env.clock.wall_ms()
    }

    /// Runs a task until it ends or the gateway stops.
    pub(crate) fn spawn(
        &self,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> Option<AbortHandle> {
        let mut tasks = self.tasks.lock();
        let tasks = tasks.as_mut()?;
        while tasks.try_join_next().is_some() {}
        Some(tasks.spawn(Box::pin(task)))
    }

    pub(crate) async fn stop(&self) {
        let tasks = self.tasks.lock().take();
        tasks.unwrap_or_default().shutdown().await;
    }

    pub(crate) async fn at(&self, mapped: &Mapped, task: Named, within: Duration) -> Result<Done> {
        self.router
            .at_leader(&mapped.place(), &Task::Named(Box::new(task)), self.router.within(within))
            .await
    }

    pub(crate) fn deliveries(&self) -> &broker::budget::Deliveries {
        self.router.here.replicas.budget.deliveries()
    }

    pub(crate) async fn read(&self, mapped: &Mapped, from: i64, wait: Duration) -> Result<Done> {
        self.at(mapped, Named::Read { partition: mapped.id, from, wait }, wait + NODE_WAIT).await
    }

    pub(crate) async fn locate(&self, mapped: &Mapped, at: Position) -> Result<i64> {
        let (place, patience) = (mapped.place(), self.router.within(CALL_TIME_MAX));
        Ok(self
            .router
            .at_leader(&place, &Task::Locate { place: mapped.place(), at }, patience)
            .await?
            .offset)
    }

    /// The ends of partitions. All that was acknowledged before is below them, unless a transaction holds it back.
    pub(crate) async fn barrier(&self, partitions: &[Mapped]) -> Result<Marks> {
        let ends = Vec::from_iter(partitions.iter().map(|it| self.locate(it, Position::End)));
        let ends = try_join_all(ends).await?;
        Ok(partitions.iter().map(|it| it.id).zip(ends).collect())
    }

    /// The topic of a rule. A missing one is created with one partition, which keeps the order across names.
    pub(crate) async fn topic_of(&self, rule: &Rule) -> Result<Arc<TopicImage>> {
        let new = CreateTopic {
            name: rule.topic.to_string(),
            partitions: Some(1),
            ..CreateTopic::default()
        };
        self.ensure(&rule.topic, self.router.here.replicas.create_topics(vec![new], false)).await
    }

    pub(crate) async fn ensure_shards(&self) -> Result<()> {
        let is_upgraded = self.node().image().is_upgraded();
        Kind::Unavailable
            .unless(is_upgraded, "MQTT works once all nodes of the cluster are upgraded")?;
        self.ensure(SESSIONS_TOPIC, self.router.here.replicas.auto_create(SESSIONS_TOPIC))
            .await
            .map(drop)
    }

    pub(crate) async fn ensure<T>(
        &self,
        name: &str,
        create: impl Future<Output = T>,
    ) -> Result<Arc<TopicImage>> {
        let find = || leader::topic(self.node(), name).map_err(|it| unavailable(it.message));
        if find().is_err() {
            let _turn = self.creating.lock().await;
            if find().is_err() {
                // Another node may be faster.
                drop(Box::pin(create).await);
            }
        }
        insist(|| std::future::ready(find())).await
    }

    pub(crate) fn shard_of(&self, key: &str) -> Result<i32> {
        let count = leader::topic(self.node(), SESSIONS_TOPIC)?.partitions.len();
        Ok(partition_for(key, count.try_into().unwrap_or(1)).cast_signed())
    }

    /// Asks the shard of a client id, a share or a name.
    pub(crate) async fn ask(&self, key: &str, request: Request) -> Result<Reply> {
        self.ask_shard(self.shard_of(key)?, request).await
    }

    /// The same for a connection, which waits while the shard has no room.
    pub(crate) async fn ask_for(&self, flow: &Flow, key: &str, request: Request) -> Result<Reply> {
        let number = self.shard_of(key)?;
        reply_of(
            flow.write((SESSIONS_TOPIC, number), |it| self.at_shard(number, request, it)).await?,
        )
    }

    async fn ask_shard(&self, number: i32, request: Request) -> Result<Reply> {
        reply_of(self.at_shard(number, request, self.router.within(CALL_TIME_MAX)).await?)
    }

    async fn at_shard(&self, number: i32, request: Request, patience: Patience) -> Result<Done> {
        let request =
            if self.node().image().knows(Level::CONTRACT) { request.dated() } else { request };
        let task = Task::Named(Box::new(Named::Shard(number, request)));
        self.router.at_leader(&(SESSIONS_TOPIC.into(), number), &task, patience).await
    }

    /// Asks all shards. There are none before MQTT is first used.
    pub(crate) async fn ask_all(&self, request: Request) -> Result<Vec<Reply>> {
        let count = self.node().image().topic(SESSIONS_TOPIC).map_or(0, |it| it.partitions.len());
        try_join_all((0..).take(count).map(|number| self.ask_shard(number, request.clone()))).await
    }

    /// The next retained messages of a filter, from all shards that can have some.
    pub(crate) async fn retained(&self, filter: &str, after: &str, barrier: Marks) -> Result<Page> {
        let request = Request::Retained { filter: filter.into(), after: after.to_owned(), barrier };
        let replies = match self.shard_of(filter) {
            Ok(number) if names::is_name(filter) => vec![self.ask_shard(number, request).await?],
            _ => self.ask_all(request).await?,
        };
        let mut all = Page::default();
        for reply in replies {
            let Reply::Page(page) = reply else { return Err(incomplete()) };
            all.found.extend(page.found);
            all.resume = all.resume.into_iter().chain(page.resume).min();
        }
        all.found.retain(|it| all.resume.as_ref().is_none_or(|last| it.message.name <= *last));
        all.found.sort_unstable_by(|one, other| one.message.name.cmp(&other.message.name));
        Ok(all)
    }

    /// Appends a batch that has its producer id.
    pub(crate) async fn store(
        &self,
        Parcel { partition, batch, .. }: &Parcel,
        patience: Patience,
    ) -> Result<Done> {
        let (topic, image) = (topic_id(*partition), self.node().image());
        let name = image
            .topic_by_id(topic)
            .ok_or_else(|| Kind::NoTopic.because("The topic was deleted."))?;
        let place = (name.name.clone(), partition.number);
        let task =
            Task::Store { place: place.clone(), topic, batch: batch.clone(), is_delayed: false };
        self.router.at_leader(&place, &task, patience).await
    }

    /// Has a connection release its session. If its node does not confirm that soon, it is told again later.
    pub(crate) async fn evict(self: &Arc<Remote>, holder: Holder, why: Eviction) {
        let node = NodeId(holder.node);
        if !self.try_evict(node, vec![holder.token], why).await {
            self.evict_later(node, vec![holder.token], why);
        }
    }

    /// A node that was frozen or cut off may still have connections whose sessions are elsewhere.
    pub(crate) fn evict_later(self: &Arc<Remote>, node: NodeId, tokens: Vec<u64>, why: Eviction) {
        let remote = self.clone();
        self.spawn(async move {
            for _ in 0..EVICTIONS_MAX {
                if remote.try_evict(node, tokens.clone(), why).await {
                    return;
                }
                sleep(EVICTION_WAIT).await;
            }
        });
    }

    async fn try_evict(&self, node: NodeId, tokens: Vec<u64>, why: Eviction) -> bool {
        let asking =
            self.router.link.at_node(node, Task::Named(Box::new(Named::Evict(tokens, why))));
        self.node().image().is_alive(node)
            && matches!(timeout(EVICTION_WAIT, asking).await, Some(Ok(_)))
    }
}
