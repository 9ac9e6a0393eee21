//! A node's state for AMQP and STOMP, and how the node reaches the dispatchers and the topology of its cluster.
//!
//! All of it acts with the node's permissions, not a client's.

use super::rpc::DispatcherRequest;
use env::clock::timeout;
use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use broker::activity::Connections;
use broker::queues::progress_names;
use broker::topology::{Declaration, Limit, Queue, TopologyRefusal, TopologyRequest};
use broker::{Node, NodeId, TopicId, TopicRef};
use bytes::Bytes;
use env::clock::sleep;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use gateway::Remote;
use gateway::limits::CALL_TIME_MAX;
use gateway::transactions::Transactor;
use gateway::{Eviction, Kind, RequestDeadlines, Result, incomplete};
use parking_lot::Mutex;
use records::delivery::QueueId;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::clients::Client;
use super::rpc::{Depth, QueueReply, QueueRequest};
use super::slots::Dispatchers;
use super::traffic::Traffic;
use crate::naming::topic_of;

/// The pause while a partition has no leader that answers.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How long a connection that ends waits for the dead letters of its queues.
const LETTERS_WAIT: Duration = Duration::from_secs(2);
/// Queues of lost connections that are deleted at a time.
const DELETIONS_MAX: usize = 64;

pub(crate) struct Routing {
    pub(crate) remote: Arc<Remote>,
    pub(crate) dispatchers: Dispatchers,
    pub(super) seals: super::reservations::Seals,
    pub(super) ledgers: super::reservations::Ledgers,
    pub(crate) transactor: Transactor,
    /// The open connections, by their tokens.
    pub(crate) connections: Mutex<HashMap<u64, Arc<Client>>>,
    /// The connections of all protocols.
    pub(crate) all_connections: Arc<Connections>,
    pub(crate) traffic: Traffic,
    pub(crate) ports: Mutex<Vec<OpenPort>>,
    /// What each node has last answered about a limit.
    pub(super) usages: Mutex<BTreeMap<Limit, BTreeMap<NodeId, u64>>>,
    pub(crate) began_at: Duration,
    /// The consumers of direct replies.
    pub(crate) repliers: Mutex<HashMap<u128, Weak<dyn Replier>>>,
    /// Every value that is sent here closes all connections.
    pub(crate) evictions: watch::Sender<Eviction>,
    /// Each socket that was given messages which need no acknowledgement keeps a clone. Its buffer may have their only copy.
    pub(crate) sockets: Arc<()>,
    /// The secret for `BCC` keys that this node has made, because the cluster had none.
    pub(super) own_bcc_secret: std::sync::OnceLock<broker::access::Secret>,
}

/// A listener of AMQP, STOMP or the management API.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OpenPort {
    /// RabbitMQ's name, such as `amqp/ssl`.
    pub protocol: String,
    pub address: SocketAddr,
}

/// A consumer of direct replies.
pub(crate) trait Replier: Send + Sync {
    /// Delivers a reply to the subscription with this token. Returns false if that has no room.
    fn take_reply(&self, token: u128, record: Bytes) -> bool;
    /// Notes that replies for the subscription with this token were dropped. Its client learns that after the replies that have arrived.
    fn note_missed(&self, token: u128);
}

impl Routing {
    pub(crate) fn new(remote: Arc<Remote>, all_connections: Arc<Connections>) -> Routing {
        Routing {
            transactor: Transactor::new(remote.router.clone()),
            began_at: remote.router.now(),
            remote,
            dispatchers: Dispatchers::default(),
            seals: Default::default(),
            ledgers: Default::default(),
            connections: Mutex::default(),
            all_connections,
            traffic: Traffic::default(),
            ports: Mutex::default(),
            usages: Mutex::default(),
            repliers: Mutex::default(),
            evictions: watch::Sender::new(Eviction::Lost),
            sockets: Arc::default(),
            own_bcc_secret: Default::default(),
        }
    }

    pub(crate) fn node(&self) -> &Node {
        self.remote.node()
    }

    pub(crate) fn now(&self) -> Duration {
        self.remote.router.now()
    }

    /// Sends a request to the dispatcher of a partition. Retries during a failover, for up to `CALL_TIME_MAX`.
    pub(crate) async fn ask(
        &self,
        queue: &Queue,
        partition: i32,
        ask: QueueRequest,
    ) -> Result<QueueReply> {
        let task = DispatcherRequest((queue.topic, queue.id, partition), ask);
        self.at_partition(queue, partition, &task, CALL_TIME_MAX).await
    }

