//! The placement of replicas: showing it, draining and removing nodes, and steering the balancer.

use broker::access::{Action, Resource};
use broker::{BalanceCommand, BalanceRefusal, Overview, Refusal};

use crate::agent::Agent;
use crate::error::{Kind, Result, no_such};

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
        self.require(Action::Alter, Resource::CLUSTER)?;
        let subject = command.to_string();
        let outcome =
            self.gateway.broker.cluster().steer_balancer(command).await.map_err(|refusal| {
                match refusal {
                    BalanceRefusal::Declined(Refusal::UnknownBroker { node }) => {
                        no_such("node", node)
                    }
                    BalanceRefusal::Declined(Refusal::UnknownTopic { name }) => {
                        no_such("topic", name)
                    }
                    BalanceRefusal::Declined(refusal) => Kind::Invalid.because(refusal),
                    BalanceRefusal::Unavailable(error) => error.into(),
                }
            });
        self.gateway.surveyor().note_change(true);
        self.audit("Balance", &subject, outcome)
    }
}
