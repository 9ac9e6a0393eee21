//! The permissions that the calls of the registry need.

use crate::agent::RegistryAgent;
use broker::access::{Action, Resource, SCHEMA_ACL_PREFIX};
use registry::limits::SUBJECT_BYTES_MAX;
use registry::{RegistryErrorCode, SchemaRegistryError};

use crate::driver::client::to_registry_error;

impl RegistryAgent {
    /// Whether the caller may do `action` on a subject, by the subject's ACLs or else by those of
    /// its topic.
    pub(crate) fn is_allowed_on_subject(&self, action: Action, subject: &str) -> bool {
        let guard = self.gateway().guard();
        let caller = self.caller();
        guard.permits_if(caller, || {
            guard
                .explain_schema(caller.principal_and_address(), action, subject)
                .is_allowed()
        })
    }

    /// Fails unless the subject's name is valid and the caller may do `action` on it. A denial goes
    /// to the audit log.
    pub(crate) fn require_subject(
        &self,
        action: Action,
        subject: &str,
    ) -> Result<(), SchemaRegistryError> {
        let is_valid = (1..=SUBJECT_BYTES_MAX).contains(&subject.len())
            && !subject.contains(char::is_control)
            // These names are reserved, and `:.` begins a Confluent schema context, which is not
            // supported.
            && !["*", "__GLOBAL", "__EMPTY", ".", ".."].contains(&subject)
            && !subject.starts_with(":.");
        RegistryErrorCode::BAD_SUBJECT.ensure(
            is_valid,
            format_args!("A subject has 1 to {SUBJECT_BYTES_MAX} bytes without control characters, no context, and no reserved name."),
        )?;
        if self.is_allowed_on_subject(action, subject) {
            return Ok(());
        }

        let user = self.caller().principal();
        let action = action.name();
        let resource = format!("topic {SCHEMA_ACL_PREFIX}{subject}");
        self.gateway().guard().audit_denial(
            self.caller(),
            action,
            &resource,
            "no rule allows it, or one denies it",
        );
        Err(RegistryErrorCode::DENIED.with_message(format_args!(
            "{user} lacks the permission '{action}' on the subject {subject}."
        )))
    }

    pub(crate) fn require_read_on_all(
        &self,
        subjects: &[String],
    ) -> Result<(), SchemaRegistryError> {
        subjects
            .iter()
            .try_for_each(|subject| self.require_subject(Action::Read, subject))
    }

    /// Checks the permission to read or change a compatibility level or a mode. Anyone may read
    /// those of the whole registry, because clients ask for them before they register.
    pub(crate) fn require_for_settings(
        &self,
        action: Action,
        subject: Option<&str>,
    ) -> Result<(), SchemaRegistryError> {
        match subject {
            Some(subject) => self.require_subject(action, subject),
            None if action == Action::DescribeConfigs => Ok(()),
            None => self
                .require(action, Resource::CLUSTER)
                .map_err(to_registry_error),
        }
    }

    /// Checks the permission to import, which is one on the cluster. Ids belong to all subjects:
    /// one import with the highest id would leave none for the others.
    pub(crate) fn require_import(&self) -> Result<(), SchemaRegistryError> {
        self.require(Action::AlterConfigs, Resource::CLUSTER)
            .map_err(to_registry_error)
    }
}
