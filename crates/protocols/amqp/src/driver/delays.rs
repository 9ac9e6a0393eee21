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

/// A delay, with the queues that it holds for.
pub(crate) struct Delay<'a> {
    ms: i64,
    pub queues: Vec<&'a Arc<Queue>>,
}

impl<'a> Delay<'a> {
    /// Removes from `queues` those that the message reaches only through a delaying exchange. As in the plugin, a delay of more than
    /// 32 bits is none.
    pub(crate) fn split(
        topology: &'a Topology,
        place @ (exchange, _): (&'a Exchange, &[&str]),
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
            _ => route_over(topology, place, (properties, message.jms), &|hop| match hop {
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

    /// Adds the delayed form of a message to a round. Its header is negative, so that nothing delays it again.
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
        let headers: TableBuilder =
            headers.map(|it| if it.0 == HEADER.as_bytes() { (it.0, spent) } else { it }).collect();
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
