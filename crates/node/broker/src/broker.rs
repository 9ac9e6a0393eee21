//! One node: the parts that it owns, and the order in which it starts and stops them.
//!
//! On start, the broker locks the directory with the metadata, replays the metadata log, opens the
//! log directories with their journals, and registers itself. From then on it follows the metadata.
//! It serves nothing before that. Logs are opened when they are needed. Those that a killed process
//! left in use are recovered in the background, while the first requests are served. Stopping is
//! the reverse.

use std::sync::Arc;

use bucket::Bucket;
use config::BrokerConfig;
use drivers::Drivers;
use drivers::groups::Groups;
use drivers::queues::Queues;
use drivers::transactions::Transactions;
use env::{Env, JoinSet};
use log::LogDir;
use metadata::{BoxFuture, Change, Endpoint, Image, NodeId, Operation, Quorum, Watch};
use parking_lot::Mutex;
use replicas::apply::MetadataApplier;
use replicas::budget::Budget;
use replicas::cleaner;
use replicas::error::PartitionError;
use replicas::indexer::KeyIndexer;
use replicas::log_dirs::{ClaimedLogDirs, LogDirs};
use replicas::moves::LogDirMoves;
use replicas::scrub::{self, ScrubThreads};
use replicas::tiers::Tiers;
use replicas::upkeep::{self, LogMaintenance};
use replicas::watermarks::WatermarkTasks;
use replicas::{ColdReads, Node, Replicas, StartError, Topic, TopicRef, flush, full_disk};
use security::SecurityGuard;

use crate::admin::Administration;
use crate::admin_dispatcher::AdminDispatcher;
use crate::cluster::Cluster;
use crate::complete_at_start::StartSnapshot;
use crate::configs::Settings;
use crate::membership::Membership;
use crate::policy::Accounts;
use crate::recovery::cluster::ClusterRecovery;
use replicas::registration::{NodeRegistration, announce_settings_until_agreed, register_broker};

/// A running node. Its parts hold handles to each other, and never to it.
#[derive(Debug)]
pub struct Broker {
    node: Arc<Node>,
    guard: Arc<SecurityGuard>,
    replicas: Arc<Replicas>,
    drivers: Arc<Drivers>,
    applier: Arc<MetadataApplier>,
    watermark_tasks: Arc<WatermarkTasks>,
    scrub: ScrubThreads,
    indexer: KeyIndexer,
    settings: Arc<Settings>,
    administration: Arc<Administration>,
    accounts: Accounts,
    cluster: Arc<Cluster>,
    pub(crate) recovery: Arc<ClusterRecovery>,
    membership: Arc<Membership>,
    admin_dispatcher: AdminDispatcher,
    connections: Arc<activity::Connections>,
    tasks: Mutex<JoinSet<()>>,
}

/// A node whose metadata is open.
pub(crate) struct OpenedNode {
    pub(crate) env: Env,
    pub(crate) config: BrokerConfig,
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) claimed_dirs: ClaimedLogDirs,
    pub(crate) quorum: Quorum,
    pub(crate) recovery: Arc<ClusterRecovery>,
    pub(crate) guard: Arc<SecurityGuard>,
    pub(crate) bucket: Option<Bucket>,
}

impl Broker {
    /// Completes the start of a node whose metadata is open. Measures the latency of its disks
    /// meanwhile, so that a hung one is noticed.
    pub(crate) async fn complete_start(opened: OpenedNode) -> Result<Arc<Broker>, StartError> {
        let mut probes =
            crate::disk_probes::spawn_while_starting(&opened.env, &opened.quorum, &opened.config);
        let result = Broker::register_and_open(opened).await;
        // After a failure, wait until the probes have stopped. After a success, dropping them is
        // enough.
        if result.is_err() {
            probes.shutdown().await;
        }
        result
    }

