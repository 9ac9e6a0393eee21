//! The operations of [`crate::admin`] for the command line.

use crate::agent::MqttAgent;
use gateway::Agent;
use gateway::admin::AdminRequest;
use gateway::admin::json;
use serde::{Deserialize, Serialize};

use crate::machine::Message;

/// An order. Each has the arguments and the answer of the agent's operation.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// [`MqttAgent::count_sessions`]
    Count,
    /// [`MqttAgent::rules`]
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
}

impl AdminRequest for Order {
    const NAME: &'static str = "named";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        let agent = MqttAgent::new(agent);
        match self {
            Order::Count => json(&agent.count_sessions().await),
            Order::Rules => json(&agent.rules()),
            Order::Sessions(prefix, after, count) => {
                json(&agent.sessions(&prefix, &after, count).await)
            }
            Order::Session(client) => json(&agent.session(&client).await),
            Order::Disconnect(client) => json(&agent.disconnect(&client).await),
            Order::Delete(client) => json(&agent.delete_session(&client).await),
            Order::Retained(filter, after) => json(&agent.retained(&filter, &after).await),
            Order::Branches(prefix) => json(&agent.branches(&prefix).await),
            Order::Publish(name, payload, qos, is_retained) => json(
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