    /// Sends a request to the leader of a queue's partition, and retries for up to `timeout`.
    pub(super) async fn at_partition<R: gateway::Rpc>(
        &self,
        queue: &Queue,
        partition: i32,
        task: &R,
        timeout: Duration,
    ) -> Result<R::Reply> {
        let deadlines =
            RequestDeadlines { until: self.now() + timeout, retries_until: Duration::ZERO };
        let router = &self.remote.router;
        let epoch = router.link().epoch();
        let mut pause = Duration::from_millis(1);
        loop {
            let name = {
                let image = self.node().image();
                let topic =
                    image.topic_by_id(queue.topic).filter(|_| image.topology().has_queue(queue));
                topic
                    .ok_or_else(|| TopologyRefusal::no("queue", &queue.declared.name))?
                    .name
                    .clone()
            };
            match router.repeat(&(name, partition), task, deadlines, epoch, || Ok(())).await {
                Ok(answer) => return Ok(answer),
                Err(error)
                    if error.is(Kind::Conflict)
                        || self.now() >= deadlines.until
                        || (task.effect().needs_epoch()
                            && router.require_epoch(epoch).is_err()) =>
                {
                    return Err(error);
                }
                Err(_) => sleep(pause).await,
            }
            pause = RETRY_PAUSE.min(2 * pause);
        }
    }

    pub(crate) fn partitions_of(&self, queue: &Queue) -> std::ops::Range<i32> {
        0..self
            .node()
            .image()
            .topic_by_id(queue.topic)
            .map_or(1, |it| it.partitions.len().try_into().unwrap_or(1))
    }

    /// Asks the leaders to open a queue. Each leader then fits the stored progress to its log.
    pub(crate) async fn open(&self, queue: &Queue) -> Result<()> {
        self.depth(queue, QueueRequest::Count { is_use: false }).await.map(drop)
    }

    /// Counts or purges all partitions of a queue.
    pub(crate) async fn depth(&self, queue: &Queue, ask: QueueRequest) -> Result<Depth> {
        let asking: Vec<_> =
            self.partitions_of(queue).map(|it| self.ask(queue, it, ask.clone())).collect();
        let depth_of = |answer: Result<QueueReply>| match answer? {
            QueueReply::Counted(depth) => Ok(depth),
            _ => Err(incomplete()),
        };
        join_all(asking).await.into_iter().map(depth_of).sum()
    }

    /// Changes the topology. Returns once all live nodes route by it, because the next message may come through any.
    /// Returns false if there was nothing to change.
    pub(crate) async fn change_topology(&self, request: TopologyRequest) -> Result<bool> {
        self.change_topology_for(None, &self.node().image(), request).await
    }

    /// Changes the topology for a client, or for the node if `client` is `None`. Returns whether the request is a change to `image`.
    ///
    /// On a broker with authentication, the client is recorded as the author of a new route, so that its ACLs apply to the messages on
    /// that route. A super user takes an existing route over.
    pub(crate) async fn change_topology_for(
        &self,
        client: Option<&gateway::Agent>,
        image: &broker::Image,
        request: TopologyRequest,
    ) -> Result<bool> {
        let node = self.node();
        Kind::Unavailable
            .unless(!node.is_cut_off(), "the node cannot reach a majority of the cluster")?;

        let route = request.route();
        let user = client
            .filter(|it| route.is_some() && !it.is_super_user(it.caller().name()))
            .and_then(gateway::Agent::sender);
        let author = user.map(|it| broker::topology::Author {
            principal: it.principal().into(),
            address: it.address(),
        });
        let takes_over = author.is_none()
            && !self.remote.guard.is_open()
            && route.is_some_and(|it| node.image().topology().author(&it).is_some());
        let is_changed = image.topology().is_changed_by(&request)?;
        if !is_changed && !takes_over {
            return Ok(false);
        }

        if let TopologyRequest::DeclareQueue { topic, .. } = &request {
            Box::pin(self.create_if_mapped(&topic.name)).await?;
        }

        let deleted = request.deleted_queue();
        let deleted = deleted.and_then(|topic| node.image().topology().queue_of(topic).cloned());
        let request = match &deleted {
            Some(queue) if client.is_some() || !self.is_temporary(queue) => {
                Box::pin(self.spare_other_readers(queue, request)).await?
            }
            _ => request,
        };
        self.remote.replicas.change_topology(request, author).await??;
        self.remote.spread_metadata().await;

        let image = node.image();
        let leaves_topic = |queue: &Arc<Queue>| {
            !image.topology().has_queue(queue) && image.topic_by_id(queue.topic).is_some()
        };
        if let Some(queue) = deleted.filter(leaves_topic) {
            Box::pin(self.forget_progress(&queue)).await;
        }
        Ok(is_changed)
    }

    /// The request for a new queue, with the topic that it would get.
    pub(crate) fn request_for(
        &self,
        declared: Declaration,
        id: u64,
        may_adopt: bool,
    ) -> Result<TopologyRequest> {
        let name = topic_of(&declared.name.host, &declared.name.local);
        let topic = self.remote.replicas.topic_for_queue(name, declared.owner.is_some());
        let topic = Box::new(topic.map_err(|it| Kind::Invalid.because(it))?);
        Ok(TopologyRequest::DeclareQueue { declared, id, topic, may_adopt })
    }

