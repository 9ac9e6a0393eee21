//! The first half of a start: which node this is, and its metadata.
//!
//! A new node of an existing cluster asks a member for the cluster's id and its own. A node that has other
//! nodes takes part in the quorum from the moment its metadata is open, because it needs their help to
//! continue. So the caller has to pass their messages on before the start is complete.

use std::sync::Arc;

use bytes::Bytes;
use env::Env;
use log::Claim;
use metadata::{BoxFuture, Endpoint, NodeId, Quorum, QuorumConfig, ask_to_join};
use security::Guard;

use crate::broker::{Broker, METADATA_DIR, StartError};
use crate::config::BrokerConfig;
use crate::error::QuorumUnavailable;
use crate::log_dirs::Claimed;
use crate::relay::{Inbox, RELAYED};

/// A node whose metadata is open.
pub struct Starting {
    pub(crate) env: Env,
    pub(crate) config: BrokerConfig,
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) claimed: Claimed,
    pub(crate) quorum: Quorum,
    pub(crate) guard: Arc<Guard>,
}

/// Answers messages of other nodes to the metadata quorum.
#[derive(Clone, Debug)]
pub struct NodeMessages(pub(crate) Quorum, pub(crate) Inbox);

impl NodeMessages {
    /// Answers one message.
    pub async fn answer(&self, message: Bytes) -> Result<Vec<u8>, QuorumUnavailable> {
        if let Some(relayed) = message.strip_prefix(RELAYED) {
            let refused = || QuorumUnavailable("no front end takes the message".to_owned());
            return self.1.offer(relayed).then(Vec::new).ok_or_else(refused);
        }
        self.0.handle(message).await.map_err(|error| QuorumUnavailable(error.to_string()))
    }
}

impl Starting {
    /// Whether there are other nodes, whose messages have to be answered while the start goes on.
    #[must_use]
    pub fn has_peers(&self) -> bool {
        !self.quorum.is_alone()
    }

    /// Answers messages of other nodes.
    #[must_use]
    pub fn node_messages(&self) -> NodeMessages {
        NodeMessages(self.quorum.clone(), Inbox::default())
    }

    /// Recognizes other nodes.
    #[must_use]
    pub fn guard(&self) -> Arc<Guard> {
        self.guard.clone()
    }

    /// The name of the listener that other nodes connect to.
    #[must_use]
    pub fn node_listener(&self) -> &str {
        &self.config.node_listener
    }

    /// The second half of the start.
    pub fn finish(self) -> BoxFuture<'static, Result<Arc<Broker>, StartError>> {
        Box::pin(Broker::start_now(self))
    }
}

pub(crate) async fn open(
    env: Env,
    config: BrokerConfig,
    endpoints: Vec<Endpoint>,
) -> Result<Starting, StartError> {
    let guard = Guard::open(&env, &config).await?;
    if !config.cluster_join.is_empty() {
        guard.check_for_cluster()?;
    }
    let env = guard.env_of_node();
    let config = identify(&env, config).await?;
    let claimed = Claimed::take(&env, &config)?;
    let metadata_dir = config.metadata_log_dir.join(METADATA_DIR);
    let for_nodes = endpoints.iter().find(|endpoint| endpoint.name == config.node_listener);
    let address = for_nodes.or(endpoints.first()).map(address);
    guard.settle(address.as_deref().unwrap_or_default())?;
    let quorum_config = QuorumConfig {
        cluster_id: Some(claimed.cluster_id().to_owned()),
        address,
        node_listener: config.node_listener.clone(),
        join: config.cluster_join.clone(),
        ..QuorumConfig::default()
    };
    let node = NodeId(config.node_id);
    let quorum = Quorum::open(env.clone(), metadata_dir, node, quorum_config).await?;
    if !quorum.is_alone()
        && let Err(error) = guard.check_for_cluster()
    {
        quorum.shutdown().await;
        return Err(error.into());
    }
    Ok(Starting { env, config, endpoints, claimed, quorum, guard })
}

/// `host:port`, as a resolver takes it.
pub(crate) fn address(endpoint: &Endpoint) -> String {
    match endpoint.host.contains(':') {
        true => format!("[{}]:{}", endpoint.host, endpoint.port),
        false => format!("{}:{}", endpoint.host, endpoint.port),
    }
}

/// Finds the node id: the operator's choice, else that of the data directory, else one from the cluster.
async fn identify(env: &Env, config: BrokerConfig) -> Result<BrokerConfig, StartError> {
    match Claim::look(&*env.disk, &config.metadata_log_dir) {
        Ok(Some(identity)) if !config.node_id_is_set => {
            Ok(config.with_node_id(identity.node_id, "the data directory"))
        }
        Ok(None) if !config.cluster_join.is_empty() => {
            let chosen = config.node_id_is_set.then_some(NodeId(config.node_id));
            let admission = ask_to_join(env, &config.cluster_join, chosen).await?;
            let mut config = config.with_node_id(admission.node.0, "the cluster");
            config.cluster_id = Some(admission.cluster_id);
            Ok(config)
        }
        // `Claimed::take` reports what is wrong with the directory.
        Ok(_) | Err(_) => Ok(config),
    }
}
