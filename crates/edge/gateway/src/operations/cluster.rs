//! Users, ACLs, quotas, elections and metrics.

use broker::access::{Action, PolicyChange, Resource};
use broker::admin::{ElectLeaders, ElectionType, ExecutionMode};
use monitor::metrics::{Scrape, ScrapeView};

use crate::agent::Agent;
use crate::error::Result;

impl Agent {
    /// Changes users, ACLs or quotas. Fails with the first change that is rejected.
    #[env::boxed]
    pub async fn change_policy(&self, changes: Vec<PolicyChange>) -> Result<()> {
        self.execute_all(changes, ExecutionMode::Apply)
            .await
            .map(drop)
    }

    /// Runs a preferred leader election for all partitions. Returns how many leaders have changed.
    #[env::boxed]
    pub async fn elect_preferred_leaders(&self) -> Result<usize> {
        let election = ElectLeaders {
            partitions: None,
            election: ElectionType::Preferred,
        };
        let outcomes = self.execute(election, ExecutionMode::Apply).await;
        self.gateway.stats_collector().invalidate();
        Ok(outcomes?
            .iter()
            .filter(|(_, _, result)| result.is_ok())
            .count())
    }

    /// The metrics that the caller may see, ready to be rendered.
    #[env::boxed]
    pub async fn scrape_metrics(&self, view: ScrapeView) -> Result<Scrape> {
        self.require(Action::Describe, Resource::CLUSTER)?;
        let broker = self.gateway.broker.clone();
        let cluster_stats = self.gateway.stats_collector().cluster_stats().await;
        Ok(Scrape::new(
            broker,
            cluster_stats,
            self.caller().clone(),
            view,
            self.gateway.metrics(),
        ))
    }
}
