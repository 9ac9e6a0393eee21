//! The coordinator of transactions on this node, and how its state machine is driven.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use config::BrokerConfig;
use coordinators::transactions::*;
use coordinators::{RequestToken, partition_for};
use parking_lot::Mutex;
use records::{ProducerId, Timestamp};
use replicas::{Node, Replicas};
use tokio::sync::{Notify, mpsc};

use crate::coordinator::{Coordinator, DueTask, Machine, ShardError, Step};
use crate::elections::unhandled_unclean_election;
use crate::groups::{Groups, duration_from_ms};
use replicas::topics::TRANSACTION_STATE_TOPIC;

/// The token for requests of the broker itself, which need no reply.
const NO_REPLY_TOKEN: RequestToken = RequestToken(u64::MAX);

/// All transactional ids that this broker coordinates.
#[derive(Debug)]
pub struct Transactions {
    pub(super) node: Arc<Node>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) groups: Arc<Groups>,
    pub(crate) coordinator: Arc<Coordinator<TransactionMachine>>,
    /// Taken by the task that writes the markers.
    pub(super) marker_writes: Mutex<Option<mpsc::UnboundedReceiver<DueTask<MarkerWrite>>>>,
    /// Notified when a shard learns of written markers. Several shards share each entry.
    pub(super) markers_written: [Notify; 32],
    /// `transaction.max.timeout.ms`, as the shards have it.
    pub(super) timeout_max_ms: i32,
}

/// A transaction shard, with the node's replicas, which tell whether the shard's log was recovered.
#[derive(Debug)]
pub(crate) struct TransactionMachine {
    pub(super) shard: TransactionShard,
    replicas: Arc<Replicas>,
}

impl Transactions {
    /// Creates the transaction coordinator of this node, with no shard loaded yet.
    pub(crate) fn new(replicas: Arc<Replicas>, groups: Arc<Groups>) -> Transactions {
        let node = replicas.node.clone();
        let broker_config = replicas.node.config();
        let env = node.env.clone();
        let quorum = node.quorum.clone();
        let config = transaction_config(&broker_config);
        let commit_timeout = Duration::from_millis(broker_config.offsets_commit_timeout_ms);
        let (tasks, marker_writes) = mpsc::unbounded_channel();
        let coordinator = Coordinator::new(
            env,
            (config, replicas.clone()),
            commit_timeout,
            quorum,
            tasks,
        );
        Transactions {
            node,
            replicas,
            groups,
            coordinator: Arc::new(coordinator),
            marker_writes: Mutex::new(Some(marker_writes)),
            markers_written: Default::default(),
            timeout_max_ms: broker_config.transaction_max_timeout_ms,
        }
    }

    /// A transactional id's partition of the topic; `None` if the topic does not exist yet.
    #[must_use]
    pub fn partition_of(&self, transactional_id: &str) -> Option<i32> {
        self.coordinator.partition_of(transactional_id)
    }

    /// Lists the transactional ids that this broker coordinates and that match the filters. Leaves
    /// out those that the broker uses itself for AMQP and STOMP.
    #[env::boxed]
    pub async fn list(&self, filter: &ListRequest) -> Result<TransactionList, TransactionError> {
        let mut list = TransactionList::default();
        for shard in self.coordinator.shards() {
            let request = TransactionRequest::List(filter.clone());
            match self.coordinator.submit(&shard, request, None).await {
                TransactionReply::List(listed) => {
                    let listed = listed?;
                    let listed_ids = listed.transactions.into_iter();
                    list.transactions.extend(
                        listed_ids
                            .filter(|transaction| !is_gateway_id(&transaction.transactional_id)),
                    );
                    list.unknown_states = listed.unknown_states;
                }
                other => unreachable!("a list was answered with {other:?}"),
            }
        }
        Ok(list)
    }

    /// Tells the transaction coordinator that some partitions have their end marker, and wakes the
    /// tasks that wait for that. `shard` is the partition of `__transaction_state`. If it is
    /// loading or has been loaded again, it misses this report, and has the markers written again.
    pub(super) fn report_markers_written(&self, shard: i32, written: MarkersWritten) {
        if let Some(shard) = self.coordinator.shard(shard) {
            self.coordinator
                .update_machine(&shard, |machine, now, wall_time| {
                    let request = TransactionRequest::MarkersWritten(written);
                    machine
                        .shard
                        .handle(now, wall_time, NO_REPLY_TOKEN, request)
                        .into()
                });
        }
        self.markers_written_signal(shard).notify_waiters();
    }

    async fn submit(&self, request: TransactionRequest) -> TransactionReply {
        let id = request.transactional_id();
        match id.and_then(|id| self.coordinator.shard_of(id)) {
            Some(shard) => self.coordinator.submit(&shard, request, None).await,
            None => request.error_reply(TransactionError::NotCoordinator),
        }
    }
}

impl Transactions {
    /// Passes a client's request to the transaction coordinator on this broker, and returns the
    /// reply once its records are committed. Rejects the transactional ids that the broker uses
    /// itself for AMQP and STOMP.
    #[env::boxed]
    pub async fn handle_client_request(&self, request: TransactionRequest) -> TransactionReply {
        if request.transactional_id().is_some_and(is_gateway_id) {
            return request.error_reply(TransactionError::InvalidRequest);
        }
        self.handle_request(request).await
    }

