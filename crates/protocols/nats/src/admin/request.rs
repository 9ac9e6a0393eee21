//! The operations on services for the command line.

use crate::agent::NatsAgent;
use gateway::Agent;
use gateway::admin::AdminRequest;
use std::time::Duration;

use gateway::admin::json;
use serde::{Deserialize, Serialize};
use subjects::headers::Block;
use subjects::service::Mode;

/// A request. Each has the arguments and the answer of the agent's operation.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NatsRequest {
    /// [`NatsAgent::declare_service`]
    Declare(String, Mode),
    /// [`NatsAgent::delete_service`]
    Delete(String, bool),
    /// [`NatsAgent::services`]
    List,
    /// [`NatsAgent::service_instances`]
    Instances,
    /// [`NatsAgent::live_actors`]
    Actors(String, usize),
    /// [`NatsAgent::actor_state`]
    State(String),
    /// [`NatsAgent::request`], with the names and values of the headers.
    Request(String, Vec<(String, String)>, Vec<u8>, Duration),
    /// [`NatsAgent::publish`]
    Publish(String, Vec<(String, String)>, Vec<u8>),
    /// [`NatsAgent::watch`]. The answer is the token of the subscription.
    Subscribe(String),
}

impl AdminRequest for NatsRequest {
    const NAME: &'static str = "live";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        let agent = NatsAgent::new(agent);
        match self {
            NatsRequest::Declare(pattern, mode) => {
                json(&agent.declare_service(&pattern, mode).await)
            }
            NatsRequest::Delete(pattern, purges) => {
                json(&agent.delete_service(&pattern, purges).await)
            }
            NatsRequest::List => json(&agent.services().await),
            NatsRequest::Instances => json(&agent.service_instances().await),
            NatsRequest::Actors(pattern, count) => json(&agent.live_actors(&pattern, count).await),
            NatsRequest::State(subject) => json(&agent.actor_state(&subject).await),
            NatsRequest::Request(subject, headers, payload, within) => {
                json(&agent.request(&subject, block_of(&headers), &payload, within).await)
            }
            NatsRequest::Publish(subject, headers, payload) => {
                json(&agent.publish(&subject, block_of(&headers), &payload).await)
            }
            NatsRequest::Subscribe(filter) => {
                json(&insight::subscriptions::open(&agent, agent.watch(&filter)).await)
            }
        }
    }
}

fn block_of(headers: &[(String, String)]) -> Block {
    headers.iter().fold(Block::default(), |block, it| block.with(&it.0, &it.1))
}
