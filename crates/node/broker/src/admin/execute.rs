//! The steps that every operation takes.

use std::sync::Arc;

use access::QuotaKind;
use replicas::Intent;

use super::operation::{
    AdminError, AdminOperation, Administration, Author, Mode, Outcome, Plan, Throttling,
};

impl Administration {
    /// Carries out operations for `author`, independently of each other. The outcomes are in order.
    pub async fn execute<O: AdminOperation>(
        self: &Arc<Administration>,
        author: Author,
        operations: Vec<O>,
        mode: Mode,
    ) -> Vec<Outcome<O>> {
        // In a task of its own, so that a client cannot escape the audit log by leaving.
        match env::spawn(self.clone().execute_to_end(author, operations, mode)).await {
            Ok(outcomes) => outcomes,
            // The broker is stopping, and will end the connection.
            Err(_) => std::future::pending().await,
        }
    }

    async fn execute_to_end<O: AdminOperation>(
        self: Arc<Administration>,
        author: Author,
        operations: Vec<O>,
        mode: Mode,
    ) -> Vec<Outcome<O>> {
        let mut admitted = Vec::new();
        let mut verdicts = Vec::new();
        for operation in operations {
            let verdict = self.admit(&author, &operation, mode);
            admitted.extend(verdict.is_ok().then_some(operation));
            verdicts.push(verdict);
        }

        let intent = match mode {
            Mode::DryRun => Intent::Validate,
            Mode::Apply => Intent::applying(author.caller.login()),
        };
        let applied =
            if admitted.is_empty() { Vec::new() } else { O::apply(admitted, &self, &intent).await };

        let mut applied = applied.into_iter();
        let outcomes = verdicts.into_iter().map_while(|verdict| {
            let plan = match verdict {
                Ok(plan) => plan,
                Err(error) => return Some(Err(error)),
            };
            let outcome = applied.next()?;
            if mode == Mode::Apply && !author.caller.is_node() {
                let result = outcome.as_ref().map_or_else(ToString::to_string, O::result);
                let texts = [O::NAME, &plan.subject, &result];
                self.guard.changed_values(&author.caller, texts, &plan.changes);
            }
            Some(outcome.map_err(AdminError::Refused))
        });
        outcomes.collect()
    }

    /// Authorizes, plans and charges an operation.
    fn admit<O: AdminOperation>(
        &self,
        author: &Author,
        operation: &O,
        mode: Mode,
    ) -> Result<Plan, AdminError<O::Refusal>> {
        let Author { caller, client, throttling } = author;
        for (action, resource) in operation.permissions() {
            if !self.guard.allows(caller, action, resource) {
                let (user, permission) = (caller.principal(), action.name());
                let message = format!("{user} lacks the permission '{permission}' on {resource}.");
                return Err(AdminError::Denied { kind: resource.kind, message });
            }
        }

        let plan = operation.plan(self);
        let charge =
            |count: usize| self.guard.charge(caller, client, QuotaKind::Mutations, count as f64);
        if *throttling == Throttling::Refuse && !charge(0).is_zero() {
            return Err(AdminError::Throttled);
        }
        if *throttling != Throttling::Exempt && mode == Mode::Apply {
            charge(plan.mutations);
        }
        Ok(plan)
    }
}
