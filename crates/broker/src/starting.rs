//! The first half of a start: which node this is, and its metadata.
//!
//! A node with an empty folder and a join list looks for its cluster before it writes anything. A node that has other
//! nodes takes part in the quorum from the moment its metadata is open, because it needs their help to continue. In both
//! cases the caller has to pass their messages on before the start is complete ([`Waiting`]).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use env::Env;
use log::Claim;
use metadata::{BoxFuture, Defaults, Endpoint, Found, NodeId, Quorum, QuorumConfig, Seeker};
use security::Guard;
use tokio::sync::watch;

use crate::broker::{Broker, METADATA_DIR, StartError};
use crate::condition::Condition;
use crate::config::BrokerConfig;
use crate::error::QuorumUnavailable;
use crate::log_dirs::Claimed;
use crate::questions::{self, Asked};
use crate::relay::RELAYED;

/// When a waiting node first says whom it waits for, and how often it looks for a change after that.
const TELL_EVERY: Duration = Duration::from_secs(3);

/// A node that is about to start.
pub struct Starting {
    waiting: Waiting,
    endpoints: Vec<Endpoint>,
}

/// A node whose metadata is open.
pub(crate) struct Opened {
    pub(crate) env: Env,
    pub(crate) config: BrokerConfig,
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) claimed: Claimed,
    pub(crate) quorum: Quorum,
    pub(crate) guard: Arc<Guard>,
}

/// What a starting node shows to others.
#[derive(Clone, Debug)]
pub struct Waiting(Arc<Shown>);

#[derive(Debug)]
struct Shown {
    env: Env,
    config: BrokerConfig,
    guard: Arc<Guard>,
    stage: watch::Sender<Stage>,
}

#[derive(Clone, Debug)]
enum Stage {
    Begun,
    Seeking(Arc<Seeker>),
    Open(NodeId, Quorum),
}

/// Answers messages of other nodes, and the questions of an operator.
#[derive(Clone, Debug)]
pub enum NodeMessages {
    /// The node starts.
    Starting(Waiting),
    /// It runs.
    Running(Arc<Broker>),
}

impl NodeMessages {
    /// Answers one message.
    pub async fn answer(&self, message: Bytes) -> Result<Vec<u8>, QuorumUnavailable> {
        if questions::is_question(&message) {
            return Ok(Box::pin(questions::answer(self, &message)).await);
        }
        let answer = match self {
            NodeMessages::Running(broker) if let Some(relayed) = message.strip_prefix(RELAYED) => {
                let refused = || QuorumUnavailable("no front end takes the message".to_owned());
                return broker.inbox.offer(relayed).then(Vec::new).ok_or_else(refused);
            }
            NodeMessages::Running(broker) => broker.quorum.handle(message).await,
            NodeMessages::Starting(waiting) => match waiting.stage() {
                Stage::Begun => {
                    return Err(QuorumUnavailable("the node has just begun to start".to_owned()));
                }
                Stage::Seeking(seeker) => seeker.answer(&message),
                Stage::Open(_, quorum) => quorum.handle(message).await,
            },
        };
        answer.map_err(|error| QuorumUnavailable(error.to_string()))
    }

    pub(crate) fn condition(&self) -> Condition {
        match self {
            NodeMessages::Starting(waiting) => waiting.condition(),
            NodeMessages::Running(broker) => broker.condition(),
        }
    }

    /// The node with its metadata, once that is open.
    pub(crate) fn asked(&self) -> Option<Asked> {
        match self {
            NodeMessages::Running(broker) => Some(Asked::of(broker)),
            NodeMessages::Starting(waiting) => {
                let Stage::Open(node, quorum) = waiting.stage() else { return None };
                let Shown { env, config, .. } = &*waiting.0;
                let (log_dirs, defaults) = (config.log_dirs.clone(), defaults(config, node));
                Some(Asked { env: env.clone(), node, quorum, log_dirs, defaults })
            }
        }
    }
}

impl Waiting {
    fn stage(&self) -> Stage {
        self.0.stage.borrow().clone()
    }

    /// Returns once the start depends on other nodes, whose messages have to be answered from then on. Never returns for
    /// a node that is alone.
    pub async fn begun(&self) {
        let waits = |stage: &Stage| match stage {
            Stage::Begun => false,
            Stage::Seeking(_) => true,
            Stage::Open(_, quorum) => quorum.waits_for_others(),
        };
        // The sender lives as long as `self`.
        let _ = self.0.stage.subscribe().wait_for(waits).await;
    }

    /// Whom the node waits for.
    #[must_use]
    pub fn condition(&self) -> Condition {
        match self.stage() {
            Stage::Begun => Condition::of_empty(&Default::default()),
            Stage::Seeking(seeker) => Condition::of_empty(&seeker.obstacles()),
            Stage::Open(node, quorum) => Condition::of_starting(node, &quorum),
        }
    }

    /// Recognizes other nodes.
    #[must_use]
    pub fn guard(&self) -> &Arc<Guard> {
        &self.0.guard
    }

