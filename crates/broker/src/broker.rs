//! One node: what it owns, and the order in which it starts and stops.
//!
//! On start, the broker locks the directory with the metadata, replays the metadata log, opens the
//! log directories with their journals, and registers itself. From then on it follows the metadata
//! ([`crate::apply`]). It serves nothing before that. Logs are opened when they are needed. Those
//! that a killed process left in use are recovered in the background, while the first requests are
//! served. Stopping is the reverse.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use coordinators::GroupConfig;
use env::Env;
use log::{LogDir, LogDirError, ThreadError};
use metadata::{BoxFuture, Endpoint, Image, NodeId, Operation, Outcome, Quorum, QuorumError};
use records::ProducerId;
use replication::{FollowerAnswer, FollowerRefusal, Peers, ReplicaFetch, Replicator};
use security::{Guard, SetupError};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::budget::Budget;
use crate::cleaner::Cleaners;
use crate::cold_reads::ColdReads;
use crate::config::{BrokerConfig, GroupSettingsTable};
use crate::delay::Delays;
use crate::error::{PartitionError, QuorumUnavailable};
use crate::groups::{GroupCluster, Groups};
use crate::log_dirs::{LogDirs, OfflineLogDir};
use crate::membership::Membership;
use crate::moves::Moves;
use crate::producer_ids::ProducerIds;
use crate::queues::Queues;
use crate::registration::{Registered, register};
use crate::scrub::Scrub;
use crate::starting::{self, NodeMessages, Opened, Starting};
use crate::topic_table::{Topic, TopicRef, TopicTable};
use crate::transactions::{TransactionConfig, Transactions};

/// The directory of the metadata log, below `metadata.log.dir`.
pub const METADATA_DIR: &str = "__cluster_metadata";

/// How long an operation waits for this node to apply the metadata change that it made.
const APPLY_WAIT: Duration = Duration::from_secs(30);

