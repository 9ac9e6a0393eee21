//! Users, ACLs, quotas, elections and metrics.

use broker::access::{Action, Change, Invalid, Resource};
use broker::admin::{ElectLeaders, Election, Mode};
use monitor::metrics::{Scrape, View};

use crate::agent::Agent;
use crate::error::{Kind, Result};

impl Agent {
    /// Changes users, ACLs or quotas. The broker writes these changes to the audit log.
    #[env::boxed]
    pub async fn change_policy(&self, changes: Vec<Change>) -> Result<()> {
        for change in &changes {
            let is_quota = matches!(change, Change::SetQuota { .. });
            self.require(
                if is_quota { Action::AlterConfigs } else { Action::Alter },
                Resource::CLUSTER,
            )?;
        }
        let outcomes = self.gateway.broker.accounts().change_policy(self.caller(), changes).await?;
        match outcomes.into_iter().find_map(|outcome| outcome.err()) {
            None => Ok(()),
            Some(error @ Invalid::NotFound) => Err(Kind::NotFound.because(error)),
            Some(error) => Err(Kind::Invalid.because(error)),
        }
    }

    /// Runs a preferred leader election for all partitions. Returns how many leaders have changed.
    #[env::boxed]
    #[deprecated = "RN:pub:8106538:elect_preferred:elect_preferred_leaders"]
    pub async fn elect_preferred(&self) -> Result<usize> {
        let election = ElectLeaders { partitions: None, election: Election::Preferred };
        let outcomes = self.execute(election, Mode::Apply).await;
        self.gateway.surveyor().invalidate();
        Ok(outcomes?.iter().filter(|(_, _, result)| result.is_ok()).count())
    }

    /// The metrics that the caller may see, ready to be rendered.
    #[env::boxed]
    #[deprecated = "RN:pub:5943137:scrape:scrape_metrics"]
    pub async fn scrape(&self, view: View) -> Result<Scrape> {
        self.require(Action::Describe, Resource::CLUSTER)?;
        let broker = self.gateway.broker.clone();
        let cluster_stats = self.gateway.surveyor().survey().await;
        Ok(Scrape::new(broker, cluster_stats, self.caller().clone(), view, self.gateway.metrics()))
    }
}