    /// Passes a request to the transaction coordinator on this broker, and returns the reply once
    /// its records are committed.
    ///
    /// First adds what the state machine cannot find out itself: whether unclean elections have
    /// affected the transaction's partitions. If it needs a new producer id, allocates one and
    /// repeats the request.
    #[env::boxed]
    pub(super) async fn handle_request(&self, mut request: TransactionRequest) -> TransactionReply {
        if let TransactionRequest::End(end @ EndRequest { commit: true, .. }) = &mut request
            && let Err(error) = self.prepare_commit(end).await
        {
            return request.error_reply(error);
        }

        if let TransactionRequest::AddPartitions(add) = &mut request
            && !add.verify_only
        {
            add.unclean_elections = self.election_checksums(&add.partitions);
        }

        loop {
            match self.submit(request.clone()).await {
                TransactionReply::NeedsProducerId => {}
                reply => return reply,
            }

            let new_producer_id = match self.node.next_producer_id().await {
                Ok(id) => Some(id),
                Err(error) => {
                    tracing::warn!(%error, "cannot allocate a producer id");
                    return request.error_reply(TransactionError::CoordinatorNotAvailable);
                }
            };
            match &mut request {
                TransactionRequest::Init(request) => request.unused_producer_id = new_producer_id,
                TransactionRequest::End(request) => request.unused_producer_id = new_producer_id,
                other => unreachable!("{other:?} needs no producer id"),
            }
        }
    }
}

impl Machine for TransactionMachine {
    const TOPIC: &'static str = TRANSACTION_STATE_TOPIC;
    type Config = (TransactionConfig, Arc<Replicas>);
    type Request = TransactionRequest;
    type Reply = TransactionReply;
    type Task = MarkerWrite;

    fn create(config: Self::Config) -> TransactionMachine {
        // Each load in this process gets 2^40 sequences of its own.
        static LOAD_COUNT: AtomicU64 = AtomicU64::new(0);
        let sequence = LOAD_COUNT.fetch_add(1, Ordering::Relaxed) << 40;
        let (config, replicas) = config;
        TransactionMachine {
            shard: TransactionShard::new(config).with_write_sequences_after(sequence),
            replicas,
        }
    }

    fn replay(&mut self, key: &[u8], value: Option<&[u8]>, _: Option<ProducerId>) {
        self.shard.replay(key, value);
    }

    /// This topic has no transactions itself.
    fn end_transaction(&mut self, _: ProducerId, _: bool) {}

    /// Ends the replay. If an unclean election has just truncated this partition's log, tells the
    /// state machine, which then fences all producers.
    fn finish_replay(&mut self, now: Duration) {
        let TransactionMachine { shard, replicas } = self;
        let topic = TRANSACTION_STATE_TOPIC;
        let count = replicas
            .node
            .image()
            .topic(topic)
            .and_then(|topic| topic.partitions.len().try_into().ok());
        // The state machine does not know its partition, so that is derived from one of its ids.
        let partition_index = shard
            .any_id()
            .zip(count)
            .map(|(id, count)| partition_for(id, count));
        if partition_index
            .and_then(|index| unhandled_unclean_election(replicas, topic, index.try_into().ok()?))
            .is_some()
        {
            shard.mark_log_truncated();
        }
        shard.finish_loading(now);
    }

    /// Handles a request to the transaction coordinator. Rejects a new transactional id if the
    /// coordinator has too many: in total, or among the ids that the same prefix ACL allows. Kafka
    /// has no error code for that limit.
    fn handle_request(
        &mut self,
        now: Duration,
        wall_time: Timestamp,
        token: RequestToken,
        request: TransactionRequest,
    ) -> Step<TransactionMachine> {
        if let TransactionRequest::Init(init) = &request
            && let id = access::Resource::transactional_id(&init.transactional_id)
            && !self.shard.has_capacity_for(
                id.name,
                self.replicas
                    .node
                    .image()
                    .policy()
                    .acls()
                    .longest_allowed_prefix(id),
            )
        {
            replicas::refusals::record_limit_hit(
                "kafka",
                &"a coordinator has too many transactional ids, in total or among those that the same ACL allows",
            );
            let replies = vec![(
                token,
                request.error_reply(TransactionError::UnknownServerError),
            )];
            return coordinators::transactions::TransactionEffects {
                replies,
                ..Default::default()
            }
            .into();
        }
        self.shard.handle(now, wall_time, token, request).into()
    }

    fn deadline(&self) -> Option<Duration> {
        self.shard.next_deadline()
    }

    fn run_timers(&mut self, now: Duration, wall_time: Timestamp) -> Step<TransactionMachine> {
        self.shard.tick(now, wall_time).into()
    }

    fn shut_down(&mut self, cause: ShardError) -> Vec<(RequestToken, TransactionReply)> {
        self.shard.close(to_transaction_error(cause));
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

    fn reject_request(request: &TransactionRequest, cause: ShardError) -> TransactionReply {
        request.error_reply(to_transaction_error(cause))
    }

    fn fail_reply(reply: TransactionReply, cause: ShardError) -> TransactionReply {
        reply.into_error(to_transaction_error(cause))
    }
}

impl From<TransactionEffects> for Step<TransactionMachine> {
    fn from(effects: TransactionEffects) -> Step<TransactionMachine> {
        let TransactionEffects {
            records,
            replies,
            awaits_earlier_appends,
            marker_writes,
        } = effects;
        Step {
            records,
            transaction: None,
            replies,
            awaits_earlier_appends,
            tasks: marker_writes,
        }
    }
}

fn to_transaction_error(error: ShardError) -> TransactionError {
    match error {
        ShardError::NotCoordinator => TransactionError::NotCoordinator,
        ShardError::Loading => TransactionError::CoordinatorLoadInProgress,
        ShardError::NotAvailable => TransactionError::CoordinatorNotAvailable,
    }
}

fn transaction_config(config: &BrokerConfig) -> TransactionConfig {
    TransactionConfig {
        timeout_max: duration_from_ms(config.transaction_max_timeout_ms),
        id_expiration: duration_from_ms(config.transactional_id_expiration_ms),
        ..TransactionConfig::default()
    }
}
