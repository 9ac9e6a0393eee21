//! A node's state for AMQP and STOMP, and how the node reaches the dispatchers and the topology of
//! its cluster.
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
use broker::topology::{Limit, Queue, QueueDeclaration, TopologyError, TopologyRequest};
use broker::{Node, NodeId, TopicId, TopicRef};
use bytes::Bytes;
use env::clock::sleep;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use gateway::InternalClient;
use gateway::limits::CALL_TIME_MAX;
use gateway::{Eviction, Kind, RequestDeadlines, Result, incomplete_response};
use parking_lot::Mutex;
use records::delivery::QueueId;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::clients::Client;
use super::consumer_watches::ConsumerWatches;
use super::rpc::{Depth, QueueRequest, QueueResponse};
use super::slots::Dispatchers;
use super::traffic::Traffic;
use crate::naming::queue_topic_name;

/// The longest backoff while a partition has no leader that responds.
const RETRY_BACKOFF_MAX: Duration = Duration::from_millis(50);
/// How long a connection that ends waits for the dead letters of its queues.
const DEAD_LETTER_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Queues of lost connections that are deleted at a time.
const CONCURRENT_DELETIONS_MAX: usize = 64;

/// A node's shared state for AMQP and STOMP queues. It acts with the node's permissions, not a
/// client's.
pub(crate) struct QueueManager {
    pub(crate) internal_client: Arc<InternalClient>,
    pub(crate) dispatchers: Dispatchers,
    /// How often the dispatchers have woken up.
    #[cfg(test)]
    pub(super) dispatcher_passes: std::sync::atomic::AtomicUsize,
    pub(crate) consumer_watches: ConsumerWatches,
    pub(super) seals: super::reservations::Seals,
    pub(super) capacity_reservations: super::reservations::ReservationTable,
    /// The open connections, by their tokens.
    pub(crate) connections: Mutex<HashMap<u64, Arc<Client>>>,
    /// The connections of all protocols.
    pub(crate) all_connections: Arc<Connections>,
    pub(crate) traffic: Traffic,
    pub(crate) listeners: Mutex<Vec<ListenerInfo>>,
    /// What each node has last reported as its usage of a limit.
    pub(super) last_limit_usages: Mutex<BTreeMap<Limit, BTreeMap<NodeId, u64>>>,
    pub(crate) started_at: Duration,
    /// The consumers of direct replies.
    pub(crate) reply_consumers: Mutex<HashMap<u128, Weak<dyn ReplyConsumer>>>,
    /// Every value that is sent here closes all connections.
    pub(crate) evictions: watch::Sender<Eviction>,
    /// Each socket that was given messages which need no acknowledgement keeps a clone. Its buffer
    /// may have their only copy.
    pub(crate) no_ack_socket_token: Arc<()>,
    /// The secret for `BCC` keys that this node has made, because the cluster had none.
    pub(super) generated_bcc_secret: std::sync::OnceLock<broker::access::Secret>,
}

/// A listener of AMQP, STOMP or the management API.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListenerInfo {
    /// RabbitMQ's name, such as `amqp/ssl`.
    pub protocol: String,
    pub address: SocketAddr,
}

/// A consumer of direct replies.
pub(crate) trait ReplyConsumer: Send + Sync {
    /// Delivers a reply to the subscription with this token. Returns false if that cannot buffer
    /// it.
    fn deliver_reply(&self, token: u128, record: Bytes) -> bool;
    /// Records that replies for the subscription with this token were dropped. Its client learns
    /// that after the replies that have arrived.
    fn mark_replies_missed(&self, token: u128);
}

/// What the declaration of a queue does if its topic exists already.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExistingTopic {
    /// The queue reads that topic.
    Adopt,
    /// The user may not read that topic, so the queue must not either.
    Forbid,
}

impl QueueManager {
    pub(crate) fn new(
        internal_client: Arc<InternalClient>,
        all_connections: Arc<Connections>,
    ) -> QueueManager {
        QueueManager {
            started_at: internal_client.router.now(),
            internal_client,
            dispatchers: Dispatchers::default(),
            #[cfg(test)]
            dispatcher_passes: Default::default(),
            consumer_watches: ConsumerWatches::default(),
            seals: Default::default(),
            capacity_reservations: Default::default(),
            connections: Mutex::default(),
            all_connections,
            traffic: Traffic::default(),
            listeners: Mutex::default(),
            last_limit_usages: Mutex::default(),
            reply_consumers: Mutex::default(),
            evictions: watch::Sender::new(Eviction::Lost),
            no_ack_socket_token: Arc::default(),
            generated_bcc_secret: Default::default(),
        }
    }

