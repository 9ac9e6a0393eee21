//! A node that is starting, as other nodes and people see it.

use std::sync::Arc;
use std::time::Duration;

use config::BrokerConfig;
use env::Env;
use metadata::{Defaults, NodeId, Quorum, Seeker};
use security::Guard;
use tokio::sync::watch;

use crate::condition::Condition;

/// The interval at which a starting node checks whom it waits for, and logs any change.
const TELL_EVERY: Duration = Duration::from_secs(3);

/// What a starting node shows to others.
#[derive(Clone, Debug)]
pub struct WaitingNode(pub(crate) Arc<StartingState>);

#[derive(Debug)]
pub(crate) struct StartingState {
    pub(crate) env: Env,
    pub(crate) config: BrokerConfig,
    pub(crate) guard: Arc<Guard>,
    pub(crate) stage: watch::Sender<Stage>,
}

#[derive(Clone, Debug)]
pub(crate) enum Stage {
    Begun,
    Seeking(Arc<Seeker>),
    Open(NodeId, Quorum),
}

impl WaitingNode {
    pub(crate) fn stage(&self) -> Stage {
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
            Stage::Open(node, quorum) if self.has_moved(node, &quorum) => {
                Condition::of_starting(node, &quorum).after_move()
            }
            Stage::Open(node, quorum) => Condition::of_starting(node, &quorum),
        }
    }

    /// Whether the node has none of the addresses under which its cluster knows it, and no join list.
    fn has_moved(&self, node: NodeId, quorum: &Quorum) -> bool {
        let config = &self.0.config;
        let is_advertised = |known: &metadata::Endpoint| {
            config
                .advertised_listeners
                .iter()
                .any(|it| it.host == known.host && it.port == known.port)
        };
        config.cluster_join.is_empty()
            && quorum.image().broker(node).is_some_and(|it| !it.endpoints.iter().any(is_advertised))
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
    pub(crate) async fn tell(&self) -> std::convert::Infallible {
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

/// The start settings that the controller reads.
pub(crate) fn defaults(config: &BrokerConfig, node: NodeId) -> Defaults {
    let topics = &config.topic_defaults;
    let min_in_sync = topics.min_insync_replicas.and_then(|min| usize::try_from(min).ok());
    Defaults {
        node,
        min_in_sync,
        allows_unclean: topics.unclean_leader_election_enable,
        keeps_placement: !config.balance.is_enabled,
    }
}
