//! Sends Kafka requests to the nodes of the cluster, with a node's permissions: for whole batches,
//! and for administration. They pass the checks of Kafka's handlers. Those that change something
//! travel over the link (`kafka_writes`).
//!
//! This node is reached through a pipe, because its advertised address may not work from inside a
//! container. A connection carries one request at a time, so a waiting fetch blocks no other
//! request.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use broker::{Node, NodeId, TopicId, TopicImage};
use client::{ClientOptions, Cluster, Connection, Dialer, Isolation, Pipes};
use env::clock::Deadline;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use wire::Request;
use wire::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};

use crate::error::{Kind, Result, check_error_code, incomplete_response, not_found};
use crate::kafka_writes::{self, KafkaWrite, WriteConditions};
use crate::limits::{NODE_TIMEOUT, RETRY_TIMEOUT};

/// Unused connections that are kept for each node.
const IDLE_CONNECTIONS_MAX: usize = 32;

/// The most streaming fetches in flight to one node.
const FETCHES_MAX: usize = 4;

const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The timestamp that asks for the start of a log.
pub const EARLIEST_TIMESTAMP: i64 = -2;
/// The timestamp that asks for the end of a log.
pub const LATEST_TIMESTAMP: i64 = -1;

/// An offset for each partition of a topic.
pub type Offsets = BTreeMap<i32, i64>;

pub(crate) struct KafkaClientPool {
    node: Arc<Node>,
    pipes: Pipes,
    options: ClientOptions,
    idle_connections: Mutex<HashMap<NodeId, Vec<Connection>>>,
    fetch_permits: Mutex<HashMap<NodeId, Arc<Semaphore>>>,
}

/// See [`crate::Gateway::kafka_client_factory`].
#[derive(Clone)]
pub struct KafkaClientFactory(pub(crate) Arc<KafkaClientPool>);

impl KafkaClientFactory {
    /// A new client.
    pub async fn connect(&self) -> Result<Cluster> {
        self.0.connect_to_cluster().await
    }
}

impl KafkaClientPool {
    pub fn new(node: Arc<Node>, pipes: Pipes) -> Arc<KafkaClientPool> {
        let local_address = node.address_of(node.id);
        let local_pipes = pipes.clone();
        let dial = move |address: &str| {
            (local_address.as_deref() == Some(address)).then(|| local_pipes.0())
        };
        let options = ClientOptions {
            connect_timeout: Duration::from_secs(3),
            request_timeout: NODE_TIMEOUT,
            dialer: Some(Dialer(Arc::new(dial))),
            // Brokers without authentication exempt such client ids from quotas. The caller was
            // charged already.
            ..ClientOptions::named("walser-broker-http")
        };
        let pool = Arc::new(KafkaClientPool {
            node,
            pipes,
            options,
            idle_connections: Mutex::default(),
            fetch_permits: Mutex::default(),
        });
        let handle = async |pool: Arc<KafkaClientPool>, request: KafkaWrite, _| {
            request.handle(&pool.node, &pool.pipes).await
        };
        pool.node.link().serve(&pool, handle);
        pool
    }

    /// A client like [`KafkaClientPool::connect_to_cluster`], whose requests take effect only
    /// while `conditions` hold.
    #[env::boxed]
    pub async fn connect_for_writes(&self, conditions: WriteConditions) -> Result<Cluster> {
        let is_current = conditions.epoch.is_current(self.node.link().epoch());
        Kind::Unavailable.ensure(is_current, link::Rejection::StaleEpoch)?;

        let node = self.node.clone();
        let dial = move |address: &str| {
            let image = node.image();
            let mut ids = image.brokers().map(|broker| broker.id);
            // An unknown address must not fall back to the network. No node has the id -1.
            let to = ids.find(|id| node.address_of(*id).as_deref() == Some(address));
            Some(kafka_writes::connect(
                node.clone(),
                to.unwrap_or(NodeId(-1)),
                conditions,
            ))
        };
        let options = ClientOptions {
            dialer: Some(Dialer(Arc::new(dial))),
            ..self.options.clone()
        };
        let local_address = self.address(self.node.id)?;
        Ok(Box::pin(Cluster::connect(&self.node.env, &local_address, options)).await?)
    }

    /// A client for one request that needs coordinators. It starts with empty caches.
    #[env::boxed]
    pub async fn connect_to_cluster(&self) -> Result<Cluster> {
        let local_address = self.address(self.node.id)?;
        Ok(Box::pin(Cluster::connect(
            &self.node.env,
            &local_address,
            self.options.clone(),
        ))
        .await?)
    }

