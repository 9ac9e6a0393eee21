//! The lags of offsets in messages, for the command line.

use broker::access::{Action, Resource};
use broker::counting::ConsumerPosition;
use gateway::Agent;
use records::Offset;

/// A topic, a partition and an offset.
pub type NamedCursor = (String, i32, i64);

/// Counts the messages after each cursor, which is a topic, a partition and an offset. A count is
/// `None` if the topic does not exist, the caller may not describe it, or no leader responds.
pub async fn count_messages(agent: &Agent, cursors: Vec<NamedCursor>) -> Vec<Option<i64>> {
    let image = agent.gateway().image();
    let resolve = |(name, partition, offset): &NamedCursor| {
        let topic = image
            .topic(name)
            .filter(|_| agent.is_allowed(Action::Describe, Resource::topic(name)))?;
        Some(ConsumerPosition {
            topic: topic.id,
            partition: *partition,
            offset: Offset(*offset),
        })
    };
    let resolved = Vec::from_iter(cursors.iter().map(resolve));
    let valid_cursors = Vec::from_iter(resolved.iter().flatten().copied());

    let mut lags = agent
        .gateway()
        .internal_client()
        .replicas
        .fetch_lags(&valid_cursors)
        .await
        .into_iter();
    // `lags` has one entry for each valid cursor, in order.
    let next_count = |cursor: &Option<ConsumerPosition>| match cursor {
        Some(_) => lags.next().flatten().map(|lag| lag.messages),
        None => None,
    };
    resolved.iter().map(next_count).collect()
}
