//! Users, ACLs, quotas, elections and metrics.

use broker::access::{Action, PolicyChange, PolicyError, Resource};
use broker::admin::{ElectLeaders, ElectionType, ExecutionMode};
use monitor::metrics::{Scrape, ScrapeView};

use crate::agent::Agent;
use crate::error::{Kind, Result};

impl Agent {
    /// Changes users, ACLs or quotas. The broker writes these changes to the audit log.
    #[env::boxed]
    pub async fn change_policy(&self, changes: Vec<PolicyChange>) -> Result<()> {
        for change in &changes {
            let is_quota = matches!(change, PolicyChange::SetQuota { .. });
            self.require(
                if is_quota {
                    Action::AlterConfigs
                } else {
                    Action::Alter
                },
                Resource::CLUSTER,
            )?;
        }
        let outcomes = self
            .gateway
            .broker
            .accounts()
            .change_policy(self.caller(), changes)
            .await?;
        match outcomes.into_iter().find_map(|outcome| outcome.err()) {
            None => Ok(()),
            Some(error @ PolicyError::NotFound) => Err(Kind::NotFound.error(error)),
            Some(error) => Err(Kind::Invalid.error(error)),
        }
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