    /// Sends a Kafka request to a node over a pooled or new connection, and returns the connection
    /// to the pool after a response.
    pub async fn send_request<R: Request>(&self, node: NodeId, request: &R) -> Result<R::Response> {
        let idle = self
            .idle_connections
            .lock()
            .get_mut(&node)
            .and_then(|idle| {
                idle.retain(|connection| !connection.is_lost());
                idle.pop()
            });
        let connection = match idle {
            Some(connection) => connection,
            None => {
                Connection::connect(&self.node.env, &self.address(node)?, &self.options).await?
            }
        };

        let response = connection.send(request).await?;
        let mut pools = self.idle_connections.lock();
        let idle = pools.entry(node).or_default();
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push(connection);
        }
        Ok(response)
    }

    /// Waits for one of the `FETCHES_MAX` permits for fetches from `node`.
    #[env::boxed]
    pub async fn acquire_fetch_permit(&self, node: NodeId) -> Option<OwnedSemaphorePermit> {
        let semaphore = self
            .fetch_permits
            .lock()
            .entry(node)
            .or_insert_with(|| Arc::new(Semaphore::new(FETCHES_MAX)))
            .clone();
        semaphore.acquire_owned().await.ok()
    }

    fn address(&self, node: NodeId) -> Result<String> {
        self.node
            .address_of(node)
            .ok_or_else(|| not_found("node", node))
    }

    /// Looks a topic up by id in the current metadata. Fails if it was deleted.
    pub fn topic_by_id(&self, id: TopicId) -> Result<Arc<TopicImage>> {
        self.node
            .image()
            .topic_by_id(id)
            .cloned()
            .ok_or_else(|| Kind::NotFound.error("The topic was deleted."))
    }

    /// The node that leads a partition, according to this node's metadata.
    pub fn leader(&self, id: TopicId, partition: i32) -> Result<NodeId> {
        let topic = self.topic_by_id(id)?;
        let leader = topic
            .partition(partition)
            .ok_or_else(|| not_found("partition", partition))?
            .leader;
        leader.ok_or_else(|| {
            Kind::Unavailable.error(format!(
                "Partition {partition} of '{}' has no leader.",
                topic.name
            ))
        })
    }

    /// Looks up the offsets of partitions at `timestamp`, which may be [`EARLIEST_TIMESTAMP`] or
    /// [`LATEST_TIMESTAMP`]. A time after the last record gives the end.
    #[env::boxed]
    pub async fn list_offsets(
        &self,
        topic: &TopicImage,
        partitions: &[i32],
        timestamp: i64,
        isolation: Isolation,
    ) -> Result<Offsets> {
        // For a real timestamp, first look up the end, which `min` selects. It is the result where
        // no record is that late. In the other order, a record that arrives between the two
        // look-ups would be skipped.
        let mut offsets = retry_while_unavailable(|| {
            self.list_offsets_once(
                topic,
                partitions,
                timestamp.min(LATEST_TIMESTAMP),
                isolation,
            )
        })
        .await?;
        if timestamp > LATEST_TIMESTAMP {
            let offsets_at_timestamp = retry_while_unavailable(|| {
                self.list_offsets_once(topic, partitions, timestamp, isolation)
            })
            .await?;
            offsets.extend(
                offsets_at_timestamp
                    .into_iter()
                    .filter(|(_, offset)| *offset >= 0),
            );
        }
        Ok(offsets)
    }

    /// Sends one `ListOffsets` request to each leader of `partitions`. Fails unless the responses
    /// cover every partition.
    async fn list_offsets_once(
        &self,
        topic: &TopicImage,
        partitions: &[i32],
        timestamp: i64,
        isolation: Isolation,
    ) -> Result<Offsets> {
        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        for &partition_index in partitions {
            let partition_request = ListOffsetsPartition {
                partition_index,
                current_leader_epoch: -1,
                timestamp,
            };
            by_leader
                .entry(self.leader(topic.id, partition_index)?)
                .or_default()
                .push(partition_request);
        }

        let mut offsets = Offsets::new();
        for (leader, partitions) in by_leader {
            let request = ListOffsetsRequest {
                replica_id: -1,
                isolation_level: (isolation == Isolation::ReadCommitted).into(),
                topics: vec![ListOffsetsTopic {
                    name: (&*topic.name).into(),
                    partitions,
                }],
                ..Default::default()
            };
            for result in self
                .send_request(leader, &request)
                .await?
                .topics
                .iter()
                .flat_map(|topic_response| &topic_response.partitions)
            {
                check_error_code(result.error_code, None)?;
                offsets.insert(result.partition_index, result.offset);
            }
        }

        if partitions
            .iter()
            .all(|partition| offsets.contains_key(partition))
        {
            Ok(offsets)
        } else {
            Err(incomplete_response())
        }
    }
}

/// Retries `attempt` for up to `RETRY_TIMEOUT` while it fails with [`Kind::Unavailable`].
pub async fn retry_while_unavailable<T, F: Future<Output = Result<T>>>(
    attempt: impl Fn() -> F,
) -> Result<T> {
    let deadline = Deadline::after(RETRY_TIMEOUT);
    loop {
        match attempt().await {
            Err(error) if error.kind == Kind::Unavailable && !deadline.has_passed() => {}
            outcome => return outcome,
        }
        env::clock::sleep(RETRY_BACKOFF).await;
    }
}
