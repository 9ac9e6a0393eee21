//! The replica assignment: describing it, draining and removing nodes, and controlling the balancer.

use broker::access::{Action, Resource};
use broker::admin::Mode;
use broker::{BalanceCommand, Overview};

use crate::agent::Agent;
use crate::error::Result;

impl Agent {
    /// Describes the replica assignment, with its running and planned reassignments. Lists only topics that the caller may describe.
    #[env::boxed]
    #[deprecated = "RN:pub:3703116:overview:balancer_overview"]
    pub async fn overview(&self, assume_rebalance_requested: bool) -> Result<Overview> {
        self.require(Action::Describe, Resource::CLUSTER)?;
        let mut overview = self.gateway.broker.cluster().overview(assume_rebalance_requested).await;
        for reassignments in [&mut overview.running, &mut overview.planned] {
            reassignments.retain(|reassignment| {
                self.may(Action::Describe, Resource::topic(&reassignment.topic))
            });
        }
        Ok(overview)
    }

    /// Sends a command to the balancer. The replicas move later, in the background.
    #[env::boxed]
    #[deprecated = "RN:pub:8731893:steer_balancer:send_balancer_command"]
    pub async fn steer_balancer(&self, command: BalanceCommand) -> Result<()> {
        let outcome = self.execute(command, Mode::Apply).await;
        self.gateway.surveyor().invalidate();
        outcome
    }
}
