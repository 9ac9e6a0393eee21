//! Kafka requests to the nodes of the cluster, with a node's rights: for whole batches, and for administration. They run the checks
//! of Kafka's handlers.
//!
//! This node is reached through a pipe, because its advertised address may not work from inside a container. A connection carries one
//! request at a time, so a waiting fetch holds up nobody.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use broker::{Node, NodeId, TopicId, TopicImage};
use client::{ClientOptions, Cluster, Connection, Isolation, Pipes};
use env::clock::Deadline;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use wire::Request;
use wire::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};

use crate::error::{Kind, Result, check, incomplete, no_such};
use crate::limits::{NODE_WAIT, RETRY_WAIT};

/// Unused connections that are kept for each node.
const IDLE_MAX: usize = 32;

/// The fetches of streams that one node answers at a time.
const FETCHES_MAX: usize = 4;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The timestamp that asks for the start of a log.
pub const START: i64 = -2;
/// The timestamp that asks for the end of a log.
pub const END: i64 = -1;

/// An offset for each partition of a topic.
pub type Offsets = BTreeMap<i32, i64>;

pub(crate) struct Peers {
    node: Arc<Node>,
    options: ClientOptions,
    idle: Mutex<HashMap<NodeId, Vec<Connection>>>,
    fetches: Mutex<HashMap<NodeId, Arc<Semaphore>>>,
}

/// See [`crate::Gateway::own_clients`].
#[derive(Clone)]
pub struct OwnClients(pub(crate) Arc<Peers>);

impl OwnClients {
    /// A new client.
    pub async fn connect(&self) -> Result<Cluster> {
        self.0.cluster().await
    }
}

impl Peers {
    pub fn new(node: Arc<Node>, pipes: Pipes) -> Peers {
        let options = ClientOptions {
            connect_timeout: Duration::from_secs(3),
            request_timeout: NODE_WAIT,
            shortcut: node.address_of(node.id).map(|own_address| (own_address, pipes)),
            // Open brokers exempt such client ids from quotas. The caller was charged already.
            ..ClientOptions::named("walser-broker-http")
        };
        Peers { node, options, idle: Mutex::default(), fetches: Mutex::default() }
    }

    /// A client for one request that needs coordinators. It starts with empty caches.
    #[env::boxed]
    pub async fn cluster(&self) -> Result<Cluster> {
        let own_address = self.address(self.node.id)?;
        Ok(Box::pin(Cluster::connect(&self.node.env, &own_address, self.options.clone())).await?)
    }

    /// Sends a Kafka request to a node over a pooled or new connection, and returns the connection to the pool after a response.
    pub async fn ask<R: Request>(&self, node: NodeId, request: &R) -> Result<R::Response> {
        let idle = self.idle.lock().get_mut(&node).and_then(|idle| {
            idle.retain(|it| !it.is_lost());
            idle.pop()
        });
        let connection = match idle {
            Some(connection) => connection,
            None => {
                Connection::connect(&self.node.env, &self.address(node)?, &self.options).await?
            }
        };

        let response = connection.send(request).await?;
        let mut all = self.idle.lock();
        let idle = all.entry(node).or_default();
        if idle.len() < IDLE_MAX {
            idle.push(connection);
        }
        Ok(response)
    }

    /// Waits for one of the `FETCHES_MAX` permits for fetches from `node`.
    #[env::boxed]
    pub async fn fetch_turn(&self, node: NodeId) -> Option<OwnedSemaphorePermit> {
        let turns = self
            .fetches
            .lock()
            .entry(node)
            .or_insert_with(|| Arc::new(Semaphore::new(FETCHES_MAX)))
            .clone();
        turns.acquire_owned().await.ok()
    }

    fn address(&self, node: NodeId) -> Result<String> {
        self.node.address_of(node).ok_or_else(|| no_such("node", node))
    }

    /// A topic as it is now. Fails if it was deleted.
    pub fn current(&self, id: TopicId) -> Result<Arc<TopicImage>> {
        self.node
            .image()
            .topic_by_id(id)
            .cloned()
            .ok_or_else(|| Kind::NotFound.because("The topic was deleted."))
    }

    /// The node that leads a partition, according to this node's metadata.
    pub fn leader(&self, id: TopicId, partition: i32) -> Result<NodeId> {
        let topic = self.current(id)?;
        let leader =
            topic.partition(partition).ok_or_else(|| no_such("partition", partition))?.leader;
        leader.ok_or_else(|| {
            Kind::Unavailable
                .because(format!("Partition {partition} of '{}' has no leader.", topic.name))
        })
    }

    /// Looks up [`START`], [`END`] or a time. A time after the last record stands for the end.
    #[env::boxed]
    pub async fn offsets(
        &self,
        topic: &TopicImage,
        partitions: &[i32],
        at: i64,
        isolation: Isolation,
    ) -> Result<Offsets> {
        // Look up the end first, so that a record which arrives between the two look-ups is not skipped.
        let mut found = insist(|| self.list(topic, partitions, at.min(END), isolation)).await?;
        if at > END {
            let timed = insist(|| self.list(topic, partitions, at, isolation)).await?;
            found.extend(timed.into_iter().filter(|(_, offset)| *offset >= 0));
        }
        Ok(found)
    }

    /// Sends one `ListOffsets` request to each leader of `partitions`. Fails unless every partition gets an answer.
    async fn list(
        &self,
        topic: &TopicImage,
        partitions: &[i32],
        timestamp: i64,
        isolation: Isolation,
    ) -> Result<Offsets> {
        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        for &partition_index in partitions {
            let wanted =
                ListOffsetsPartition { partition_index, current_leader_epoch: -1, timestamp };
            by_leader.entry(self.leader(topic.id, partition_index)?).or_default().push(wanted);
        }

        let mut found = Offsets::new();
        for (leader, partitions) in by_leader {
            let request = ListOffsetsRequest {
                replica_id: -1,
                isolation_level: (isolation == Isolation::ReadCommitted).into(),
                topics: vec![ListOffsetsTopic { name: (&*topic.name).into(), partitions }],
                ..Default::default()
            };
            for answer in
                self.ask(leader, &request).await?.topics.iter().flat_map(|it| &it.partitions)
            {
                check(answer.error_code, None)?;
                found.insert(answer.partition_index, answer.offset);
            }
        }

        if partitions.iter().all(|it| found.contains_key(it)) {
            Ok(found)
        } else {
            Err(incomplete())
        }
    }
}

/// Retries `attempt` for up to `RETRY_WAIT` while it fails with [`Kind::Unavailable`].
pub async fn insist<T, F: Future<Output = Result<T>>>(attempt: impl Fn() -> F) -> Result<T> {
    let until = Deadline::after(RETRY_WAIT);
    loop {
        match attempt().await {
            Err(error) if error.kind == Kind::Unavailable && !until.has_passed() => {}
            outcome => return outcome,
        }
        env::clock::sleep(RETRY_PAUSE).await;
    }
}
