//! The first half of a start: which node this is, and its metadata.
//!
//! A node with an empty data directory and a join list looks for its cluster before it writes anything. A node that has other nodes
//! takes part in the quorum from the moment its metadata is open, because it needs their help to continue. In both cases the caller has
//! to pass their messages on before the start is complete ([`WaitingNode`]).

use std::sync::Arc;

use bucket::Bucket;
use env::Env;
use log::Claim;
use metadata::{
    BoxFuture, ClusterClock, Endpoint, NodeId, Quorum, QuorumConfig, SeekOutcome, Seeker,
};
use security::Guard;
use tokio::sync::watch;

use crate::broker::{Broker, OpenedNode};
use crate::recovery::cluster::RecoveryNode;
use crate::waiting::{Stage, StartingState, WaitingNode, defaults};
use config::BrokerConfig;
use replicas::log_dirs::{ClaimedLogDirs, METADATA_DIR};
use replicas::{StartError, address};

/// A node that is about to start.
pub struct Starting {
    waiting: WaitingNode,
    endpoints: Vec<Endpoint>,
    clock: Arc<ClusterClock>,
    bucket: Option<Bucket>,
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
        Box::pin(prepare(env, config, endpoints))
    }
}

impl Starting {
    /// What the node shows while [`Starting::finish`] runs.
    #[must_use]
    pub fn waiting(&self) -> WaitingNode {
        self.waiting.clone()
    }

    /// Starts the node. Dropping the future is like a kill, which the data directory survives at any moment.
    pub fn finish(self) -> BoxFuture<'static, Result<Arc<Broker>, StartError>> {
        Box::pin(async move {
            let waiting = self.waiting();
            let start = async {
                let opened = self.open().await?;

                // A node that waits for its cluster already answers other nodes, so it has to follow new certificates.
                let guard = opened.guard.clone();
                let watch = async {
                    guard.watch_certificates().await;
                    std::future::pending::<std::convert::Infallible>().await
                };
                tokio::select! {
                    biased;
                    started = Broker::start_now(opened) => started,
                    never = watch => match never {},
                }
            };
            tokio::select! {
                started = Box::pin(start) => started,
                never = waiting.tell() => match never {},
            }
        })
    }

    /// Determines the node id, locks the data directory, and opens the metadata quorum.
    async fn open(self) -> Result<OpenedNode, StartError> {
        let Starting { waiting, endpoints, clock, bucket } = self;
        let StartingState { env, config, guard, stage } = &*waiting.0;
        let for_nodes = endpoints.iter().find(|endpoint| endpoint.name == config.node_listener);
        let address = for_nodes.or(endpoints.first()).map(address);
        let mut quorum_config = QuorumConfig {
            address: address.clone(),
            node_listener: config.node_listener.clone(),
            join: config.cluster_join.clone(),
            expects_others: config.is_on_join_list || !config.cluster_join.is_empty(),
            clock: Some(clock),
            ..QuorumConfig::default()
        };

        let address = address.unwrap_or_default();
        let config = identify(&waiting, &address, &mut quorum_config).await?;
        let claimed = ClaimedLogDirs::take(env, &config)?;
        guard.settle(&address)?;

        let node = NodeId(config.node_id);
        quorum_config.cluster_id = Some(claimed.cluster_id().to_owned());
        quorum_config.defaults = defaults(&config, node);
        let metadata_dir = config.metadata_log_dir.join(METADATA_DIR);
        let quorum = Quorum::open(env.clone(), metadata_dir, node, quorum_config).await?;
        let members = quorum.clone();
        let admitting = config.cluster_join.clone();
        guard.know_members(move || {
            let known = members.status().peers.into_iter().filter_map(|peer| peer.address);
            known.chain(admitting.iter().cloned()).collect()
        });

        let for_cluster = if quorum.is_alone() { Ok(()) } else { guard.check_for_cluster() };
        if let Err(error) = guard.check_logins_kept(quorum.image().policy()).and(for_cluster) {
            quorum.shutdown().await;
            return Err(error.into());
        }

        let recovery = Arc::new(RecoveryNode::new(env, node, quorum.clone(), &config));
        recovery.serve();
        stage.send_replace(Stage::Open(node, quorum.clone()));
        Ok(OpenedNode {
            env: env.clone(),
            config,
            endpoints,
            claimed,
            quorum,
            recovery,
            guard: guard.clone(),
            bucket,
        })
    }
}

/// Sets up the bucket, the cluster clock and security: the parts of a start that need no other node.
async fn prepare(
    env: Env,
    config: BrokerConfig,
    endpoints: Vec<Endpoint>,
) -> Result<Starting, StartError> {
    // The bucket gets the plain network, because the node's own network uses the cluster's TLS.
    let bucket = config
        .remote
        .bucket
        .as_ref()
        .map(|it| Bucket::open(&env, it))
        .transpose()
        .map_err(StartError::Bucket)?;

    let clock = Arc::new(ClusterClock::new(env.clock.clone()));
    let env = Env { clock: clock.clone(), ..env };
    let guard = Guard::open(&env, &config).await?;
    if !config.cluster_join.is_empty() {
        guard.check_for_cluster()?;
    }

    let shown = StartingState {
        env: guard.env_of_node(),
        config,
        guard,
        stage: watch::Sender::new(Stage::Begun),
    };
    Ok(Starting { waiting: WaitingNode(Arc::new(shown)), endpoints, clock, bucket })
}

/// Returns the settings with the node id: the operator's choice, else that of the data directory, else one from the cluster. A node
/// without metadata looks for its cluster first, if it is meant to be one of several.
async fn identify(
    waiting: &WaitingNode,
    address: &str,
    quorum: &mut QuorumConfig,
) -> Result<BrokerConfig, StartError> {
    let StartingState { env, config, stage, .. } = &*waiting.0;
    // `ClaimedLogDirs::take` reports what is wrong with the directory.
    let Ok(identity) = Claim::look(&*env.disk, &config.metadata_log_dir) else {
        return Ok(config.clone());
    };

    let mut config = match &identity {
        Some(identity) if !config.node_id_is_set => {
            config.clone().with_node_id(identity.node_id, "the data directory")
        }
        _ => config.clone(),
    };
    if !quorum.expects_others || !Quorum::is_empty(env, &config.metadata_log_dir.join(METADATA_DIR))
    {
        return Ok(config);
    }

    let wanted = (config.node_id_is_set || identity.is_some()).then_some(NodeId(config.node_id));
    let seeker =
        Seeker::new(env, address.to_owned(), quorum.join.clone(), config.is_on_join_list, wanted);

    stage.send_replace(Stage::Seeking(seeker.clone()));
    let outcome = seeker.seek().await;
    // Other nodes connect again, and reach the quorum once it is open.
    stage.send_replace(Stage::Begun);
    seeker.link().close();

    match outcome? {
        SeekOutcome::Cluster(admission) => {
            if let Some(identity) = identity {
                identity.check(
                    &config.metadata_log_dir,
                    config.node_id,
                    Some(&admission.cluster_id),
                )?;
            }

            config = config.with_node_id(admission.node.0, "the cluster");
            config.cluster_id = Some(admission.cluster_id);
            quorum.join.push(admission.leader);
            quorum.identity = admission.identity;
            config.cluster_join.clone_from(&quorum.join);
        }
        SeekOutcome::Nothing => {
            tracing::info!("no node on the join list has a cluster, so this one founds it");
            quorum.join.clear();
            config.cluster_join.clear();
        }
    }
    Ok(config)
}
