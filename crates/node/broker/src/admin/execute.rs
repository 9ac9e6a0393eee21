//! The steps that every operation takes.

use std::sync::Arc;

use access::QuotaKind;
use replicas::SubmitMode;
use security::Caller;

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
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The broker is stopping, and will end the connection.
            Err(_) => std::future::pending().await,
        }
    }

    /// Authorizes each operation, applies those that pass together, and writes each of these to the
    /// audit log. Returns a result for each operation, in order.
    async fn authorize_and_apply<O: AdminOperation>(
        self: Arc<Administration>,
        requester: Requester,
        operations: Vec<O>,
        mode: ExecutionMode,
    ) -> Vec<AdminResult<O>> {
        let caller = &requester.caller;
        let is_audited = mode == ExecutionMode::Apply
            && self.guard.has_audit_log()
            && (O::AUDITS_NODES || !caller.is_node());

        let mut admitted = Vec::new();
        let mut admissions = Vec::new();
        for mut operation in operations {
            let mut admission = self.authorize(caller, &operation).map(|()| None);
            // A plan may wait for other nodes, so none is made in vain.
            if admission.is_ok() && (is_audited || O::IS_CHARGED) {
                let plan = operation.plan(&self).await;
                admission = self
                    .charge::<O>(&requester, &plan, mode)
                    .map(|()| Some(plan));
            }
            admitted.extend(admission.is_ok().then_some(operation));
            admissions.push(admission);
        }

        let submit_mode = match mode {
            ExecutionMode::DryRun => SubmitMode::ValidateOnly,
            ExecutionMode::Apply => SubmitMode::apply_for(caller.login()),
        };
        let apply_results = if admitted.is_empty() {
            Vec::new()
        } else {
            O::apply_all(admitted, &self, &submit_mode).await
        };

        let mut apply_results = apply_results.into_iter();
        let results = admissions.into_iter().map_while(|admission| {
            let plan = match admission {
                Ok(plan) => plan,
                Err(error) => return Some(Err(error)),
            };
            let apply_result = apply_results.next()?;
            if is_audited && let Some(plan) = plan {
                self.audit::<O>(caller, &plan, &apply_result);
            }
            Some(apply_result.map_err(AdminError::Rejected))
        });
        results.collect()
    }

    /// Checks that the caller has each permission that an operation needs.
    fn authorize<O: AdminOperation>(
        &self,
        caller: &Caller,
        operation: &O,
    ) -> Result<(), AdminError<O::Error>> {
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
        Ok(())
    }

    /// Charges the partitions that an operation creates or deletes to the requester's mutation
    /// quota.
    fn charge<O: AdminOperation>(
        &self,
        requester: &Requester,
        plan: &ChangePlan,
        mode: ExecutionMode,
    ) -> Result<(), AdminError<O::Error>> {
        if !O::IS_CHARGED {
            return Ok(());
        }

        let Requester {
            caller,
            client_id,
            throttling,
        } = requester;
        let charge = |count: usize| {
            self.guard
                .charge(caller, client_id, QuotaKind::Mutations, count as f64)
        };
        // Charging nothing returns the throttle time that earlier operations have caused.
        if *throttling == QuotaEnforcement::Reject && !charge(0).is_zero() {
            return Err(AdminError::Throttled);
        }
        if *throttling != QuotaEnforcement::Exempt && mode == ExecutionMode::Apply {
            charge(plan.mutations);
        }
        Ok(())
    }

    /// Writes an operation to the audit log, unless it had no effect.
    fn audit<O: AdminOperation>(
        &self,
        caller: &Caller,
        plan: &ChangePlan,
        outcome: &Result<O::Output, O::Error>,
    ) {
        let result = match outcome {
            Ok(output) => O::audit_result(output),
            Err(error) => Some(error.to_string()),
        };
        if let Some(result) = result {
            let texts = [plan.name, &plan.subject, &result];
            self.guard
                .audit_change_with_values(caller, texts, &plan.changes);
        }
    }
}
