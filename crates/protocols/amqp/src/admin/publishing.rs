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
    /// Publishes a persistent message, and returns once its queues have stored it. Fails if no
    /// queue is bound for it.
    #[env::boxed]
    pub async fn publish(&self, message: &AmqpMessage) -> Result<()> {
        let AmqpMessage {
            vhost,
            exchange,
            key,
            headers,
            body,
        } = message;
        let fits_short_string = headers
            .keys()
            .chain([exchange, key])
            .all(|name| name.len() < 256);
        Kind::Invalid.ensure(fits_short_string, "A name or a key has at most 255 bytes.")?;
        let mut table = TableBuilder::default();
        for (name, value) in headers {
            table.put(name, Value::text(value));
        }

        let headers = (!headers.is_empty()).then(|| table.table());
        // Delivery mode 2 means persistent.
        let properties = Properties {
            headers,
            delivery_mode: Some(2),
            ..Properties::default()
        }
        .encode()
        .into();
        let message = Message {
            exchange,
            key,
            properties,
            body: body.as_bytes(),
            ..Message::default()
        };
        let is_routed = self.publish_and_confirm(vhost, &message).await?;
        Kind::NotFound.ensure(
            is_routed,
            "No queue is bound for this message; 'walser route' says why.",
        )
    }

    /// Publishes an operator's message to a virtual host, and waits until it is stored. Returns
    /// whether it was routed to any queue. Fails if a queue rejects it.
    pub(crate) async fn publish_and_confirm(
        &self,
        vhost: &str,
        message: &Message<'_>,
    ) -> Result<bool> {
        let mut publisher = Publisher::new(self.connect_as_operator(vhost)?);
        let is_routed = publisher.publish_mandatory(message)?;
        let outcome = std::future::poll_fn(|context| publisher.poll(context)).await;
        outcome.error.map_or(Ok(()), Err)?;
        Kind::Conflict.ensure(
            outcome.rejected.is_empty(),
            "The message's queue is full, or has just been deleted.",
        )?;
        Ok(is_routed)
    }
}
