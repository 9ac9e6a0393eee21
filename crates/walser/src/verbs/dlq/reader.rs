//! Reads the dead letters that the filters select.

use std::cmp::Ordering;

use client::Cluster;
use dead_letters::{DeadLetter, ERROR_HEADER_PREFIX};
use gateway::admin::ConsumedLetters;

use crate::cli::{DeadLetterFilterArgs, Position, TopicSelector};
use crate::failure::Failure;
use crate::verbs::recover::NodeClient;
use crate::verbs::topics::require_topic;

/// A reader of those dead letters of one topic that pass the command's filters.
pub(super) struct DeadLetterReader<'a> {
    pub unfiltered: dead_letters::DeadLetterReader,
    topic: String,
    filters: &'a DeadLetterFilterArgs,
    now_ms: i64,
    has_warned: bool,
}

impl<'a> DeadLetterReader<'a> {
    /// Opens a reader for the dead letters in the topic or partition `target`. Dead letters that an
    /// AMQP consumer has already taken from their queue count as settled. `node` reports which
    /// those are.
    pub async fn open(
        cluster: &Cluster,
        node: &NodeClient,
        target: &TopicSelector,
        filters: &'a DeadLetterFilterArgs,
    ) -> Result<DeadLetterReader<'a>, Failure> {
        let topic = require_topic(cluster, &target.topic)
            .await?
            .name
            .to_string();
        // `Some` keeps each partition's whole offset range.
        let mut unfiltered =
            dead_letters::DeadLetterReader::open(cluster, &topic, target.partition, Some).await?;
        let consumed = node
            .call_admin_if_walser(ConsumedLetters(topic.clone()))
            .await?;
        unfiltered.mark_consumed(consumed.unwrap_or_default());
        Ok(DeadLetterReader {
            unfiltered,
            topic,
            filters,
            now_ms: cluster.env().clock.wall_ms(),
            has_warned: false,
        })
    }

    /// Returns the next dead letter that passes the filters, or `None` at the end of the topic.
    /// Warns once of records that are no dead letters.
    pub async fn next(&mut self) -> Result<Option<DeadLetter>, Failure> {
        while let Some(record) = self.unfiltered.read_next().await? {
            match record {
                Some(dead_letter) if passes_filters(&dead_letter, self.filters, self.now_ms) => {
                    return Ok(Some(dead_letter));
                }
                None if !self.has_warned => {
                    self.has_warned = true;
                    let topic = &self.topic;
                    eprintln!(
                        "ignoring records of '{topic}' that lack the headers {ERROR_HEADER_PREFIX}*"
                    );
                }
                _ => {}
            }
        }
        Ok(None)
    }
}

/// Whether a dead letter passes all filters of the command line: its group, source, reason and
/// position. One that is settled, which means redriven or discarded, passes only with
/// `--include-settled`.
fn passes_filters(dead_letter: &DeadLetter, filters: &DeadLetterFilterArgs, now_ms: i64) -> bool {
    let compare_to = |position: Position| match position {
        Position::Start => Ordering::Greater,
        Position::End => Ordering::Less,
        Position::Offset(offset) => dead_letter.record.offset.0.cmp(&offset),
        time => Some(dead_letter.record.timestamp.0).cmp(&time.timestamp_ms(now_ms)),
    };

    let is_source = |source: &TopicSelector| {
        *source.topic == *dead_letter.source.topic
            && source
                .partition
                .is_none_or(|id| id == dead_letter.source.partition)
    };
    let reason = dead_letter.reason.as_deref().unwrap_or_default();
    (filters.include_settled || !dead_letter.is_settled)
        && (filters.group.is_none() || filters.group == dead_letter.group)
        && filters.source.as_ref().is_none_or(is_source)
        && filters
            .reason
            .as_ref()
            .is_none_or(|text| reason.contains(text))
        && filters
            .from
            .is_none_or(|position| compare_to(position).is_ge())
        && filters
            .until
            .is_none_or(|position| compare_to(position).is_le())
}

impl From<dead_letters::Error> for Failure {
    /// Converts an error of reading dead letters. An error of the Kafka client keeps its own exit
    /// code.
    fn from(error: dead_letters::Error) -> Failure {
        match error {
            dead_letters::Error::Client(error) => error.into(),
            dead_letters::Error::FetchStalled { .. } => Failure::failed(error.to_string()),
        }
    }
}
