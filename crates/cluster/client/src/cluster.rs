//! A cluster as a client sees it: connections to its nodes, and cached metadata.
//!
//! Owns one connection per node, opened on first use and reopened after it broke, and a cache of
//! topics and coordinators. Handles with their own connections
//! ([`Cluster::with_separate_connections`]) share the cache. A caller that finds a stale entry
//! removes it ([`Cluster::invalidate_topic`], [`Cluster::invalidate_coordinator`]), and the next
//! use reads it again.
//!
//! Locks: `cache` and `connections` are held for map operations only, never across an await. A
//! slot's lock is held while its connection opens, so that many callers open only one.

mod rotation;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use env::{Backoff, Env};
use parking_lot::Mutex;
use wire::messages::find_coordinator::FindCoordinatorRequest;
use wire::messages::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use wire::{ErrorCode, Request, Str};

use self::rotation::BrokerRotation;
use crate::bootstrap;
use crate::connection::Connection;
use crate::error::ClientError;
use crate::metadata::{ClusterInfo, Partition, Topic};
use crate::options::ClientOptions;

/// The first version of FindCoordinator that takes a list of keys instead of one key.
const BATCHED_FIND_COORDINATOR_MIN_VERSION: i16 = 4;

/// A cluster. Clones share connections and cached metadata.
#[derive(Clone, Debug)]
pub struct Cluster {
    inner: Arc<Inner>,
    connections: Arc<Mutex<HashMap<String, ConnectionSlot>>>,
}

#[derive(Debug)]
struct Inner {
    env: Env,
    options: ClientOptions,
    bootstrap: Vec<String>,
    cache: Mutex<MetadataCache>,
}

/// The connection to one address, if there is one.
type ConnectionSlot = Arc<tokio::sync::Mutex<Option<Connection>>>;

/// The cached metadata, which all handles of a cluster share.
#[derive(Debug, Default)]
struct MetadataCache {
    info: ClusterInfo,
    topics: HashMap<Arc<str>, CachedTopic>,
    coordinators: HashMap<(CoordinatorKind, String), i32>,
    broker_rotation: BrokerRotation,
}

#[derive(Debug)]
struct CachedTopic {
    topic: Arc<Topic>,
    /// When the topic was read, on the monotonic clock.
    fetched_at: Duration,
}

/// The kinds of coordinators.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum CoordinatorKind {
    /// A consumer group.
    Group,
    /// A transactional id.
    Transaction,
}

/// Whether a Metadata request may create a topic that does not exist.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum AutoCreate {
    Yes,
    No,
}

/// The leader of a partition.
#[derive(Clone, Debug)]
pub(crate) struct Leader {
    pub(crate) node: i32,
    pub(crate) topic: Arc<Topic>,
    pub(crate) partition: Partition,
}

impl Cluster {
    /// Connects to the first of the `bootstrap` servers (`host:port`, separated by commas) that
    /// answers, and reads the cluster's brokers from it. Fails with [`ClientError::BadAddress`],
    /// before it connects, if one of them is not an address.
    #[env::boxed]
    pub async fn connect(
        env: &Env,
        bootstrap: &str,
        options: ClientOptions,
    ) -> Result<Self, ClientError> {
        let security = bootstrap::ClientSecurity {
            // A layered network is one with TLS on top.
            has_tls: matches!(env.net, env::Net::Layered(..)),
            has_sasl: options.login.is_some(),
        };
        let bootstrap = bootstrap::parse(bootstrap, security)?;
        let cache = Mutex::default();
        let inner = Arc::new(Inner {
            env: env.clone(),
            options,
            bootstrap,
            cache,
        });
        let cluster = Cluster {
            inner,
            connections: Arc::default(),
        };
        cluster.refresh_brokers().await?;
        Ok(cluster)
    }

