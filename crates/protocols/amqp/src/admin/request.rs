//! The operations on exchanges and queues for the command line.

use gateway::Agent;
use gateway::admin::AdminRequest;
use gateway::admin::encode_response;
use serde::{Deserialize, Serialize};

use super::definitions::{BindingDefinition, ExchangeDefinition, QueueDefinition};
use super::import::ImportMode;
use crate::agent::AmqpAgent;
use crate::session::connection::BindingChange;

/// A request of the command line. Each has the arguments and the response of the agent's operation.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AmqpRequest {
    /// [`AmqpAgent::list_vhosts`]
    Hosts,
    /// [`AmqpAgent::add_vhost`]
    AddHost(String),
    /// [`AmqpAgent::delete_vhost`]
    DeleteHost(String),
    /// [`AmqpAgent::list_exchanges`]
    Exchanges(Option<String>),
    /// [`AmqpAgent::list_bindings`]
    Bindings(Option<String>),
    /// [`AmqpAgent::list_queues`]
    Queues(Option<String>, String, (String, String), usize),
    /// [`AmqpAgent::describe_queue`]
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
    /// [`AmqpAgent::start_cli_consumer`]
    Consume(String, Option<String>, String),
    /// [`AmqpAgent::import_definitions`] as a dry run.
    Rehearse(serde_json::Value, String),
    /// [`AmqpAgent::export_definitions`]
    Export(Option<String>),
    /// [`AmqpAgent::set_default_queue_type`]
    SetDefaultType(String, String),
    /// [`AmqpAgent::list_policies`]
    Policies(Option<String>),
    /// [`AmqpAgent::set_policy`]
    SetPolicy(super::policies::PolicyDefinition),
    /// [`AmqpAgent::delete_policy`]
    DeletePolicy(String, String),
}

impl AdminRequest for AmqpRequest {
    const NAME: &'static str = "routed";

    /// Carries out an administrative request with the caller's permissions, and returns the outcome
    /// as JSON.
    async fn handle(self, agent: Agent) -> Vec<u8> {
        let agent = AmqpAgent::new(agent);
        match self {
            AmqpRequest::Hosts => encode_response(&Ok(agent.list_vhosts())),
            AmqpRequest::AddHost(vhost) => encode_response(&agent.add_vhost(&vhost).await),
            AmqpRequest::DeleteHost(vhost) => encode_response(&agent.delete_vhost(&vhost).await),
            AmqpRequest::Exchanges(vhost) => {
                encode_response(&agent.list_exchanges(vhost.as_deref()))
            }
            AmqpRequest::Bindings(vhost) => encode_response(&agent.list_bindings(vhost.as_deref())),
            AmqpRequest::Queues(vhost, prefix, after, count) => encode_response(
                &agent
                    .list_queues(vhost.as_deref(), &prefix, (&after.0, &after.1), count)
                    .await,
            ),
            AmqpRequest::Queue(vhost, name) => {
                encode_response(&agent.describe_queue(&vhost, &name).await)
            }
            AmqpRequest::DeclareExchange(exchange) => {
                encode_response(&agent.declare_exchange(&exchange).await)
            }
            AmqpRequest::DeclareQueue(queue) => encode_response(&agent.declare_queue(&queue).await),
            AmqpRequest::SetBinding(binding, is_bind) => {
                let change = if is_bind {
                    BindingChange::Bind
                } else {
                    BindingChange::Unbind
                };
                encode_response(&agent.set_binding(&binding, change).await)
            }
            AmqpRequest::Purge(vhost, name) => {
                encode_response(&agent.purge_queue(&vhost, &name).await)
            }
            AmqpRequest::DeleteQueue(vhost, name) => {
                encode_response(&agent.delete_queue(&vhost, &name).await)
            }
            AmqpRequest::DeleteExchange(vhost, name) => {
                encode_response(&agent.delete_exchange(&vhost, &name).await)
            }
            AmqpRequest::Import(file, vhost) => encode_response(
                &Box::pin(agent.import_definitions(&file, &vhost, ImportMode::Apply)).await,
            ),
            AmqpRequest::Rehearse(file, vhost) => encode_response(
                &Box::pin(agent.import_definitions(&file, &vhost, ImportMode::DryRun)).await,
            ),
            AmqpRequest::Export(vhost) => {
                encode_response(&agent.export_definitions(vhost.as_deref()))
            }
            AmqpRequest::SetDefaultType(vhost, queue_type) => {
                encode_response(&agent.set_default_queue_type(&vhost, &queue_type).await)
            }
            AmqpRequest::Policies(vhost) => encode_response(&agent.list_policies(vhost.as_deref())),
            AmqpRequest::SetPolicy(policy) => encode_response(&agent.set_policy(&policy).await),
            AmqpRequest::DeletePolicy(vhost, name) => {
                encode_response(&agent.delete_policy(&vhost, &name).await)
            }
            AmqpRequest::Publish(message) => encode_response(&agent.publish(&message).await),
            AmqpRequest::Consume(vhost, exchange, name) => encode_response(
                &agent
                    .start_cli_consumer(&vhost, exchange.as_deref(), &name)
                    .await,
            ),
            AmqpRequest::TopicsOfDeadLetters => {
                encode_response(&Ok(agent.all_dead_letter_topics()))
            }
        }
    }
}
