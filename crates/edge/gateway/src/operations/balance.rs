//! The replica assignment: describing it, draining and removing nodes, and controlling the
//! balancer.

use broker::access::{Action, Resource};
use broker::admin::ExecutionMode;
use broker::{BalanceCommand, BalanceOverview};

use crate::agent::Agent;
use crate::error::Result;

impl Agent {
    /// Describes the replica assignment, with its running and planned reassignments. Lists only
    /// topics that the caller may describe.
    ///
    /// With `assume_rebalance_requested`, the plan is that which a request to rebalance would give.
    #[env::boxed]
    pub async fn balancer_overview(
        &self,
        assume_rebalance_requested: bool,
    ) -> Result<BalanceOverview> {
        self.require(Action::Describe, Resource::CLUSTER)?;
        let mut overview = self
            .gateway
            .broker
            .cluster()
            .balance_overview(assume_rebalance_requested)
            .await;
        for reassignments in [&mut overview.running, &mut overview.planned] {
            reassignments.retain(|reassignment| {
                self.is_allowed(Action::Describe, Resource::topic(&reassignment.topic))
            });
        }
        Ok(overview)
    }

    /// Sends a command to the balancer. The replicas move later, in the background.
    #[env::boxed]
    pub async fn send_balancer_command(&self, command: BalanceCommand) -> Result<()> {
        let outcome = self.execute(command, ExecutionMode::Apply).await;
        self.gateway.stats_collector().invalidate();
        outcome
    }
}