    /// The settings that the node starts with.
    #[must_use]
    pub fn config(&self) -> &BrokerConfig {
        &self.0.config
    }

    /// Logs whom the node waits for, whenever that changes.
    async fn tell(&self) -> std::convert::Infallible {
        self.begun().await;
        let mut told = Vec::new();
        loop {
            env::clock::sleep(TELL_EVERY).await;
            let problems = self.condition().problems;
            for problem in problems.iter().filter(|problem| !told.contains(*problem)) {
                tracing::warn!("{problem}");
            }
            told = problems;
        }
    }
}

impl Starting {
    /// What the node shows while [`Starting::finish`] runs.
    #[must_use]
    pub fn waiting(&self) -> Waiting {
        self.waiting.clone()
    }

    /// Starts the node. Dropping the future is like a kill, which the folder survives at any moment.
    pub fn finish(self) -> BoxFuture<'static, Result<Arc<Broker>, StartError>> {
        Box::pin(async move {
            let waiting = self.waiting();
            let start = async { Broker::start_now(self.open().await?).await };
            tokio::select! {
                started = Box::pin(start) => started,
                never = waiting.tell() => match never {},
            }
        })
    }

    async fn open(self) -> Result<Opened, StartError> {
        let Starting { waiting, endpoints } = self;
        let Shown { env, config, guard, stage } = &*waiting.0;
        let for_nodes = endpoints.iter().find(|endpoint| endpoint.name == config.node_listener);
        let address = for_nodes.or(endpoints.first()).map(address);
        let mut quorum_config = QuorumConfig {
            address: address.clone(),
            node_listener: config.node_listener.clone(),
            join: config.cluster_join.clone(),
            expects_others: config.is_on_join_list || !config.cluster_join.is_empty(),
            ..QuorumConfig::default()
        };
        let address = address.unwrap_or_default();
        let config = identify(&waiting, &address, &mut quorum_config).await?;
        let claimed = Claimed::take(env, &config)?;
        guard.settle(&address)?;
        let node = NodeId(config.node_id);
        quorum_config.cluster_id = Some(claimed.cluster_id().to_owned());
        quorum_config.defaults = defaults(&config, node);
        let metadata_dir = config.metadata_log_dir.join(METADATA_DIR);
        let quorum = Quorum::open(env.clone(), metadata_dir, node, quorum_config).await?;
        let (members, admitting) = (quorum.clone(), config.cluster_join.clone());
        guard.know_members(move || {
            let known = members.status().peers.into_iter().filter_map(|peer| peer.address);
            known.chain(admitting.iter().cloned()).collect()
        });
        if !quorum.is_alone()
            && let Err(error) = guard.check_for_cluster()
        {
            quorum.shutdown().await;
            return Err(error.into());
        }
        stage.send_replace(Stage::Open(node, quorum.clone()));
        Ok(Opened { env: env.clone(), config, endpoints, claimed, quorum, guard: guard.clone() })
    }
}

pub(crate) async fn prepare(
    env: Env,
    config: BrokerConfig,
    endpoints: Vec<Endpoint>,
) -> Result<Starting, StartError> {
    let guard = Guard::open(&env, &config).await?;
    if !config.cluster_join.is_empty() {
        guard.check_for_cluster()?;
    }
    let shown =
        Shown { env: guard.env_of_node(), config, guard, stage: watch::Sender::new(Stage::Begun) };
    Ok(Starting { waiting: Waiting(Arc::new(shown)), endpoints })
}

/// `host:port`, as a resolver takes it.
pub(crate) fn address(endpoint: &Endpoint) -> String {
    match endpoint.host.contains(':') {
        true => format!("[{}]:{}", endpoint.host, endpoint.port),
        false => format!("{}:{}", endpoint.host, endpoint.port),
    }
}

/// The start settings that the controller reads.
pub(crate) fn defaults(config: &BrokerConfig, node: NodeId) -> Defaults {
    let topics = &config.topic_defaults;
    let min_in_sync = topics.min_insync_replicas.and_then(|min| usize::try_from(min).ok());
    Defaults { node, min_in_sync, allows_unclean: topics.unclean_leader_election_enable }
}

/// Finds the node id: the operator's choice, else that of the data directory, else one from the cluster. A folder
/// without metadata looks for its cluster first, if the node is meant to be one of several.
async fn identify(
    waiting: &Waiting,
    address: &str,
    quorum: &mut QuorumConfig,
) -> Result<BrokerConfig, StartError> {
    let Shown { env, config, stage, .. } = &*waiting.0;
    // `Claimed::take` reports what is wrong with the directory.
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
    let seeker = Arc::new(Seeker::new(
        env,
        address.to_owned(),
        quorum.join.clone(),
        config.is_on_join_list,
        wanted,
    ));
    stage.send_replace(Stage::Seeking(seeker.clone()));
    match seeker.seek().await? {
        Found::Cluster(admission) => {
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
        Found::Nothing => {
            tracing::info!("no node on the join list has a cluster, so this one founds it");
            quorum.join.clear();
            config.cluster_join.clear();
        }
    }
    Ok(config)
}
