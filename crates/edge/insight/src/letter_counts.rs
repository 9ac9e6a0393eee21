//! Tells whose dead letters a topic holds, where several readers share it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use broker::TopicImage;
use env::clock::{Deadline, timeout_at};
use gateway::{Agent, Result};

use crate::protocol::Backlog;

/// The most time that one listing spends on reading dead letters.
pub(crate) const READING_TIME: Duration = Duration::from_secs(2);

/// The open dead letters of one topic.
#[derive(Default)]
pub(crate) struct LetterCounts {
    /// By their group, which a queue's letters lack, and their source topic.
    by_origin: BTreeMap<(Option<String>, Arc<str>), i64>,
    /// Whether the topic was read to its end.
    pub(crate) is_complete: bool,
}

impl LetterCounts {
    /// Reads a topic until the deadline. It does so with a node's rights, because a count needs only the permission to describe.
    pub(crate) async fn read(
        agent: &Agent,
        topic: &TopicImage,
        deadline: Deadline,
    ) -> LetterCounts {
        let gateway = agent.gateway();
        let node = Agent::new(gateway.clone(), gateway.guard().own_node(), Arc::default());
        let mut counts = LetterCounts::default();
        let outcome = timeout_at(deadline, counts.add_all(&node, topic)).await;
        LetterCounts { is_complete: matches!(outcome, Some(Ok(()))), ..counts }
    }

    async fn add_all(&mut self, node: &Agent, topic: &TopicImage) -> Result<()> {
        let mut letters = node.letters(topic, Some).await?;
        while let Some(record) = letters.read().await? {
            if let Some(letter) = record.filter(|letter| !letter.is_settled) {
                *self.by_origin.entry((letter.group, letter.source.topic)).or_default() += 1;
            }
        }
        Ok(())
    }

    /// The letters that come from the reader of a backlog, and from its topic.
    pub(crate) fn of(&self, backlog: &Backlog) -> i64 {
        let Some(topic) = backlog.topic.as_deref() else { return 0 };
        let group = (backlog.kind != "queue").then(|| backlog.reader.clone());
        self.by_origin.get(&(group, topic.into())).copied().unwrap_or(0)
    }
}
