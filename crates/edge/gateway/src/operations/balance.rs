//! The placement of replicas: showing it, draining and removing nodes, and steering the balancer.

use broker::access::{Action, Resource};
use broker::admin::Mode;
use broker::{BalanceCommand, Overview};

use crate::agent::Agent;
use crate::error::Result;

impl Agent {
    /// The placement and its moves. The lists have only topics that the caller may describe.
    #[env::boxed]
    pub async fn overview(&self, as_if_asked: bool) -> Result<Overview> {
        self.require(Action::Describe, Resource::CLUSTER)?;
        let mut overview = self.gateway.broker.cluster().overview(as_if_asked).await;
        for list in [&mut overview.running, &mut overview.planned] {
            list.retain(|it| self.may(Action::Describe, Resource::topic(&it.topic)));
        }
        Ok(overview)
    }

    /// Sends a command to the balancer. The replicas move later, in the background.
    #[env::boxed]
    pub async fn steer_balancer(&self, command: BalanceCommand) -> Result<()> {
        let outcome = self.execute(command, Mode::Apply).await;
        self.gateway.surveyor().note_change(true);
        outcome
    }
}
