//! The coordinator of transactions on this node, and how its state machine is driven.

use std::sync::Arc;
use std::time::Duration;

use config::BrokerConfig;
use coordinators::transactions::*;
use coordinators::{Token, partition_for};
use parking_lot::Mutex;
use records::{ProducerId, Timestamp};
use replicas::{Node, Replicas};
use tokio::sync::{Notify, mpsc};

use crate::coordinator::{Coordinator, DueTask, Machine, Step, Unavailable};
use crate::groups::{Groups, ms};
use crate::positions::fresh_recovery;
use replicas::topics::TRANSACTION_STATE_TOPIC;

/// The token for requests of the broker itself, which need no reply.
const NOBODY: Token = Token(u64::MAX);

/// All transactional ids that this broker coordinates.
#[derive(Debug)]
pub struct Transactions {
    pub(super) node: Arc<Node>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) groups: Arc<Groups>,
    pub(crate) coordinator: Arc<Coordinator<HostedShard>>,
    /// Taken by the task that writes the markers.
    pub(super) endings: Mutex<Option<mpsc::UnboundedReceiver<DueTask<Ending>>>>,
    /// Notified when a shard learns of written markers. Several shards share each entry.
    pub(super) reports: [Notify; 32],
    /// `transaction.max.timeout.ms`, as the shards have it.
    pub(super) timeout_max_ms: i32,
}

/// A transaction shard, with the node's replicas, which tell whether the shard's log was recovered.
#[derive(Debug)]
pub(crate) struct HostedShard {
    pub(super) shard: TransactionShard,
    replicas: Arc<Replicas>,
}

impl Transactions {
    /// Creates the transaction coordinator of this node, with no shard loaded yet.
    pub(crate) fn new(replicas: Arc<Replicas>, groups: Arc<Groups>) -> Transactions {
        let node = replicas.node.clone();
        let all = replicas.node.config();
        let env = node.env.clone();
        let quorum = node.quorum.clone();
        let config = transaction_config(&all);
        let commit_timeout = Duration::from_millis(all.offsets_commit_timeout_ms);
        let (tasks, endings) = mpsc::unbounded_channel();
        let coordinator =
            Coordinator::new(env, (config, replicas.clone()), commit_timeout, quorum, tasks);
        Transactions {
            node,
            replicas,
            groups,
            coordinator: Arc::new(coordinator),
            endings: Mutex::new(Some(endings)),
            reports: Default::default(),
            timeout_max_ms: all.transaction_max_timeout_ms,
        }
    }

    /// A transactional id's partition of the topic; `None` if the topic does not exist yet.
    #[must_use]
    pub fn partition_of(&self, transactional_id: &str) -> Option<i32> {
        self.coordinator.partition_of(transactional_id)
    }

    /// The transactional ids of clients that match the filters.
    #[env::boxed]
    pub async fn list(&self, filter: &ListRequest) -> Result<TransactionList, TransactionError> {
        let mut all = TransactionList::default();
        for shard in self.coordinator.shards() {
            let request = TransactionRequest::List(filter.clone());
            match self.coordinator.ask(&shard, request, None).await {
                TransactionReply::List(listed) => {
                    let listed = listed?;
                    let listed_ids = listed.transactions.into_iter();
                    all.transactions
                        .extend(listed_ids.filter(|it| !is_of_gateway(&it.transactional_id)));
                    all.unknown_states = listed.unknown_states;
                }
                other => unreachable!("a list was answered with {other:?}"),
            }
        }
        Ok(all)
    }

    /// Tells a shard that partitions have their end marker. A shard that is being replayed misses this, and has the markers written
    /// again.
    pub(super) fn report(&self, shard: i32, written: MarkersWritten) {
        if let Some(shard) = self.coordinator.shard(shard) {
            self.coordinator.change(&shard, |machine, now, wall| {
                let request = TransactionRequest::MarkersWritten(written);
                machine.shard.handle(now, wall, NOBODY, request).into()
            });
        }
        self.reports_of(shard).notify_waiters();
    }

    async fn ask(&self, request: TransactionRequest) -> TransactionReply {
        let id = request.transactional_id();
        match id.and_then(|id| self.coordinator.shard_of(id)) {
            Some(shard) => self.coordinator.ask(&shard, request, None).await,
            None => request.refuse(TransactionError::NotCoordinator),
        }
    }
}

impl Transactions {
    /// Passes a client's request to the transactional id's shard. Waits for the reply and for stable storage.
    #[env::boxed]
    pub async fn transaction(&self, request: TransactionRequest) -> TransactionReply {
        if request.transactional_id().is_some_and(is_of_gateway) {
            return request.refuse(TransactionError::InvalidRequest);
        }
        self.carry_out(request).await
    }

