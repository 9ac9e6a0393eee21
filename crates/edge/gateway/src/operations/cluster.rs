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
        match outcomes.into_iter().find_map(|it| it.err()) {
            None => Ok(()),
            Some(refusal @ Invalid::NotFound) => Err(Kind::NotFound.because(refusal)),
            Some(refusal) => Err(Kind::Invalid.because(refusal)),
        }
    }

    /// Gives partitions to their preferred leaders. Returns how many have changed.
    #[env::boxed]
    pub async fn elect_preferred(&self) -> Result<usize> {
        let election = ElectLeaders { partitions: None, election: Election::Preferred };
        let outcomes = self.execute(election, Mode::Apply).await;
        self.gateway.surveyor().note_change(true);
        Ok(outcomes?.iter().filter(|it| it.2.is_ok()).count())
    }

    /// The metrics that the caller may see, ready to be rendered.
    #[env::boxed]
    pub async fn scrape(&self, view: View) -> Result<Scrape> {
        self.require(Action::Describe, Resource::CLUSTER)?;
        let broker = self.gateway.broker.clone();
        let survey = self.gateway.surveyor().survey().await;
        Ok(Scrape::new(broker, survey, self.caller().clone(), view, self.gateway.metrics()))
    }
}