    /// Waits for the metadata quorum, registers the node, opens its partitions, starts the
    /// background work, and requests to be unfenced.
    async fn register_and_open(opened: OpenedNode) -> Result<Arc<Broker>, StartError> {
        let OpenedNode {
            env,
            config,
            endpoints,
            claimed_dirs,
            quorum,
            recovery,
            guard,
            bucket,
        } = opened;
        let stored_image = quorum.image();
        let started_at = env.clock.monotonic();

        quorum.ready().await?;
        // Taken before this node reports its own crash, which changes the replicas that count as
        // having all committed records.
        let mut start_snapshot =
            StartSnapshot::new(started_at, env.clock.monotonic(), &quorum.image());

        // Subscribe before the registration, so that no metadata change is missed.
        let changes = quorum.watch();
        let registration = tokio::select! {
            registration = register_broker(&env, &quorum, &config, claimed_dirs, endpoints) => registration,
            halt_error = quorum.halted() => Err(halt_error.into()),
        };
        let NodeRegistration {
            log_dirs,
            epoch,
            may_be_stale,
            is_intact,
            is_alone,
        } = match registration {
            Ok(registration) => registration,
            Err(error) => {
                quorum.shutdown().await;
                return Err(error);
            }
        };
        start_snapshot.is_intact = is_intact;

        // A node that has just joined or caught up learns only now that its cluster is secured.
        if let Err(error) = guard.check_authentication_kept(quorum.image().policy()) {
            quorum.shutdown().await;
            return Err(error.into());
        }
        if guard.drops_authentication(quorum.image().policy()) {
            tracing::warn!(
                "this cluster was secured, and now runs without authentication: its users and ACLs do not count"
            );
        }

        let node = Arc::new(Node::new(env, quorum, config));
        let broker = Arc::new(Broker::assemble(
            node.clone(),
            guard,
            recovery,
            log_dirs,
            bucket,
            start_snapshot,
        ));
        // The replicas must know that their logs may be old before any of them is created.
        if may_be_stale {
            broker.replicas.replicator.context.mark_data_dir_stale();
        }

        let image = node.image();
        let applier = broker.applier.clone();
        applier.apply_broker_config(&image);
        broker.guard.set_policy(image.policy());
        broker.guard.observe_queues(&node.quorum);
        let open_result = env::blocking(move || {
            applier.apply_initial_image(&image, &stored_image);
            applier.moves.resume();
        })
        .await;
        open_result.map_err(|error| StartError::Registration(error.to_string()))?;

        broker.replicas.register_handlers();
        broker.drivers.serve();
        broker.cluster.register_handlers();
        broker.settings.register_handlers();
        broker.accounts.register_handlers();
        broker.spawn_background_work(changes);
        // From here on, it can lead partitions.
        if !is_alone
            && node
                .submit(Operation::UnfenceBroker {
                    node: node.id,
                    epoch,
                })
                .await
                .is_err()
        {
            // The majority was lost just now. The node repeats the request when it is back.
            broker.membership.notify_if_fenced(&node.image());
        }
        Ok(broker)
    }

    /// Builds the parts of a broker and connects them, lowest layer first. Starts no background
    /// work. `start_snapshot` says which replicas had all committed records when the node started.
    fn assemble(
        node: Arc<Node>,
        guard: Arc<SecurityGuard>,
        recovery: Arc<ClusterRecovery>,
        log_dirs: LogDirs,
        bucket: Option<Bucket>,
        start_snapshot: StartSnapshot,
    ) -> Broker {
        let scrub = ScrubThreads::new(&node.env, log_dirs.dirs());
        let replicas = Arc::new(Replicas::new(node.clone(), log_dirs, bucket));
        let drivers = Arc::new(Drivers::new(replicas.clone()));
        let applier = MetadataApplier {
            node: node.clone(),
            replicas: replicas.clone(),
            observer: drivers.clone(),
            moves: Arc::new(LogDirMoves::new(replicas.clone(), drivers.clone())),
            maintenance: Arc::default(),
            flush_interval_changed: Arc::default(),
        };

        let settings = Arc::new(Settings {
            node: node.clone(),
            guard: guard.clone(),
        });
        let cluster = Arc::new(Cluster {
            node: node.clone(),
            replicas: replicas.clone(),
            tiers: Arc::new(Tiers::new(replicas.clone(), drivers.clone())),
            down_since: Mutex::default(),
            partition_problems: Mutex::default(),
            start_snapshot,
        });
        let administration = Arc::new(Administration {
            guard: guard.clone(),
            replicas: replicas.clone(),
            drivers: drivers.clone(),
            settings: settings.clone(),
            cluster: cluster.clone(),
        });
        Broker {
            applier: Arc::new(applier),
            watermark_tasks: Arc::new(WatermarkTasks {
                node: node.clone(),
                replicas: replicas.clone(),
            }),
            settings,
            accounts: Accounts {
                node: node.clone(),
                guard: guard.clone(),
                administration: administration.clone(),
            },
            administration,
            cluster,
            membership: Arc::new(Membership::new(replicas.clone())),
            recovery,
            admin_dispatcher: AdminDispatcher::default(),
            connections: activity::Connections::new(node.env.clone()),
            tasks: Mutex::new(JoinSet::supervised(&node.env.supervisor)),
            node,
            guard,
            replicas,
            drivers,
            scrub,
            indexer: KeyIndexer::default(),
        }
    }