    pub(crate) fn node(&self) -> &Node {
        self.internal_client.node()
    }

    pub(crate) fn now(&self) -> Duration {
        self.internal_client.router.now()
    }

    /// Sends a request to the dispatcher of a queue's partition, which runs at its leader. Retries
    /// during a failover, for up to `CALL_TIME_MAX`.
    pub(crate) async fn call_dispatcher(
        &self,
        queue: &Queue,
        partition: i32,
        request: QueueRequest,
    ) -> Result<QueueResponse> {
        let dispatcher_request = DispatcherRequest((queue.topic, queue.id, partition), request);
        self.call_partition_leader(queue, partition, &dispatcher_request, CALL_TIME_MAX)
            .await
    }

    /// Sends a request to the leader of a queue's partition, and retries for up to `timeout`. It
    /// gives up at once if the queue is deleted, after a conflict, or if this node was fenced and
    /// the request needs it not to be.
    pub(super) async fn call_partition_leader<R: gateway::Rpc>(
        &self,
        queue: &Queue,
        partition: i32,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Reply> {
        let deadlines = RequestDeadlines {
            attempt_deadline: self.now() + timeout,
            retry_deadline: Duration::ZERO,
        };
        let router = &self.internal_client.router;
        let node_epoch = router.link().epoch();
        let mut backoff = Duration::from_millis(1);
        loop {
            let topic_name = {
                let image = self.node().image();
                let topic = image
                    .topic_by_id(queue.topic)
                    .filter(|_| image.topology().has_queue(queue));
                topic
                    .ok_or_else(|| TopologyError::not_found("queue", &queue.declaration.name))?
                    .name
                    .clone()
            };
            match router
                .call_leader_with_precondition(
                    &(topic_name, partition),
                    request,
                    deadlines,
                    node_epoch,
                    || Ok(()),
                )
                .await
            {
                Ok(response) => return Ok(response),
                Err(error)
                    if error.is(Kind::Conflict)
                        || self.now() >= deadlines.attempt_deadline
                        || (request.effect().needs_epoch()
                            && router.require_epoch(node_epoch).is_err()) =>
                {
                    return Err(error);
                }
                Err(_) => sleep(backoff).await,
            }
            backoff = RETRY_BACKOFF_MAX.min(2 * backoff);
        }
    }

    /// Returns the partition indexes of a queue's topic. An unknown topic counts as having one
    /// partition.
    pub(crate) fn partition_indexes(&self, queue: &Queue) -> std::ops::Range<i32> {
        0..self
            .node()
            .image()
            .topic_by_id(queue.topic)
            .map_or(1, |topic| topic.partitions.len().try_into().unwrap_or(1))
    }

    /// Makes the leaders load a queue, by asking them for a count. Each leader then fits the stored
    /// progress to its log.
    pub(crate) async fn open_queue(&self, queue: &Queue) -> Result<()> {
        self.sum_depth(
            queue,
            QueueRequest::Count {
                is_client_use: false,
            },
        )
        .await
        .map(drop)
    }

    /// Sends a count or a purge `request` to all partitions of a queue, and adds up the counts in
    /// their responses.
    pub(crate) async fn sum_depth(&self, queue: &Queue, request: QueueRequest) -> Result<Depth> {
        let calls: Vec<_> = self
            .partition_indexes(queue)
            .map(|partition| self.call_dispatcher(queue, partition, request.clone()))
            .collect();
        let depth_of = |response: Result<QueueResponse>| match response? {
            QueueResponse::Counted(depth) => Ok(depth),
            _ => Err(incomplete_response()),
        };
        join_all(calls).await.into_iter().map(depth_of).sum()
    }

    /// Changes the topology. Returns once all live nodes route by it, because the next message may
    /// come through any. Returns false if there was nothing to change.
    pub(crate) async fn change_topology(&self, request: TopologyRequest) -> Result<bool> {
        self.change_topology_for(None, &self.node().image(), request)
            .await
    }

    /// Applies a change of exchanges, queues, bindings or policies for a client, or for the node if
    /// `client` is `None`. Waits until all live nodes have it, and returns whether the request is a
    /// change to `image`.
    ///
    /// On a broker with authentication, the client is recorded as the author of a new route (a way
    /// on which the broker forwards messages), so that its ACLs apply to the messages on that
    /// route. A super user takes an existing route over, which removes its author.
    pub(crate) async fn change_topology_for(
        &self,
        client: Option<&gateway::Agent>,
        image: &broker::Image,
        request: TopologyRequest,
    ) -> Result<bool> {
        let node = self.node();
        Kind::Unavailable.ensure(
            !node.is_cut_off_from_quorum(),
            "the node cannot reach a majority of the cluster",
        )?;

        let route = request.route();
        let restricted_caller = client
            .filter(|agent| route.is_some() && !agent.is_super_user(agent.caller().name()))
            .and_then(gateway::Agent::authenticated_caller);
        let author = restricted_caller.map(|caller| broker::topology::Author {
            principal: caller.principal().into(),
            address: caller.address(),
        });
        let takes_over = author.is_none()
            && !self.internal_client.guard.is_auth_disabled()
            && route.is_some_and(|route| node.image().topology().author(&route).is_some());
        let is_changed = image.topology().is_changed_by(&request)?;
        if !is_changed && !takes_over {
            return Ok(false);
        }

        if let TopologyRequest::DeclareQueue { topic, .. } = &request {
            Box::pin(self.create_mqtt_topic_if_missing(&topic.name)).await?;
        }

        let deleted_queue = request.deleted_queue();
        let deleted_queue =
            deleted_queue.and_then(|topic| node.image().topology().queue_of(topic).cloned());
        let request = match &deleted_queue {
            // The topic of a deleted queue stays if consumers of other protocols need it.
            Some(queue) if client.is_some() || !self.is_connection_private(queue) => {
                Box::pin(self.keep_topic_if_needed(queue, request)).await?
            }
            _ => request,
        };
        let mode = client.map_or(broker::SubmitMode::Apply, gateway::Agent::submit_mode);
        self.internal_client
            .replicas
            .change_topology(request, author, &mode)
            .await??;
        self.internal_client.wait_for_metadata_propagation().await;

        let image = node.image();
        let is_topic_kept = |queue: &Arc<Queue>| {
            !image.topology().has_queue(queue) && image.topic_by_id(queue.topic).is_some()
        };
        if let Some(queue) = deleted_queue.filter(is_topic_kept) {
            Box::pin(self.delete_progress(&queue)).await;
        }
        Ok(is_changed)
    }

    /// Builds the metadata request that declares a queue with this `id`, including the topic that
    /// it would get.
    pub(crate) fn declare_queue_request(
        &self,
        declaration: QueueDeclaration,
        id: u64,
        existing_topic: ExistingTopic,
    ) -> Result<TopologyRequest> {
        let topic_name = queue_topic_name(&declaration.name.host, &declaration.name.local);
        let topic = self
            .internal_client
            .replicas
            .topic_for_queue(topic_name, declaration.owner.is_some());
        let topic = Box::new(topic.map_err(|error| Kind::Invalid.error(error))?);
        let may_adopt = existing_topic == ExistingTopic::Adopt;
        Ok(TopologyRequest::DeclareQueue {
            declaration,
            id,
            topic,
            may_adopt,
        })
    }

    /// Creates the topic `name` if MQTT stores messages there and it is missing. A queue then only
    /// reads that topic, whether it is declared before the first MQTT client connects or not.
    async fn create_mqtt_topic_if_missing(&self, name: &str) -> Result<()> {
        if self.is_mqtt_topic(name) {
            self.internal_client
                .ensure_topic(name, self.internal_client.replicas.create_mqtt_topic(name))
                .await?;
        }
        Ok(())
    }

    /// Whether the topic stores MQTT's messages.
    pub(super) fn is_mqtt_topic(&self, topic: &str) -> bool {
        self.node()
            .config()
            .mqtt
            .mapping_rules()
            .any(|mapping| *mapping.topic == *topic)
    }

    /// Deletes the stored consumption progress of a deleted queue whose topic stays, for each
    /// partition and priority level.
    async fn delete_progress(&self, queue: &Queue) {
        let progress_of_partition =
            |partition| progress_names(queue).map(move |name| (partition, name));
        for (partition, name) in Vec::from_iter(
            self.partition_indexes(queue)
                .flat_map(progress_of_partition),
        ) {
            let id = QueueId {
                topic: queue.topic.0.into_bytes(),
                partition,
            };
            if self
                .internal_client
                .drivers
                .queues
                .delete_anchored(&name, id)
                .await
                .is_err()
            {
                // The remaining progress takes a few bytes, and is deleted with the topic.
                return;
            }
        }
    }

    pub(crate) async fn delete_queue(&self, queue: &Queue) -> Result<()> {
        self.change_topology(TopologyRequest::DeleteQueue(queue.topic, queue.id))
            .await
            .map(drop)
    }

    /// Tells all AMQP and STOMP connections of this node to close, and waits until they have.
    pub(crate) async fn close_all_connections(&self, reason: Eviction) {
        self.evictions.send_replace(reason);
        while !self.connections.lock().is_empty() {
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Waits until no socket is left whose buffer may hold messages that their queues have already
    /// finished with.
    pub(crate) async fn wait_for_no_ack_sockets(&self) {
        while Arc::strong_count(&self.no_ack_socket_token) > 1 {
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Deletes exclusive queues whose connection has ended, each after its pending dead letters are
    /// stored. If that or the deletion fails, the queue is left to a later run of
    /// [`QueueManager::run_maintenance`].
    pub(crate) async fn delete_exclusive_queues(&self, queues: Vec<Arc<Queue>>) {
        let delete = |queue: Arc<Queue>| async move {
            if timeout(DEAD_LETTER_FLUSH_TIMEOUT, self.flush_dead_letters(&queue))
                .await
                .is_some_and(|result| result.is_ok())
            {
                drop(self.delete_queue(&queue).await);
            }
        };
        stream::iter(queues)
            .for_each_concurrent(CONCURRENT_DELETIONS_MAX, delete)
            .await;
    }

    /// Stores the pending dead letters of a queue that is about to be deleted. Returns the
    /// partitions where some remain that must not be lost.
    pub(crate) async fn flush_dead_letters(&self, queue: &Queue) -> Result<Vec<i32>> {
        self.flush_partition_dead_letters(queue, self.partition_indexes(queue).collect())
            .await
    }

    /// Asks these partitions of a queue to store their pending dead letters. Returns those where
    /// some remain that must not be lost. A queue that is already deleted is no error.
    pub(crate) async fn flush_partition_dead_letters(
        &self,
        queue: &Queue,
        mut partitions: Vec<i32>,
    ) -> Result<Vec<i32>> {
        partitions.retain(|partition| self.may_have_dead_letters(queue, *partition));

        let mut calls = Vec::new();
        for partition in &partitions {
            calls.push(self.call_dispatcher(queue, *partition, QueueRequest::StoreDeadLetters));
        }
        let responses = join_all(calls).await;

        let mut blocking_partitions = Vec::new();
        for (partition, response) in partitions.into_iter().zip(responses) {
            match response {
                Ok(QueueResponse::InUse) => blocking_partitions.push(partition),
                Err(error) if !error.is(Kind::NotFound) => return Err(error),
                _ => {}
            }
        }
        Ok(blocking_partitions)
    }

    /// Whether a partition can have pending dead letters. Without a dead-letter
    /// exchange, it still retains those of an at-least-once policy that has ended.
    fn may_have_dead_letters(&self, queue: &Queue, partition: i32) -> bool {
        let image = self.node().image();
        let has_retained_dead_letters = image
            .topology()
            .retained_dead_letters_end(queue.topic, partition)
            > 0;
        queue.arguments.dead_letter_exchange.is_some() || has_retained_dead_letters
    }

    /// Whether a partition reports no unacknowledged message, and so no pending dead letter. The
    /// request does not reset the queue's `x-expires` timer.
    pub(crate) async fn has_no_unacknowledged(&self, queue: &Queue, partition: i32) -> bool {
        let counting = Box::pin(self.call_dispatcher(
            queue,
            partition,
            QueueRequest::Count {
                is_client_use: false,
            },
        ));
        matches!(
            counting.await,
            Ok(QueueResponse::Counted(Depth {
                unacknowledged: 0,
                ..
            }))
        )
    }

    /// Returns the local replica of a partition that this node is expected to lead. Fails while the
    /// node is cut off from its cluster.
    pub(crate) fn leader_partition(
        &self,
        topic: TopicId,
        partition_index: i32,
    ) -> Result<Arc<broker::Partition>> {
        Kind::Unavailable.ensure(
            !self.node().is_cut_off_from_quorum(),
            "the leader has lost contact to its cluster",
        )?;
        Ok(self
            .internal_client
            .replicas
            .topic(TopicRef::Id(topic))?
            .leader_partition(partition_index)?)
    }
}

#[cfg(test)]
mod tests;
