//! The operations on exchanges and queues for the command line.

use gateway::Agent;
use gateway::admin::AdminRequest;
use gateway::admin::json;
use serde::{Deserialize, Serialize};

use super::definitions::{BindingDefinition, ExchangeDefinition, QueueDefinition};
use crate::agent::AmqpAgent;

/// A request of the command line. Each has the arguments and the answer of the agent's operation.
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
            AmqpRequest::AddHost(host) => json(&agent.add_host(&host).await),
            AmqpRequest::DeleteHost(host) => json(&agent.delete_host(&host).await),
            AmqpRequest::Exchanges(host) => json(&agent.exchanges(host.as_deref())),
            AmqpRequest::Bindings(host) => json(&agent.bindings(host.as_deref())),
            AmqpRequest::Queues(host, prefix, after, count) => {
                json(&agent.queues(host.as_deref(), &prefix, (&after.0, &after.1), count).await)
            }
            AmqpRequest::Queue(host, name) => json(&agent.queue(&host, &name).await),
            AmqpRequest::DeclareExchange(exchange) => {
                json(&agent.declare_exchange(&exchange).await)
            }
            AmqpRequest::DeclareQueue(queue) => json(&agent.declare_queue(&queue).await),
            AmqpRequest::SetBinding(binding, is_wanted) => {
                json(&agent.set_binding(&binding, is_wanted).await)
            }
            AmqpRequest::Purge(host, name) => json(&agent.purge_queue(&host, &name).await),
            AmqpRequest::DeleteQueue(host, name) => json(&agent.delete_queue(&host, &name).await),
            AmqpRequest::DeleteExchange(host, name) => {
                json(&agent.delete_exchange(&host, &name).await)
            }
            AmqpRequest::Import(file, host) => {
                let is_dry_run = false;
                json(&Box::pin(agent.import_definitions(&file, &host, is_dry_run)).await)
            }
            AmqpRequest::Rehearse(file, host) => {
                let is_dry_run = true;
                json(&Box::pin(agent.import_definitions(&file, &host, is_dry_run)).await)
            }
            AmqpRequest::Export(host) => json(&agent.export_definitions(host.as_deref())),
            AmqpRequest::SetDefaultType(host, kind) => {
                json(&agent.set_default_type(&host, &kind).await)
            }
            AmqpRequest::Policies(host) => json(&agent.policies(host.as_deref())),
            AmqpRequest::SetPolicy(policy) => json(&agent.set_policy(&policy).await),
            AmqpRequest::DeletePolicy(host, name) => json(&agent.delete_policy(&host, &name).await),
            AmqpRequest::Publish(message) => json(&agent.publish(&message).await),
            AmqpRequest::Consume(host, exchange, name) => {
                json(&agent.consume(&host, exchange.as_deref(), &name).await)
            }
            AmqpRequest::TopicsOfDeadLetters => json(&Ok(agent.topics_with_any_dead_letters())),
        }
    }
}
