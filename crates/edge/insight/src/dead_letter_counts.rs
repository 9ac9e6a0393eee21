//! Tells whose dead letters a topic holds, where several readers share it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use broker::TopicImage;
use env::clock::{Deadline, timeout_at};
use gateway::{Agent, Result};

use crate::protocol::Backlog;

/// The most time that one listing spends on reading dead letters.
pub(crate) const DEAD_LETTER_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The dead letters in one topic that were neither redriven nor discarded.
#[derive(Default)]
pub(crate) struct DeadLetterCounts {
    /// By their group, which an AMQP queue's dead letters lack, and their source topic.
    by_origin: BTreeMap<(Option<String>, Arc<str>), i64>,
    /// Whether the topic was read to its end.
    pub(crate) is_complete: bool,
}

impl DeadLetterCounts {
    /// Reads a dead-letter topic until its end or the deadline, and counts its unsettled records by
    /// origin. It reads with this node's permissions, because a caller who sees only counts needs
    /// no permission to read.
    pub(crate) async fn read(
        agent: &Agent,
        topic: &TopicImage,
        deadline: Deadline,
    ) -> DeadLetterCounts {
        let gateway = agent.gateway();
        let node_agent = Agent::new(
            gateway.clone(),
            gateway.guard().local_node_caller(),
            Arc::default(),
        );
        let mut counts = DeadLetterCounts::default();
        let outcome = timeout_at(deadline, counts.count_topic(&node_agent, topic)).await;
        DeadLetterCounts {
            is_complete: matches!(outcome, Some(Ok(()))),
            ..counts
        }
    }

    /// Reads a dead-letter topic to its end, and counts each record that was neither redriven nor
    /// discarded under its group and source topic.
    async fn count_topic(&mut self, node_agent: &Agent, topic: &TopicImage) -> Result<()> {
        let mut cursor = node_agent.open_dead_letters(topic, Some).await?;
        while let Some(record) = cursor.read().await? {
            if let Some(dead_letter) = record.filter(|dead_letter| !dead_letter.is_settled) {
                *self
                    .by_origin
                    .entry((dead_letter.group, dead_letter.source.topic))
                    .or_default() += 1;
            }
        }
        Ok(())
    }

    /// The number of dead letters that come from the group or queue of `backlog`, and from its
    /// topic.
    pub(crate) fn count_for(&self, backlog: &Backlog) -> i64 {
        let Some(topic) = backlog.topic.as_deref() else {
            return 0;
        };
        // An AMQP queue's dead letters name no group.
        let group = (backlog.kind != "queue").then(|| backlog.reader.clone());
        self.by_origin
            .get(&(group, topic.into()))
            .copied()
            .unwrap_or(0)
    }
}
