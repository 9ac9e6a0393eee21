//! Requests to the nodes of the cluster, with a node's rights. Leaders are looked up in this node's metadata.
//!
//! This node is reached through a pipe, because its advertised address may not work from inside a container.
//! A connection carries one request at a time, so a waiting fetch holds up nobody.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use broker::{Broker, Endpoint, NodeId, TopicId, TopicImage};
use client::{ClientOptions, Cluster, Connection, Isolation, Pipes};
use env::clock::Deadline;
use parking_lot::Mutex;
use wire::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use wire::{ApiKey, Request};

use crate::error::{Code, Error, Result, check, no_such};
use crate::limits::{NODE_WAIT, RETRY_WAIT};

/// Unused connections that are kept for each node.
const IDLE_MAX: usize = 32;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The timestamps with which ListOffsets asks for the two ends of a log.
pub(crate) const START: i64 = -2;
pub(crate) const END: i64 = -1;

/// An offset for each partition of a topic.
pub(crate) type Offsets = BTreeMap<i32, i64>;

pub(crate) struct Nodes {
    broker: Arc<Broker>,
    options: ClientOptions,
    idle: Mutex<HashMap<NodeId, Vec<Connection>>>,
}

impl Nodes {
    pub fn new(broker: Arc<Broker>, pipes: Pipes) -> Nodes {
        let options = ClientOptions {
            connect_timeout: Duration::from_secs(3),
            request_timeout: NODE_WAIT,
            shortcut: address(&broker, broker.node()).ok().map(|own| (own, pipes)),
            // Open brokers exempt such client ids from quotas. The caller was charged already.
            ..ClientOptions::named("walser-broker-http")
        };
        Nodes { broker, options, idle: Mutex::default() }
    }

    /// A client for one request that needs coordinators. It starts with empty caches.
    pub async fn cluster(&self) -> Result<Cluster> {
        let own = address(&self.broker, self.broker.node())?;
        Ok(Box::pin(Cluster::connect(self.broker.env(), &own, self.options.clone())).await?)
    }

    pub async fn ask<R: Request>(&self, node: NodeId, request: &R) -> Result<R::Response> {
        let idle = self.idle.lock().get_mut(&node).and_then(|idle| {
            idle.retain(|it| !it.is_lost());
            idle.pop()
        });
        let connection = match idle {
            Some(connection) => connection,
            None => {
                Box::pin(Connection::connect(
                    self.broker.env(),
                    &address(&self.broker, node)?,
                    &self.options,
                ))
                .await?
            }
        };
        // Nodes do not advertise Envelope.
        let version = if R::KEY == ApiKey::Envelope { 0 } else { connection.version::<R>()? };
        let response = connection.send_version(request, version, NODE_WAIT).await?;
        let mut all = self.idle.lock();
        let idle = all.entry(node).or_default();
        if idle.len() < IDLE_MAX {
            idle.push(connection);
        }
        Ok(response)
    }

    /// A topic as it is now. Fails if it was deleted.
    pub fn current(&self, id: TopicId) -> Result<Arc<TopicImage>> {
        self.broker
            .image()
            .topic_by_id(id)
            .cloned()
            .ok_or_else(|| Code::NotFound.says("The topic was deleted."))
    }

    pub fn leader(&self, id: TopicId, partition: i32) -> Result<NodeId> {
        let topic = self.current(id)?;
        let leader =
            topic.partition(partition).ok_or_else(|| no_such("partition", partition))?.leader;
        leader.ok_or_else(|| {
            Code::Unavailable
                .says(format!("Partition {partition} of '{}' has no leader.", topic.name))
        })
    }

    /// Looks up [`START`], [`END`] or a time. A time after the last record stands for the end.
    pub async fn offsets(
        &self,
        topic: &TopicImage,
        partitions: &[i32],
        at: i64,
        isolation: Isolation,
    ) -> Result<Offsets> {
        // The end comes first, so that a record which arrives in between is not skipped.
        let mut found = insist(|| self.list(topic, partitions, at.min(END), isolation)).await?;
        if at > END {
            let timed = insist(|| self.list(topic, partitions, at, isolation)).await?;
            found.extend(timed.into_iter().filter(|(_, offset)| *offset >= 0));
        }
        Ok(found)
    }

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

/// Repeats an attempt for a while if the cluster is unavailable.
pub(crate) async fn insist<T, F: Future<Output = Result<T>>>(attempt: impl Fn() -> F) -> Result<T> {
    let until = Deadline::after(RETRY_WAIT);
    loop {
        match attempt().await {
            Err(error) if error.code == Code::Unavailable && !until.has_passed() => {}
            outcome => return outcome,
        }
        env::clock::sleep(RETRY_PAUSE).await;
    }
}

pub(crate) fn incomplete() -> Error {
    Code::Internal.says("A node left out a part of its answer.")
}

fn address(broker: &Broker, node: NodeId) -> Result<String> {
    let (image, config) = (broker.image(), broker.config());
    let endpoints = &image.broker(node).ok_or_else(|| no_such("node", node))?.endpoints;
    let endpoint =
        endpoints.iter().find(|it| it.name == config.node_listener).or(endpoints.first());
    endpoint.map(host_and_port).ok_or_else(|| no_such("address of node", node))
}

pub(crate) fn host_and_port(endpoint: &Endpoint) -> String {
    client::Broker { id: 0, host: endpoint.host.clone(), port: endpoint.port.into(), rack: None }
        .address()
}
