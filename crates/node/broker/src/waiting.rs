//! A node that is starting, as other nodes and operators see it.

use std::sync::Arc;
use std::time::Duration;

use config::BrokerConfig;
use env::Env;
use metadata::{ClusterDiscovery, ControllerDefaults, NodeId, Quorum};
use security::SecurityGuard;
use tokio::sync::watch;

use crate::health::ClusterHealth;

/// The interval at which a starting node checks whom it waits for, and logs any change.
const WAIT_LOG_INTERVAL: Duration = Duration::from_secs(3);

/// A node that is still starting, and already responds to other nodes and operators.
#[derive(Clone, Debug)]
pub struct NodeInStartup(pub(crate) Arc<StartingState>);

#[derive(Debug)]
pub(crate) struct StartingState {
    pub(crate) env: Env,
    pub(crate) config: BrokerConfig,
    pub(crate) guard: Arc<SecurityGuard>,
    pub(crate) stage: watch::Sender<StartStage>,
}

/// How far a start has come.
#[derive(Clone, Debug)]
pub(crate) enum StartStage {
    Initial,
    SeekingCluster(Arc<ClusterDiscovery>),
    MetadataOpen(NodeId, Quorum),
}

impl NodeInStartup {
    pub(crate) fn stage(&self) -> StartStage {
        self.0.stage.borrow().clone()
    }

    /// Returns once the start depends on other nodes, whose messages have to be handled from then
    /// on. Never returns for a node that is alone.
    pub async fn wait_until_peers_needed(&self) {
        let needs_peers = |stage: &StartStage| match stage {
            StartStage::Initial => false,
            StartStage::SeekingCluster(_) => true,
            StartStage::MetadataOpen(_, quorum) => quorum.waits_for_others(),
        };
        // The sender lives as long as `self`.
        let _ = self.0.stage.subscribe().wait_for(needs_peers).await;
    }

    /// The health of a node that is still starting, which names whom it waits for.
    #[must_use]
    pub fn health(&self) -> ClusterHealth {
        match self.stage() {
            StartStage::Initial => ClusterHealth::for_empty_node(&Default::default()),
            StartStage::SeekingCluster(seeker) => {
                ClusterHealth::for_empty_node(&seeker.obstacles())
            }
            StartStage::MetadataOpen(node, quorum) if self.has_changed_address(node, &quorum) => {
                ClusterHealth::for_starting_node(node, &quorum).with_advice_for_new_address()
            }
            StartStage::MetadataOpen(node, quorum) => {
                ClusterHealth::for_starting_node(node, &quorum)
            }
        }
    }

    /// Whether the node has none of the addresses under which its cluster knows it, and no join
    /// list to find the others with.
    fn has_changed_address(&self, node: NodeId, quorum: &Quorum) -> bool {
        let config = &self.0.config;
        let is_advertised = |registered: &metadata::Endpoint| {
            config.advertised_listeners.iter().any(|listener| {
                listener.host == registered.host && listener.port == registered.port
            })
        };
        config.cluster_join.is_empty()
            && quorum
                .image()
                .broker(node)
                .is_some_and(|broker| !broker.endpoints.iter().any(is_advertised))
    }

    /// Recognizes other nodes.
    #[must_use]
    pub fn guard(&self) -> &Arc<SecurityGuard> {
        &self.0.guard
    }

    /// The settings that the node starts with.
    #[must_use]
    pub fn config(&self) -> &BrokerConfig {
        &self.0.config
    }

    /// Logs whom the starting node waits for, whenever that changes. Never returns.
    pub(crate) async fn log_wait_reasons(&self) -> std::convert::Infallible {
        self.wait_until_peers_needed().await;
        let mut logged_problems = Vec::new();
        loop {
            env::clock::sleep(WAIT_LOG_INTERVAL).await;
            let problems = self.health().problems;
            for problem in problems
                .iter()
                .filter(|problem| !logged_problems.contains(*problem))
            {
                tracing::warn!("{problem}");
            }
            logged_problems = problems;
        }
    }
}

/// The defaults for topics from this node's start settings, which it uses for its decisions as the
/// controller.
pub(crate) fn to_controller_defaults(config: &BrokerConfig, node: NodeId) -> ControllerDefaults {
    let topic_defaults = &config.topic_defaults;
    let min_in_sync = topic_defaults
        .min_insync_replicas
        .and_then(|min| usize::try_from(min).ok());
    ControllerDefaults {
        node,
        min_in_sync,
        allows_unclean: topic_defaults.unclean_leader_election_enable,
        is_balancing_disabled: !config.balance.is_enabled,
    }
}
