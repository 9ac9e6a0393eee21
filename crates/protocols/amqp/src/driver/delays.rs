//! The header `x-delay`, which an exchange of the type `x-delayed-message` obeys.
//!
//! RabbitMQ's plugin keeps such a message in the exchange, on one node. Here it is routed at once, and waits in each of its queues.

use std::sync::Arc;

use broker::topology::{Binding, Exchange, Hop, Kind, Queue, Topology};
use fields::{Properties, TableBuilder, Value};
use records::Timestamp;

use super::round::{Round, route_over};
use crate::message::Message;

const HEADER: &str = "x-delay";

/// The delay of a message, with the queues that it applies to.
pub(crate) struct Delay<'a> {
    ms: i64,
    pub queues: Vec<&'a Arc<Queue>>,
}

impl<'a> Delay<'a> {
    /// Moves the queues that a message reaches only through a delaying exchange out of `queues`, and returns them with the delay. Returns
    /// `None` if there are none. As in RabbitMQ's plugin, a delay that does not fit in 32 bits is ignored.
    pub(crate) fn split(
        topology: &'a Topology,
        exchange: &'a Exchange,
        keys: &[&str],
        message: &Message<'_>,
        properties: &Properties<'_>,
        queues: &mut Vec<&'a Arc<Queue>>,
    ) -> Option<Delay<'a>> {
        let value = properties.header(HEADER)?;
        let ms = value.as_integer().or_else(|| value.as_text()?.parse().ok());
        let ms = ms.filter(|it| (1..=u32::MAX.into()).contains(it))?;
        let is_prompt = |Binding { source, .. }: &Binding| {
            topology
                .exchange(&source.host, &source.local)
                .is_some_and(|it| it.kind != Kind::Delayed)
        };
        let prompt = match exchange.kind {
            Kind::Delayed => Vec::new(),
            _ => route_over(topology, exchange, keys, properties, message.jms, &|hop| match hop {
                Hop::Binding(binding) => is_prompt(binding),
                Hop::Named(_) | Hop::Alternate(_) => true,
            }),
        };

        let is_delayed = |queue: &mut &Arc<Queue>| {
            prompt.binary_search_by_key(&queue.topic, |it| it.topic).is_err()
        };
        Some(Delay { ms, queues: queues.extract_if(.., is_delayed).collect() })
            .filter(|it| !it.queues.is_empty())
    }

    /// Adds the delayed form of a message to a round, and returns its number there. Its `x-delay` is negated, so that nothing delays it
    /// again.
    pub(crate) fn add(
        &self,
        round: &mut Round,
        message: &Message<'_>,
        now: Timestamp,
        more: &[(&str, String)],
    ) -> i32 {
        // Spring reads the header as an integer of 32 bits.
        let spent =
            Value::Integer(-self.ms, if i32::try_from(self.ms).is_ok() { b'I' } else { b'l' });
        let old = message.parsed();
        let headers = old.headers.into_iter().flatten();
        let headers: TableBuilder = headers
            .map(|(name, value)| (name, if name == HEADER.as_bytes() { spent } else { value }))
            .collect();
        let properties = Properties { headers: Some(headers.table()), ..old };
        let due_ms = Some(now.plus_ms(self.ms).0);
        round.add(
            &Message { properties: properties.encode().into(), due_ms, ..message.clone() },
            now,
            &properties,
            more,
        )
    }
}
