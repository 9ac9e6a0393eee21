//! The admin operation that changes a virtual host, a policy or a parameter.

use std::sync::Arc;

use broker::SubmitMode;
use broker::access::{Action, Resource};
use broker::admin::{
    Administration, ChangePlan, DONE, ExecutionMode, SingleOperation, value_change,
};
use broker::security::ValueChange;
use broker::topology::{Name, Parameter, Parameters, Policy, Topology, TopologyRequest};
use gateway::Result;
use serde_json::json;

use super::default_queue_type_name;
use super::policies::PolicyDefinition;
use crate::agent::AmqpAgent;

/// Changes the topology for an operator. Returns whether anything has changed.
struct ChangeTopology {
    agent: AmqpAgent,
    request: TopologyRequest,
}

impl AmqpAgent {
    /// Executes a request about a virtual host, a policy or a parameter as the caller. Returns
    /// whether anything has changed. A request without effect is not audited.
    pub(super) async fn administer(&self, request: TopologyRequest) -> Result<bool> {
        let agent = self.clone();
        let operation = ChangeTopology { agent, request };
        Box::pin(self.execute(operation, ExecutionMode::Apply)).await
    }
}

impl SingleOperation for ChangeTopology {
    type Output = bool;
    type Error = gateway::Error;

    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        let resource = match &self.request {
            TopologyRequest::SetPolicy(Policy { name, .. })
            | TopologyRequest::DeletePolicy(name) => self.agent.policy_resource(&name.host),
            _ => Resource::CLUSTER,
        };
        vec![(Action::Alter, resource)]
    }

    async fn plan(&mut self, _: &Administration) -> ChangePlan {
        describe(self.agent.gateway().image().topology(), &self.request)
    }

    async fn apply(self, _: &Administration, mode: &SubmitMode) -> Result<bool> {
        let ChangeTopology { agent, request } = self;
        let image = agent.gateway().image();
        if matches!(mode, SubmitMode::ValidateOnly) {
            return Ok(image.topology().is_changed_by(&request)?);
        }
        let queue_manager = &agent.queue_manager;
        queue_manager
            .change_topology_for(Some(&agent), &image, request)
            .await
    }

    fn audit_result(is_changed: &bool) -> Option<String> {
        is_changed.then(|| DONE.to_owned())
    }
}

/// Describes a request for the audit log.
fn describe(topology: &Topology, request: &TopologyRequest) -> ChangePlan {
    match request {
        TopologyRequest::AddHost(vhost) => ChangePlan::new("AddVirtualHost", vhost, Vec::new()),
        TopologyRequest::DeleteHost(vhost) => {
            ChangePlan::new("DeleteVirtualHost", vhost, Vec::new())
        }
        TopologyRequest::SetQuorumDefault(vhost, is_quorum) => {
            let old = default_queue_type_name(topology, vhost);
            let new = if *is_quorum { "quorum" } else { "classic" };
            let change = value_change("default_queue_type", Some(old), Some(new));
            ChangePlan::new("SetDefaultQueueType", vhost, vec![change])
        }
        TopologyRequest::SetPolicy(new) => {
            policy_plan("SetPolicy", topology.policies(), &new.name, Some(new))
        }
        TopologyRequest::DeletePolicy(name) => {
            policy_plan("DeletePolicy", topology.policies(), name, None)
        }
        TopologyRequest::SetOperatorPolicy(new) => policy_plan(
            "SetOperatorPolicy",
            topology.operator_policies(),
            &new.name,
            Some(new),
        ),
        TopologyRequest::DeleteOperatorPolicy(name) => policy_plan(
            "DeleteOperatorPolicy",
            topology.operator_policies(),
            name,
            None,
        ),
        TopologyRequest::SetParameter(parameter) => {
            let (subject, change) = parameter_change(topology.parameters(), parameter);
            ChangePlan::new("SetParameter", subject, vec![change])
        }
        _ => unreachable!("clients change exchanges, queues and bindings through their sessions"),
    }
}

/// Describes that the policy `name` among `policies` becomes `new`, or is deleted.
fn policy_plan<'a>(
    audit_name: &'static str,
    mut policies: impl Iterator<Item = &'a Arc<Policy>>,
    name: &Name,
    new: Option<&Policy>,
) -> ChangePlan {
    let old = policies.find(|policy| policy.name == *name);
    let [old, new] = [old.map(Arc::as_ref), new].map(|policy| policy.map(PolicyDefinition::from));
    let change = |name, to_text: fn(&PolicyDefinition) -> String| {
        value_change(name, old.as_ref().map(to_text), new.as_ref().map(to_text))
    };
    let changes = vec![
        change("pattern", |policy| policy.pattern.clone()),
        change("apply-to", |policy| policy.apply_to.clone()),
        change("priority", |policy| policy.priority.to_string()),
        change("definition", |policy| json!(policy.definition).to_string()),
    ];
    ChangePlan::new(audit_name, name, changes)
}

/// What a parameter belongs to, and its old and new value.
fn parameter_change(current: &Parameters, parameter: &Parameter) -> (String, ValueChange) {
    match parameter {
        Parameter::Description(vhost, new) => {
            let old = current.description(vhost).map(|old| json!(old));
            let change = value_change("description", old, Some(json!(new)));
            (format!("vhost {vhost}"), change)
        }
        Parameter::Limit(limit, new) => {
            let vhost = limit.host().map(|vhost| format!("vhost {vhost}"));
            let user = limit.user().map(|user| format!("user {user}"));
            let change = value_change(limit.name(), current.limit(limit), *new);
            (vhost.or(user).unwrap_or_default(), change)
        }
        Parameter::TopicPermission(subject, new) => {
            let old = current.topic_permission(&subject.user, &subject.exchange);
            let old = old.map(|old| json!(old.patterns));
            let name = format!("topic permission at {}", subject.exchange);
            let change = value_change(name, old, new.as_ref().map(|new| json!(new)));
            (format!("user {}", subject.user), change)
        }
        Parameter::BccSecret(_) => unreachable!("only the broker sets this secret"),
    }
}
