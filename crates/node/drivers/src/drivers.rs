//! The drivers of one node, and how they follow its partitions.

use std::any::Any;
use std::fmt::Debug;
use std::sync::Arc;

use env::JoinSet;
use log::{Log, LogError};
use metadata::TopicId;
use metadata::internal::InternalTopic;
use parking_lot::RwLock;
use records::{LeaderEpoch, Offset};
use replicas::{Observer, Replicas, Topic, TopicRef};
use replication::Partition;

use crate::claims::ClaimsReport;
use crate::coordinator::{Coordinator, Machine};
use crate::delay::Delays;
use crate::drops::DropCounters;
use crate::elections::last_truncation_epoch;
use crate::groups::Groups;
use crate::queues::{Leases, Queues};
use crate::register::ClaimCollector;
use crate::transactions::Transactions;

/// The parts of a node that run groups, transactions, queues and delayed delivery over its
/// partitions. Each holds handles only to those before it.
#[derive(Debug)]
pub struct Drivers {
    pub(crate) replicas: Arc<Replicas>,
    /// Groups and their offsets.
    pub groups: Arc<Groups>,
    /// Transactions.
    pub transactions: Arc<Transactions>,
    /// The counts of waiting messages that were dropped.
    pub drops: Arc<DropCounters>,
    /// Delayed records and half records.
    pub delays: Arc<Delays>,
    /// Queues.
    pub queues: Arc<Queues>,
    /// Queues that deliver single records under leases.
    pub leases: Arc<Leases>,
    /// Collects what the readers of this node's partitions need, and deletes the rest.
    pub claim_collector: Arc<ClaimCollector>,
    /// The coordinator of each internal topic.
    coordinators: RwLock<Vec<Arc<dyn AnyCoordinator>>>,
}

/// A [`Coordinator`] of any machine.
trait AnyCoordinator: Any + Send + Sync {
    fn runs_on(&self, topic: &Topic) -> bool;
    fn follow_topic(self: Arc<Self>, topic: &Topic);
    fn resign(&self);
    fn report_claims(&self, report: &mut ClaimsReport);
    fn retry_loads(&self);
}

impl<M: Machine> AnyCoordinator for Coordinator<M> {
    fn runs_on(&self, topic: &Topic) -> bool {
        *topic.name == *M::TOPIC && (topic.internal || !M::MAY_BE_USER_TOPIC)
    }

    fn follow_topic(self: Arc<Self>, topic: &Topic) {
        let count = u32::try_from(topic.partition_count()).unwrap_or(u32::MAX);
        self.follow_leadership(&topic.local_partitions(), count);
    }

    fn report_claims(&self, report: &mut ClaimsReport) {
        for shard in self
            .shards()
            .iter()
            .filter(|shard| self.is_confirmed_leader(shard))
        {
            shard.report_claims(report);
        }
    }

    fn resign(&self) {
        Coordinator::resign(self);
    }

    fn retry_loads(&self) {
        Coordinator::retry_loads(self);
    }
}

impl Drivers {
    /// Creates the parts that run on a node's partitions: the coordinators of groups, transactions
    /// and queues, delayed delivery, and leases on single records. The claim collector finds out
    /// which records readers still need, and deletes the rest. They lead nothing yet.
    #[must_use]
    pub fn new(replicas: Arc<Replicas>) -> Drivers {
        let groups = Arc::new(Groups::new(replicas.clone()));
        let transactions = Arc::new(Transactions::new(replicas.clone(), groups.clone()));
        let drops = Arc::new(DropCounters::default());
        let delays = Arc::new(Delays::new(replicas.clone(), drops.clone()));
        let queues = Arc::new(Queues::new(
            replicas.clone(),
            groups.clone(),
            delays.clone(),
        ));
        let leases = Arc::new(Leases::new(queues.clone()));
        let coordinators = RwLock::<Vec<Arc<dyn AnyCoordinator>>>::new(vec![
            groups.coordinator.clone(),
            transactions.coordinator.clone(),
            queues.coordinator.clone(),
        ]);
        let claim_collector = Arc::new(ClaimCollector::new(
            replicas.clone(),
            delays.clone(),
            queues.clone(),
        ));
        Drivers {
            replicas,
            groups,
            transactions,
            drops,
            delays,
            queues,
            leases,
            claim_collector,
            coordinators,
        }
    }

    /// Adds a protocol's coordinator, which from now on follows the leadership of its internal
    /// topic. The caller runs [`Coordinator::run_timer_loop`].
    pub fn register_coordinator<M: Machine>(&self, coordinator: &Arc<Coordinator<M>>) {
        // Holding the lock keeps a newer change of leadership from being applied before this one.
        let mut coordinators = self.coordinators.write();
        coordinators.push(coordinator.clone());
        if let Ok(topic) = self.replicas.topic(TopicRef::Name(M::TOPIC))
            && coordinator.runs_on(&topic)
        {
            coordinator.clone().follow_topic(&topic);
        }
    }

