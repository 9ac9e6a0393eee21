//! The operations on exchanges and queues for the command line.

use gateway::Agent;
use gateway::admin::AdminRequest;
use gateway::admin::json;
use serde::{Deserialize, Serialize};

use super::definitions::{BindingDefinition, ExchangeDefinition, QueueDefinition};
use super::import::ImportMode;
use crate::agent::AmqpAgent;
use crate::session::connection::BindingChange;

/// A request of the command line. Each has the arguments and the response of the agent's operation.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AmqpRequest {
    /// [`AmqpAgent::hosts`]
    Hosts,
    /// [`AmqpAgent::add_host`]
    AddHost(String),
    /// [`AmqpAgent::delete_host`]
    DeleteHost(String),
    /// [`AmqpAgent::exchanges`]
    Exchanges(Option<String>),
    /// [`AmqpAgent::bindings`]
    Bindings(Option<String>),
    /// [`AmqpAgent::queues`]
    Queues(Option<String>, String, (String, String), usize),
    /// [`AmqpAgent::queue`]
    Queue(String, String),
    /// [`AmqpAgent::declare_exchange`]
    DeclareExchange(ExchangeDefinition),
    /// [`AmqpAgent::declare_queue`]
    DeclareQueue(QueueDefinition),
    /// [`AmqpAgent::set_binding`]
    SetBinding(BindingDefinition, bool),
    /// [`AmqpAgent::purge_queue`]
    Purge(String, String),
    /// [`AmqpAgent::delete_queue`]
    DeleteQueue(String, String),
    /// [`AmqpAgent::delete_exchange`]
    DeleteExchange(String, String),
    /// [`AmqpAgent::import_definitions`]
    Import(serde_json::Value, String),
    /// The topics of all queues that can hold dead letters.
    TopicsOfDeadLetters,
    /// [`AmqpAgent::publish`]
    Publish(super::publishing::AmqpMessage),
    /// [`AmqpAgent::consume`]
    Consume(String, Option<String>, String),
    /// [`AmqpAgent::import_definitions`] as a dry run.
    Rehearse(serde_json::Value, String),
    /// [`AmqpAgent::export_definitions`]
    Export(Option<String>),
    /// [`AmqpAgent::set_default_type`]
    SetDefaultType(String, String),
    /// [`AmqpAgent::policies`]
    Policies(Option<String>),
    /// [`AmqpAgent::set_policy`]
    SetPolicy(super::policies::PolicyDefinition),
    /// [`AmqpAgent::delete_policy`]
    DeletePolicy(String, String),
}

impl AdminRequest for AmqpRequest {
    const NAME: &'static str = "routed";

    /// Carries out an administrative request with the caller's permissions, and returns the outcome as JSON.
    async fn handle(self, agent: Agent) -> Vec<u8> {
        let agent = AmqpAgent::new(agent);
        match self {
            AmqpRequest::Hosts => json(&Ok(agent.hosts())),
            AmqpRequest::AddHost(vhost) => json(&agent.add_host(&vhost).await),
            AmqpRequest::DeleteHost(vhost) => json(&agent.delete_host(&vhost).await),
            AmqpRequest::Exchanges(vhost) => json(&agent.exchanges(vhost.as_deref())),
            AmqpRequest::Bindings(vhost) => json(&agent.bindings(vhost.as_deref())),
            AmqpRequest::Queues(vhost, prefix, after, count) => {
                json(&agent.queues(vhost.as_deref(), &prefix, (&after.0, &after.1), count).await)
            }
            AmqpRequest::Queue(vhost, name) => json(&agent.queue(&vhost, &name).await),
            AmqpRequest::DeclareExchange(exchange) => {
                json(&agent.declare_exchange(&exchange).await)
            }
            AmqpRequest::DeclareQueue(queue) => json(&agent.declare_queue(&queue).await),
            AmqpRequest::SetBinding(binding, is_bind) => {
                let change = if is_bind { BindingChange::Bind } else { BindingChange::Unbind };
                json(&agent.set_binding(&binding, change).await)
            }
            AmqpRequest::Purge(vhost, name) => json(&agent.purge_queue(&vhost, &name).await),
            AmqpRequest::DeleteQueue(vhost, name) => json(&agent.delete_queue(&vhost, &name).await),
            AmqpRequest::DeleteExchange(vhost, name) => {
                json(&agent.delete_exchange(&vhost, &name).await)
            }
            AmqpRequest::Import(file, vhost) => {
                json(&Box::pin(agent.import_definitions(&file, &vhost, ImportMode::Apply)).await)
            }
            AmqpRequest::Rehearse(file, vhost) => {
                json(&Box::pin(agent.import_definitions(&file, &vhost, ImportMode::DryRun)).await)
            }
            AmqpRequest::Export(vhost) => json(&agent.export_definitions(vhost.as_deref())),
            AmqpRequest::SetDefaultType(vhost, queue_type) => {
                json(&agent.set_default_type(&vhost, &queue_type).await)
            }
            AmqpRequest::Policies(vhost) => json(&agent.policies(vhost.as_deref())),
            AmqpRequest::SetPolicy(policy) => json(&agent.set_policy(&policy).await),
            AmqpRequest::DeletePolicy(vhost, name) => {
                json(&agent.delete_policy(&vhost, &name).await)
            }
            AmqpRequest::Publish(message) => json(&agent.publish(&message).await),
            AmqpRequest::Consume(vhost, exchange, name) => {
                json(&agent.consume(&vhost, exchange.as_deref(), &name).await)
            }
            AmqpRequest::TopicsOfDeadLetters => json(&Ok(agent.all_dead_letter_topics())),
        }
    }
}
