//! The steps that every operation takes.

use std::sync::Arc;

use access::QuotaKind;
use replicas::SubmitMode;

use super::operation::{
    AdminError, AdminOperation, AdminResult, Administration, ChangePlan, ExecutionMode,
    QuotaEnforcement, Requester,
};

impl Administration {
    /// Authorizes, applies and audits administrative operations for `requester`, independently of
    /// each other. The results are in order.
    pub async fn execute<O: AdminOperation>(
        self: &Arc<Administration>,
        requester: Requester,
        operations: Vec<O>,
        mode: ExecutionMode,
    ) -> Vec<AdminResult<O>> {
        // In a task of its own, so that a client cannot escape the audit log by leaving.
        match env::spawn(
            self.clone()
                .authorize_and_apply(requester, operations, mode),
        )
        .await
        {
            Ok(results) => results,
            // The broker is stopping, and will end the connection.
            Err(_) => std::future::pending().await,
        }
    }

    /// Authorizes each operation, applies those that pass together, and writes each of these to the
    /// audit log. Dry runs and the operations of other nodes are not logged. Returns a result for
    /// each operation, in order.
    async fn authorize_and_apply<O: AdminOperation>(
        self: Arc<Administration>,
        requester: Requester,
        operations: Vec<O>,
        mode: ExecutionMode,
    ) -> Vec<AdminResult<O>> {
        let mut admitted = Vec::new();
        let mut admissions = Vec::new();
        for operation in operations {
            let admission = self.authorize_and_charge(&requester, &operation, mode);
            admitted.extend(admission.is_ok().then_some(operation));
            admissions.push(admission);
        }

        let submit_mode = match mode {
            ExecutionMode::DryRun => SubmitMode::ValidateOnly,
            ExecutionMode::Apply => SubmitMode::apply_for(requester.caller.login()),
        };
        let apply_results = if admitted.is_empty() {
            Vec::new()
        } else {
            O::apply(admitted, &self, &submit_mode).await
        };

        let mut apply_results = apply_results.into_iter();
        let results = admissions.into_iter().map_while(|admission| {
            let plan = match admission {
                Ok(plan) => plan,
                Err(error) => return Some(Err(error)),
            };
            let apply_result = apply_results.next()?;
            if mode == ExecutionMode::Apply && !requester.caller.is_node() {
                let audit_result = apply_result
                    .as_ref()
                    .map_or_else(ToString::to_string, O::audit_result);
                // The operation's name, what it changes, and how it ended.
                let audit_fields = [O::AUDIT_NAME, &plan.subject, &audit_result];
                self.guard
                    .audit_change_with_values(&requester.caller, audit_fields, &plan.changes);
            }
            Some(apply_result.map_err(AdminError::Rejected))
        });
        results.collect()
    }

    /// Checks that the requester may perform an operation, and charges the partitions that it
    /// creates or deletes to the requester's mutation quota. Returns the description of its changes
    /// for the audit log.
    fn authorize_and_charge<O: AdminOperation>(
        &self,
        requester: &Requester,
        operation: &O,
        mode: ExecutionMode,
    ) -> Result<ChangePlan, AdminError<O::Error>> {
        let Requester {
            caller,
            client_id: client,
            throttling,
        } = requester;
        for (action, resource) in operation.permissions() {
            if !self.guard.authorize(caller, action, resource) {
                let (user, permission) = (caller.principal(), action.name());
                let message = format!("{user} lacks the permission '{permission}' on {resource}.");
                return Err(AdminError::Denied {
                    kind: resource.kind,
                    message,
                });
            }
        }

        let plan = operation.plan(self);
        let charge = |count: usize| {
            self.guard
                .charge(caller, client, QuotaKind::Mutations, count as f64)
        };
        // Charging nothing returns the throttle time that earlier operations have caused.
        if *throttling == QuotaEnforcement::Reject && !charge(0).is_zero() {
            return Err(AdminError::Throttled);
        }
        if *throttling != QuotaEnforcement::Exempt && mode == ExecutionMode::Apply {
            charge(plan.mutations);
        }
        Ok(plan)
    }
}
