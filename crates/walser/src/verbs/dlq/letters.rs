//! Reads the dead letters that the filters select.

use std::cmp::Ordering;

use client::Cluster;
use dead_letters::{DeadLetter, PREFIX};
use gateway::admin::ConsumedLetters;

use crate::cli::{LetterArgs, Position, TopicSelector};
use crate::failure::Failure;
use crate::verbs::recover::Node;
use crate::verbs::topics::existing;

/// A reader of those dead letters of one topic that pass the command's filters.
pub(super) struct Letters<'a> {
    pub all: dead_letters::Letters,
    topic: String,
    filters: &'a LetterArgs,
    now_ms: i64,
    has_warned: bool,
}

impl<'a> Letters<'a> {
    /// Opens a reader for the dead letters of `target`. It skips those that `node` reports as consumed.
    pub async fn open(
        cluster: &Cluster,
        node: &Node,
        target: &TopicSelector,
        filters: &'a LetterArgs,
    ) -> Result<Letters<'a>, Failure> {
        let topic = existing(cluster, &target.topic).await?.name.to_string();
        let mut all = dead_letters::Letters::open(cluster, &topic, target.partition, Some).await?;
        let consumed = node.administer_if_walser(ConsumedLetters(topic.clone())).await?;
        all.pass_over(consumed.unwrap_or_default());
        Ok(Letters {
            all,
            topic,
            filters,
            now_ms: cluster.env().clock.wall_ms(),
            has_warned: false,
        })
    }

    /// The next dead letter that passes the filters. `None` at the end of the topic. Warns once of records that are no dead letters.
    pub async fn next(&mut self) -> Result<Option<DeadLetter>, Failure> {
        while let Some(letter) = self.all.read().await? {
            let topic = &self.topic;
            match letter {
                Some(letter) if matches(&letter, self.filters, self.now_ms) => {
                    return Ok(Some(letter));
                }
                None if !std::mem::replace(&mut self.has_warned, true) => {
                    eprintln!("ignoring records of '{topic}' that lack the headers {PREFIX}*");
                }
                _ => {}
            }
        }
        Ok(None)
    }
}

/// Whether a dead letter passes all filters of the command line.
fn matches(letter: &DeadLetter, filters: &LetterArgs, now_ms: i64) -> bool {
    let compare = |position: Position| match position {
        Position::Start => Ordering::Greater,
        Position::End => Ordering::Less,
        Position::Offset(offset) => letter.record.offset.0.cmp(&offset),
        time => Some(letter.record.timestamp.0).cmp(&time.timestamp_ms(now_ms)),
    };

    let is_source = |it: &TopicSelector| {
        *it.topic == *letter.source.topic
            && it.partition.is_none_or(|id| id == letter.source.partition)
    };
    let reason = letter.reason.as_deref().unwrap_or_default();
    (filters.include_settled || !letter.is_settled)
        && (filters.group.is_none() || filters.group == letter.group)
        && filters.source.as_ref().is_none_or(is_source)
        && filters.reason.as_ref().is_none_or(|text| reason.contains(text))
        && filters.from.is_none_or(|position| compare(position).is_ge())
        && filters.until.is_none_or(|position| compare(position).is_le())
}

impl From<dead_letters::Error> for Failure {
    fn from(error: dead_letters::Error) -> Failure {
        match error {
            dead_letters::Error::Client(error) => error.into(),
            dead_letters::Error::Stuck { .. } | dead_letters::Error::Late => {
                Failure::failed(error.to_string())
            }
        }
    }
}