    /// A handle to this cluster that has connections of its own.
    ///
    /// A node answers the requests of a connection one after the other. A request that waits by
    /// design (a fetch for records, a join for other members) blocks all requests behind it.
    /// Producers and consumers therefore have their own connections.
    #[must_use]
    pub fn with_separate_connections(&self) -> Self {
        Cluster {
            inner: self.inner.clone(),
            connections: Arc::default(),
        }
    }

    /// Clock, network and randomness of this client.
    #[must_use]
    pub fn env(&self) -> &Env {
        &self.inner.env
    }

    /// The options this client was created with.
    #[must_use]
    pub fn options(&self) -> &ClientOptions {
        &self.inner.options
    }

    /// The cluster's brokers, as of the last metadata response.
    #[must_use]
    pub fn info(&self) -> ClusterInfo {
        self.inner.cache.lock().info.clone()
    }

    /// Reads the cluster's brokers again.
    pub async fn refresh_brokers(&self) -> Result<(), ClientError> {
        self.request_metadata(Some(&[]), AutoCreate::No)
            .await
            .map(drop)
    }

    /// Returns a connection to the first broker or bootstrap server that can be reached. It starts
    /// with the one that was used last, so that the client sees its own changes.
    pub async fn connect_to_any(&self) -> Result<Connection, ClientError> {
        let addresses = {
            let mut cache = self.inner.cache.lock();
            let mut addresses = Vec::from_iter(
                cache
                    .info
                    .brokers
                    .iter()
                    .map(crate::metadata::Broker::address),
            );
            // Add the bootstrap servers, because a broker that is cut off from its cluster may list
            // only itself.
            for address in &self.inner.bootstrap {
                if !addresses.contains(address) {
                    addresses.push(address.clone());
                }
            }
            cache.broker_rotation.order_addresses(addresses)
        };

        let mut last_error = ClientError::Resolve {
            address: self.inner.bootstrap.join(","),
            reason: "no address is given".to_owned(),
        };
        for (index, address) in addresses.iter().enumerate() {
            match self.connect_to_address(address).await {
                Ok(connection) => {
                    // The preferred address is down, so prefer this one from now on.
                    if index > 0 {
                        self.inner.cache.lock().broker_rotation.prefer(address);
                    }
                    return Ok(connection);
                }
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Returns a connection to the broker with this id, at the address in the cached metadata.
    pub async fn connect_to_node(&self, id: i32) -> Result<Connection, ClientError> {
        let address = {
            let cache = self.inner.cache.lock();
            cache
                .info
                .brokers
                .iter()
                .find(|broker| broker.id == id)
                .map(crate::metadata::Broker::address)
        };
        match address {
            Some(address) => self.connect_to_address(&address).await,
            None => Err(ClientError::UnknownNode { node: id }),
        }
    }

    /// Returns a connection to the controller. Falls back on any broker if the controller is
    /// unknown or cannot be reached.
    pub async fn connect_to_controller(&self) -> Result<Connection, ClientError> {
        let controller = self.inner.cache.lock().info.controller;
        match controller {
            Some(id) => match self.connect_to_node(id).await {
                Err(error) if error.is_retriable() => self.connect_to_any().await,
                result => result,
            },
            None => self.connect_to_any().await,
        }
    }

    /// Returns the id of and a connection to every broker that can be reached. Fails only if none
    /// can.
    pub(crate) async fn connect_to_all(&self) -> Result<Vec<(i32, Connection)>, ClientError> {
        let ids: Vec<_> = self.info().brokers.iter().map(|broker| broker.id).collect();
        let mut connections = Vec::with_capacity(ids.len());
        let mut last_error = None;
        for id in ids {
            match self.connect_to_node(id).await {
                Ok(connection) => connections.push((id, connection)),
                // The cluster needs a moment to notice that a node is gone.
                Err(error) => last_error = Some(error),
            }
        }

        match last_error {
            Some(error) if connections.is_empty() => Err(error),
            _ => Ok(connections),
        }
    }

    /// Returns the connection to `address`, and opens a new one if there is none or it was lost. A
    /// lost connection also invalidates the cached topics.
    async fn connect_to_address(&self, address: &str) -> Result<Connection, ClientError> {
        let slot = self
            .connections
            .lock()
            .entry(address.to_owned())
            .or_default()
            .clone();
        let mut slot = slot.lock().await;
        if let Some(connection) = slot.as_ref().filter(|connection| !connection.is_lost()) {
            return Ok(connection.clone());
        }

        if slot.take().is_some() {
            // A broker that is cut off from its cluster closes its connections, so the cached
            // leaders may be stale.
            self.inner.cache.lock().topics.clear();
            self.suspect_stale_metadata();
        }

        let connection =
            match Connection::connect(&self.inner.env, address, &self.inner.options).await {
                // The cluster has responded before, so the address is a broker's. It has probably
                // died during the handshake, which is retriable.
                Err(ClientError::NotKafka { address, reason })
                    if !self.inner.cache.lock().info.brokers.is_empty() =>
                {
                    return Err(ClientError::ConnectionLost { address, reason });
                }
                outcome => outcome?,
            };
        *slot = Some(connection.clone());
        Ok(connection)
    }

    /// A topic, from the cache if it is fresh. Fails if the topic does not exist.
    pub async fn topic(&self, name: &str) -> Result<Arc<Topic>, ClientError> {
        self.lookup_topic(name, AutoCreate::No).await
    }

    /// A topic. Creates it if it does not exist and the cluster allows that.
    pub async fn topic_or_create(&self, name: &str) -> Result<Arc<Topic>, ClientError> {
        self.lookup_topic(name, AutoCreate::Yes).await
    }

    /// Reads all topics from the cluster, with retries, and caches them. They are sorted by name.
    #[env::boxed]
    pub async fn topics(&self) -> Result<Vec<Arc<Topic>>, ClientError> {
        let mut backoff = self.backoff();
        loop {
            match self.request_metadata(None, AutoCreate::No).await {
                Err(error) if error.is_retriable() && backoff.wait().await => {}
                Err(error) => return Err(error),
                Ok(response) => {
                    let mut topics = Vec::with_capacity(response.topics.len());
                    for response_topic in &response.topics {
                        // A topic that is being deleted may be listed with an error.
                        if let Ok(topic) = Topic::from_wire(response_topic) {
                            topics.push(self.cache_topic(topic));
                        }
                    }
                    topics.sort_by(|a, b| a.name.cmp(&b.name));
                    return Ok(topics);
                }
            }
        }
    }

    /// Removes a topic from the cache because its metadata is stale.
    pub fn invalidate_topic(&self, name: &str) {
        self.uncache_topic(name);
        self.suspect_stale_metadata();
    }

    /// Removes a topic from the cache, although nothing suggests that the node's metadata is stale.
    pub fn uncache_topic(&self, name: &str) {
        self.inner.cache.lock().topics.remove(name);
    }

    /// Removes a coordinator from the cache because another node may have taken over.
    pub fn invalidate_coordinator(&self, kind: CoordinatorKind, key: &str) {
        self.inner
            .cache
            .lock()
            .coordinators
            .remove(&(kind, key.to_owned()));
        self.suspect_stale_metadata();
    }

    /// Records a failure that stale metadata would explain. If such failures continue,
    /// [`Cluster::connect_to_any`] switches to another node.
    pub(crate) fn suspect_stale_metadata(&self) {
        self.inner
            .cache
            .lock()
            .broker_rotation
            .record_stale_metadata(self.inner.env.clock.monotonic());
    }

    /// Returns a topic from the cache, or reads it from the cluster with retries. With
    /// [`AutoCreate::Yes`], also waits until the broker has created it.
    async fn lookup_topic(
        &self,
        name: &str,
        auto_create: AutoCreate,
    ) -> Result<Arc<Topic>, ClientError> {
        if let Some(topic) = self.cached_topic(name) {
            return Ok(topic);
        }

        let mut backoff = self.backoff();
        let mut creation_backoff =
            self.backoff_with_timeout(self.inner.options.topic_creation_timeout);
        loop {
            let error = match self.request_topic(name, auto_create).await {
                Ok(topic) => return Ok(topic),
                Err(error) => error,
            };

            // A topic that is being created stays unknown until it is ready.
            let is_being_created =
                auto_create == AutoCreate::Yes && matches!(error, ClientError::UnknownTopic { .. });
            let may_retry = if is_being_created {
                creation_backoff.wait().await
            } else {
                error.is_retriable() && backoff.wait().await
            };
            if !may_retry {
                return Err(error);
            }
        }
    }

    /// Returns a topic from the cache, unless its metadata is older than the maximum age.
    fn cached_topic(&self, name: &str) -> Option<Arc<Topic>> {
        let now = self.inner.env.clock.monotonic();
        let cache = self.inner.cache.lock();
        let cached = cache.topics.get(name)?;
        let age = now.saturating_sub(cached.fetched_at);
        (age <= self.inner.options.metadata_age_max).then(|| cached.topic.clone())
    }

    /// Requests one topic's metadata once, and caches it. A topic that has no partitions yet gives
    /// a retriable error.
    async fn request_topic(
        &self,
        name: &str,
        auto_create: AutoCreate,
    ) -> Result<Arc<Topic>, ClientError> {
        let response = self.request_metadata(Some(&[name]), auto_create).await?;
        let Some(response_topic) = response
            .topics
            .iter()
            .find(|topic| topic.name.as_deref() == Some(name))
        else {
            return Err(ClientError::MissingInResponse {
                api: "Metadata",
                subject: name.to_owned(),
            });
        };
        match Topic::from_wire(response_topic) {
            Ok(topic) if topic.partitions.is_empty() => Err(ClientError::broker(
                "Metadata",
                name,
                ErrorCode::LeaderNotAvailable,
                None,
            )),
            Ok(topic) => Ok(self.cache_topic(topic)),
            Err(ErrorCode::UnknownTopicOrPartition) => Err(ClientError::UnknownTopic {
                topic: name.to_owned(),
            }),
            Err(code) => Err(ClientError::broker("Metadata", name, code, None)),
        }
    }

    fn cache_topic(&self, topic: Topic) -> Arc<Topic> {
        let topic = Arc::new(topic);
        let fetched_at = self.inner.env.clock.monotonic();
        let cached = CachedTopic {
            topic: topic.clone(),
            fetched_at,
        };
        self.inner
            .cache
            .lock()
            .topics
            .insert(topic.name.clone(), cached);
        topic
    }

    /// Sends a Metadata request for the topics in `names`, or for all if it is `None`. Caches the
    /// brokers from the response, unless it lists none.
    #[env::boxed]
    async fn request_metadata(
        &self,
        names: Option<&[&str]>,
        auto_create: AutoCreate,
    ) -> Result<MetadataResponse, ClientError> {
        let request_topic = |name: &&str| MetadataRequestTopic {
            name: Some(Str::from(*name)),
            ..MetadataRequestTopic::default()
        };
        let request = MetadataRequest {
            topics: names.map(|names| names.iter().map(request_topic).collect()),
            allow_auto_topic_creation: auto_create == AutoCreate::Yes,
            ..MetadataRequest::default()
        };
        let response = self.connect_to_any().await?.send(&request).await?;
        let code = ErrorCode::from_wire(response.error_code);
        code.ok()
            .map_err(|code| ClientError::broker("Metadata", "the cluster", code, None))?;

        let info = ClusterInfo::from_wire(&response);
        if !info.brokers.is_empty() {
            self.inner.cache.lock().info = info;
        }
        Ok(response)
    }

    /// Finds the leader of a partition in the topic's metadata. If it has none, drops the cached
    /// topic, so that a retry reads it again.
    pub(crate) async fn leader(
        &self,
        topic: &str,
        partition_index: i32,
    ) -> Result<Leader, ClientError> {
        let topic = self.topic(topic).await?;
        let Some(partition) = topic.partition(partition_index).cloned() else {
            let count = topic.partitions.len();
            let topic = topic.name.to_string();
            return Err(ClientError::UnknownPartition {
                topic,
                partition: partition_index,
                count,
            });
        };
        match partition.leader {
            Some(node) => Ok(Leader {
                node,
                topic,
                partition,
            }),
            None => {
                self.invalidate_topic(&topic.name);
                Err(ClientError::NoLeader {
                    topic: topic.name.to_string(),
                    partition: partition_index,
                })
            }
        }
    }

    /// Returns a connection to the coordinator of the group or transactional id `key`. After a
    /// retriable error, looks the coordinator up again until the request timeout.
    #[env::boxed]
    pub async fn connect_to_coordinator(
        &self,
        kind: CoordinatorKind,
        key: &str,
    ) -> Result<Connection, ClientError> {
        let mut backoff = self.backoff();
        loop {
            let cached_node = self
                .inner
                .cache
                .lock()
                .coordinators
                .get(&(kind, key.to_owned()))
                .copied();
            let result = match cached_node {
                Some(node) => self.connect_to_node(node).await,
                None => self.find_coordinator(kind, key).await,
            };
            match result {
                Err(error) if error.is_retriable() => {
                    self.invalidate_coordinator(kind, key);
                    if !backoff.wait().await {
                        return Err(error);
                    }
                }
                result => return result,
            }
        }
    }

    /// Sends FindCoordinator for the group or transactional id `key` to any broker, caches the node
    /// id, and connects to that node.
    async fn find_coordinator(
        &self,
        kind: CoordinatorKind,
        key: &str,
    ) -> Result<Connection, ClientError> {
        let connection = self.connect_to_any().await?;
        let takes_key_list =
            connection.version::<FindCoordinatorRequest>()? >= BATCHED_FIND_COORDINATOR_MIN_VERSION;
        let mut request = FindCoordinatorRequest {
            key_type: kind.key_type(),
            ..FindCoordinatorRequest::default()
        };
        if takes_key_list {
            request.coordinator_keys = vec![key.into()];
        } else {
            request.key = key.into();
        }

        let response = connection.send(&request).await?;
        let (code, message, node) = if takes_key_list {
            let Some(coordinator) = response.coordinators.into_iter().next() else {
                return Err(ClientError::MissingInResponse {
                    api: FindCoordinatorRequest::KEY.name(),
                    subject: key.to_owned(),
                });
            };
            (
                coordinator.error_code,
                coordinator.error_message,
                coordinator.node_id,
            )
        } else {
            (
                response.error_code,
                response.error_message,
                response.node_id,
            )
        };

        ErrorCode::from_wire(code).ok().map_err(|code| {
            let api = FindCoordinatorRequest::KEY.name();
            ClientError::broker(api, key, code, message.as_deref())
        })?;
        self.inner
            .cache
            .lock()
            .coordinators
            .insert((kind, key.to_owned()), node);

        match self.connect_to_node(node).await {
            // The broker may have joined after the last metadata response.
            Err(ClientError::UnknownNode { .. }) => {
                self.refresh_brokers().await?;
                self.connect_to_node(node).await
            }
            result => result,
        }
    }

    /// A backoff for retries that end with the request timeout.
    pub(crate) fn backoff(&self) -> Backoff<'_> {
        self.backoff_with_timeout(self.inner.options.request_timeout)
    }

    /// A backoff for retries that end after `timeout`.
    pub(crate) fn backoff_with_timeout(&self, timeout: Duration) -> Backoff<'_> {
        let options = &self.inner.options;
        Backoff::new(
            &self.inner.env,
            options.backoff_min,
            options.backoff_max,
            timeout,
        )
    }
}

impl CoordinatorKind {
    const fn key_type(self) -> i8 {
        match self {
            CoordinatorKind::Group => 0,
            CoordinatorKind::Transaction => 1,
        }
    }
}

#[cfg(test)]
mod tests;
