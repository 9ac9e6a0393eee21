//! A cluster as a client sees it: connections to its nodes, and cached metadata.
//!
//! Owns one connection per node, opened on first use and reopened after it broke, and a cache of
//! topics and coordinators. Handles with their own connections ([`Cluster::with_own_connections`])
//! share the cache. A caller that finds a stale entry removes it ([`Cluster::forget_topic`],
//! [`Cluster::forget_coordinator`]), and the next use reads it again.
//!
//! Locks: `cache` and `slots` are held for map operations only, never across an await. A slot's own
//! lock is held while its connection opens, so that many callers open only one.

mod rotation;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use env::{Backoff, Env};
use parking_lot::Mutex;
use wire::messages::find_coordinator::FindCoordinatorRequest;
use wire::messages::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use wire::{ErrorCode, Request, Str};

use self::rotation::Rotation;
use crate::bootstrap;
use crate::connection::Connection;
use crate::error::ClientError;
use crate::metadata::{ClusterInfo, Partition, Topic};
use crate::options::ClientOptions;

/// The first version of FindCoordinator that takes a list of keys instead of one key.
const FIND_COORDINATOR_BATCHED: i16 = 4;

/// A cluster. Clones share connections and cached metadata.
#[derive(Clone, Debug)]
pub struct Cluster {
    inner: Arc<Inner>,
    slots: Arc<Mutex<HashMap<String, Slot>>>,
}

#[derive(Debug)]
struct Inner {
    env: Env,
    options: ClientOptions,
    bootstrap: Vec<String>,
    cache: Mutex<MetadataCache>,
}

/// The connection to one address, if there is one.
type Slot = Arc<tokio::sync::Mutex<Option<Connection>>>;

/// The cached metadata, which all handles of a cluster share.
#[derive(Debug, Default)]
struct MetadataCache {
    info: ClusterInfo,
    topics: HashMap<Arc<str>, CachedTopic>,
    coordinators: HashMap<(CoordinatorKind, String), i32>,
    rotation: Rotation,
}

#[derive(Debug)]
struct CachedTopic {
    topic: Arc<Topic>,
    /// When the topic was read, on the monotonic clock.
    learned: Duration,
}

