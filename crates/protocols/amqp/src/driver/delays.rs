//! The header `x-delay`, which an exchange of the type `x-delayed-message` obeys.
//!
//! RabbitMQ's plugin keeps such a message in the exchange, on one node. Here it is routed at once,
//! and waits in each of its queues.

use std::sync::Arc;

use broker::topology::{Binding, Exchange, ExchangeType, Hop, Queue, Topology};
use fields::{Properties, TableBuilder, Value};
use records::Timestamp;

use super::publish_batch::{PublishBatch, route_with_filter};
use crate::message::Message;

const DELAY_HEADER: &str = "x-delay";

/// The delay of a message, with the queues that it applies to.
pub(crate) struct Delay<'a> {
    ms: i64,
    pub queues: Vec<&'a Arc<Queue>>,
}

impl<'a> Delay<'a> {
    /// Reads the `x-delay` header of a message. Moves the queues that the message reaches only
    /// through an `x-delayed-message` exchange out of `queues`, and returns them with the delay.
    /// Returns `None` if there are none.
    ///
    /// As in RabbitMQ's plugin, a delay that does not fit in 32 bits is ignored.
    pub(crate) fn split_off_delayed(
        topology: &'a Topology,
        exchange: &'a Exchange,
        keys: &[&str],
        message: &Message<'_>,
        properties: &Properties<'_>,
        queues: &mut Vec<&'a Arc<Queue>>,
    ) -> Option<Delay<'a>> {
        let value = properties.header(DELAY_HEADER)?;
        let ms = value.as_integer().or_else(|| value.as_text()?.parse().ok());
        let ms = ms.filter(|ms| (1..=u32::MAX.into()).contains(ms))?;
        let has_no_delay = |Binding { source, .. }: &Binding| {
            topology
                .exchange(&source.host, &source.local)
                .is_some_and(|exchange| exchange.kind != ExchangeType::Delayed)
        };
        let undelayed_queues = match exchange.kind {
            ExchangeType::Delayed => Vec::new(),
            _ => route_with_filter(topology, exchange, keys, properties, message.jms, &|hop| {
                match hop {
                    Hop::Binding(binding) => has_no_delay(binding),
                    Hop::Named(_) | Hop::Alternate(_) => true,
                }
            }),
        };

        let is_delayed = |queue: &mut &Arc<Queue>| {
            undelayed_queues
                .binary_search_by_key(&queue.topic, |queue| queue.topic)
                .is_err()
        };
        Some(Delay {
            ms,
            queues: queues.extract_if(.., is_delayed).collect(),
        })
        .filter(|delay| !delay.queues.is_empty())
    }

    /// Adds the delayed form of a message to a publish batch, and returns its record index there.
    /// Its `x-delay` header is negated, so that nothing delays it again.
    pub(crate) fn add_to_batch(
        &self,
        publish_batch: &mut PublishBatch,
        message: &Message<'_>,
        now: Timestamp,
        extra_headers: &[(&str, String)],
    ) -> i32 {
        // Spring reads the header as a 32-bit integer, whose field type is `I`. `l` has 64 bits.
        let negated_delay = Value::Integer(
            -self.ms,
            if i32::try_from(self.ms).is_ok() {
                b'I'
            } else {
                b'l'
            },
        );
        let old_properties = message.parsed_properties();
        let headers = old_properties.headers.into_iter().flatten();
        let headers: TableBuilder = headers
            .map(|(name, value)| {
                (
                    name,
                    if name == DELAY_HEADER.as_bytes() {
                        negated_delay
                    } else {
                        value
                    },
                )
            })
            .collect();
        let properties = Properties {
            headers: Some(headers.table()),
            ..old_properties
        };
        let due_ms = Some(now.plus_ms(self.ms).0);
        publish_batch.push_message(
            &Message {
                properties: properties.encode().into(),
                due_ms,
                ..message.clone()
            },
            now,
            &properties,
            extra_headers,
        )
    }
}
