//! The client of the session shards, and this node's own shards and inboxes. It acts with a node's rights.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use broker::config::Rule;
use broker::coordinator::partition_for;
use broker::internal::SESSIONS_TOPIC;
use broker::{NodeId, TopicImage};
use env::clock::sleep;
use futures_util::future::try_join_all;
use gateway::limits::CALL_TIME_MAX;
use gateway::{Eviction, Flow, Position, Remote, RequestDeadlines, Result, incomplete};
use tokio::sync::watch;

use super::inbox::Inboxes;
use super::mapping::MappedPartition;
use super::rpc::{AskShard, Evict};
use super::shards::Sessions;
use crate::machine::{Holder, Marks, Page, Reply, Request};

/// How long a connection has to hand its session over. After that, the session goes on from its last save.
const EVICTION_WAIT: Duration = Duration::from_secs(3);
/// The most attempts to tell an unresponsive node that it has lost sessions.
const EVICTIONS_MAX: usize = 200;

/// A [`Remote`] that reaches the shards too.
pub(crate) struct ShardClient {
    remote: Arc<Remote>,
    /// The shards that this node leads.
    pub sessions: Sessions,
    /// The bytes that this node may still retain in each shard without asking, and until when. The lock is held for a look-up.
    pub(super) allowances:
        parking_lot::Mutex<std::collections::BTreeMap<i32, (usize, env::clock::Deadline)>>,
    /// The connections that hold sessions.
    pub inboxes: Inboxes,
    /// Signalled when a request waits for the scan of a partition.
    pub scan_wanted: watch::Sender<()>,
    /// Signalled when a scan has advanced.
    pub scan_moved: watch::Sender<()>,
}

impl Deref for ShardClient {
    type Target = Remote;

    fn deref(&self) -> &Remote {
        &self.remote
    }
}

impl ShardClient {
    pub(crate) fn new(remote: Arc<Remote>) -> ShardClient {
        let sessions = Sessions::new(remote.replicas.node.clone());
        ShardClient {
            remote,
            sessions,
            allowances: Default::default(),
            inboxes: Default::default(),
            scan_wanted: Default::default(),
            scan_moved: Default::default(),
        }
    }

    /// Tells all connections with a session to end. Returns once they have released their sessions.
    pub(crate) async fn evict_all(&self, why: Eviction) {
        self.inboxes.evict(&self.inboxes.tokens(), why).await;
    }

    /// Waits until no shard of this node has a session task under way. A will whose task is interrupted would be published twice.
    pub(crate) async fn finish_wills(&self) {
        loop {
            let mut is_busy = false;
            self.sessions.look(|it| is_busy |= it.is_busy());
            if !is_busy {
                return;
            }
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// The end offsets of partitions. Every record acknowledged before the call is below them, unless an open transaction holds it back.
    pub(crate) async fn barrier(&self, partitions: &[MappedPartition]) -> Result<Marks> {
        self.locate_all(partitions, Position::End).await
    }

    /// The offset of a position in each of the partitions.
    pub(crate) async fn locate_all(
        &self,
        partitions: &[MappedPartition],
        position: Position,
    ) -> Result<Marks> {
        let ends = Vec::from_iter(partitions.iter().map(|it| self.locate(it.id, position)));
        let ends = try_join_all(ends).await?;
        Ok(partitions.iter().map(|it| it.id).zip(ends).collect())
    }

    /// The topic that a mapping names. It is created if it is missing.
    pub(crate) async fn topic_of(&self, rule: &Rule) -> Result<Arc<TopicImage>> {
        self.ensure(&rule.topic, self.replicas.create_mqtt_topic(&rule.topic)).await
    }

    /// Creates the topic of the session shards if it is missing.
    pub(crate) async fn ensure_shards(&self) -> Result<()> {
        self.ensure(SESSIONS_TOPIC, self.replicas.auto_create(SESSIONS_TOPIC)).await.map(drop)
    }

    pub(crate) fn shard_of(&self, key: &str) -> Result<i32> {
        let count = self.topic(SESSIONS_TOPIC)?.partitions.len();
        Ok(partition_for(key, count.try_into().unwrap_or(1)).cast_signed())
    }

    /// Sends a request to the shard that owns `key`: a client id, a shared subscription or an MQTT topic name.
    pub(crate) async fn ask(&self, key: &str, request: Request) -> Result<Reply> {
        self.ask_shard(self.shard_of(key)?, request).await
    }

    /// Asks the shard of a key on behalf of a connection, and waits while the shard has no room.
    pub(crate) async fn ask_for(&self, flow: &Flow, key: &str, request: Request) -> Result<Reply> {
        let number = self.shard_of(key)?;
        flow.write((SESSIONS_TOPIC, number), |it| self.at_shard(number, request, it)).await
    }

    async fn ask_shard(&self, number: i32, request: Request) -> Result<Reply> {
        self.at_shard(number, request, self.router.within(CALL_TIME_MAX)).await
    }

    /// Sends a request to the leader of shard `number`, with leader epochs if all nodes can read them, and unwraps the reply.
    async fn at_shard(
        &self,
        number: i32,
        request: Request,
        patience: RequestDeadlines,
    ) -> Result<Reply> {
        let request = request.dated();
        let place = (SESSIONS_TOPIC.into(), number);
        Ok(self.router.at_leader(&place, &AskShard(number, request), patience).await?.plain())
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

    /// Tells a connection to release its session. The driver repeats that later if the connection's node does not confirm it soon.
    pub(crate) async fn evict(self: &Arc<ShardClient>, holder: Holder, why: Eviction) {
        let node = NodeId(holder.node);
        if !self.try_evict(node, vec![holder.token], why).await {
            self.evict_later(node, vec![holder.token], why);
        }
    }

    /// Keeps telling `node` in the background to end the connections with these tokens.
    ///
    /// A node that was frozen or cut off may still have connections whose sessions have moved elsewhere.
    pub(crate) fn evict_later(
        self: &Arc<ShardClient>,
        node: NodeId,
        tokens: Vec<u64>,
        why: Eviction,
    ) {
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

    /// Tells `node` once to end the connections with these tokens. Returns whether it has confirmed that in time.
    async fn try_evict(&self, node: NodeId, tokens: Vec<u64>, why: Eviction) -> bool {
        let request = Evict(tokens, why);
        self.node().image().is_alive(node)
            && self.router.at_node(node, &request, EVICTION_WAIT).await.is_ok()
    }
}
