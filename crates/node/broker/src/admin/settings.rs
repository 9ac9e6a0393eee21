//! The operation that changes settings.

use std::collections::BTreeSet;

use access::{Action, Resource};
use config::{Scope, keys_not_written_back, list_append, list_subtract, lookup};
use metadata::ConfigResource;
use replicas::SubmitMode;
use security::ValueChange;

use super::operation::{AdminOperation, Administration, ChangePlan, HIDDEN};
use crate::configs::{
    AlterConfigError, AlterConfigRequest, RequestedChange, RequestedEdit, scope_of,
};

const DEAD_LETTER_TOPIC_KEY: &str = "errors.deadletterqueue.topic.name";

impl AdminOperation for AlterConfigRequest {
    type Output = ();
    type Error = AlterConfigError;

    /// Changing settings needs `AlterConfigs` on their resource. Naming a dead-letter topic also
    /// needs `Write` on that topic.
    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        // The broker would write to a dead-letter topic on the group's behalf.
        let dead_letter_settings = self
            .assigned_values()
            .filter(|(key, _)| key.trim() == DEAD_LETTER_TOPIC_KEY);
        let topics = dead_letter_settings
            .map(|(_, topic)| topic.trim())
            .filter(|topic| !topic.is_empty());
        let writes = topics.map(|topic| (Action::Write, Resource::topic(topic)));
        writes
            .chain([(Action::AlterConfigs, self.acl_resource())])
            .collect()
    }

    /// Lists the old and the new value of each setting that the request changes, for the audit log.
    /// Secrets are hidden.
    async fn plan(&mut self, admin: &Administration) -> ChangePlan {
        let scope = scope_of(&self.resource);
        let old_overrides = admin
            .replicas
            .node
            .image()
            .config(&self.resource)
            .cloned()
            .unwrap_or_default();
        let describe_change = |key: &str, new: Option<&str>| {
            redacted_setting_change(scope, key, old_overrides.get(key).map(String::as_str), new)
        };

        let changes = match &self.change {
            RequestedChange::Incremental(edits) => {
                let describe_edit = |(key, edit): &(String, RequestedEdit)| {
                    let current_list = || {
                        admin
                            .settings
                            .current_list(&self.resource, key, &old_overrides)
                            .ok()
                    };
                    let new = match edit {
                        RequestedEdit::Set(value) => Some(value.clone()),
                        RequestedEdit::Delete => None,
                        RequestedEdit::Append(items) => {
                            current_list().map(|old| list_append(&old, items))
                        }
                        RequestedEdit::Subtract(items) => {
                            current_list().map(|old| list_subtract(&old, items))
                        }
                    };
                    describe_change(key, new.as_deref())
                };
                edits.iter().map(describe_edit).collect()
            }
            RequestedChange::Replace(new_overrides) => {
                // A replacement resets the overrides that it does not name, except those that a
                // client cannot read and so cannot write back.
                let preserved_keys = keys_not_written_back(scope);
                let replaced_keys = old_overrides
                    .keys()
                    .filter(|key| !preserved_keys.contains(*key));
                let keys = BTreeSet::from_iter(replaced_keys.chain(new_overrides.keys()));
                keys.into_iter()
                    .map(|key| describe_change(key, new_overrides.get(key).map(String::as_str)))
                    .collect()
            }
        };
        let subject = match self.resource {
            ConfigResource::Broker(node) => format!("node {node}"),
            _ => self.acl_resource().to_string(),
        };
        ChangePlan::new("IncrementalAlterConfigs", subject, changes)
    }

    async fn apply_all(
        requests: Vec<Self>,
        admin: &Administration,
        mode: &SubmitMode,
    ) -> Vec<Result<(), AlterConfigError>> {
        admin.settings.alter(requests, mode).await
    }
}

impl AlterConfigRequest {
    /// The resource whose ACLs cover the settings.
    fn acl_resource(&self) -> Resource<'_> {
        match &self.resource {
            ConfigResource::Topic(name) => Resource::topic(name),
            ConfigResource::Group(name) => Resource::group(name),
            _ => Resource::CLUSTER,
        }
    }
    /// Each setting that the request sets to a value, with that value. Deletions and edits of lists
    /// are left out.
    fn assigned_values(&self) -> Box<dyn Iterator<Item = (&str, &str)> + '_> {
        match &self.change {
            RequestedChange::Replace(overrides) => {
                Box::new(overrides.iter().map(|(key, value)| (&**key, &**value)))
            }
            RequestedChange::Incremental(edits) => {
                Box::new(edits.iter().filter_map(|(key, edit)| match edit {
                    RequestedEdit::Set(value) => Some((&**key, &**value)),
                    _ => None,
                }))
            }
        }
    }
}

/// Describes the change of one setting for the audit log, without any value that may be a secret:
/// that of a sensitive key, that of an unknown key, which may be a mistyped one, and a URL with
/// credentials.
pub(super) fn redacted_setting_change(
    scope: Scope,
    key: &str,
    old: Option<&str>,
    new: Option<&str>,
) -> ValueChange {
    let is_public = lookup(scope, key).is_some_and(|definition| !definition.is_sensitive());
    let redact = |value: &str| {
        let has_credentials = value
            .split_once("://")
            .is_some_and(|(_, rest)| rest.contains('@'));
        if is_public && !has_credentials {
            value
        } else {
            HIDDEN
        }
        .to_owned()
    };
    ValueChange {
        name: key.to_owned(),
        old: old.map(redact),
        new: new.map(redact),
    }
}
