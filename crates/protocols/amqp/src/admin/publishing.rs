//! Publishes one message for an operator, as a client with confirms would.

use std::collections::BTreeMap;

use fields::{Properties, TableBuilder, Value};
use gateway::{Kind, Result};
use serde::{Deserialize, Serialize};

use crate::agent::AmqpAgent;
use crate::message::Message;
use crate::session::publisher::Publisher;

/// A message.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct AmqpMessage {
    /// Its virtual host.
    pub vhost: String,
    /// Empty for the default exchange.
    #[serde(default)]
    pub exchange: String,
    /// Its routing key.
    pub key: String,
    /// Headers with string values.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// Its body.
    pub body: String,
}

impl AmqpAgent {
    /// Publishes a persistent message, and returns once its queues have stored it. Fails if no queue is bound for it.
    #[env::boxed]
    pub async fn publish(&self, message: &AmqpMessage) -> Result<()> {
        let AmqpMessage { vhost, exchange, key, headers, body } = message;
        let is_short = headers.keys().chain([exchange, key]).all(|it| it.len() < 256);
        Kind::Invalid.unless(is_short, "A name or a key has at most 255 bytes.")?;
        let mut table = TableBuilder::default();
        for (name, value) in headers {
            table.put(name, Value::text(value));
        }

        let headers = (!headers.is_empty()).then(|| table.table());
        let properties =
            Properties { headers, delivery_mode: Some(2), ..Properties::default() }.encode().into();
        let message =
            Message { exchange, key, properties, body: body.as_bytes(), ..Message::default() };
        let is_routed = self.send(vhost, &message).await?;
        Kind::NotFound
            .unless(is_routed, "No queue is bound for this message; 'walser route' says why.")
    }

    /// Publishes a message to a virtual host, and waits until it is stored. Returns whether it was routed to any queue.
    pub(crate) async fn send(&self, host: &str, message: &Message<'_>) -> Result<bool> {
        let mut publisher = Publisher::new(self.operate(host)?);
        let is_routed = publisher.publish_mandatory(message)?;
        let progress = std::future::poll_fn(|context| publisher.poll(context)).await;
        progress.error.map_or(Ok(()), Err)?;
        Kind::Conflict.unless(
            progress.refused.is_empty(),
            "The message's queue is full, or has just been deleted.",
        )?;
        Ok(is_routed)
    }
}
