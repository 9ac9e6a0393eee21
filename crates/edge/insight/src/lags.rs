//! The lags of offsets in messages, for the command line.

use broker::access::{Action, Resource};
use broker::counting::Cursor;
use gateway::Agent;
use records::Offset;

/// A topic, a partition and an offset.
pub type NamedCursor = (String, i32, i64);

/// Counts the messages after each cursor. A count is missing if the caller may not describe its topic, or if no leader answers.
pub async fn count(agent: &Agent, cursors: Vec<NamedCursor>) -> Vec<Option<i64>> {
    let image = agent.gateway().image();
    let resolve = |(name, partition, offset): &NamedCursor| {
        let topic =
            image.topic(name).filter(|_| agent.may(Action::Describe, Resource::topic(name)))?;
        Some(Cursor { topic: topic.id, partition: *partition, offset: Offset(*offset) })
    };
    let resolved = Vec::from_iter(cursors.iter().map(resolve));
    let known = Vec::from_iter(resolved.iter().flatten().copied());

    let mut lags = agent.gateway().remote().replicas.lags(&known).await.into_iter();
    resolved.iter().map(|cursor| Some(cursor.and_then(|_| lags.next())??.messages)).collect()
}