    /// Starts the broker's background tasks and threads. `changes` is the stream of metadata
    /// changes to apply.
    fn spawn_background_work(self: &Arc<Broker>, changes: Watch) {
        let mut tasks = self.tasks.lock();
        let MetadataApplier {
            node,
            replicas,
            observer,
            maintenance: maintenance_requests,
            ..
        } = &*self.applier;
        tasks.spawn(self.clone().follow_metadata(changes));
        tasks.spawn(self.guard.clone().watch_certificates());
        tasks.spawn(self.accounts.clone().maintain_node_keys());
        tasks.spawn(replicas.clone().send_isr_changes());
        tasks.spawn(self.watermark_tasks.clone().report_diverged_leaders());
        tasks.spawn(self.watermark_tasks.clone().run_checkpoint_loop());
        tasks.spawn(self.watermark_tasks.clone().report_progress());
        tasks.spawn(self.watermark_tasks.clone().report_compacted_offsets());
        tasks.spawn(self.watermark_tasks.clone().confirm_syncs());
        tasks.spawn(self.cluster.clone().run_election_loop());
        tasks.spawn(crate::balancer::run(self.cluster.clone()));
        tasks.spawn(replicas.clone().run_free_requests());
        tasks.spawn(replicas.clone().report_disk_health());
        tasks.spawn(replicas.clone().report_stuck_followers());
        tasks.spawn(replicas::repair::run(replicas.clone()));
        tasks.spawn(replicas::late_starts::run(replicas.clone()));
        tasks.spawn(self.cluster.tiers.clone().run());
        tasks.spawn(announce_settings_until_agreed(node.clone()));
        tasks.spawn(self.membership.clone().run_unfence_loop());
        tasks.spawn(self.applier.moves.clone().run());
        crate::disk_probes::spawn(&mut tasks, replicas, self.connections.clone());
        self.drivers.spawn(&mut tasks);

        let log_maintenance = LogMaintenance {
            node: node.clone(),
            replicas: replicas.clone(),
            observer: observer.clone(),
        };
        tasks.spawn(upkeep::run(
            Arc::new(log_maintenance),
            maintenance_requests.clone(),
        ));
        tasks.spawn(full_disk::monitor_disk_space(
            replicas.clone(),
            maintenance_requests.clone(),
            observer.clone(),
        ));
        tasks.spawn(flush::run(
            Arc::downgrade(replicas),
            self.applier.flush_interval_changed.clone(),
        ));

        let replicas_to_recover = replicas.clone();
        node.env
            .supervisor
            .spawn_blocking(move || replicas_to_recover.recover_unclean_logs());
        cleaner::start(replicas);
        scrub::start(&self.scrub, replicas);
        self.indexer.start(replicas);
    }

    /// Applies each metadata change to this node's ACLs, partitions and settings, until the quorum
    /// stops. Stops the process if that panics.
    async fn follow_metadata(self: Arc<Broker>, mut changes: Watch) {
        while let Some(Change { image, delta, .. }) = changes.next().await {
            // The start has applied this version already.
            if image.version() <= *self.node.applied_version.borrow() {
                continue;
            }

            self.guard.set_policy(image.policy());
            // Nothing that affects partitions or settings has changed.
            if delta.is_empty() {
                self.node.applied_version.send_replace(image.version());
                continue;
            }

            let broker = self.clone();
            let apply_task = env::blocking(move || {
                broker.applier.apply_delta(&image, &delta);
                if !delta.brokers_changed.is_empty() {
                    broker.membership.notify_if_fenced(&image);
                }
                broker.node.applied_version.send_replace(image.version());
            });
            if let Err(error) = apply_task.await {
                self.node
                    .env
                    .supervisor
                    .fail(format!("cannot apply a metadata change: {error}"));
            }
        }
    }

