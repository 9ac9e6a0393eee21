//! The operations of [`crate::admin`] for the command line.

use crate::agent::MqttAgent;
use gateway::Agent;
use gateway::admin::AdminRequest;
use gateway::admin::encode_response;
use serde::{Deserialize, Serialize};

use crate::machine::Message;

/// A request. Each has the arguments and the response of the agent's operation.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MqttRequest {
    /// [`MqttAgent::count_sessions`]
    Count,
    /// [`MqttAgent::has_listener`]
    IsServed,
    /// [`MqttAgent::topic_mappings`]
    Rules,
    /// [`MqttAgent::sessions`]
    Sessions(String, String, usize),
    /// [`MqttAgent::session`]
    Session(String),
    /// [`MqttAgent::disconnect`]
    Disconnect(String),
    /// [`MqttAgent::delete_session`]
    Delete(String),
    /// [`MqttAgent::retained`]
    Retained(String, String),
    /// [`MqttAgent::branches`]
    Branches(String),
    /// [`MqttAgent::publish`], with the name, the payload, the QoS, and whether to retain it.
    Publish(String, Vec<u8>, u8, bool),
    /// [`MqttAgent::subscribe`]
    Subscribe(String),
}

impl AdminRequest for MqttRequest {
    const NAME: &'static str = "named";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        let agent = MqttAgent::new(agent);
        match self {
            MqttRequest::Count => encode_response(&agent.count_sessions().await),
            MqttRequest::IsServed => encode_response(&agent.has_listener()),
            MqttRequest::Rules => encode_response(&agent.topic_mappings()),
            MqttRequest::Sessions(prefix, after, count) => {
                encode_response(&agent.sessions(&prefix, &after, count).await)
            }
            MqttRequest::Session(client) => encode_response(&agent.session(&client).await),
            MqttRequest::Disconnect(client) => encode_response(&agent.disconnect(&client).await),
            MqttRequest::Delete(client) => encode_response(&agent.delete_session(&client).await),
            MqttRequest::Retained(filter, after) => {
                encode_response(&agent.retained(&filter, &after).await)
            }
            MqttRequest::Branches(prefix) => encode_response(&agent.branches(&prefix).await),
            MqttRequest::Subscribe(filter) => encode_response(&agent.subscribe(&filter).await),
            MqttRequest::Publish(name, payload, qos, is_retained) => encode_response(
                &agent
                    .publish(&Message {
                        name,
                        payload: payload.into(),
                        qos,
                        is_retained,
                        ..Message::default()
                    })
                    .await,
            ),
        }
    }
}