/// A running node.
#[derive(Debug)]
pub struct Broker {
    pub(crate) env: Env,
    pub(crate) node: NodeId,
    pub(crate) quorum: Quorum,
    pub(crate) guard: Arc<Guard>,
    pub(crate) replicator: Arc<Replicator>,
    pub(crate) inbox: crate::relay::Inbox,
    pub(crate) membership: Membership,
    pub(crate) log_dirs: LogDirs,
    pub(crate) moves: Moves,
    pub(crate) topics: TopicTable,
    pub(crate) groups: Arc<Groups>,
    pub(crate) transactions: Arc<Transactions>,
    pub(crate) queues: Queues,
    pub(crate) peers: Peers,
    pub(crate) cleaners: Cleaners,
    pub(crate) scrub: Scrub,
    pub(crate) delays: Delays,
    pub(crate) config: ArcSwap<BrokerConfig>,
    pub(crate) group_settings: Arc<GroupSettingsTable>,
    /// The configuration of this process without changes made at run time.
    pub(crate) config_at_start: BrokerConfig,
    /// The version of the metadata that this node has applied.
    pub(crate) applied: watch::Sender<u64>,
    /// Requests for upkeep before it is due.
    pub(crate) upkeep: Arc<crate::upkeep::Wanted>,
    /// Notified when the `flush.ms` of a topic may have changed.
    pub(crate) flush_changed: Arc<tokio::sync::Notify>,
    producer_ids: ProducerIds,
    cold_reads: ColdReads,
    budget: Budget,
    tasks: parking_lot::Mutex<Vec<JoinHandle<()>>>,
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A log directory cannot be used.
    #[error(transparent)]
    LogDir(#[from] LogDirError),
    /// Two entries of `log.dirs` are the same directory, or one is a copy of the other.
    #[error("{first} and {second} are the same log directory, or one is a copy of the other")]
    SameLogDir {
        /// The entry that comes first.
        first: PathBuf,
        /// The other entry.
        second: PathBuf,
    },
    /// The metadata is missing where it should be, although another log directory is already in
    /// use.
    #[error("{metadata} has no cluster metadata, and {other} belongs to a cluster")]
    MetadataMissing {
        /// The directory where the metadata should be.
        metadata: PathBuf,
        /// A log directory that is in use.
        other: PathBuf,
    },
    /// No entry of `log.dirs` can be used.
    #[error("none of the directories in log.dirs can be used: {}", offline.iter()
        .map(|dir| format!("{}: {}", dir.path.display(), dir.reason))
        .collect::<Vec<_>>().join("; "))]
    NoLogDir {
        /// What is wrong with each of them.
        offline: Vec<OfflineLogDir>,
    },
    /// Keys, certificates or their settings cannot be used.
    #[error(transparent)]
    Security(#[from] SetupError),
    /// The metadata cannot be opened.
    #[error("the cluster metadata cannot be opened: {0}")]
    Quorum(#[from] QuorumError),
    /// The operating system refused to start a thread.
    #[error(transparent)]
    Thread(#[from] ThreadError),
    /// The metadata quorum refused to register this broker.
    #[error("the cluster refused to register this broker: {0}")]
    Registration(String),
}

impl Broker {
    /// Starts a node. `endpoints` are the addresses that clients are told to connect to. A node that is not alone
    /// has to answer the others meanwhile, see [`Broker::open`].
    pub fn start(
        env: Env,
        config: BrokerConfig,
        endpoints: Vec<Endpoint>,
    ) -> BoxFuture<'static, Result<Arc<Broker>, StartError>> {
        Box::pin(async move { Broker::open(env, config, endpoints).await?.finish().await })
    }

    /// Prepares a start, so that the caller can answer other nodes and people while [`Starting::finish`] waits.
    pub fn open(
        env: Env,
        config: BrokerConfig,
        endpoints: Vec<Endpoint>,
    ) -> BoxFuture<'static, Result<Starting, StartError>> {
        Box::pin(starting::prepare(env, config, endpoints))
    }

    pub(crate) async fn start_now(opened: Opened) -> Result<Arc<Broker>, StartError> {
        let Opened { env, config, endpoints, claimed, quorum, guard } = opened;
        let (node, known_before) = (NodeId(config.node_id), quorum.image());
        quorum.ready().await?;
        let changes = quorum.watch();
        let joined = tokio::select! {
            joined = register(&env, &quorum, &config, (claimed, endpoints)) => joined,
            halted = quorum.halted() => Err(halted.into()),
        };
        let Registered { log_dirs, epoch, is_doubted, is_alone } = match joined {
            Ok(joined) => joined,
            Err(error) => {
                quorum.shutdown().await;
                return Err(error);
            }
        };
        let cleaners = Cleaners::new(&env, log_dirs.dirs());
        let scrub = Scrub::new(&env, log_dirs.dirs());
        let replicator = Replicator::new(env.clone(), node);
        replicator.set_lag_max(Duration::from_millis(config.replica_lag_time_max_ms));
        if is_doubted {
            replicator.doubt_folder();
        }
        let group_settings = Arc::new(GroupSettingsTable::new(&config));
        let broker = Arc::new(Broker {
            node,
            replicator: replicator.clone(),
            membership: Membership::default(),
            log_dirs,
            moves: Moves::default(),
            topics: TopicTable::default(),
            groups: Arc::new(Groups::new(
                env.clone(),
                group_config(&config),
                Duration::from_millis(config.offsets_commit_timeout_ms),
                GroupCluster::new(quorum.clone(), &config, group_settings.clone()),
            )),
            transactions: Arc::new(Transactions::new(
                env.clone(),
                transaction_config(&config),
                Duration::from_millis(config.offsets_commit_timeout_ms),
                quorum.clone(),
            )),
            queues: Queues::new(env.clone(), config.share_write_timeout, quorum.clone()),
            peers: Peers::new(env.clone(), node, replicator),
            applied: watch::channel(0).0,
            cleaners,
            scrub,
            delays: Delays::new(env.clone()),
            upkeep: Arc::default(),
            flush_changed: Arc::default(),
            producer_ids: ProducerIds::default(),
            cold_reads: ColdReads::default(),
            budget: Budget::new(config.queued_max_request_bytes, config.socket_request_max_bytes),
            tasks: parking_lot::Mutex::default(),
            config: ArcSwap::from_pointee(config.clone()),
            group_settings,
            config_at_start: config,
            inbox: Default::default(),
            env,
            quorum,
            guard,
        });
        let image = broker.quorum.image();
        broker.take_over_configuration(&image);
        broker.guard.set_policy(image.policy());
        let opening = broker.clone();
        let opened =
            tokio::task::spawn_blocking(move || opening.open_all(&image, &known_before)).await;
        opened.map_err(|error| StartError::Registration(error.to_string()))?;
        let tasks = vec![
            tokio::spawn(broker.clone().follow_metadata(changes)),
            tokio::spawn(broker.guard.clone().watch_certificates()),
            tokio::spawn(broker.clone().report_in_sync()),
            tokio::spawn(broker.clone().report_disputes()),
            tokio::spawn(broker.clone().keep_high_watermarks()),
            tokio::spawn(broker.clone().settle_compacted()),
            tokio::spawn(broker.clone().elect_when_allowed()),
            tokio::spawn(broker.clone().stay_admitted()),
            tokio::spawn(broker.clone().move_replicas()),
            tokio::spawn(broker.groups.clone().keep_time()),
            tokio::spawn(broker.transactions.clone().keep_time()),
            tokio::spawn(broker.clone().end_transactions()),
            tokio::spawn(broker.clone().run_queues()),
            tokio::spawn(crate::upkeep::run(Arc::downgrade(&broker), broker.upkeep.clone())),
            tokio::spawn(crate::full_disk::watch(Arc::downgrade(&broker))),
            tokio::spawn(crate::flush::run(Arc::downgrade(&broker), broker.flush_changed.clone())),
        ];
        *broker.tasks.lock() = tasks;
        let recovering = broker.clone();
        tokio::task::spawn_blocking(move || recovering.recover());
        crate::cleaner::start(&broker);
        crate::scrub::start(&broker);
        // From here on, it can lead partitions.
        if !is_alone && broker.submit(Operation::UnfenceBroker { node, epoch }).await.is_err() {
            // The majority was lost just now. The node asks again when it is back.
            broker.watch_membership(&broker.image());
        }
        Ok(broker)
    }

    /// Reports changes of the in-sync sets of partitions that this node leads.
    async fn report_in_sync(self: Arc<Broker>) {
        loop {
            let changes = self.replicator.wanted_changes().await;
            let epoch = self.image().broker(self.node).map_or(-1, |broker| broker.epoch);
            let operation = Operation::AlterPartitions {
                node: self.node,
                broker_epoch: epoch,
                changes: changes.clone(),
            };
            match self.quorum.submit(operation).await {
                Ok(Outcome::PartitionsAltered(answers)) => {
                    for (change, answer) in changes.iter().zip(answers) {
                        if let Err(refusal) = answer {
                            tracing::debug!(?change, %refusal, "in-sync set not changed");
                            self.replicator.change_failed(change, Some(&refusal));
                        }
                    }
                }
                Ok(_) | Err(_) => {
                    changes.iter().for_each(|change| self.replicator.change_failed(change, None));
                }
            }
        }
    }

    /// Stops the node: syncs and closes all logs, and marks the log directories as cleanly closed.
    /// Front ends must be stopped first.
    pub fn stop(self: Arc<Broker>) -> BoxFuture<'static, ()> {
        Box::pin(self.stop_now())
    }

    async fn stop_now(self: Arc<Broker>) {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        for task in tasks {
            task.abort();
            let _ = task.await;
        }
        self.delays.stop();
        self.replicator.stop().await;
        self.quorum.shutdown().await;
        let broker = self;
        let _ = tokio::task::spawn_blocking(move || {
            broker.save_high_watermarks();
            broker.guard.close();
            broker.moves.stop();
            broker.cleaners.stop();
            broker.scrub.stop(broker.log_dirs.dirs());
            broker.close_logs();
        })
        .await;
    }

    fn close_logs(&self) {
        for storage in self.log_dirs.online() {
            storage.syncer.stop();
            if let Err(error) = storage.dir.close() {
                tracing::error!(
                    dir = %storage.dir.path().display(), %error,
                    "cannot close the log directory cleanly; the next start checks its logs"
                );
            }
        }
        self.log_dirs.close();
    }

    /// The clock, disk, network and random numbers of this node.
    #[must_use]
    pub fn env(&self) -> &Env {
        &self.env
    }

    /// Decides who may do what on this node.
    #[must_use]
    pub fn guard(&self) -> &Arc<Guard> {
        &self.guard
    }

    /// The id of this node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The current settings.
    #[must_use]
    pub fn config(&self) -> Arc<BrokerConfig> {
        self.config.load_full()
    }

    /// The newest cluster metadata.
    #[must_use]
    pub fn image(&self) -> Arc<Image> {
        self.quorum.image()
    }

    /// Whether the metadata quorum cannot be reached, so that another node may lead the partitions of this
    /// one by now.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        self.quorum.is_cut_off()
    }

    /// Answers messages of other nodes.
    #[must_use]
    pub fn node_messages(self: &Arc<Broker>) -> NodeMessages {
        NodeMessages::Running(self.clone())
    }

    /// Serves a follower that reads from partitions of this node.
    pub async fn serve_follower(
        &self,
        fetch: ReplicaFetch,
    ) -> Result<FollowerAnswer, FollowerRefusal> {
        // A replica that changes its log directory is looked up again.
        let find = |topic, number| {
            self.topics.topic(TopicRef::Id(topic))?.replica(number).filter(|it| !it.is_retired())
        };
        self.replicator.serve(fetch, find).await
    }

    /// The memory budget for requests and replies in flight.
    #[must_use]
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Runs reads that have to wait for a disk.
    #[must_use]
    pub fn cold_reads(&self) -> &ColdReads {
        &self.cold_reads
    }

    /// The transactions.
    #[must_use]
    pub fn transactions(&self) -> &Arc<Transactions> {
        &self.transactions
    }

    /// The consumer groups.
    #[must_use]
    pub fn groups(&self) -> &Arc<Groups> {
        &self.groups
    }

    /// The log directories.
    #[must_use]
    pub fn log_dirs(&self) -> &LogDirs {
        &self.log_dirs
    }

    /// The first log directory that could be opened. For nodes with only one.
    #[must_use]
    pub fn log_dir(&self) -> &Arc<LogDir> {
        // A node without any does not start.
        &self.log_dirs.online()[0].dir
    }

    /// A topic that has partitions on this node.
    pub fn topic(&self, topic: TopicRef<'_>) -> Result<Arc<Topic>, PartitionError> {
        self.topics.topic(topic).ok_or(match topic {
            TopicRef::Name(_) => PartitionError::UnknownTopic,
            TopicRef::Id(_) => PartitionError::UnknownTopicId,
        })
    }

    /// All topics that have partitions on this node, in no particular order.
    #[must_use]
    pub fn topics(&self) -> Vec<Arc<Topic>> {
        self.topics.topics()
    }

    /// Allocates a producer id that was never used before.
    pub async fn next_producer_id(&self) -> Result<ProducerId, QuorumUnavailable> {
        self.producer_ids.next(&self.quorum, self.node).await
    }

    /// Submits a metadata change and waits until this node has applied it.
    pub(crate) async fn submit(&self, operation: Operation) -> Result<Outcome, QuorumUnavailable> {
        let is_question = operation.is_validation();
        let outcome = self
            .quorum
            .submit(operation)
            .await
            .map_err(|error| QuorumUnavailable(error.to_string()))?;
        if !is_question {
            self.catch_up().await;
        }
        Ok(outcome)
    }

    /// Waits until this node has applied the newest metadata that it has.
    pub(crate) async fn catch_up(&self) {
        let version = self.quorum.image().version();
        let mut applied = self.applied.subscribe();
        let reacted = applied.wait_for(|applied| *applied >= version);
        if env::clock::timeout(APPLY_WAIT, reacted).await.is_none() {
            tracing::warn!(version, "still applying a metadata change");
        }
    }
}

fn ms(ms: i32) -> Duration {
    Duration::from_millis(ms.max(0).unsigned_abs().into())
}

fn transaction_config(config: &BrokerConfig) -> TransactionConfig {
    TransactionConfig {
        timeout_max: ms(config.transaction_max_timeout_ms),
        id_expiration: ms(config.transactional_id_expiration_ms),
        ..TransactionConfig::default()
    }
}

fn group_config(config: &BrokerConfig) -> GroupConfig {
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    GroupConfig {
        session_timeout_min: ms(config.group_min_session_timeout_ms),
        session_timeout_max: ms(config.group_max_session_timeout_ms),
        initial_rebalance_delay: ms(config.group_initial_rebalance_delay_ms),
        group_size_max: count(config.group_max_size),
        metadata_bytes_max: count(config.offset_metadata_max_bytes),
        offsets_retention: Duration::from_millis(config.offsets_retention_ms),
        offsets_check_interval: Duration::from_millis(config.offsets_retention_check_interval_ms),
        ..GroupConfig::default()
    }
}
