//! Writes a definitions file that RabbitMQ reads.

use std::collections::BTreeMap;

use broker::access::{Acl, Action, Resource, ResourceKind};
use broker::topology::{Binding, Kind, Target};
use gateway::Result;
use serde_json::{Value as Json, json};

use super::definitions::{BindingDefinition, ExchangeDefinition, QueueDefinition};
use super::parameters::{LimitScope, TopicPermissionDefinition};
use super::policies::PolicyDefinition;
use super::type_name;
use crate::agent::AmqpAgent;
use crate::naming::exchange_resource;

impl AmqpAgent {
    /// The definitions of all virtual hosts with their users, or those of one without them. Exclusive queues are left out.
    pub fn export_definitions(&self, host: Option<&str>) -> Result<Json> {
        self.require(Action::Alter, Resource::CLUSTER)?;
        self.require_host(host)?;
        let image = self.gateway().image();
        let is_wanted = |its: &str| host.is_none_or(|it| it == its);
        let topology = image.topology();
        let has_lasting_target = |it: &Binding| match &it.target {
            Target::Queue(name) => {
                topology.queue(&it.source.host, name).is_some_and(|it| it.declared.owner.is_none())
            }
            Target::Exchange(_) => true,
        };

        let is_predeclared = |name: &str| name.is_empty() || name.starts_with("amq.");
        let policies = topology.policies().filter(|it| is_wanted(&it.name.host));
        let exchanges = topology
            .exchanges()
            .filter(|it| is_wanted(&it.name.host) && !is_predeclared(&it.name.local));
        let queues = topology
            .queues()
            .map(|it| &it.declared)
            .filter(|it| is_wanted(&it.name.host) && it.owner.is_none());
        let bindings =
            topology.bindings().filter(|it| is_wanted(&it.source.host) && has_lasting_target(it));
        let typed = |mut it: QueueDefinition| {
            // Without an explicit type, an import would give the queue the default type of its virtual host.
            it.arguments.entry("x-queue-type").or_insert_with(|| json!(type_name(false)));
            it
        };
        let mut file = json!({
            "parameters": self.parameters(host)?,
            "policies": Vec::from_iter(policies.map(|it| PolicyDefinition::from(&**it))),
            "exchanges": Vec::from_iter(exchanges.map(|it| ExchangeDefinition::from(&**it))),
            "queues": Vec::from_iter(queues.map(|it| typed(it.into()))),
            "bindings": Vec::from_iter(bindings.map(|it| BindingDefinition::from(&**it))),
        });

        if let Some(host) = host {
            let sections = file.as_object_mut().into_iter().flat_map(|it| it.values_mut());
            let entries =
                sections.filter_map(Json::as_array_mut).flatten().filter_map(Json::as_object_mut);
            entries.for_each(|it| _ = it.remove("vhost"));

            let described = self.describe_host(host);
            file["description"] = described["description"].clone();
            file["metadata"] = described["metadata"].clone();
            file["limits"] = json!(self.limits(LimitScope::Host).remove(host).unwrap_or_default());
            return Ok(file);
        }

        file["vhosts"] = topology.hosts().map(|it| self.describe_host(it)).collect();
        file["users"] = json!(self.users()?);
        file["permissions"] = json!(self.permissions()?);
        (file["topic_permissions"], file["walser_notes"]) =
            self.denials(&self.topic_permissions()?);
        file["global_parameters"] = json!([]);
        Ok(file)
    }

    /// The operator policies and the limits of a virtual host, or of all.
    fn parameters(&self, host: Option<&str>) -> Result<Vec<Json>> {
        let policies = self.operator_policies(host)?.into_iter().map(|it| {
            let value = json!({ "pattern": it.pattern, "apply-to": it.apply_to, "priority": it.priority, "definition": it.definition });
            json!({ "component": "operator_policy", "vhost": it.vhost, "name": it.name, "value": value })
        });
        let limits = self.limits(LimitScope::Host).into_iter();
        let limits = limits.filter(|(own, _)| host.is_none_or(|host| own == host)).map(|(own, value)| {
            json!({ "component": "vhost-limits", "vhost": own, "name": "limits", "value": value })
        });
        Ok(policies.chain(limits).collect())
    }

    /// Exports the ACLs that deny access. Returns the topic permissions, including those in `known`, and notes for the operator.
    ///
    /// A denial on a topic exchange becomes a topic permission that no routing key matches. RabbitMQ cannot express other denials, so each
    /// of those becomes a note.
    fn denials(&self, known: &[TopicPermissionDefinition]) -> (Json, Json) {
        let image = self.gateway().image();
        let policy = self.gateway().guard().policy();
        let topical = image.topology().exchanges().filter(|it| it.kind == Kind::Topic);
        let exchanges = BTreeMap::from_iter(
            topical.map(|it| (exchange_resource(&it.name.host, &it.name.local), &it.name)),
        );
        let mut permissions = BTreeMap::from_iter(
            known
                .iter()
                .map(|it| ((&*it.user, exchange_resource(&it.vhost, &it.exchange)), json!(it))),
        );
        let mut notes = Vec::new();
        let is_about_queues =
            |it: &&Acl| it.kind == ResourceKind::Topic && it.names().or(it.subjects()).is_none();

        for acl in policy.acls().iter().filter(|it| !it.allows).filter(is_about_queues) {
            let user =
                acl.principal.strip_prefix("User:").filter(|it| policy.users().contains_key(*it));
            let is_expressible =
                !acl.is_prefix && matches!(acl.action, Action::Read | Action::Write);
            match user.zip(exchanges.get(&acl.name)) {
                Some((user, name)) if is_expressible => {
                    let open = json!({ "user": user, "vhost": *name.host, "exchange": *name.local, "write": ".*", "read": ".*" });
                    permissions.entry((user, acl.name.clone())).or_insert(open)
                        [acl.action.name()] = json!("^$");
                }
                _ => notes.push(format!("RabbitMQ has no such denial: {acl}")),
            }
        }

        let lacking = policy
            .users()
            .iter()
            .filter(|(_, credentials)| credentials.values().all(|it| it.to_rabbitmq().is_none()))
            .count();
        notes.extend((lacking > 0).then(|| format!("{lacking} of the users have no password in this file, because it did not come from RabbitMQ")));
        (permissions.into_values().collect(), json!(notes))
    }
}
