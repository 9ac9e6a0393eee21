//! The gateway of one node: its parts, and what a front end may know without a caller.

use crate::live::board::Board;
use crate::named::hub::Hub;
use crate::named::remote::Remote;
use crate::named::steward;
use crate::task::Eviction;
use std::sync::{Arc, Weak};

use broker::config::{BrokerConfig, GroupSettings};
use broker::security::Guard;
use broker::{Broker, Condition, Image, NodeId, QuorumStatus, TopicId, TopicImage, TopicRef};
use channels::Channels;
use client::Pipes;
use env::Env;
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::error::{Kind, Result};
use crate::halves::{self, Checks};
use crate::leader::{self, Checker, Leader};
use crate::limits::{LAST_READS_WAIT, OBSTACLE_TIME_MAX};
use crate::link::Link;
use crate::notify::courier;
use crate::notify::desk::Desk;
use crate::peers::Peers;
use crate::producer::Producer;
use crate::pulled::asks::Audience;
use crate::routed::routing::Routing;
use crate::router::Router;
use crate::surveyor::Surveyor;
use crate::trace::{self, Trace};

/// The gateway of a node. One without a front end needs it too, for the tasks of other nodes.
pub struct Gateway {
    pub(crate) broker: Arc<Broker>,
    pub(crate) router: Arc<Router>,
    pub(crate) producer: Arc<Producer>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) trace: Arc<Trace>,
    pub(crate) hub: Arc<Hub>,
    pub(crate) routing: Arc<Routing>,
    pub(crate) board: Arc<Board>,
    pub(crate) desk: Arc<Desk>,
    /// The threads that parse and compare schemas.
    #[cfg(feature = "registry")]
    pub(crate) parsers: Arc<tokio::sync::Semaphore>,
    /// The calls that hold references and earlier versions.
    #[cfg(feature = "registry")]
    pub(crate) submissions: tokio::sync::Semaphore,
    surveyor: Arc<Surveyor>,
    tasks: Mutex<JoinSet<()>>,
}

/// Connections of a tenure that has ended can store nothing any more.
async fn evict_when_given_up(here: Arc<Leader>, routing: Arc<Routing>) {
    // Each tells its connections at once, and then only waits.
    let evict = || {
        routing.evict(Eviction::Lost).now_or_never();
        here.inboxes.evict(&here.inboxes.tokens(), Eviction::Lost).now_or_never();
    };
    here.tenures.watch(evict).await;
}

impl Gateway {
    /// Starts it. `pipes` lead to this node's Kafka front end, with a node's rights.
    #[must_use]
    pub fn start(broker: Arc<Broker>, pipes: Pipes, channels: Channels) -> Arc<Gateway> {
        let (node, replicas, drivers) =
            (broker.member(), broker.replicas().clone(), broker.drivers().clone());
        let here = Arc::new(Leader::new(node.clone(), replicas, drivers));
        let link = Arc::new(Link::new(here.clone()));
        let weak = Arc::downgrade(&link);
        broker.inbox().deliver_to(move |mail| weak.upgrade().is_some_and(|it| it.open_mail(mail)));
        let router = Arc::new(Router { here, link: link.clone() });
        crate::registry_way::serve_gate(&router);
        let producer = Arc::new(Producer::new(router.clone()));
        let (trace, events) = Trace::new(node.clone());
        let (trace, delays) = (Arc::new(trace), broker.drivers().delays.clone());
        let mut tasks = JoinSet::new();
        tasks.spawn(halves::run(Arc::new(Checks {
            node: node.clone(),
            delays,
            link,
            trace: trace.clone(),
        })));
        tasks.spawn(trace::write(router.clone(), producer.clone(), events));
        let remote =
            Arc::new(Remote::new(router.clone(), producer.clone(), broker.guard().clone()));
        let hub = Arc::new(Hub::new(remote.clone()));
        tasks.spawn(hub.clone().keep());
        let routing = Arc::new(Routing::new(remote.clone()));
        let _ = router.here.routing.set(Arc::<Routing>::downgrade(&routing));
        tasks.spawn(routing.clone().patrol());
        tasks.spawn(evict_when_given_up(router.here.clone(), routing.clone()));
        let desk = Arc::new(Desk::new(remote.clone(), channels));
        tasks.spawn(courier::patrol(desk.clone()));
        for channel in desk.channels.iter() {
            tasks.spawn(courier::run(desk.clone(), channel.clone()));
        }
        tasks.spawn(steward::run(remote));
        let board = Arc::new(Board::new(hub.clone(), broker.budget().clone()));
        let _ = router.link.signals.set(Arc::<Board>::downgrade(&board));
        tasks.spawn(board.clone().patrol());
        tasks.spawn(board.clone().serve_actors());
        let peers = Arc::new(Peers::new(node.clone(), pipes));
        let surveyor = Arc::new(Surveyor::new(broker.clone(), peers.clone()));
        Arc::new(Gateway {
            broker,
            router,
            producer,
            peers,
            trace,
            hub,
            routing,
            board,
            desk,
            #[cfg(feature = "registry")]
            parsers: Arc::new(tokio::sync::Semaphore::new(crate::limits::PARSERS_MAX)),
            #[cfg(feature = "registry")]
            submissions: tokio::sync::Semaphore::new(crate::limits::SUBMISSIONS_MAX),
            surveyor,
            tasks: tasks.into(),
        })
    }

