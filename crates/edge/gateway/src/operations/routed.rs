//! Executes an admin operation whose partitions or group may be at other nodes.
//!
//! This node authorizes and audits it. The other nodes get requests with a node's permissions,
//! which they do not audit again.

use broker::SubmitMode;
use broker::access::{Action, Resource};
use broker::admin::{AdminOperation, Administration, ChangePlan, ExecutionMode, SingleOperation};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use crate::agent::Agent;
use crate::error::{Error, Result};

/// An operation of the broker, with other ways to plan and to apply it.
struct Routed<O> {
    operation: O,
    plan: BoxFuture<'static, ChangePlan>,
    apply: BoxFuture<'static, Result<()>>,
}

impl<O: AdminOperation> SingleOperation for Routed<O> {
    type Output = ();
    type Error = Error;

    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        self.operation.permissions()
    }

    async fn plan(&mut self, _: &Administration) -> ChangePlan {
        self.plan.as_mut().await
    }

    async fn apply(self, _: &Administration, mode: &SubmitMode) -> Result<()> {
        match mode {
            SubmitMode::ValidateOnly => Ok(()),
            SubmitMode::Apply | SubmitMode::ApplyAs(_) => self.apply.await,
        }
    }
}

impl Agent {
    /// Executes `operation` as the caller, with `plan` and `apply` in place of its steps for this
    /// node. Neither runs unless the caller has the operation's permissions.
    pub(super) async fn execute_routed(
        &self,
        operation: impl AdminOperation,
        plan: BoxFuture<'static, ChangePlan>,
        apply: BoxFuture<'static, Result<()>>,
    ) -> Result<()> {
        // So that admin tools see the new offsets at once.
        let gateway = self.gateway.clone();
        let apply = apply.inspect(move |_| gateway.stats_collector().invalidate());
        let routed = Routed {
            operation,
            plan,
            apply: apply.boxed(),
        };
        self.execute(routed, ExecutionMode::Apply).await
    }
}