    /// Calls `read` with each loaded state machine of type `M`, unless another node has taken over
    /// its partition.
    pub fn for_each_machine<M: Machine>(&self, mut read: impl FnMut(&M)) {
        let shards_of_type = |coordinator: &Arc<dyn AnyCoordinator>| {
            (&**coordinator as &dyn Any)
                .downcast_ref()
                .map(Coordinator::<M>::leader_shards)
        };
        let shards = self.coordinators.read().iter().find_map(shards_of_type);
        shards
            .iter()
            .flatten()
            .for_each(|shard| shard.with_machine(&mut read));
    }

    fn coordinator_of(&self, topic: &Topic) -> Option<Arc<dyn AnyCoordinator>> {
        self.coordinators
            .read()
            .iter()
            .find(|coordinator| coordinator.runs_on(topic))
            .cloned()
    }

    /// Adds to `report` the offsets that readers have not finished (their claims), from all
    /// coordinators of this node.
    pub(crate) fn report_claims(&self, report: &mut ClaimsReport) {
        // A node without contact to the quorum may have lost its shards without hearing of it.
        if !self.replicas.node.is_cut_off_from_quorum() {
            let coordinators = self.coordinators.read().clone();
            coordinators
                .iter()
                .for_each(|coordinator| coordinator.report_claims(report));
        }
    }

    /// The last leader epoch in which a partition may have lost the end of its log; zero if there
    /// was none.
    #[must_use]
    pub fn last_truncation_epoch(&self, topic: TopicId, partition: i32) -> LeaderEpoch {
        last_truncation_epoch(&self.replicas.node.image(), topic, partition)
    }

    /// Starts the timers and the background tasks of groups, transactions, queues, leases and
    /// retention by claims.
    pub fn spawn(&self, tasks: &mut JoinSet<()>) {
        tasks.spawn(self.groups.coordinator.clone().run_timer_loop());
        tasks.spawn(self.transactions.coordinator.clone().run_timer_loop());
        tasks.spawn(self.transactions.clone().run_marker_writer());
        tasks.spawn(self.transactions.clone().abort_hanging_transactions());
        tasks.spawn(self.queues.clone().run());
        tasks.spawn(self.claim_collector.clone().run());
        let leases = self.leases.clone();
        tasks.spawn(async move { leases.expire_subscriptions().await });
    }
}

impl Observer for Drivers {
    /// Passes a change of leadership in a topic to its coordinator if it is internal, and otherwise
    /// to delayed delivery.
    fn on_topic_changed(&self, topic: &Topic) {
        match self.coordinator_of(topic) {
            Some(coordinator) => coordinator.follow_topic(topic),
            // The coordinator of this internal topic is not registered yet.
            None if topic.internal && InternalTopic::from_name(&topic.name).is_some() => {}
            None => self.delays.follow_leadership(topic),
        }
    }

    /// Counts what the topic's queues have not finished. A queue closes as soon as its partition
    /// stops, and its stored progress may lack the last acknowledgements.
    fn before_topic_deleted(&self, topic: &Topic) {
        if self.coordinator_of(topic).is_none() {
            self.queues.record_deleted_topic(topic);
        }
    }

    /// Handles the deletion of a topic. For an internal one, its coordinator resigns. For any
    /// other, its committed offsets are deleted, and its undelivered messages are reported as
    /// dropped.
    fn on_topic_deleted(&self, topic: &Topic) {
        if let Some(coordinator) = self.coordinator_of(topic) {
            coordinator.resign();
        } else {
            self.groups
                .forget_topic(&topic.name, topic.id.0.into_bytes());
            self.delays.report_deleted_topic(topic);
            self.drops.forget_topic(topic.id);
            self.claim_collector.forget_topic(topic.id);
        }
        // Last, because the count of the delayed records above needs their workers.
        self.delays.stop_outdated_workers();
    }

    fn retention_limit(&self, partition: &Partition, log: &Log) -> Result<Offset, LogError> {
        self.claim_collector.retention_limit(partition, log)
    }

    fn upload_limit(&self, partition: &Partition, log: &Log) -> Result<Offset, LogError> {
        self.delays.upload_limit(partition, log)
    }

    fn retry_loads(&self) {
        self.coordinators
            .read()
            .iter()
            .for_each(|coordinator| coordinator.retry_loads());
    }
}

// As a supertrait, `Debug` would put the formatting of every part into the binary.
impl Debug for dyn AnyCoordinator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Registered")
    }
}
