//! Writes a definitions file that RabbitMQ reads.

use std::collections::BTreeMap;

use broker::access::{Acl, Action, Resource, ResourceKind};
use broker::topology::{Binding, ExchangeType, QueueType, Target};
use gateway::Result;
use serde_json::{Value as Json, json};

use super::definitions::{BindingDefinition, ExchangeDefinition, QueueDefinition};
use super::parameters::{LimitScope, TopicPermissionDefinition};
use super::policies::PolicyDefinition;
use crate::agent::AmqpAgent;
use crate::naming::exchange_resource;

impl AmqpAgent {
    /// Builds a RabbitMQ definitions file: for all virtual hosts with their users, or for one
    /// virtual host without users. Exclusive queues and their bindings are left out, because they
    /// end with their connection.
    pub fn export_definitions(&self, vhost: Option<&str>) -> Result<Json> {
        self.require(Action::Alter, Resource::CLUSTER)?;
        self.require_vhost_exists(vhost)?;
        let image = self.gateway().image();
        let is_exported =
            |entry_vhost: &str| vhost.is_none_or(|requested| requested == entry_vhost);
        let topology = image.topology();
        let has_non_exclusive_target = |binding: &Binding| match &binding.target {
            Target::Queue(name) => topology
                .queue(&binding.source.host, name)
                .is_some_and(|queue| queue.declaration.owner.is_none()),
            Target::Exchange(_) => true,
        };

        let is_predeclared = |name: &str| name.is_empty() || name.starts_with("amq.");
        let policies = topology
            .policies()
            .filter(|policy| is_exported(&policy.name.host));
        let exchanges = topology.exchanges().filter(|exchange| {
            is_exported(&exchange.name.host) && !is_predeclared(&exchange.name.local)
        });
        let queues = topology
            .queues()
            .map(|queue| &queue.declaration)
            .filter(|declaration| {
                is_exported(&declaration.name.host) && declaration.owner.is_none()
            });
        let bindings = topology.bindings().filter(|binding| {
            is_exported(&binding.source.host) && has_non_exclusive_target(binding)
        });
        let with_explicit_type = |mut queue: QueueDefinition| {
            // Without an explicit type, an import would give the queue the default type of its
            // virtual host.
            queue
                .arguments
                .entry("x-queue-type")
                .or_insert_with(|| json!(QueueType::Classic.name()));
            queue
        };
        let mut file = json!({
            "parameters": self.export_parameters(vhost)?,
            "policies": Vec::from_iter(policies.map(|policy| PolicyDefinition::from(&**policy))),
            "exchanges": Vec::from_iter(exchanges.map(|exchange| ExchangeDefinition::from(&**exchange))),
            "queues": Vec::from_iter(queues.map(|declaration| with_explicit_type(declaration.into()))),
            "bindings": Vec::from_iter(bindings.map(|binding| BindingDefinition::from(&**binding))),
        });

        if let Some(vhost) = vhost {
            // The file of a single virtual host does not name it in its entries.
            let sections = file
                .as_object_mut()
                .into_iter()
                .flat_map(|sections| sections.values_mut());
            let entries = sections
                .filter_map(Json::as_array_mut)
                .flatten()
                .filter_map(Json::as_object_mut);
            entries.for_each(|entry| _ = entry.remove("vhost"));

            let vhost_json = self.vhost_to_json(vhost);
            file["description"] = vhost_json["description"].clone();
            file["metadata"] = vhost_json["metadata"].clone();
            file["limits"] = json!(
                self.configured_limits(LimitScope::Vhost)
                    .remove(vhost)
                    .unwrap_or_default()
            );
            return Ok(file);
        }

        file["vhosts"] = topology
            .hosts()
            .map(|name| self.vhost_to_json(name))
            .collect();
        file["users"] = json!(self.rabbitmq_users()?);
        file["permissions"] = json!(self.rabbitmq_permissions()?);
        (file["topic_permissions"], file["walser_notes"]) =
            self.export_deny_acls(&self.topic_permissions()?);
        file["global_parameters"] = json!([]);
        Ok(file)
    }

    /// Builds the `parameters` section of a definitions file: the operator policies and the limits
    /// of one virtual host, or (with `None`) of all.
    fn export_parameters(&self, vhost: Option<&str>) -> Result<Vec<Json>> {
        let policies = self.list_operator_policies(vhost)?.into_iter().map(|policy| {
            let value = json!({ "pattern": policy.pattern, "apply-to": policy.apply_to, "priority": policy.priority, "definition": policy.definition });
            json!({ "component": "operator_policy", "vhost": policy.vhost, "name": policy.name, "value": value })
        });
        let limits = self.configured_limits(LimitScope::Vhost).into_iter();
        let limits = limits.filter(|(limit_vhost, _)| vhost.is_none_or(|vhost| limit_vhost == vhost)).map(|(limit_vhost, value)| {
            json!({ "component": "vhost-limits", "vhost": limit_vhost, "name": "limits", "value": value })
        });
        Ok(policies.chain(limits).collect())
    }

    /// Exports the ACLs that deny access. Returns two JSON lists: the topic permissions (including
    /// `existing_permissions`), and notes for the operator.
    ///
    /// A denial on a topic exchange becomes a topic permission that no routing key matches.
    /// RabbitMQ cannot express other denials, so each of those becomes a note.
    fn export_deny_acls(&self, existing_permissions: &[TopicPermissionDefinition]) -> (Json, Json) {
        let image = self.gateway().image();
        let policy = self.gateway().guard().policy();
        let topic_exchanges = image
            .topology()
            .exchanges()
            .filter(|exchange| exchange.kind == ExchangeType::Topic);
        let exchanges = BTreeMap::from_iter(topic_exchanges.map(|exchange| {
            (
                exchange_resource(&exchange.name.host, &exchange.name.local),
                &exchange.name,
            )
        }));
        let mut permissions = BTreeMap::from_iter(existing_permissions.iter().map(|permission| {
            (
                (
                    &*permission.user,
                    exchange_resource(&permission.vhost, &permission.exchange),
                ),
                json!(permission),
            )
        }));
        let mut notes = Vec::new();
        // An ACL with `names` or `subjects` is for the topic names of MQTT or the subjects of NATS.
        let is_about_queues = |acl: &&Acl| {
            acl.kind == ResourceKind::Topic && acl.mqtt_filter().or(acl.nats_filter()).is_none()
        };

        for acl in policy
            .acls()
            .iter()
            .filter(|acl| !acl.allows)
            .filter(is_about_queues)
        {
            let user = acl
                .principal
                .strip_prefix("User:")
                .filter(|name| policy.users().contains_key(*name));
            let is_expressible =
                !acl.is_prefix && matches!(acl.action, Action::Read | Action::Write);
            match user.zip(exchanges.get(&acl.name)) {
                Some((user, name)) if is_expressible => {
                    let allow_all = json!({ "user": user, "vhost": *name.host, "exchange": *name.local, "write": ".*", "read": ".*" });
                    permissions
                        .entry((user, acl.name.clone()))
                        .or_insert(allow_all)[acl.action.name()] = json!("^$");
                }
                _ => notes.push(format!("RabbitMQ has no such denial: {acl}")),
            }
        }

        let users_without_hash = policy
            .users()
            .iter()
            .filter(|(_, credentials)| {
                credentials
                    .values()
                    .all(|credential| credential.to_rabbitmq().is_none())
            })
            .count();
        notes.extend((users_without_hash > 0).then(|| format!("{users_without_hash} of the users have no password in this file, because it did not come from RabbitMQ")));
        (permissions.into_values().collect(), json!(notes))
    }
}
