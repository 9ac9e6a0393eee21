//! The first half of a start: which node this is, and its metadata.
//!
//! A node with an empty data directory and a join list looks for its cluster before it writes
//! anything. A node that has other nodes takes part in the quorum from the moment its metadata is
//! open, because it needs their help to continue. In both cases the caller has to pass their
//! messages on before the start is complete ([`NodeInStartup`]).

use std::sync::Arc;

use bucket::Bucket;
use env::Env;
use log::LogDirClaim;
use metadata::{
    BoxFuture, ClusterClock, ClusterDiscovery, DiscoveryOutcome, Endpoint, NodeId, Quorum,
    QuorumConfig,
};
use security::SecurityGuard;
use tokio::sync::watch;

use crate::broker::{Broker, OpenedNode};
use crate::recovery::cluster::ClusterRecovery;
use crate::waiting::{NodeInStartup, StartStage, StartingState, to_controller_defaults};
use config::BrokerConfig;
use replicas::log_dirs::{ClaimedLogDirs, METADATA_DIR};
use replicas::{StartError, endpoint_address};

/// A node that is about to start.
pub struct PreparedStart {
    starting_node: NodeInStartup,
    endpoints: Vec<Endpoint>,
    clock: Arc<ClusterClock>,
    bucket: Option<Bucket>,
}

impl Broker {
    /// Starts a node. `endpoints` are the addresses that clients are told to connect to. A node
    /// that is not alone has to respond to the others meanwhile, see [`Broker::prepare_start`].
    pub fn start(
        env: Env,
        config: BrokerConfig,
        endpoints: Vec<Endpoint>,
    ) -> BoxFuture<'static, Result<Arc<Broker>, StartError>> {
        Box::pin(async move {
            Broker::prepare_start(env, config, endpoints)
                .await?
                .finish()
                .await
        })
    }

    /// Prepares a start, so that the caller can respond to other nodes and operators while
    /// [`PreparedStart::finish`] waits.
    pub fn prepare_start(
        env: Env,
        config: BrokerConfig,
        endpoints: Vec<Endpoint>,
    ) -> BoxFuture<'static, Result<PreparedStart, StartError>> {
        Box::pin(prepare(env, config, endpoints))
    }
}

impl PreparedStart {
    /// A handle that responds to other nodes and operators while [`PreparedStart::finish`] runs.
    #[must_use]
    pub fn starting_node(&self) -> NodeInStartup {
        self.starting_node.clone()
    }

    /// Starts the node: opens its metadata, waits for its cluster, and opens its partitions. Logs
    /// what it waits for meanwhile. Dropping the future is like a kill, which the data directory
    /// survives at any moment.
    pub fn finish(self) -> BoxFuture<'static, Result<Arc<Broker>, StartError>> {
        Box::pin(async move {
            let starting_node = self.starting_node();
            let start = async {
                let opened = self.open_metadata().await?;

                // A node that waits for its cluster already responds to other nodes, so it has to
                // follow new certificates.
                let guard = opened.guard.clone();
                let reload_certificates = async {
                    guard.watch_certificates().await;
                    std::future::pending::<std::convert::Infallible>().await
                };
                tokio::select! {
                    biased;
                    result = Broker::complete_start(opened) => result,
                    never = reload_certificates => match never {},
                }
            };
            tokio::select! {
                result = Box::pin(start) => result,
                never = starting_node.log_wait_reasons() => match never {},
            }
        })
    }

    /// The first half of a start: determines the node id, locks the data directory, and opens the
    /// metadata quorum. From then on, the node can take part in a recovery of the cluster.
    async fn open_metadata(self) -> Result<OpenedNode, StartError> {
        let PreparedStart {
            starting_node,
            endpoints,
            clock,
            bucket,
        } = self;
        let StartingState {
            env,
            config,
            guard,
            stage,
        } = &*starting_node.0;
        let inter_broker_endpoint = endpoints
            .iter()
            .find(|endpoint| endpoint.name == config.node_listener);
        let address = inter_broker_endpoint
            .or(endpoints.first())
            .map(endpoint_address);
        let mut quorum_config = QuorumConfig {
            address: address.clone(),
            node_listener: config.node_listener.clone(),
            join: config.cluster_join.clone(),
            expects_others: config.is_on_join_list || !config.cluster_join.is_empty(),
            clock: Some(clock),
            ..QuorumConfig::default()
        };

        let address = address.unwrap_or_default();
        let config = resolve_node_id(&starting_node, &address, &mut quorum_config).await?;
        let claimed_dirs = ClaimedLogDirs::inspect_and_claim(env, &config)?;
        // Writes the node's security files, now that the directory is locked.
        guard.write_security_dir(&address)?;

        let node = NodeId(config.node_id);
        quorum_config.cluster_id = Some(claimed_dirs.cluster_id().to_owned());
        quorum_config.defaults = to_controller_defaults(&config, node);
        let metadata_dir = config.metadata_log_dir.join(METADATA_DIR);
        let quorum = Quorum::open(env.clone(), metadata_dir, node, quorum_config).await?;
        // Lets the security layer look up the addresses of the other members: those in the quorum,
        // and those on the join list.
        let quorum_handle = quorum.clone();
        let join_list = config.cluster_join.clone();
        guard.set_peer_addresses(move || {
            let peer_addresses = quorum_handle
                .status()
                .peers
                .into_iter()
                .filter_map(|peer| peer.address);
            peer_addresses.chain(join_list.iter().cloned()).collect()
        });

        let cluster_check = if quorum.is_alone() {
            Ok(())
        } else {
            guard.check_inter_broker_authentication()
        };
        // A cluster that was secured must not start without authentication.
        if let Err(error) = guard
            .check_authentication_kept(quorum.image().policy())
            .and(cluster_check)
        {
            quorum.shutdown().await;
            return Err(error.into());
        }

        let recovery = Arc::new(ClusterRecovery::new(env, node, quorum.clone(), &config));
        recovery.register_handlers();
        stage.send_replace(StartStage::MetadataOpen(node, quorum.clone()));
        Ok(OpenedNode {
            env: env.clone(),
            config,
            endpoints,
            claimed_dirs,
            quorum,
            recovery,
            guard: guard.clone(),
            bucket,
        })
    }
}

