//! A position in a log, and the one check of whether a truncation has made it invalid.
//!
//! After an unclean election, new records reuse the offsets of the truncated ones. A reader that
//! went on from its offset would skip them. So a position names the leader epoch in which it was
//! taken, and is valid only up to the offset at which that epoch ends in today's log.
//!
//! Stored forms and cursors keep their own bytes, and convert to a [`LogPosition`] at their edge.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use log::{Durability, LogError};
use metadata::{NodeId, TopicId};
use records::{LeaderEpoch, Offset};
use replication::Partition;
use serde::{Deserialize, Serialize};

use crate::replicas::Replicas;
use crate::topic_table::TopicRef;

const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Where a reader goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPosition {
    /// The topic.
    pub topic: TopicId,
    /// The partition's number.
    pub partition: i32,
    /// The leader epoch in which the offset was taken.
    pub epoch: LeaderEpoch,
    /// The next offset to read.
    pub offset: Offset,
}

/// What has become of a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Validation {
    /// It is valid, and has the current epoch here.
    Valid(LogPosition),
    /// Records below it were discarded. The reader goes back to here.
    Truncated(LogPosition),
    /// Its partition is gone.
    TopicDeleted,
    /// Only the leader can tell, and has not answered.
    Unknown,
}

impl Validation {
    /// Where the reader goes on, if that is known.
    #[must_use]
    pub fn position(self) -> Option<LogPosition> {
        match self {
            Validation::Valid(position) | Validation::Truncated(position) => Some(position),
            Validation::TopicDeleted | Validation::Unknown => None,
        }
    }
}

impl LogPosition {
    /// Validates this position, given the offset at which its epoch has ended and the current epoch.
    #[must_use]
    pub fn up_to(self, end: Offset, current: LeaderEpoch) -> Validation {
        // The reader may come from a node that knows of more epochs than this one.
        let epoch = current.max(self.epoch);
        if self.offset <= end {
            Validation::Valid(LogPosition { epoch, ..self })
        } else {
            Validation::Truncated(LogPosition { epoch, offset: end, ..self })
        }
    }
}

/// Asks a leader where earlier epochs have ended. The response has an entry for each question.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct EndsOfEpochs(Vec<EpochQuestion>);

link::request!(EndsOfEpochs, "partitions.ends_of_epochs", Read, Data => Vec<Option<i64>>);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct EpochQuestion {
    topic: TopicId,
    partition: i32,
    epoch: i32,
    /// The newest epoch that the sender knows.
    current: i32,
}

impl Replicas {
    /// Whether a partition may have lost records that a reader saw in `epoch`, by an unclean
    /// election or because its topic is not synced. Only the leader knows which ones.
    #[must_use]
    pub fn may_be_truncated(&self, topic: TopicId, partition: i32, epoch: LeaderEpoch) -> bool {
        let image = self.node.image();
        let Some(known) = image.topic_by_id(topic).and_then(|topic| topic.partition(partition))
        else {
            return false;
        };
        let is_unsynced = || {
            let topic = self.topic(TopicRef::Id(topic));
            topic.is_ok_and(|topic| topic.config().log.durability == Durability::Relaxed)
        };
        known.safety.may_be_cut_after(epoch) || (known.leader_epoch > epoch && is_unsynced())
    }

    /// Validates positions, and asks the leaders about those in doubt. The outcomes are in order.
    #[env::boxed]
    pub async fn validate(&self, positions: &[LogPosition]) -> Vec<Validation> {
        let image = self.node.image();
        let mut outcomes = Vec::with_capacity(positions.len());
        let mut doubted = BTreeMap::<NodeId, Vec<_>>::new();
        for (index, position) in positions.iter().enumerate() {
            let LogPosition { topic, partition, epoch, .. } = *position;
            outcomes.push(match image.topic_by_id(topic).and_then(|it| it.partition(partition)) {
                None => Validation::TopicDeleted,
                Some(known) if !self.may_be_truncated(topic, partition, epoch) => {
                    position.up_to(Offset::MAX, known.leader_epoch)
                }
                Some(known) => {
                    let current = known.leader_epoch.0;
                    let question = EpochQuestion { topic, partition, epoch: epoch.0, current };
                    if let Some(leader) = known.leader {
                        doubted.entry(leader).or_default().push((index, question));
                    }
                    Validation::Unknown
                }
            });
        }

        let asking = doubted.into_iter().map(async |(leader, questions)| {
            let request = EndsOfEpochs(questions.iter().map(|(_, question)| *question).collect());
            let ends = self.node.link().call(leader, &request, ANSWER_WITHIN).await;
            questions.into_iter().zip(ends.unwrap_or_default())
        });
        for ((index, question), end) in join_all(Vec::from_iter(asking)).await.into_iter().flatten()
        {
            if let Some(end) = end {
                outcomes[index] =
                    positions[index].up_to(Offset(end), LeaderEpoch(question.current));
            }
        }
        outcomes
    }

    /// Where an earlier epoch ends in the log of a partition that this node leads.
    pub async fn end_of_epoch(
        &self,
        partition: &Arc<Partition>,
        epoch: LeaderEpoch,
    ) -> Result<Offset, LogError> {
        if let Some((_, end)) = partition.at_rest().filter(|(start, end)| start == end) {
            return Ok(end);
        }

        let partition = partition.clone();
        let search = move || {
            let log = partition.log()?;
            Ok(partition.end_of_epoch(&log, epoch).map_or_else(|| log.log_end(), |(_, end)| end))
        };
        self.cold_reads.run(search).await.unwrap_or(Err(LogError::Closed))
    }

    /// Answers for the partitions that this node leads.
    pub(crate) async fn ends_of_epochs(&self, request: EndsOfEpochs) -> Vec<Option<i64>> {
        let mut ends = Vec::new();
        for EpochQuestion { topic, partition, epoch, current } in request.0 {
            // A leader that has not heard of a later epoch may be the one whose records were discarded.
            let is_current = |led: &Arc<Partition>| {
                led.leader_epoch().0 >= current.max(epoch.saturating_add(1))
                    && !self.node.is_cut_off()
            };
            let led = self.topic(TopicRef::Id(topic)).and_then(|topic| topic.partition(partition));
            ends.push(match led.ok().filter(is_current) {
                Some(led) => {
                    self.end_of_epoch(&led, LeaderEpoch(epoch)).await.ok().map(|end| end.0)
                }
                None => None,
            });
        }
        ends
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_beyond_the_end_of_its_epoch_goes_back() {
        let at = |epoch, offset| LogPosition {
            topic: TopicId(uuid::Uuid::nil()),
            partition: 0,
            epoch: LeaderEpoch(epoch),
            offset: Offset(offset),
        };
        let validate = |position: LogPosition| position.up_to(Offset(10), LeaderEpoch(3));

        assert_eq!(validate(at(1, 10)), Validation::Valid(at(3, 10)));
        assert_eq!(validate(at(1, 11)), Validation::Truncated(at(3, 10)));
        assert_eq!(validate(at(4, 2)), Validation::Valid(at(4, 2)), "an epoch never goes back");
    }
}