    /// Passes a request to its transactional id's shard, also if the id belongs to a gateway.
    /// Waits for the reply and for stable storage.
    #[env::boxed]
    pub(super) async fn carry_out(&self, mut request: TransactionRequest) -> TransactionReply {
        if let TransactionRequest::End(end @ EndRequest { commit: true, .. }) = &mut request
            && let Err(error) = self.prepare_commit(end).await
        {
            return request.refuse(error);
        }

        if let TransactionRequest::AddPartitions(add) = &mut request
            && !add.verify_only
        {
            add.losses = self.losses_in(&add.partitions);
        }

        loop {
            match self.ask(request.clone()).await {
                TransactionReply::NeedsProducerId => {}
                reply => return reply,
            }

            let fresh = match self.node.next_producer_id().await {
                Ok(id) => Some(id),
                Err(error) => {
                    tracing::warn!(%error, "cannot allocate a producer id");
                    return request.refuse(TransactionError::CoordinatorNotAvailable);
                }
            };
            match &mut request {
                TransactionRequest::Init(request) => request.fresh = fresh,
                TransactionRequest::End(request) => request.fresh = fresh,
                other => unreachable!("{other:?} needs no producer id"),
            }
        }
    }
}

impl Machine for HostedShard {
    const TOPIC: &'static str = TRANSACTION_STATE_TOPIC;
    type Config = (TransactionConfig, Arc<Replicas>);
    type Request = TransactionRequest;
    type Reply = TransactionReply;
    type Task = Ending;

    fn create(config: Self::Config) -> HostedShard {
        let (config, replicas) = config;
        HostedShard { shard: TransactionShard::new(config), replicas }
    }

    fn replay(&mut self, key: &[u8], value: Option<&[u8]>, _: Option<ProducerId>) {
        self.shard.replay(key, value);
    }

    /// This topic has no transactions itself.
    fn end_transaction(&mut self, _: ProducerId, _: bool) {}

    fn begin(&mut self, now: Duration) {
        let HostedShard { shard, replicas } = self;
        let topic = TRANSACTION_STATE_TOPIC;
        let count =
            replicas.node.image().topic(topic).and_then(|it| it.partitions.len().try_into().ok());
        let number = shard.any_id().zip(count).map(|(id, count)| partition_for(id, count));
        if number.and_then(|it| fresh_recovery(replicas, topic, it.try_into().ok()?)).is_some() {
            shard.recovered();
        }
        shard.loaded(now);
    }

    fn take(
        &mut self,
        now: Duration,
        wall: Timestamp,
        token: Token,
        request: TransactionRequest,
    ) -> Step<HostedShard> {
        if let TransactionRequest::Init(init) = &request
            && let id = access::Resource::transactional_id(&init.transactional_id)
            && !self
                .shard
                .has_room_for(id.name, self.replicas.node.image().policy().acls().scope(id))
        {
            replicas::refusals::note(
                "kafka",
                &"a coordinator has too many transactional ids, in total or among those that the same ACL allows",
            );
            let replies = vec![(token, request.refuse(TransactionError::UnknownServerError))];
            return coordinators::transactions::TransactionEffects {
                replies,
                ..Default::default()
            }
            .into();
        }
        self.shard.handle(now, wall, token, request).into()
    }

    fn deadline(&self) -> Option<Duration> {
        self.shard.next_deadline()
    }

    fn run_timers(&mut self, now: Duration, wall: Timestamp) -> Step<HostedShard> {
        self.shard.tick(now, wall).into()
    }

    fn end(&mut self, why: Unavailable) -> Vec<(Token, TransactionReply)> {
        self.shard.close(error(why));
        Vec::new()
    }

    fn may_write(request: &TransactionRequest) -> bool {
        match request {
            TransactionRequest::Init(_) | TransactionRequest::End(_) => true,
            TransactionRequest::AddPartitions(request) => !request.verify_only,
            TransactionRequest::MarkersWritten(_)
            | TransactionRequest::Describe { .. }
            | TransactionRequest::List(_) => false,
        }
    }

    fn refuse(request: &TransactionRequest, why: Unavailable) -> TransactionReply {
        request.refuse(error(why))
    }

    fn replace(reply: TransactionReply, why: Unavailable) -> TransactionReply {
        reply.replaced_by(error(why))
    }
}

impl From<TransactionEffects> for Step<HostedShard> {
    fn from(effects: TransactionEffects) -> Step<HostedShard> {
        let TransactionEffects { records, replies, barrier, endings } = effects;
        Step { records, transaction: None, replies, barrier, tasks: endings }
    }
}

fn error(why: Unavailable) -> TransactionError {
    match why {
        Unavailable::NotCoordinator => TransactionError::NotCoordinator,
        Unavailable::Loading => TransactionError::CoordinatorLoadInProgress,
        Unavailable::NotAvailable => TransactionError::CoordinatorNotAvailable,
    }
}

fn transaction_config(config: &BrokerConfig) -> TransactionConfig {
    TransactionConfig {
        timeout_max: ms(config.transaction_max_timeout_ms),
        id_expiration: ms(config.transactional_id_expiration_ms),
        ..TransactionConfig::default()
    }
}