/// Sets up the parts of a node's start that need no other node: tiered storage, the clock that
/// follows the cluster's time, and security.
async fn prepare(
    env: Env,
    config: BrokerConfig,
    endpoints: Vec<Endpoint>,
) -> Result<PreparedStart, StartError> {
    // The bucket gets the plain network, because the node's own network uses the cluster's TLS.
    let bucket = config
        .remote
        .bucket
        .as_ref()
        .map(|bucket_config| Bucket::open(&env, bucket_config))
        .transpose()
        .map_err(StartError::Bucket)?;

    let clock = Arc::new(ClusterClock::new(env.clock.clone()));
    let env = Env {
        clock: clock.clone(),
        ..env
    };
    let guard = SecurityGuard::open(&env, &config).await?;
    // A node that will join a cluster must be able to authenticate to the other nodes.
    if !config.cluster_join.is_empty() {
        guard.check_inter_broker_authentication()?;
    }

    let state = StartingState {
        env: guard.inter_broker_env(),
        config,
        guard,
        stage: watch::Sender::new(StartStage::Initial),
    };
    Ok(PreparedStart {
        starting_node: NodeInStartup(Arc::new(state)),
        endpoints,
        clock,
        bucket,
    })
}

/// Returns the settings with the node id: the operator's choice, else that of the data directory,
/// else one from the cluster. A node without metadata looks for its cluster first, if it is meant
/// to be one of several. `quorum_config` is updated to join the cluster that it has found, or to
/// found a new one.
async fn resolve_node_id(
    starting_node: &NodeInStartup,
    address: &str,
    quorum_config: &mut QuorumConfig,
) -> Result<BrokerConfig, StartError> {
    let StartingState {
        env, config, stage, ..
    } = &*starting_node.0;
    // Claiming the log directories reports what is wrong with this one.
    let Ok(identity) = LogDirClaim::peek_identity(&*env.disk, &config.metadata_log_dir) else {
        return Ok(config.clone());
    };

    let mut config = match &identity {
        Some(identity) if !config.node_id_is_set => config
            .clone()
            .with_node_id(identity.node_id, "the data directory"),
        _ => config.clone(),
    };
    if !quorum_config.expects_others
        || !Quorum::is_empty(env, &config.metadata_log_dir.join(METADATA_DIR))
    {
        return Ok(config);
    }

    let requested_id =
        (config.node_id_is_set || identity.is_some()).then_some(NodeId(config.node_id));
    let seeker = ClusterDiscovery::new(
        env,
        address.to_owned(),
        quorum_config.join.clone(),
        config.is_on_join_list,
        requested_id,
    );

    stage.send_replace(StartStage::SeekingCluster(seeker.clone()));
    let outcome = seeker.discover().await;
    // Other nodes connect again, and reach the quorum once it is open.
    stage.send_replace(StartStage::Initial);
    seeker.link().close();

    match outcome? {
        DiscoveryOutcome::Cluster(admission) => {
            if let Some(identity) = identity {
                identity.check(
                    &config.metadata_log_dir,
                    config.node_id,
                    Some(&admission.cluster_id),
                )?;
            }

            config = config.with_node_id(admission.node.0, "the cluster");
            config.cluster_id = Some(admission.cluster_id);
            quorum_config.join.push(admission.leader);
            quorum_config.identity = admission.identity;
            config.cluster_join.clone_from(&quorum_config.join);
        }
        DiscoveryOutcome::NoCluster => {
            tracing::info!("no node on the join list has a cluster, so this one founds it");
            quorum_config.join.clear();
            config.cluster_join.clear();
        }
    }
    Ok(config)
}
