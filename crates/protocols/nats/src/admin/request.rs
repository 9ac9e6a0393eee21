//! The operations on services for the command line.

use crate::agent::NatsAgent;
use gateway::Agent;
use gateway::admin::AdminRequest;
use std::time::Duration;

use gateway::admin::encode_response;
use serde::{Deserialize, Serialize};
use subjects::headers::HeaderBlockBuilder;
use subjects::service::Mode;

use super::StoredData;

/// A request. Each has the arguments and the response of the agent's operation.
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
    /// [`NatsAgent::subscribe`]. The response is the token of the subscription.
    Subscribe(String),
}

impl AdminRequest for NatsRequest {
    const NAME: &'static str = "live";

    /// Runs a request of the command line with the caller's permissions, and returns its result as
    /// JSON.
    async fn handle(self, agent: Agent) -> Vec<u8> {
        let agent = NatsAgent::new(agent);
        match self {
            NatsRequest::Declare(pattern, mode) => {
                encode_response(&agent.declare_service(&pattern, mode).await)
            }
            NatsRequest::Delete(pattern, purges) => {
                let stored_data = if purges {
                    StoredData::Purge
                } else {
                    StoredData::Keep
                };
                encode_response(&agent.delete_service(&pattern, stored_data).await)
            }
            NatsRequest::List => encode_response(&agent.services().await),
            NatsRequest::Instances => encode_response(&agent.service_instances().await),
            NatsRequest::Actors(pattern, count) => {
                encode_response(&agent.live_actors(&pattern, count).await)
            }
            NatsRequest::State(subject) => encode_response(&agent.actor_state(&subject).await),
            NatsRequest::Request(subject, headers, payload, timeout) => encode_response(
                &agent
                    .request(&subject, to_header_block(&headers), &payload, timeout)
                    .await,
            ),
            NatsRequest::Publish(subject, headers, payload) => encode_response(
                &agent
                    .publish(&subject, to_header_block(&headers), &payload)
                    .await,
            ),
            NatsRequest::Subscribe(filter) => encode_response(
                &insight::subscriptions::open(&agent, agent.subscribe(&filter)).await,
            ),
        }
    }
}

fn to_header_block(headers: &[(String, String)]) -> HeaderBlockBuilder {
    headers
        .iter()
        .fold(HeaderBlockBuilder::default(), |block, (name, value)| {
            block.with(name, value)
        })
}
