//! Operations of an agent for the command line, which reaches a node only through its Kafka listener.

use std::sync::Arc;

use broker::ORDERED;
use futures_util::FutureExt;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::agent::Agent;
use crate::error::{Kind, Result, json};
use crate::finding;
use crate::gateway::Gateway;
use crate::live;
use crate::named;
use crate::notify;
use crate::routed;

/// The client id of the command line, for quotas and rules.
const CLIENT_ID: &str = "walser-cli";

/// An order, in JSON inside an Envelope request.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// About named messages.
    Named(named::Order),
    /// About routed messages.
    Routed(routed::Order),
    /// About services.
    Live(live::Order),
    /// About notices.
    Notify(notify::Order),
    /// A search by key or id.
    Find(finding::Order),
    /// A call of the schema registry. Its answer is a result of its own, inside that of the order.
    Registry(Box<registry::Call>),
    /// [`Agent::trust`]
    Trust(dead_letters::Claim),
    /// [`Agent::consumed_letters`]
    ConsumedLetters(String),
}

impl From<finding::Order> for Order {
    fn from(order: finding::Order) -> Order {
        Order::Find(order)
    }
}

impl From<registry::Call> for Order {
    fn from(call: registry::Call) -> Order {
        Order::Registry(Box::new(call))
    }
}

impl From<live::Order> for Order {
    fn from(order: live::Order) -> Order {
        Order::Live(order)
    }
}

impl From<notify::Order> for Order {
    fn from(order: notify::Order) -> Order {
        Order::Notify(order)
    }
}

impl From<named::Order> for Order {
    fn from(order: named::Order) -> Order {
        Order::Named(order)
    }
}

impl From<routed::Order> for Order {
    fn from(order: routed::Order) -> Order {
        Order::Routed(order)
    }
}

impl Order {
    /// How the answer of a node begins that is older than an order.
    pub const UNKNOWN: &str = "The node does not know this order";

    /// The bytes for an Envelope request.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        [ORDERED, &serde_json::to_vec(self).unwrap_or_default()].concat()
    }

    /// Reads the answer.
    pub fn read<T: DeserializeOwned>(answer: &[u8]) -> Result<T> {
        serde_json::from_slice(answer).map_err(|error| {
            Kind::Failed.because(format_args!("The node's answer cannot be read: {error}"))
        })?
    }
}

impl Gateway {
    /// Carries out the orders that reach this node from now on.
    pub fn take_orders(self: &Arc<Gateway>) {
        let gateway = Arc::downgrade(self);
        self.broker.inbox().obey_with(move |caller, order| {
            let (agent, order) = (
                Agent::new(gateway.upgrade()?, caller, CLIENT_ID.into()),
                serde_json::from_slice::<Order>(order),
            );
            let obeying = async move {
                match order {
                    Ok(Order::Named(order)) => order.obey(&agent).await,
                    Ok(Order::Routed(order)) => order.obey(&agent).await,
                    Ok(Order::Live(order)) => order.obey(&agent).await,
                    Ok(Order::Notify(order)) => order.obey(&agent).await,
                    Ok(Order::Find(order)) => json(&agent.obey_find(order).await),
                    Ok(Order::Registry(call)) => json(&Ok(agent.call_registry(*call).await)),
                    Ok(Order::Trust(claim)) => json(&Box::pin(agent.trust(&claim)).await),
                    Ok(Order::ConsumedLetters(topic)) => {
                        json(&Box::pin(agent.consumed_letters(&topic)).await)
                    }
                    Err(error) => json::<()>(&Err(
                        Kind::Invalid.because(format_args!("{}: {error}", Order::UNKNOWN))
                    )),
                }
            };
            Some(obeying.boxed())
        });
    }
}
