//! Lists, sets and deletes policies.

use std::sync::Arc;

use broker::access::{Action, MANAGEMENT_ACL_TOPIC, Resource};
use broker::topology::{Name, Policy, PolicyScope, TopologyRequest};
use gateway::{Kind, Result, not_found};
use serde::{Deserialize, Serialize};

use super::definitions::{Arguments, default_host, json_to_table, table_to_json};
use crate::agent::AmqpAgent;
use crate::permissions::AclTarget;

/// A policy.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
pub struct PolicyDefinition {
    /// Its virtual host.
    #[serde(default = "default_host")]
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// A regular expression for the names of queues and exchanges.
    pub pattern: String,
    /// `all`, `queues`, `classic_queues`, `quorum_queues`, `streams` or `exchanges`.
    #[serde(rename = "apply-to", default = "all")]
    pub apply_to: String,
    /// The matching policy with the highest priority applies.
    #[serde(default)]
    pub priority: i64,
    /// The policy's keys, such as `dead-letter-exchange`.
    pub definition: Arguments,
}

fn all() -> String {
    PolicyScope::All.name().to_owned()
}

impl From<&Policy> for PolicyDefinition {
    fn from(policy: &Policy) -> PolicyDefinition {
        PolicyDefinition {
            vhost: policy.name.host.to_string(),
            name: policy.name.local.to_string(),
            pattern: policy.pattern.as_str().to_owned(),
            apply_to: policy.scope.name().to_owned(),
            priority: policy.priority,
            definition: table_to_json(&policy.definition),
        }
    }
}

impl PolicyDefinition {
    /// Converts the definition to a policy. Fails if `apply-to` is unknown.
    pub fn to_policy(&self) -> Result<Policy> {
        let unknown_scope_error = || {
            Kind::Invalid.error(
                "apply-to is all, queues, classic_queues, quorum_queues, streams or exchanges",
            )
        };
        Ok(Policy {
            name: Name::new(&*self.vhost, &*self.name),
            pattern: self.pattern.clone().into(),
            scope: PolicyScope::from_name(&self.apply_to).ok_or_else(unknown_scope_error)?,
            priority: self.priority,
            definition: json_to_table(&self.definition).table().normalized(),
        })
    }
}

impl AmqpAgent {
    /// The resource on which the caller needs `Alter` to change the policies of a virtual host: the
    /// cluster, unless the caller is a policymaker with a permission in that virtual host. The
    /// check is strict because a policy can redirect the messages of all queues there.
    pub(super) fn policy_resource(&self, vhost: &str) -> Resource<'static> {
        let management = Resource::topic(MANAGEMENT_ACL_TOPIC);
        // The default exchange, whose name is empty, stands for its virtual host in ACLs.
        let has_vhost_permission =
            self.is_allowed_by_pattern(Action::Describe, &AclTarget::exchange(vhost, ""));
        if has_vhost_permission && self.is_allowed(Action::Alter, management) {
            management
        } else {
            Resource::CLUSTER
        }
    }

    /// Puts the denial of a change of policies, in RabbitMQ's terms, before any other error.
    fn require_policymaker(&self, vhost: &str) -> Result<()> {
        let message = "Policies need the tag policymaker and a permission in the virtual host, or an administrator.";
        self.require(Action::Alter, self.policy_resource(vhost))
            .map_err(|error| error.kind.error(message))
    }

    /// Lists the policies of one virtual host, or (with `None`) of all that the caller may
    /// describe.
    pub fn list_policies(&self, vhost: Option<&str>) -> Result<Vec<PolicyDefinition>> {
        self.visible_policies(vhost, self.gateway().image().topology().policies())
    }

    /// Lists the operator policies of one virtual host, or (with `None`) of all that the caller may
    /// describe.
    pub fn list_operator_policies(&self, vhost: Option<&str>) -> Result<Vec<PolicyDefinition>> {
        self.visible_policies(vhost, self.gateway().image().topology().operator_policies())
    }

    /// Returns the definitions of those `policies` whose virtual host the caller may describe. With
    /// `vhost`, only that one counts.
    fn visible_policies<'a>(
        &self,
        vhost: Option<&str>,
        policies: impl Iterator<Item = &'a Arc<Policy>>,
    ) -> Result<Vec<PolicyDefinition>> {
        self.require_vhost_exists(vhost)?;
        let mut visible_vhosts = self.list_vhosts();
        visible_vhosts.retain(|name| vhost.is_none_or(|vhost| **name == *vhost));

        let visible =
            policies.filter(|policy| visible_vhosts.binary_search(&policy.name.host).is_ok());
        Ok(visible.map(|policy| (&**policy).into()).collect())
    }

    /// Adds or replaces a RabbitMQ operator policy. Returns whether anything has changed.
    pub async fn set_operator_policy(&self, definition: &PolicyDefinition) -> Result<bool> {
        let request = TopologyRequest::SetOperatorPolicy(definition.to_policy()?);
        self.administer(request).await
    }

    /// Deletes a RabbitMQ operator policy. Fails if there is none of that name.
    pub async fn delete_operator_policy(&self, vhost: &str, name: &str) -> Result<()> {
        let request = TopologyRequest::DeleteOperatorPolicy(Name::new(vhost, name));
        let is_deleted = self.administer(request).await?;
        is_deleted
            .then_some(())
            .ok_or_else(|| not_found("operator policy", name))
    }

    /// Adds or replaces a RabbitMQ policy, which sets arguments of the queues and exchanges that it
    /// matches. Returns whether anything has changed.
    pub async fn set_policy(&self, definition: &PolicyDefinition) -> Result<bool> {
        self.require_policymaker(&definition.vhost)?;
        let policy = definition.to_policy()?;
        // A policy can redirect messages, so anybody but an administrator needs permission to write
        // to its targets.
        if !self.is_allowed(Action::Alter, Resource::CLUSTER) {
            self.require_policy_targets(&policy)?;
        }
        self.administer(TopologyRequest::SetPolicy(policy)).await
    }

    /// Deletes a RabbitMQ policy. Fails if there is none of that name.
    pub async fn delete_policy(&self, vhost: &str, name: &str) -> Result<()> {
        self.require_policymaker(vhost)?;
        let request = TopologyRequest::DeletePolicy(Name::new(vhost, name));
        let is_deleted = self.administer(request).await?;
        is_deleted
            .then_some(())
            .ok_or_else(|| not_found("policy", name))
    }
}
