//! The operation that changes settings.

use std::collections::BTreeSet;

use access::{Action, Resource};
use config::{Scope, keys_not_written_back, lookup};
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
        let owner = match &self.resource {
            ConfigResource::Topic(name) => Resource::topic(name),
            ConfigResource::Group(name) => Resource::group(name),
            _ => Resource::CLUSTER,
        };
        // The broker would write to a dead-letter topic on the group's behalf.
        let letters = self.values().filter(|(key, _)| key.trim() == DEAD_LETTER_TOPIC);
        let topics = letters.map(|(_, topic)| topic.trim()).filter(|topic| !topic.is_empty());
        let writes = topics.map(|topic| (Action::Write, Resource::topic(topic)));
        writes.chain([(Action::AlterConfigs, owner)]).collect()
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
                let edit = |(key, edit): &(String, RequestedEdit)| match edit {
                    RequestedEdit::Set(value) => change(key, Some(value)),
                    RequestedEdit::Delete => change(key, None),
                    RequestedEdit::Append(items) => change(key, Some(&format!("with {items}"))),
                    RequestedEdit::Subtract(items) => {
                        change(key, Some(&format!("without {items}")))
                    }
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
        Plan { changes, mutations: 0 }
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

/// The change of one setting. It hides a secret, and also the value of an unknown key, which may be a mistyped secret's.
pub(super) fn change_of(
    scope: Scope,
    key: &str,
    old: Option<&str>,
    new: Option<&str>,
) -> ValueChange {
    let is_public = lookup(scope, key).is_some_and(|known| !known.is_sensitive());
    let shown = |value: &str| if is_public { value } else { "[hidden]" }.to_owned();
    ValueChange { name: key.to_owned(), old: old.map(shown), new: new.map(shown) }
}
