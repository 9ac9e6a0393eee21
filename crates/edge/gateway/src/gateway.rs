//! The gateway of one node: its components, and the state that a protocol may read without a
//! caller.

use std::any::Any;
use std::sync::Arc;

use arc_swap::ArcSwap;
use broker::config::{BrokerConfig, GroupSettings};
use broker::security::SecurityGuard;
use broker::{Broker, ClusterHealth, Image, NodeId, QuorumStatus, TopicId, TopicImage, TopicRef};
use client::Pipes;
use env::Env;
use monitor::metrics::Metric;
use parking_lot::Mutex;

use crate::error::{Kind, Result};
use crate::group_deletion::DeleteGroupAs;
use crate::leader::{self, RequestHandler};
use crate::peers::{KafkaClientFactory, KafkaClientPool};
use crate::remote::InternalClient;
use crate::router::Router;
use crate::surveyor::StatsCollector;

/// The gateway of a node. A node without a listener for a protocol needs it too, to serve the
/// requests of other nodes.
pub struct Gateway {
    pub(crate) broker: Arc<Broker>,
    pub(crate) router: Arc<Router>,
    pub(crate) kafka_clients: Arc<KafkaClientPool>,
    internal_client: Arc<InternalClient>,
    stats_collector: Arc<StatsCollector>,
    /// The state that protocols have attached on this node, at most one value of each type.
    extensions: ArcSwap<Vec<Arc<dyn Any + Send + Sync>>>,
    metrics: Mutex<Vec<&'static Metric>>,
}

impl Gateway {
    /// Builds the gateway and registers its handlers for the requests of other nodes.
    /// [`Gateway::start_serving`] then starts to serve them.
    ///
    /// `pipes` are in-process connections to this node's Kafka listener, with a node's permissions.
    #[must_use]
    pub fn start(broker: Arc<Broker>, pipes: Pipes) -> Arc<Gateway> {
        let node = broker.local_node();
        let replicas = broker.replicas().clone();
        let drivers = broker.drivers().clone();
        let request_handler = Arc::new(RequestHandler::new(node.clone(), replicas, drivers));
        request_handler.register_handlers();
        node.link().serve(&broker, |broker, monitor::GetReport, _| {
            monitor::NodeReport::collect_encoded(broker)
        });
        node.link()
            .serve(&broker, |broker, request: DeleteGroupAs, _| {
                request.handle(broker)
            });

        let router = Arc::new(Router {
            local: request_handler,
        });
        let internal_client = Arc::new(InternalClient::new(router.clone(), broker.guard().clone()));

        let kafka_clients = KafkaClientPool::new(node.clone(), pipes);
        let stats_collector = Arc::new(StatsCollector::new(
            broker.clone(),
            kafka_clients.clone(),
            internal_client.clone(),
        ));
        Arc::new(Gateway {
            broker,
            router,
            kafka_clients,
            internal_client,
            stats_collector,
            extensions: ArcSwap::default(),
            metrics: Mutex::default(),
        })
    }

    /// Stops the tasks of the gateway and of the protocols. The listeners must be stopped first.
    pub async fn stop(&self) {
        self.internal_client.stop().await;
    }

    /// The client that a protocol's background tasks use. It has a node's permissions.
    #[must_use]
    pub fn internal_client(&self) -> &Arc<InternalClient> {
        &self.internal_client
    }

    /// A factory for Kafka clients of this cluster with a node's permissions, for tasks that need
    /// Kafka's admin requests.
    #[must_use]
    pub fn kafka_client_factory(&self) -> KafkaClientFactory {
        KafkaClientFactory(self.kafka_clients.clone())
    }

    /// Stores a protocol's state, which [`Gateway::extension`] finds by its type. The state must
    /// not hold a reference to the gateway.
    pub fn attach_extension<T: Any + Send + Sync>(&self, extension: &Arc<T>) {
        self.extensions
            .rcu(|attached| [&attached[..], &[extension.clone() as _]].concat());
    }

    /// The attached value of a type, if there is one.
    #[must_use]
    pub fn find_extension<T: Any + Send + Sync>(&self) -> Option<Arc<T>> {
        self.extensions
            .load()
            .iter()
            .find(|extension| extension.is::<T>())?
            .clone()
            .downcast()
            .ok()
    }

    /// The value of a type that a protocol has attached. Panics if the protocol is used before it
    /// is attached.
    #[must_use]
    pub fn extension<T: Any + Send + Sync>(&self) -> Arc<T> {
        self.find_extension()
            .expect("a protocol is attached before it is used")
    }

    /// The attached value of a type. On first use, creates it with `create` and attaches it.
    pub fn extension_or_init<T: Any + Send + Sync>(&self, create: impl FnOnce() -> T) -> Arc<T> {
        self.find_extension().unwrap_or_else(|| {
            self.attach_extension(&Arc::new(create()));
            // If two tasks create a value at once, both get the one that was attached first.
            self.extension()
        })
    }

    /// Adds rows to the table of metrics.
    pub fn add_metrics(&self, new_metrics: &'static [Metric]) {
        self.metrics.lock().extend(new_metrics);
    }

