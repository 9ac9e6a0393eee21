//! Requests about transactions and queues to other nodes.
//!
//! A node answers the requests of a connection one after the other, and most answers wait for the replicas of a
//! partition. So each request names what it waits for, and a [`Pool`] for each node and [`Lane`] chooses its
//! connection. A connection is opened when it is needed, and replaced after a failure.

mod pool;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{
    ClientError, ClientOptions, Connection, EndOfTransaction, NotInTransaction, TransactionMember,
};
use env::Env;
use log::Marker;
use metadata::NodeId;
use parking_lot::Mutex;
use records::Offset;
use records::delivery::{QueueState, StateOperation, StateOutcome};
use uuid::Uuid;

use self::pool::{Need, Pool};
use crate::replicator::Replicator;

/// Time limit for a connection. A node that is alive accepts at once.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Time limit for an answer. A leader waits for its replicas before it answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for getting a connection from a pool. By then, the requests that were in flight have ended.
const POOL_TIMEOUT: Duration = ANSWER_TIMEOUT;

/// A kind of request. Each has its own connections, so one kind cannot use up those of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Lane {
    Markers,
    Verifications,
    QueueState,
    Appends,
    Offsets,
    Questions,
}

impl Lane {
    /// The name of its requests in an error.
    fn api(self) -> &'static str {
        match self {
            Lane::Markers => "WriteTxnMarkers",
            Lane::Verifications => "AddPartitionsToTxn",
            Lane::QueueState => "a request about the state of queues",
            Lane::Appends => "Produce",
            Lane::Offsets => "ListOffsets",
            Lane::Questions => "Envelope",
        }
    }
}

type Route = (NodeId, Lane);

/// Connections to other nodes.
#[derive(Debug)]
pub struct Peers {
    env: Env,
    options: ClientOptions,
    /// Knows the addresses.
    replicator: Arc<Replicator>,
    pools: Mutex<HashMap<Route, Arc<Pool>>>,
}

impl Peers {
    /// Connects to nobody yet.
    #[must_use]
    pub fn new(env: Env, node: NodeId, replicator: Arc<Replicator>) -> Peers {
        let options = ClientOptions {
            connect_timeout: CONNECT_TIMEOUT,
            ..ClientOptions::named(format!("walser-broker-{node}"))
        };
        Peers { env, options, replicator, pools: Mutex::default() }
    }

    /// Asks a node to write the marker that ends a transaction to partitions that it leads. Returns for each
    /// partition, in order, whether it needs the marker no more.
    #[env::boxed]
    pub async fn write_markers(
        &self,
        node: NodeId,
        marker: &Marker,
        partitions: &[(Arc<str>, i32)],
    ) -> Result<Vec<bool>, ClientError> {
        let end = EndOfTransaction {
            producer_id: marker.producer_id,
            producer_epoch: marker.epoch,
            committed: marker.committed,
            coordinator_epoch: marker.coordinator_epoch,
            version: marker.version,
        };
        let needs = partitions.iter().map(|(topic, index)| Need::Partition(topic.clone(), *index));
        self.ask(node, Lane::Markers, needs.collect(), |connection| async move {
            connection.write_markers(&end, partitions, ANSWER_TIMEOUT).await
        })
        .await
    }

    /// Asks the coordinator of a transaction to add partitions, or whether the client has added them.
    #[env::boxed]
    pub async fn join_transaction(
        &self,
        node: NodeId,
        member: &TransactionMember,
        partitions: &[(Arc<str>, i32)],
    ) -> Result<Vec<Result<(), NotInTransaction>>, ClientError> {
        let needs = [Need::Transaction(member.transactional_id.clone())];
        self.ask(node, Lane::Verifications, needs.into(), |connection| async move {
            connection.join_transaction(member, partitions, ANSWER_TIMEOUT).await
        })
        .await
    }

    /// Asks the node that leads a shard about the queues of a group. Returns an outcome for each, in order.
    #[env::boxed]
    pub async fn queue_state(
        &self,
        (node, shard): (NodeId, i32),
        group: &str,
        operation: StateOperation,
        queues: &[QueueState],
    ) -> Result<Vec<StateOutcome>, ClientError> {
        let needs = [Need::QueueShard(shard)];
        self.ask(node, Lane::QueueState, needs.into(), |connection| async move {
            connection.queue_state(group, operation, queues, ANSWER_TIMEOUT).await
        })
        .await
    }

    /// See [`Connection::append`].
    #[env::boxed]
    pub async fn append(
        &self,
        node: NodeId,
        topic: (&str, Uuid),
        partition: i32,
        batch: Bytes,
    ) -> Result<Result<(), String>, ClientError> {
        let needs = [Need::Partition(topic.0.into(), partition)];
        self.ask(node, Lane::Appends, needs.into(), |connection| async move {
            connection.append(topic, partition, batch, ANSWER_TIMEOUT).await
        })
        .await
    }

    /// See [`Connection::held_offsets`].
    #[env::boxed]
    pub async fn held_offsets(
        &self,
        node: NodeId,
        partitions: &[(Arc<str>, i32)],
    ) -> Result<Vec<Option<std::ops::Range<Offset>>>, ClientError> {
        // The answer waits for no replica, so these requests share one connection.
        self.ask(node, Lane::Offsets, BTreeSet::new(), |connection| async move {
            connection.held_offsets(partitions, ANSWER_TIMEOUT).await
        })
        .await
    }

    /// See [`Connection::ask_node`]. For frequent questions whose answers wait for no replica.
    #[env::boxed]
    pub async fn question(&self, node: NodeId, question: Vec<u8>) -> Result<Bytes, ClientError> {
        self.ask(node, Lane::Questions, BTreeSet::new(), |connection| async move {
            connection.ask_node(question, ANSWER_TIMEOUT).await
        })
        .await
    }

    /// Runs a request on a connection where it waits for nothing but its `needs`.
    async fn ask<T, Answer: Future<Output = Result<T, ClientError>>>(
        &self,
        node: NodeId,
        lane: Lane,
        needs: BTreeSet<Need>,
        request: impl FnOnce(Connection) -> Answer,
    ) -> Result<T, ClientError> {
        let pool = self.pool(node, lane)?;
        let claim = env::clock::timeout(POOL_TIMEOUT, pool.claim(needs)).await;
        let claim = claim.ok_or_else(|| ClientError::Timeout {
            address: pool.address.clone(),
            api: lane.api(),
            after: POOL_TIMEOUT,
        })?;

        let connect = || Connection::connect(&self.env, &pool.address, &self.options);
        let connection = claim.link.get_or_init(connect).await.clone()?;
        let answer = request(connection).await?;
        claim.answered();
        Ok(answer)
    }

    /// The pool for the address that the node has now.
    fn pool(&self, node: NodeId, lane: Lane) -> Result<Arc<Pool>, ClientError> {
        let address = self
            .replicator
            .context
            .address_of(node)
            .ok_or(ClientError::UnknownNode { node: node.0 })?;

        let route: Route = (node, lane);
        let mut pools = self.pools.lock();
        if let Some(pool) = pools.get(&route).filter(|pool| pool.address == address) {
            return Ok(pool.clone());
        }

        let pool = Arc::new(Pool::new(address));
        pools.insert(route, pool.clone());
        Ok(pool)
    }
}