    /// Ends its tasks. Front ends must be stopped first.
    pub async fn stop(&self) {
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
        self.hub.remote.stop().await;
        self.router.link.stop();
    }

    /// Adds a front end that is asked about open transactions.
    pub fn check_with(&self, checker: Weak<dyn Checker>) {
        self.router.here.checkers.lock().push(checker);
    }

    /// Names the front end whose consumers pull. Only the first call counts.
    pub fn tell(&self, audience: Weak<dyn Audience>) {
        let _ = self.router.here.audience.set(audience);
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

    /// Logs callers in.
    #[must_use]
    pub fn guard(&self) -> &Arc<Guard> {
        self.broker.guard()
    }

    /// The figures of the cluster.
    #[must_use]
    pub fn surveyor(&self) -> &Arc<Surveyor> {
        &self.surveyor
    }

    /// What keeps the cluster from working.
    #[must_use]
    pub fn condition(&self) -> Condition {
        self.broker.cluster().condition()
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

    /// Tells all connections with a session to end. Returns once they have released their sessions.
    pub async fn evict_all(&self, why: Eviction) {
        let inboxes = &self.router.here.inboxes;
        inboxes.evict(&inboxes.tokens(), why).await;
    }

    /// The node stops. Tells all connections to virtual hosts to end. Returns once they have, or after some seconds.
    pub async fn end_connections(&self) {
        self.router.here.tenures.leave();
        // Without its cluster, the node can only say goodbye.
        let patience = self.obstacle().map_or(OBSTACLE_TIME_MAX, |_| OBSTACLE_TIME_MAX / 16);
        env::clock::timeout(patience, self.routing.evict(Eviction::Stopping)).await;
        env::clock::timeout(LAST_READS_WAIT, self.routing.until_sockets_close()).await;
    }

    /// Returns once this node works on no will. One that is interrupted would be published twice.
    pub async fn finish_wills(&self) {
        loop {
            let mut is_busy = false;
            self.broker.drivers().sessions.look(|it| is_busy |= it.is_busy());
            if !is_busy {
                return;
            }
            env::clock::sleep(std::time::Duration::from_millis(5)).await;
        }
    }

    /// Begins no further attempts of channels, and waits a little for those that run. One that is cut off is repeated, or ends as unknown.
    pub async fn finish_attempts(&self) {
        courier::finish(&self.desk).await;
    }

    /// Whether the node has been cut off for so long that its clients should look for another one.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        self.broker.member().is_isolated()
    }

    /// Why this node should get no clients.
    #[must_use]
    pub fn obstacle(&self) -> Option<&'static str> {
        let has_no_disk = self.broker.log_dirs().dirs().all(|it| it.fenced().is_some());
        let obstacles = [
            (self.broker.member().is_cut_off(), "The node cannot reach a majority of the cluster."),
            (!self.image().is_alive(self.node()), "The cluster has not admitted the node."),
            (has_no_disk, "All log directories have failed."),
        ];
        obstacles.into_iter().find(|it| it.0).map(|it| it.1)
    }
}
