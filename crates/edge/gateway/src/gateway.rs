//! The gateway of one node: its parts, and what a front end may know without a caller.

use std::any::Any;
use std::sync::Arc;

use arc_swap::ArcSwap;
use broker::config::{BrokerConfig, GroupSettings};
use broker::security::Guard;
use broker::{Broker, Condition, Image, NodeId, QuorumStatus, TopicId, TopicImage, TopicRef};
use client::Pipes;
use env::Env;
use monitor::metrics::Metric;
use parking_lot::Mutex;

use crate::error::{Kind, Result};
use crate::leader::{self, Leader};
use crate::peers::{OwnClients, Peers};
use crate::remote::Remote;
use crate::router::Router;
use crate::surveyor::Surveyor;

/// The gateway of a node. One without a listener for a protocol needs it too, for the requests of other nodes.
pub struct Gateway {
    pub(crate) broker: Arc<Broker>,
    pub(crate) router: Arc<Router>,
    pub(crate) peers: Arc<Peers>,
    remote: Arc<Remote>,
    surveyor: Arc<Surveyor>,
    /// The state that protocols have attached on this node, at most one value of each type.
    parts: ArcSwap<Vec<Arc<dyn Any + Send + Sync>>>,
    metrics: Mutex<Vec<&'static Metric>>,
}

impl Gateway {
    /// Starts the gateway. `pipes` lead to this node's Kafka listener, with a node's rights. [`Gateway::open`] lets others reach it.
    #[must_use]
    pub fn start(broker: Arc<Broker>, pipes: Pipes) -> Arc<Gateway> {
        let node = broker.member();
        let replicas = broker.replicas().clone();
        let drivers = broker.drivers().clone();
        let here = Arc::new(Leader::new(node.clone(), replicas, drivers));
        here.serve();
        node.link()
            .serve(&broker, |broker, monitor::GetReport, _| monitor::Report::encoded(broker));

        let router = Arc::new(Router { here });
        let remote = Arc::new(Remote::new(router.clone(), broker.guard().clone()));

        let peers = Arc::new(Peers::new(node.clone(), pipes));
        let surveyor = Arc::new(Surveyor::new(broker.clone(), peers.clone(), remote.clone()));
        Arc::new(Gateway {
            broker,
            router,
            peers,
            remote,
            surveyor,
            parts: ArcSwap::default(),
            metrics: Mutex::default(),
        })
    }

    /// Stops the tasks of the gateway and of the protocols. The listeners must be stopped first.
    pub async fn stop(&self) {
        self.remote.stop().await;
    }

    /// The cluster with a node's rights, for the driver of a protocol.
    #[must_use]
    pub fn remote(&self) -> &Arc<Remote> {
        &self.remote
    }

    /// Opens clients of this cluster with a node's rights, for a driver that needs Kafka's administrative requests.
    #[must_use]
    pub fn own_clients(&self) -> OwnClients {
        OwnClients(self.peers.clone())
    }

    /// Stores a protocol's state, which [`Gateway::part`] finds by its type. The state must not hold a reference to the gateway.
    pub fn attach<T: Any + Send + Sync>(&self, part: &Arc<T>) {
        self.parts.rcu(|all| [&all[..], &[part.clone() as _]].concat());
    }

    /// The attached value of a type, if there is one.
    #[must_use]
    pub fn find_part<T: Any + Send + Sync>(&self) -> Option<Arc<T>> {
        self.parts.load().iter().find(|it| it.is::<T>())?.clone().downcast().ok()
    }

    /// The value of a type that a protocol has attached. Panics if the protocol is used before it is attached.
    #[must_use]
    pub fn part<T: Any + Send + Sync>(&self) -> Arc<T> {
        self.find_part().expect("a protocol is attached before it is used")
    }

