//! The drivers of one node, and how they follow its partitions.

use crate::actors::Actors;
use crate::sessions::Sessions;
use std::sync::Arc;

use log::{Log, LogError};
use metadata::TopicId;
use records::{LeaderEpoch, Offset};
use replicas::offsets::OffsetRefusal;
use replicas::topics::{
    ACTORS_TOPIC, NOTIFY_TOPIC, OFFSETS_TOPIC, SCHEMAS_TOPIC, SESSIONS_TOPIC, SHARE_STATE_TOPIC,
    TRANSACTION_STATE_TOPIC,
};
use replicas::{Observer, Replicas, Topic};
use replication::Partition;
use tokio::task::JoinSet;

use crate::asking::may_ask;
use crate::delay::Delays;
use crate::drops::Drops;
use crate::groups::Groups;
use crate::ledgers::Ledgers;
use crate::positions::{ends_of_epochs, last_loss};
use crate::queues::{Leases, Queues};
use crate::schemas::Schemas;
use crate::transactions::Transactions;

/// All drivers. Each holds handles only to those before it.
#[derive(Debug)]
pub struct Drivers {
    pub(crate) replicas: Arc<Replicas>,
    /// Groups and their offsets.
    pub groups: Arc<Groups>,
    /// Transactions.
    pub transactions: Arc<Transactions>,
    /// The counts of waiting messages that were dropped.
    pub drops: Arc<Drops>,
    /// Delayed records and half records.
    pub delays: Arc<Delays>,
    /// Queues.
    pub queues: Arc<Queues>,
    /// Queues that deliver single records under leases.
    pub leases: Arc<Leases>,
    /// Sessions, retained messages and shared subscriptions.
    pub sessions: Arc<Sessions>,
    /// Actors.
    pub actors: Arc<Actors>,
    /// Consents and notices.
    pub ledgers: Arc<Ledgers>,
    /// The schema registry.
    pub schemas: Schemas,
}

impl Drivers {
    /// Drivers that lead nothing yet.
    #[must_use]
    pub fn new(replicas: Arc<Replicas>) -> Drivers {
        let groups = Arc::new(Groups::new(replicas.clone()));
        let transactions = Arc::new(Transactions::new(replicas.clone(), groups.clone()));
        let drops = Arc::new(Drops::default());
        let delays = Arc::new(Delays::new(replicas.clone(), drops.clone()));
        let queues = Arc::new(Queues::new(replicas.clone(), groups.clone(), delays.clone()));
        let leases = Arc::new(Leases::new(queues.clone()));
        let sessions = Arc::new(Sessions::new(replicas.node.clone()));
        let actors = Arc::new(Actors::new(replicas.node.clone()));
        let ledgers = Arc::new(Ledgers::new(replicas.node.clone()));
        let schemas = Schemas::new(replicas.clone());
        Drivers {
            replicas,
            groups,
            transactions,
            drops,
            delays,
            queues,
            leases,
            sessions,
            actors,
            ledgers,
            schemas,
        }
    }

    /// Deletes the records below an offset in the background, as far as none of them waits for its delivery. A later call
    /// makes up for a failure.
    pub fn trim(&self, partition: Arc<Partition>, end: Offset) {
        let (replicas, delays) = (self.replicas.clone(), self.delays.clone());
        let trim = move || match delays.trim(&partition, end.min(partition.high_watermark())) {
            Err(OffsetRefusal::Undelivered { first }) => delays.trim(&partition, first),
            outcome => outcome,
        };
        tokio::spawn(async move { drop(replicas.cold_reads.run(trim).await) });
    }

    /// The last leader epoch in which a partition may have lost its end; zero if there was none.
    #[must_use]
    pub fn last_recovery(&self, topic: TopicId, partition: i32) -> LeaderEpoch {
        last_loss(&self.replicas.node.image(), topic, partition)
    }

    /// Where an earlier leader epoch of a partition ended. `None` if its leader does not say. While a node of an older release
    /// runs, nobody is asked, and the answer is the largest offset.
    pub async fn end_of_epoch(&self, topic: TopicId, partition: i32, epoch: i32) -> Option<Offset> {
        if !may_ask(&self.replicas.node.image()) {
            return Some(Offset::MAX);
        }
        ends_of_epochs(&self.replicas, &[(topic, partition, epoch)]).await.into_values().next()
    }

    /// Starts their timers and their work in the background.
    pub fn spawn(&self, tasks: &mut JoinSet<()>) {
        tasks.spawn(self.groups.clone().keep_time());
        tasks.spawn(self.transactions.clone().keep_time());
        tasks.spawn(self.transactions.clone().end_transactions());
        tasks.spawn(self.transactions.clone().abort_forgotten());
        tasks.spawn(self.queues.clone().run_queues());
        tasks.spawn(self.sessions.coordinator.clone().keep_time());
        tasks.spawn(self.actors.coordinator.clone().keep_time());
        tasks.spawn(self.ledgers.coordinator.clone().keep_time());
        tasks.spawn(self.schemas.coordinator.clone().keep_time());
        let leases = self.leases.clone();
        tasks.spawn(async move { leases.sweep().await });
    }
}

impl Observer for Drivers {
    fn follow(&self, topic: &Topic) {
        let count = u32::try_from(topic.partition_count()).unwrap_or(u32::MAX);
        match &*topic.name {
            OFFSETS_TOPIC => self.groups.follow_leadership(&topic.partitions(), count),
            SHARE_STATE_TOPIC => {
                self.queues.coordinator.follow_leadership(&topic.partitions(), count);
            }
            TRANSACTION_STATE_TOPIC => {
                self.transactions.follow_leadership(&topic.partitions(), count);
            }
            SESSIONS_TOPIC => self.sessions.follow_leadership(&topic.partitions(), count),
            ACTORS_TOPIC => self.actors.coordinator.follow_leadership(&topic.partitions(), count),
            NOTIFY_TOPIC => self.ledgers.coordinator.follow_leadership(&topic.partitions(), count),
            SCHEMAS_TOPIC if topic.internal => {
                self.schemas.coordinator.follow_leadership(&topic.partitions(), count);
            }
            _ => self.delays.follow_leadership(topic),
        }
    }

    fn forget(&self, topic: &Topic) {
        match &*topic.name {
            OFFSETS_TOPIC => self.groups.resign(),
            TRANSACTION_STATE_TOPIC => self.transactions.resign(),
            SHARE_STATE_TOPIC => self.queues.coordinator.resign(),
            SESSIONS_TOPIC => self.sessions.coordinator.resign(),
            ACTORS_TOPIC => self.actors.coordinator.resign(),
            NOTIFY_TOPIC => self.ledgers.coordinator.resign(),
            name => {
                self.groups.forget_topic(name, topic.id.0.into_bytes());
                self.queues.forget_topic(topic);
                self.delays.count_deleted(topic);
                self.drops.forget(topic.id);
            }
        }
        self.delays.drop_resigned();
    }

    fn retention_limit(&self, partition: &Partition, log: &Log) -> Result<Offset, LogError> {
        let limit = self.delays.retention_limit(partition, log)?;
        self.queues.retention_limit(partition, log, limit)
    }

    fn retry_loads(&self) {
        self.groups.retry_loads();
        self.transactions.retry_loads();
        self.queues.coordinator.retry_loads();
        self.sessions.coordinator.retry_loads();
        self.actors.coordinator.retry_loads();
        self.ledgers.coordinator.retry_loads();
        self.schemas.coordinator.retry_loads();
    }
}
