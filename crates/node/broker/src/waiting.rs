//! A node that is starting, as other nodes and operators see it.

use std::sync::Arc;
use std::time::Duration;

use config::BrokerConfig;
use env::Env;
use metadata::{Defaults, NodeId, Quorum, Seeker};
use security::Guard;
use tokio::sync::watch;

use crate::health::Condition;

/// The interval at which a starting node checks whom it waits for, and logs any change.
const WAIT_LOG_INTERVAL: Duration = Duration::from_secs(3);

/// A node that is still starting, and already responds to other nodes and operators.
#[derive(Clone, Debug)]
#[deprecated = "RN:pub:4550049:WaitingNode:NodeInStartup"]
pub struct WaitingNode(pub(crate) Arc<StartingState>);

#[derive(Debug)]
pub(crate) struct StartingState {
    pub(crate) env: Env,
    pub(crate) config: BrokerConfig,
    pub(crate) guard: Arc<Guard>,
    pub(crate) stage: watch::Sender<StartStage>,
}

/// How far a start has come.
#[derive(Clone, Debug)]
pub(crate) enum StartStage {
    Initial,
    SeekingCluster(Arc<Seeker>),
    MetadataOpen(NodeId, Quorum),
}

impl WaitingNode {
    pub(crate) fn stage(&self) -> StartStage {
        self.0.stage.borrow().clone()
    }

    /// Returns once the start depends on other nodes, whose messages have to be handled from then on. Never returns for a node that is alone.
    #[deprecated = "RN:pub:6795088:begun:wait_until_peers_needed"]
    pub async fn begun(&self) {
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
    #[deprecated = "RN:pub:2455272:condition:health"]
    pub fn condition(&self) -> Condition {
        match self.stage() {
            StartStage::Initial => Condition::for_empty_node(&Default::default()),
            StartStage::SeekingCluster(seeker) => Condition::for_empty_node(&seeker.obstacles()),
            StartStage::MetadataOpen(node, quorum) if self.has_changed_address(node, &quorum) => {
                Condition::for_starting_node(node, &quorum).with_advice_for_new_address()
            }
            StartStage::MetadataOpen(node, quorum) => Condition::for_starting_node(node, &quorum),
        }
    }

    /// Whether the node has none of the addresses under which its cluster knows it, and no join list to find the others with.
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
    pub fn guard(&self) -> &Arc<Guard> {
        &self.0.guard
    }

    /// The settings that the node starts with.
    #[must_use]
    pub fn config(&self) -> &BrokerConfig {
        &self.0.config
    }

    /// Logs whom the starting node waits for, whenever that changes. Never returns.
    pub(crate) async fn log_wait_reasons(&self) -> std::convert::Infallible {
        self.begun().await;
        let mut logged_problems = Vec::new();
        loop {
            env::clock::sleep(WAIT_LOG_INTERVAL).await;
            let problems = self.condition().problems;
            for problem in problems.iter().filter(|problem| !logged_problems.contains(*problem)) {
                tracing::warn!("{problem}");
            }
            logged_problems = problems;
        }
    }
}

/// The defaults for topics from this node's start settings, which it uses for its decisions as the controller.
pub(crate) fn to_controller_defaults(config: &BrokerConfig, node: NodeId) -> Defaults {
    let topic_defaults = &config.topic_defaults;
    let min_in_sync = topic_defaults.min_insync_replicas.and_then(|min| usize::try_from(min).ok());
    Defaults {
        node,
        min_in_sync,
        allows_unclean: topic_defaults.unclean_leader_election_enable,
        keeps_placement: !config.balance.is_enabled,
    }
}
