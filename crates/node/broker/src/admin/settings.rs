//! The operation that changes settings.

use std::collections::BTreeSet;

use access::{Action, Resource};
use config::{Scope, keys_not_written_back, list_append, list_subtract, lookup};
use metadata::ConfigResource;
use replicas::Intent;
use security::ValueChange;

use super::operation::{AdminOperation, Administration, Plan};
use crate::configs::{AlterRefusal, AlterRequest, RequestedChange, RequestedEdit, scope_of};

const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";

impl AdminOperation for AlterRequest {
    const NAME: &'static str = "IncrementalAlterConfigs";
    type Output = ();
    type Refusal = AlterRefusal;

    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        // The broker would write to a dead-letter topic on the group's behalf.
        let letters = self.values().filter(|(key, _)| key.trim() == DEAD_LETTER_TOPIC);
        let topics = letters.map(|(_, topic)| topic.trim()).filter(|topic| !topic.is_empty());
        let writes = topics.map(|topic| (Action::Write, Resource::topic(topic)));
        writes.chain([(Action::AlterConfigs, self.owner())]).collect()
    }

    fn plan(&self, admin: &Administration) -> Plan {
        let scope = scope_of(&self.resource);
        let before =
            admin.replicas.node.image().config(&self.resource).cloned().unwrap_or_default();
        let change = |key: &str, new: Option<&str>| {
            change_of(scope, key, before.get(key).map(String::as_str), new)
        };

        let changes = match &self.change {
            RequestedChange::Incremental(edits) => {
                let edit = |(key, edit): &(String, RequestedEdit)| {
                    let list = || admin.settings.current_list(&self.resource, key, &before).ok();
                    let new = match edit {
                        RequestedEdit::Set(value) => Some(value.clone()),
                        RequestedEdit::Delete => None,
                        RequestedEdit::Append(items) => list().map(|old| list_append(&old, items)),
                        RequestedEdit::Subtract(items) => {
                            list().map(|old| list_subtract(&old, items))
                        }
                    };
                    change(key, new.as_deref())
                };
                edits.iter().map(edit).collect()
            }
            RequestedChange::Replace(all) => {
                let kept = keys_not_written_back(scope);
                let dropped = before.keys().filter(|key| !kept.contains(*key));
                let keys = BTreeSet::from_iter(dropped.chain(all.keys()));
                keys.into_iter().map(|key| change(key, all.get(key).map(String::as_str))).collect()
            }
        };
        match self.resource {
            ConfigResource::Broker(node) => Plan::of(format_args!("node {node}"), changes),
            _ => Plan::of(self.owner(), changes),
        }
    }

    async fn apply(
        all: Vec<Self>,
        admin: &Administration,
        intent: &Intent,
    ) -> Vec<Result<(), AlterRefusal>> {
        admin.settings.alter(all, intent).await
    }
}

impl AlterRequest {
    /// The resource whose ACLs cover the settings.
    fn owner(&self) -> Resource<'_> {
        match &self.resource {
            ConfigResource::Topic(name) => Resource::topic(name),
            ConfigResource::Group(name) => Resource::group(name),
            _ => Resource::CLUSTER,
        }
    }
    /// Each key that the request gives a value, with that value.
    fn values(&self) -> Box<dyn Iterator<Item = (&str, &str)> + '_> {
        match &self.change {
            RequestedChange::Replace(all) => {
                Box::new(all.iter().map(|(key, value)| (&**key, &**value)))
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

/// The change of one setting, without any value that may be a secret: that of a sensitive key, that
/// of an unknown key, which may be a mistyped one, and a URL with a login.
pub(super) fn change_of(
    scope: Scope,
    key: &str,
    old: Option<&str>,
    new: Option<&str>,
) -> ValueChange {
    let is_public = lookup(scope, key).is_some_and(|known| !known.is_sensitive());
    let shown = |value: &str| {
        let has_login = value.split_once("://").is_some_and(|(_, rest)| rest.contains('@'));
        if is_public && !has_login { value } else { "[hidden]" }.to_owned()
    };
    ValueChange { name: key.to_owned(), old: old.map(shown), new: new.map(shown) }
}