/// The kinds of coordinators.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum CoordinatorKind {
    /// A consumer group.
    Group,
    /// A transactional id.
    Transaction,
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
            has_tls: matches!(env.net, env::Net::Layered(..)),
            has_login: options.login.is_some(),
        };
        let bootstrap = bootstrap::parse(bootstrap, security)?;
        let cache = Mutex::default();
        let inner = Arc::new(Inner { env: env.clone(), options, bootstrap, cache });
        let cluster = Cluster { inner, slots: Arc::default() };
        cluster.refresh().await?;
        Ok(cluster)
    }

    /// A handle to this cluster that has connections of its own.
    ///
    /// A node answers the requests of a connection one after the other. A request that waits by
    /// design (a fetch for records, a join for other members) blocks all requests behind it.
    /// Producers and consumers therefore have their own connections.
    #[must_use]
    pub fn with_own_connections(&self) -> Self {
        Cluster { inner: self.inner.clone(), slots: Arc::default() }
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
    pub async fn refresh(&self) -> Result<(), ClientError> {
        self.ask_metadata(Some(&[]), false).await.map(drop)
    }

    /// A connection to any node.
    pub async fn any(&self) -> Result<Connection, ClientError> {
        let addresses = {
            let mut cache = self.inner.cache.lock();
            let mut addresses =
                Vec::from_iter(cache.info.brokers.iter().map(crate::metadata::Broker::address));
            // An isolated node may list no other.
            for address in &self.inner.bootstrap {
                if !addresses.contains(address) {
                    addresses.push(address.clone());
                }
            }
            cache.rotation.order(addresses)
        };

        let mut failure = ClientError::Resolve {
            address: self.inner.bootstrap.join(","),
            reason: "no address is given".to_owned(),
        };
        for (index, address) in addresses.iter().enumerate() {
            match self.at(address).await {
                Ok(connection) => {
                    if index > 0 {
                        self.inner.cache.lock().rotation.choose(address);
                    }
                    return Ok(connection);
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// A connection to the node with this id.
    pub async fn node(&self, id: i32) -> Result<Connection, ClientError> {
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
            Some(address) => self.at(&address).await,
            None => Err(ClientError::UnknownNode { node: id }),
        }
    }

    /// A connection to the node that takes administrative requests.
    pub async fn controller(&self) -> Result<Connection, ClientError> {
        let controller = self.inner.cache.lock().info.controller;
        match controller {
            Some(id) => match self.node(id).await {
                Err(error) if error.is_retriable() => self.any().await,
                found => found,
            },
            None => self.any().await,
        }
    }

    /// Connections to all nodes that can be reached. Fails if there is none.
    pub(crate) async fn all(&self) -> Result<Vec<(i32, Connection)>, ClientError> {
        let ids: Vec<_> = self.info().brokers.iter().map(|broker| broker.id).collect();
        let mut connections = Vec::with_capacity(ids.len());
        let mut failure = None;
        for id in ids {
            match self.node(id).await {
                Ok(connection) => connections.push((id, connection)),
                // The cluster needs a moment to notice that a node is gone.
                Err(error) => failure = Some(error),
            }
        }

        match failure {
            Some(error) if connections.is_empty() => Err(error),
            _ => Ok(connections),
        }
    }

    /// Returns the connection to `address`, and opens a new one if there is none or it was lost. A lost connection also
    /// invalidates the cached topics.
    async fn at(&self, address: &str) -> Result<Connection, ClientError> {
        let slot = self.slots.lock().entry(address.to_owned()).or_default().clone();
        let mut slot = slot.lock().await;
        if let Some(connection) = slot.as_ref().filter(|connection| !connection.is_lost()) {
            return Ok(connection.clone());
        }

        if slot.take().is_some() {
            // An isolated node closes its connections, so that its clients look for the new leaders.
            self.inner.cache.lock().topics.clear();
            self.doubt_metadata();
        }

        let connection =
            match Connection::connect(&self.inner.env, address, &self.inner.options).await {
                // The cluster has answered before, so this is no other service, but a node that has died during the handshake.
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
        let create = false;
        self.lookup(name, create).await
    }

    /// A topic. Creates it if it does not exist and the cluster allows that.
    pub async fn topic_or_create(&self, name: &str) -> Result<Arc<Topic>, ClientError> {
        let create = true;
        self.lookup(name, create).await
    }

    /// All topics, read from the cluster and not from the cache.
    #[env::boxed]
    pub async fn topics(&self) -> Result<Vec<Arc<Topic>>, ClientError> {
        let create = false;
        let mut backoff = self.backoff();
        loop {
            match self.ask_metadata(None, create).await {
                Err(error) if error.is_retriable() && backoff.wait().await => {}
                Err(error) => return Err(error),
                Ok(response) => {
                    let mut topics = Vec::with_capacity(response.topics.len());
                    for wire in &response.topics {
                        // A topic that is being deleted may be listed with an error.
                        if let Ok(topic) = Topic::from_wire(wire) {
                            topics.push(self.remember(topic));
                        }
                    }
                    topics.sort_by(|a, b| a.name.cmp(&b.name));
                    return Ok(topics);
                }
            }
        }
    }

    /// Removes a topic from the cache because its metadata is stale.
    pub fn forget_topic(&self, name: &str) {
        self.uncache_topic(name);
        self.doubt_metadata();
    }

    /// Removes a topic from the cache, although nothing suggests that the node's metadata is stale.
    pub fn uncache_topic(&self, name: &str) {
        self.inner.cache.lock().topics.remove(name);
    }

    /// Removes a coordinator from the cache because another node may have taken over.
    pub fn forget_coordinator(&self, kind: CoordinatorKind, key: &str) {
        self.inner.cache.lock().coordinators.remove(&(kind, key.to_owned()));
        self.doubt_metadata();
    }

    /// Notes a failure that stale metadata would explain. If such failures continue, [`Cluster::any`] switches to another node.
    pub(crate) fn doubt_metadata(&self) {
        self.inner.cache.lock().rotation.note_stale(self.inner.env.clock.monotonic());
    }

    /// Returns a topic from the cache, or reads it from the cluster with retries. With `create`, also waits for its
    /// auto-creation.
    async fn lookup(&self, name: &str, create: bool) -> Result<Arc<Topic>, ClientError> {
        if let Some(topic) = self.cached(name) {
            return Ok(topic);
        }

        let mut backoff = self.backoff();
        let mut creation = self.backoff_within(self.inner.options.topic_creation_timeout);
        loop {
            let error = match self.ask_topic(name, create).await {
                Ok(topic) => return Ok(topic),
                Err(error) => error,
            };

            // A topic that is being created stays unknown until it is ready.
            let is_pending = create && matches!(error, ClientError::UnknownTopic { .. });
            let may_retry = if is_pending {
                creation.wait().await
            } else {
                error.is_retriable() && backoff.wait().await
            };
            if !may_retry {
                return Err(error);
            }
        }
    }

    fn cached(&self, name: &str) -> Option<Arc<Topic>> {
        let now = self.inner.env.clock.monotonic();
        let cache = self.inner.cache.lock();
        let cached = cache.topics.get(name)?;
        let age = now.saturating_sub(cached.learned);
        (age <= self.inner.options.metadata_age_max).then(|| cached.topic.clone())
    }

    /// Requests one topic's metadata once, and caches it. A topic that has no partitions yet gives a retriable error.
    async fn ask_topic(&self, name: &str, create: bool) -> Result<Arc<Topic>, ClientError> {
        let response = self.ask_metadata(Some(&[name]), create).await?;
        let Some(wire) = response.topics.iter().find(|topic| topic.name.as_deref() == Some(name))
        else {
            return Err(ClientError::Missing { api: "Metadata", subject: name.to_owned() });
        };
        match Topic::from_wire(wire) {
            Ok(topic) if topic.partitions.is_empty() => {
                Err(ClientError::broker("Metadata", name, ErrorCode::LeaderNotAvailable, None))
            }
            Ok(topic) => Ok(self.remember(topic)),
            Err(ErrorCode::UnknownTopicOrPartition) => {
                Err(ClientError::UnknownTopic { topic: name.to_owned() })
            }
            Err(code) => Err(ClientError::broker("Metadata", name, code, None)),
        }
    }

    fn remember(&self, topic: Topic) -> Arc<Topic> {
        let topic = Arc::new(topic);
        let learned = self.inner.env.clock.monotonic();
        let cached = CachedTopic { topic: topic.clone(), learned };
        self.inner.cache.lock().topics.insert(topic.name.clone(), cached);
        topic
    }

    /// Requests the metadata of some topics or of all, and stores the brokers from the response.
    #[env::boxed]
    async fn ask_metadata(
        &self,
        names: Option<&[&str]>,
        create: bool,
    ) -> Result<MetadataResponse, ClientError> {
        let topic = |name: &&str| MetadataRequestTopic {
            name: Some(Str::from(*name)),
            ..MetadataRequestTopic::default()
        };
        let request = MetadataRequest {
            topics: names.map(|names| names.iter().map(topic).collect()),
            allow_auto_topic_creation: create,
            ..MetadataRequest::default()
        };
        let response = self.any().await?.send(&request).await?;
        let code = ErrorCode::from_wire(response.error_code);
        code.ok().map_err(|code| ClientError::broker("Metadata", "the cluster", code, None))?;

        let info = ClusterInfo::from_wire(&response);
        if !info.brokers.is_empty() {
            self.inner.cache.lock().info = info;
        }
        Ok(response)
    }

    /// The leader of a partition.
    pub(crate) async fn leader(&self, topic: &str, id: i32) -> Result<Leader, ClientError> {
        let topic = self.topic(topic).await?;
        let Some(partition) = topic.partition(id).cloned() else {
            let count = topic.partitions.len();
            let topic = topic.name.to_string();
            return Err(ClientError::UnknownPartition { topic, partition: id, count });
        };
        match partition.leader {
            Some(node) => Ok(Leader { node, topic, partition }),
            None => {
                self.forget_topic(&topic.name);
                Err(ClientError::NoLeader { topic: topic.name.to_string(), partition: id })
            }
        }
    }

    /// A connection to the coordinator of a group or transactional id.
    #[env::boxed]
    pub async fn coordinator(
        &self,
        kind: CoordinatorKind,
        key: &str,
    ) -> Result<Connection, ClientError> {
        let mut backoff = self.backoff();
        loop {
            let cached = self.inner.cache.lock().coordinators.get(&(kind, key.to_owned())).copied();
            let found = match cached {
                Some(node) => self.node(node).await,
                None => self.find_coordinator(kind, key).await,
            };
            match found {
                Err(error) if error.is_retriable() => {
                    self.forget_coordinator(kind, key);
                    if !backoff.wait().await {
                        return Err(error);
                    }
                }
                found => return found,
            }
        }
    }

    /// Asks any node for the coordinator of `key`, caches the answer, and connects to it.
    async fn find_coordinator(
        &self,
        kind: CoordinatorKind,
        key: &str,
    ) -> Result<Connection, ClientError> {
        let connection = self.any().await?;
        let batched = connection.version::<FindCoordinatorRequest>()? >= FIND_COORDINATOR_BATCHED;
        let mut request =
            FindCoordinatorRequest { key_type: kind.number(), ..FindCoordinatorRequest::default() };
        if batched {
            request.coordinator_keys = vec![key.into()];
        } else {
            request.key = key.into();
        }

        let response = connection.send(&request).await?;
        let (code, message, node) = if batched {
            let Some(found) = response.coordinators.into_iter().next() else {
                return Err(ClientError::Missing {
                    api: FindCoordinatorRequest::KEY.name(),
                    subject: key.to_owned(),
                });
            };
            (found.error_code, found.error_message, found.node_id)
        } else {
            (response.error_code, response.error_message, response.node_id)
        };

        ErrorCode::from_wire(code).ok().map_err(|code| {
            let api = FindCoordinatorRequest::KEY.name();
            ClientError::broker(api, key, code, message.as_deref())
        })?;
        self.inner.cache.lock().coordinators.insert((kind, key.to_owned()), node);

        match self.node(node).await {
            // The broker may have joined after the last metadata response.
            Err(ClientError::UnknownNode { .. }) => {
                self.refresh().await?;
                self.node(node).await
            }
            found => found,
        }
    }

    /// A backoff for retries that end with the request timeout.
    pub(crate) fn backoff(&self) -> Backoff<'_> {
        self.backoff_within(self.inner.options.request_timeout)
    }

    /// A backoff for retries that end after `within`.
    pub(crate) fn backoff_within(&self, within: Duration) -> Backoff<'_> {
        let options = &self.inner.options;
        Backoff::new(&self.inner.env, options.backoff_min, options.backoff_max, within)
    }
}

impl CoordinatorKind {
    const fn number(self) -> i8 {
        match self {
            CoordinatorKind::Group => 0,
            CoordinatorKind::Transaction => 1,
        }
    }
}

#[cfg(test)]
mod tests;