    /// The attached value of a type. On first use, creates it with `new` and attaches it.
    pub fn part_or<T: Any + Send + Sync>(&self, new: impl FnOnce() -> T) -> Arc<T> {
        self.find_part().unwrap_or_else(|| {
            self.attach(&Arc::new(new()));
            // If two tasks create a value at once, both get the one that was attached first.
            self.part()
        })
    }

    /// Adds rows to the table of metrics.
    pub fn add_metrics(&self, rows: &'static [Metric]) {
        self.metrics.lock().extend(rows);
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
    pub fn node(&self) -> NodeId {
        self.broker.node()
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

    /// Authenticates and authorizes callers.
    #[must_use]
    pub fn guard(&self) -> &Arc<Guard> {
        self.broker.guard()
    }

    /// Changes users, ACLs and revocations. It checks no permission, so the code of a connection uses an [`Agent`](crate::Agent) instead.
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
    pub fn surveyor(&self) -> &Arc<Surveyor> {
        &self.surveyor
    }

    /// The cluster as this node sees it.
    #[must_use]
    pub fn cluster(&self) -> &Arc<broker::Cluster> {
        self.broker.cluster()
    }

    /// What keeps the cluster from working.
    #[must_use]
    pub fn condition(&self) -> Condition {
        self.broker.cluster().condition()
    }

    /// What slows this node down, if anything does.
    #[must_use]
    pub fn slowness(&self) -> Option<broker::Problem> {
        self.broker.cluster().own_slowness()
    }

    /// The leader and the voters of the metadata quorum.
    #[must_use]
    pub fn quorum_status(&self) -> QuorumStatus {
        self.broker.member().quorum_status()
    }

    /// The settings of a group.
    #[must_use]
    pub fn group_settings(&self, group: &str) -> Arc<GroupSettings> {
        self.broker.member().group_settings(group)
    }

    /// The settings of a topic, once this node has applied it.
    #[must_use]
    pub fn topic_config(&self, id: TopicId) -> Option<Arc<broker::config::TopicConfig>> {
        self.broker.topic(TopicRef::Id(id)).ok().map(|it| it.config())
    }

    /// How many resets and deletions of groups this node has heard of.
    #[must_use]
    pub fn queues_forgotten(&self) -> u64 {
        self.broker.queues().queues_forgotten()
    }

    /// The memory for requests and answers in flight.
    #[must_use]
    pub fn budget(&self) -> &broker::budget::Budget {
        self.broker.budget()
    }

    /// A topic by its name.
    pub fn topic(&self, name: &str) -> Result<Arc<TopicImage>> {
        leader::topic(self.broker.member(), name)
    }

    /// The settings of a topic. Waits if the topic is so new that this node has not applied it.
    pub async fn wait_for_config(&self, id: TopicId) -> Result<Arc<broker::config::TopicConfig>> {
        if let Some(config) = self.topic_config(id) {
            return Ok(config);
        }
        Box::pin(self.broker.member().catch_up()).await;
        self.topic_config(id).ok_or_else(|| Kind::NoTopic.because("The topic was deleted."))
    }

    /// A topic as it is now. Fails if it was deleted.
    pub fn current(&self, id: TopicId) -> Result<Arc<TopicImage>> {
        self.peers.current(id)
    }

    /// Whether the node has been cut off for so long that its clients should look for another one.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        self.broker.member().is_isolated()
    }

    /// The reason why this node cannot serve clients, or `None` if it can.
    #[must_use]
    pub fn obstacle(&self) -> Option<&'static str> {
        let has_no_disk = self.broker.log_dirs().dirs().all(|it| it.fenced().is_some());
        let obstacles = [
            (self.broker.member().quorum.is_cut_off_by_hung_disk(), "A disk of the node hangs."),
            (self.broker.member().is_cut_off(), "The node cannot reach a majority of the cluster."),
            (!self.image().is_alive(self.node()), "The cluster has not admitted the node."),
            (has_no_disk, "All log directories have failed."),
        ];
        obstacles.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }
}