    /// Stops the node: ends its background work, syncs and closes all logs, and marks the log
    /// directories as cleanly closed.
    ///
    /// The protocol listeners must be stopped first.
    pub fn stop(self: Arc<Broker>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut tasks = std::mem::take(&mut *self.tasks.lock());
            tasks.shutdown().await;
            self.drivers.delays.stop();
            self.replicas.replicator.stop().await;
            self.node.quorum.shutdown().await;

            let close_task = env::blocking(move || {
                self.watermark_tasks.save_high_watermarks();
                self.guard.close();
                // A removed node must not keep the keys with which it could act as a member.
                if self.membership.is_removed()
                    && let Err(error) = self.guard.delete_keys()
                {
                    tracing::error!(%error, "this removed node still has the cluster's keys");
                }
                self.applier.moves.stop();
                self.replicas.cleaners.stop();
                self.scrub.stop(self.log_dirs().dirs());
                self.indexer.stop();
                self.replicas.close_logs();
            });
            let _ = close_task.await;
        })
    }

    /// A topic that has partitions on this node.
    pub fn topic(&self, topic: TopicRef<'_>) -> Result<Arc<Topic>, PartitionError> {
        self.replicas.topic(topic)
    }

    /// The clock, disk, network and random numbers of this node.
    #[must_use]
    pub fn env(&self) -> &Env {
        &self.node.env
    }

    /// The id of this node.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.node.id
    }

    /// The current settings.
    #[must_use]
    pub fn config(&self) -> Arc<BrokerConfig> {
        self.node.config()
    }

    /// The newest cluster metadata.
    #[must_use]
    pub fn image(&self) -> Arc<Image> {
        self.node.image()
    }

    /// What all parts of this node share: its id, its settings and the metadata.
    #[must_use]
    pub fn local_node(&self) -> &Arc<Node> {
        &self.node
    }

    /// Decides who may do what on this node.
    #[must_use]
    pub fn guard(&self) -> &Arc<SecurityGuard> {
        &self.guard
    }

    /// The partitions of this node.
    #[must_use]
    pub fn replicas(&self) -> &Arc<Replicas> {
        &self.replicas
    }

    /// The memory budget for requests and responses in flight.
    #[must_use]
    pub fn budget(&self) -> &Budget {
        &self.replicas.budget
    }

    /// Runs reads that have to wait for a disk.
    #[must_use]
    pub fn cold_reads(&self) -> &ColdReads {
        &self.replicas.cold_reads
    }

    /// The log directories.
    #[must_use]
    pub fn log_dirs(&self) -> &LogDirs {
        &self.replicas.log_dirs
    }

    /// The first log directory that could be opened. For nodes with only one.
    #[must_use]
    pub fn log_dir(&self) -> &Arc<LogDir> {
        // A node without any does not start.
        &self.log_dirs().online()[0].dir
    }

    /// All topics that have partitions on this node, in no particular order.
    #[must_use]
    pub fn topics(&self) -> Vec<Arc<Topic>> {
        self.replicas.topics.topics()
    }

    /// The uploads to the bucket.
    #[must_use]
    pub fn tiers(&self) -> &Tiers {
        &self.cluster.tiers
    }

    /// The moves of replicas between log directories.
    #[must_use]
    pub fn moves(&self) -> &Arc<LogDirMoves> {
        &self.applier.moves
    }

    /// What runs on top of the partitions.
    #[must_use]
    pub fn drivers(&self) -> &Arc<Drivers> {
        &self.drivers
    }

    /// The groups.
    #[must_use]
    pub fn groups(&self) -> &Arc<Groups> {
        &self.drivers.groups
    }

    /// The transactions.
    #[must_use]
    pub fn transactions(&self) -> &Arc<Transactions> {
        &self.drivers.transactions
    }

    /// The queues.
    #[must_use]
    pub fn queues(&self) -> &Arc<Queues> {
        &self.drivers.queues
    }

    /// Shows and changes settings.
    #[must_use]
    pub fn settings(&self) -> &Arc<Settings> {
        &self.settings
    }

    /// Carries out the operations of users on topics and settings.
    #[must_use]
    pub fn administration(&self) -> &Arc<Administration> {
        &self.administration
    }

    /// Changes users, ACLs, quotas and tokens.
    #[must_use]
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Changes the cluster as a whole, and tells what is wrong with it.
    #[must_use]
    pub fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    /// The membership of this node in its cluster.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Passes the administrative requests of the command line to the gateway.
    #[must_use]
    pub fn admin_dispatcher(&self) -> &AdminDispatcher {
        &self.admin_dispatcher
    }

    /// The open connections of all front ends.
    #[must_use]
    pub fn connections(&self) -> &Arc<activity::Connections> {
        &self.connections
    }
}