    /// Creates a missing topic that stores MQTT's messages. A queue then only reads it, whether it comes before the first device or not.
    async fn create_if_mapped(&self, name: &str) -> Result<()> {
        if self.is_mapped(name) {
            self.remote.ensure(name, self.remote.replicas.create_mqtt_topic(name)).await?;
        }
        Ok(())
    }

    /// Whether the topic stores MQTT's messages.
    pub(super) fn is_mapped(&self, topic: &str) -> bool {
        self.node().config().mqtt.rules().any(|rule| *rule.topic == *topic)
    }

    /// Deletes the stored progress of a queue whose topic stays.
    async fn forget_progress(&self, queue: &Queue) {
        let of_partition = |it| progress_names(queue).map(move |name| (it, name));
        for (partition, name) in Vec::from_iter(self.partitions_of(queue).flat_map(of_partition)) {
            let id = QueueId { topic: queue.topic.0.into_bytes(), partition };
            if self.remote.drivers.queues.delete_anchored(&name, id).await.is_err() {
                // The remaining progress takes a few bytes, and is deleted with the topic.
                return;
            }
        }
    }

    pub(crate) async fn delete(&self, queue: &Queue) -> Result<()> {
        self.change_topology(TopologyRequest::DeleteQueue(queue.topic, queue.id)).await.map(drop)
    }

    /// Ends all connections, and waits for that.
    pub(crate) async fn evict(&self, why: Eviction) {
        self.evictions.send_replace(why);
        while !self.connections.lock().is_empty() {
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Waits until no socket is left whose buffer may hold messages that their queues have already finished with.
    pub(crate) async fn until_sockets_close(&self) {
        while Arc::strong_count(&self.sockets) > 1 {
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Deletes exclusive queues whose owner has gone. A queue whose dead letters cannot be stored yet is left to a later
    /// [`Routing::patrol`].
    pub(crate) async fn delete_all(&self, queues: Vec<Arc<Queue>>) {
        let delete = |queue: Arc<Queue>| async move {
            if timeout(LETTERS_WAIT, self.store_dead_letters(&queue))
                .await
                .is_some_and(|it| it.is_ok())
            {
                drop(self.delete(&queue).await);
            }
        };
        stream::iter(queues).for_each_concurrent(DELETIONS_MAX, delete).await;
    }

    /// Stores the dead letters of a queue that is about to go. Returns the partitions where some remain that must not be lost.
    pub(crate) async fn store_dead_letters(&self, queue: &Queue) -> Result<Vec<i32>> {
        self.store_dead_letters_of(queue, self.partitions_of(queue).collect()).await
    }

    /// Asks these partitions of a queue to store their pending dead letters. Returns those where some remain that must not be lost. A
    /// queue that is already deleted is no error.
    pub(crate) async fn store_dead_letters_of(
        &self,
        queue: &Queue,
        mut partitions: Vec<i32>,
    ) -> Result<Vec<i32>> {
        partitions.retain(|it| self.may_have_dead_letters(queue, *it));

        let mut asking = Vec::new();
        for partition in &partitions {
            asking.push(self.ask(queue, *partition, QueueRequest::StoreDeadLetters));
        }
        let answers = join_all(asking).await;

        let mut keeping = Vec::new();
        for (partition, answer) in partitions.into_iter().zip(answers) {
            match answer {
                Ok(QueueReply::InUse) => keeping.push(partition),
                Err(error) if !error.is(Kind::NotFound) => return Err(error),
                _ => {}
            }
        }
        Ok(keeping)
    }

    /// Whether a partition can have pending dead letters. Without a dead-letter
    /// exchange, it still retains those of an at-least-once policy that has ended.
    fn may_have_dead_letters(&self, queue: &Queue, partition: i32) -> bool {
        let image = self.node().image();
        let retains_letters = image.topology().kept_letters_end(queue.topic, partition) > 0;
        queue.rules.dead_letter_exchange.is_some() || retains_letters
    }

    /// Whether a partition reports no unacknowledged message, and so no pending dead letter. Asking is no use of the queue.
    pub(crate) async fn is_settled(&self, queue: &Queue, partition: i32) -> bool {
        let counting = Box::pin(self.ask(queue, partition, QueueRequest::Count { is_use: false }));
        matches!(counting.await, Ok(QueueReply::Counted(Depth { unacknowledged: 0, .. })))
    }

    /// Returns the local replica of a partition that this node is expected to lead. Fails while the node is cut off from its cluster.
    pub(crate) fn led_partition(
        &self,
        topic: TopicId,
        number: i32,
    ) -> Result<Arc<broker::Partition>> {
        Kind::Unavailable
            .unless(!self.node().is_cut_off(), "the leader has lost contact to its cluster")?;
        Ok(self.remote.replicas.topic(TopicRef::Id(topic))?.partition(number)?)
    }
}