    /// The metrics that the protocols have added.
    #[must_use]
    pub fn metrics(&self) -> Vec<&'static Metric> {
        self.metrics.lock().clone()
    }

    /// The clock, disk, network and random numbers of this node.
    #[must_use]
    pub fn env(&self) -> &Env {
        self.broker.env()
    }

    /// The id of this node.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.broker.node_id()
    }

    /// The current settings.
    #[must_use]
    pub fn config(&self) -> Arc<BrokerConfig> {
        self.broker.config()
    }

    /// The newest cluster metadata.
    #[must_use]
    pub fn image(&self) -> Arc<Image> {
        self.broker.image()
    }

    /// Waits until the metadata of a topic differs from `topic`, for example in a leader.
    pub async fn wait_for_topic_change(&self, topic: &Arc<TopicImage>) {
        let is_unchanged = || {
            let image = self.image();
            let current = image.topic_by_id(topic.id);
            current.is_some_and(|current| Arc::ptr_eq(current, topic))
        };
        self.router.wait_for_metadata_while(is_unchanged).await;
    }

    /// Authenticates and authorizes callers.
    #[must_use]
    pub fn guard(&self) -> &Arc<SecurityGuard> {
        self.broker.guard()
    }

    /// Changes users, ACLs and revocations. It checks no permission, so the code of a connection
    /// uses an [`Agent`](crate::Agent) instead.
    #[must_use]
    pub fn accounts(&self) -> &broker::Accounts {
        self.broker.accounts()
    }

    /// The open connections of this node.
    #[must_use]
    pub fn connections(&self) -> &Arc<broker::activity::Connections> {
        self.broker.connections()
    }

    /// The source of cluster-wide statistics.
    #[must_use]
    pub fn stats_collector(&self) -> &Arc<StatsCollector> {
        &self.stats_collector
    }

    /// The cluster as this node sees it.
    #[must_use]
    pub fn cluster(&self) -> &Arc<broker::Cluster> {
        self.broker.cluster()
    }

    /// The health of the cluster: the problems that keep it from working.
    #[must_use]
    pub fn cluster_health(&self) -> ClusterHealth {
        self.broker.cluster().health()
    }

    /// The problem that slows this node down, if there is one.
    #[must_use]
    pub fn slowdown_cause(&self) -> Option<broker::HealthProblem> {
        self.broker.cluster().local_slowness_problem()
    }

    /// The leader and the voters of the metadata quorum.
    #[must_use]
    pub fn quorum_status(&self) -> QuorumStatus {
        self.broker.local_node().quorum_status()
    }

    /// The settings of a group.
    #[must_use]
    pub fn group_settings(&self, group: &str) -> Arc<GroupSettings> {
        self.broker.local_node().group_settings(group)
    }

    /// The settings of a topic, once this node has applied it.
    #[must_use]
    pub fn topic_config(&self, id: TopicId) -> Option<Arc<broker::config::TopicConfig>> {
        self.broker
            .topic(TopicRef::Id(id))
            .ok()
            .map(|topic| topic.config())
    }

    /// The number of group resets and deletions that this node has seen.
    #[must_use]
    pub fn group_reset_count(&self) -> u64 {
        self.broker.queues().invalidation_count()
    }

    /// The memory budget for requests and responses in flight.
    #[must_use]
    pub fn budget(&self) -> &broker::budget::Budget {
        self.broker.budget()
    }

    /// A topic by its name.
    pub fn topic(&self, name: &str) -> Result<Arc<TopicImage>> {
        leader::find_topic(self.broker.local_node(), name)
    }

    /// The settings of a topic. Waits if the topic is so new that this node has not applied it.
    pub async fn wait_for_config(&self, id: TopicId) -> Result<Arc<broker::config::TopicConfig>> {
        if let Some(config) = self.topic_config(id) {
            return Ok(config);
        }
        Box::pin(self.broker.local_node().wait_until_applied()).await;
        self.topic_config(id)
            .ok_or_else(|| Kind::NoTopic.error("The topic was deleted."))
    }

    /// Looks a topic up by id in the current metadata. Fails if it was deleted.
    pub fn topic_by_id(&self, id: TopicId) -> Result<Arc<TopicImage>> {
        self.kafka_clients.topic_by_id(id)
    }

    /// Whether the node has been partitioned from the cluster for so long that its clients should
    /// move to another node.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        self.broker.local_node().is_isolated()
    }

    /// The reason why this node cannot serve clients, or `None` if it can.
    #[must_use]
    pub fn unavailable_reason(&self) -> Option<&'static str> {
        let has_no_disk = self
            .broker
            .log_dirs()
            .dirs()
            .all(|log_dir| log_dir.fatal_error().is_some());
        let checks = [
            (
                self.broker.local_node().quorum.is_cut_off_by_hung_disk(),
                "A disk of the node hangs.",
            ),
            (
                self.broker.local_node().is_cut_off_from_quorum(),
                "The node cannot reach a majority of the cluster.",
            ),
            (
                !self.image().is_alive(self.node_id()),
                "The cluster has not admitted the node.",
            ),
            (has_no_disk, "All log directories have failed."),
        ];
        checks
            .into_iter()
            .find(|(applies, _)| *applies)
            .map(|(_, reason)| reason)
    }
}
