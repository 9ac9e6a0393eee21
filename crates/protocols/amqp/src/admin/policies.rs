//! Lists, sets and deletes policies.

use std::sync::Arc;

use broker::access::{Action, MANAGEMENT, Resource};
use broker::topology::{Name, Policy, Scope, TopologyRequest};
use gateway::{Kind, Result, no_such};
use serde::{Deserialize, Serialize};

use super::definitions::{Arguments, arguments_of, default_host, table_of};
use crate::agent::AmqpAgent;
use crate::permissions::Protected;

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
    Scope::All.name().to_owned()
}

impl From<&Policy> for PolicyDefinition {
    fn from(it: &Policy) -> PolicyDefinition {
        PolicyDefinition {
            vhost: it.name.host.to_string(),
            name: it.name.local.to_string(),
            pattern: it.pattern.as_str().to_owned(),
            apply_to: it.scope.name().to_owned(),
            priority: it.priority,
            definition: arguments_of(&it.definition),
        }
    }
}

impl PolicyDefinition {
    /// Describes the policy for the audit log.
    fn subject(&self, policy: &Policy) -> String {
        format!("{}: {}", policy.name, serde_json::json!([self.pattern, self.definition]))
    }

    /// Converts the definition to a policy. Fails if `apply-to` is unknown.
    pub fn policy(&self) -> Result<Policy> {
        let unknown = || {
            Kind::Invalid.because(
                "apply-to is all, queues, classic_queues, quorum_queues, streams or exchanges",
            )
        };
        Ok(Policy {
            name: Name::new(&*self.vhost, &*self.name),
            pattern: self.pattern.clone().into(),
            scope: Scope::named(&self.apply_to).ok_or_else(unknown)?,
            priority: self.priority,
            definition: table_of(&self.definition).table().normalized(),
        })
    }
}

impl AmqpAgent {
    /// Fails unless the caller is an administrator, or a policymaker with a permission in the virtual host. The check is strict because a
    /// policy can redirect the messages of all queues there.
    fn require_policymaker(&self, host: &str) -> Result<()> {
        let is_member = self.may_by_pattern(Action::Describe, &Protected::exchange(host, ""));
        if is_member && self.may(Action::Alter, Resource::topic(MANAGEMENT)) {
            Ok(())
        } else {
            self.require(Action::Alter, Resource::CLUSTER).map_err(|it| {
                it.kind.because("Policies need the tag policymaker and a permission in the virtual host, or an administrator.")
            })
        }
    }

    /// The policies of a virtual host, or of all that the caller sees.
    pub fn policies(&self, host: Option<&str>) -> Result<Vec<PolicyDefinition>> {
        self.shown(host, self.gateway().image().topology().policies())
    }

    /// The operator policies of a virtual host, or of all that the caller sees.
    pub fn operator_policies(&self, host: Option<&str>) -> Result<Vec<PolicyDefinition>> {
        self.shown(host, self.gateway().image().topology().operator_policies())
    }

    /// Converts those of the policies that are in `host`, or in any virtual host that the caller sees.
    fn shown<'a>(
        &self,
        host: Option<&str>,
        all: impl Iterator<Item = &'a Arc<Policy>>,
    ) -> Result<Vec<PolicyDefinition>> {
        self.require_host(host)?;
        let mut hosts = self.hosts();
        hosts.retain(|it| host.is_none_or(|host| **it == *host));

        let shown = all.filter(|it| hosts.binary_search(&it.name.host).is_ok());
        Ok(shown.map(|it| (&**it).into()).collect())
    }

    /// Adds an operator policy, or replaces it. Returns whether anything has changed.
    pub async fn set_operator_policy(&self, definition: &PolicyDefinition) -> Result<bool> {
        self.require(Action::Alter, Resource::CLUSTER)?;
        let policy = definition.policy()?;
        let subject = definition.subject(&policy);
        match self.routing.change_topology(TopologyRequest::SetOperatorPolicy(policy)).await {
            Ok(false) => Ok(false),
            outcome => self.audit("SetOperatorPolicy", &subject, outcome),
        }
    }

    /// Deletes an operator policy.
    pub async fn delete_operator_policy(&self, host: &str, name: &str) -> Result<()> {
        self.require(Action::Alter, Resource::CLUSTER)?;
        let wanted = Name::new(host, name);
        match self
            .routing
            .change_topology(TopologyRequest::DeleteOperatorPolicy(wanted.clone()))
            .await
        {
            Ok(false) => Err(no_such("operator policy", name)),
            outcome => self.audit("DeleteOperatorPolicy", &wanted.to_string(), outcome.map(drop)),
        }
    }

    /// Adds a policy, or replaces it. Returns whether anything has changed.
    pub async fn set_policy(&self, definition: &PolicyDefinition) -> Result<bool> {
        self.require_policymaker(&definition.vhost)?;
        let policy = definition.policy()?;
        if !self.may(Action::Alter, Resource::CLUSTER) {
            self.require_targets(&policy)?;
        }
        let subject = definition.subject(&policy);
        let image = self.gateway().image();
        match self
            .routing
            .change_topology_for(Some(self), &image, TopologyRequest::SetPolicy(policy))
            .await
        {
            Ok(false) => Ok(false),
            outcome => self.audit("SetPolicy", &subject, outcome),
        }
    }

    /// Deletes a policy.
    pub async fn delete_policy(&self, host: &str, name: &str) -> Result<()> {
        self.require_policymaker(host)?;
        let wanted = Name::new(host, name);
        match self.routing.change_topology(TopologyRequest::DeletePolicy(wanted.clone())).await {
            Ok(false) => Err(no_such("policy", name)),
            outcome => self.audit("DeletePolicy", &wanted.to_string(), outcome.map(drop)),
        }
    }
}
