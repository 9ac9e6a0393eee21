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

const EPOCH_LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Where a consumer continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPosition {
    /// The topic.
    pub topic: TopicId,
    /// The partition's index.
    pub partition: i32,
    /// The leader epoch in which the offset was taken.
    pub epoch: LeaderEpoch,
    /// The next offset to read.
    pub offset: Offset,
}

/// Whether a consumer's position has survived the truncations of its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PositionValidation {
    /// It is valid, and has the current epoch here.
    Valid(LogPosition),
    /// Records below it were discarded. The consumer goes back to here.
    Truncated(LogPosition),
    /// Its partition is gone.
    TopicDeleted,
    /// Only the leader can tell, and has not responded.
    Unknown,
}

impl PositionValidation {
    /// Where the consumer continues, if that is known.
    #[must_use]
    pub fn position(self) -> Option<LogPosition> {
        match self {
            PositionValidation::Valid(position) | PositionValidation::Truncated(position) => {
                Some(position)
            }
            PositionValidation::TopicDeleted | PositionValidation::Unknown => None,
        }
    }
}

impl LogPosition {
    /// Checks this position for a log truncation, given the offset at which its leader epoch has
    /// ended. A position beyond that goes back to it. The result has the current leader epoch.
    #[must_use]
    pub fn validate_against(
        self,
        epoch_end: Offset,
        current_epoch: LeaderEpoch,
    ) -> PositionValidation {
        // The consumer may come from a node that knows of more epochs than this one.
        let epoch = current_epoch.max(self.epoch);
        if self.offset <= epoch_end {
            PositionValidation::Valid(LogPosition { epoch, ..self })
        } else {
            PositionValidation::Truncated(LogPosition {
                epoch,
                offset: epoch_end,
                ..self
            })
        }
    }
}

/// Requests from a leader the end offsets of earlier leader epochs. The response has an entry for
/// each query.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct EpochEndOffsets(Vec<EpochQuery>);

link::request!(EpochEndOffsets, "partitions.ends_of_epochs", Read, Data => Vec<Option<i64>>);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct EpochQuery {
    topic: TopicId,
    partition: i32,
    epoch: i32,
    /// The newest epoch that the sender knows.
    current_epoch: i32,
}

impl Replicas {
    /// Whether a partition may have lost records that a consumer saw in leader epoch `epoch`: by an
    /// unclean election, or by any change of leader if its topic is not synced to disk. Only the
    /// leader knows which ones.
    #[must_use]
    pub fn may_be_truncated(&self, topic: TopicId, partition: i32, epoch: LeaderEpoch) -> bool {
        let image = self.node.image();
        let Some(partition_image) = image
            .topic_by_id(topic)
            .and_then(|topic| topic.partition(partition))
        else {
            return false;
        };
        let is_unsynced = || {
            let topic = self.topic(TopicRef::Id(topic));
            topic.is_ok_and(|topic| topic.config().log.durability == Durability::Relaxed)
        };
        partition_image.election_state.may_be_truncated_after(epoch)
            || (partition_image.leader_epoch > epoch && is_unsynced())
    }

    /// Checks consumer positions for log truncation, as in KIP-320. Where the metadata cannot rule
    /// one out, requests the end offset of the position's epoch from the leader. The results are in
    /// order, and `Unknown` if no leader has responded.
    #[env::boxed]
    pub async fn validate(&self, positions: &[LogPosition]) -> Vec<PositionValidation> {
        let image = self.node.image();
        let mut results = Vec::with_capacity(positions.len());
        let mut queries_by_leader = BTreeMap::<NodeId, Vec<_>>::new();
        for (index, position) in positions.iter().enumerate() {
            let LogPosition {
                topic,
                partition,
                epoch,
                ..
            } = *position;
            results.push(
                match image
                    .topic_by_id(topic)
                    .and_then(|topic_image| topic_image.partition(partition))
                {
                    None => PositionValidation::TopicDeleted,
                    Some(partition_image) if !self.may_be_truncated(topic, partition, epoch) => {
                        position.validate_against(Offset::MAX, partition_image.leader_epoch)
                    }
                    Some(partition_image) => {
                        let current_epoch = partition_image.leader_epoch.0;
                        let query = EpochQuery {
                            topic,
                            partition,
                            epoch: epoch.0,
                            current_epoch,
                        };
                        if let Some(leader) = partition_image.leader {
                            queries_by_leader
                                .entry(leader)
                                .or_default()
                                .push((index, query));
                        }
                        PositionValidation::Unknown
                    }
                },
            );
        }

        let calls = queries_by_leader
            .into_iter()
            .map(async |(leader, queries)| {
                let request = EpochEndOffsets(queries.iter().map(|(_, query)| *query).collect());
                let end_offsets = self
                    .node
                    .link()
                    .call(leader, &request, EPOCH_LOOKUP_TIMEOUT)
                    .await;
                queries.into_iter().zip(end_offsets.unwrap_or_default())
            });
        for ((index, query), epoch_end) in
            join_all(Vec::from_iter(calls)).await.into_iter().flatten()
        {
            if let Some(epoch_end) = epoch_end {
                results[index] = positions[index]
                    .validate_against(Offset(epoch_end), LeaderEpoch(query.current_epoch));
            }
        }
        results
    }

    /// The offset at which an earlier leader epoch ends in the log of a partition that this node
    /// leads. That is the log end if the log has no answer for the epoch.
    pub async fn end_offset_for_epoch(
        &self,
        partition: &Arc<Partition>,
        epoch: LeaderEpoch,
    ) -> Result<Offset, LogError> {
        // An empty closed log need not be opened.
        if let Some((_, end)) = partition
            .closed_log_offsets()
            .filter(|(start, end)| start == end)
        {
            return Ok(end);
        }

        let partition = partition.clone();
        let search = move || {
            let log = partition.log()?;
            Ok(partition
                .end_of_epoch(&log, epoch)
                .map_or_else(|| log.log_end(), |(_, end)| end))
        };
        self.cold_reads
            .run(search)
            .await
            .unwrap_or(Err(LogError::Closed))
    }

    /// Handles [`EpochEndOffsets`]: returns the end offset of each requested leader epoch. It is
    /// `None` unless this node is the partition's leader in a later epoch, at least as new as the
    /// sender's, and is in contact with the quorum.
    pub(crate) async fn handle_epoch_end_offsets(
        &self,
        request: EpochEndOffsets,
    ) -> Vec<Option<i64>> {
        let mut end_offsets = Vec::new();
        for EpochQuery {
            topic,
            partition,
            epoch,
            current_epoch,
        } in request.0
        {
            // A leader that has not heard of a later epoch may be the one whose records were
            // discarded.
            let is_current = |leader_partition: &Arc<Partition>| {
                leader_partition.leader_epoch().0 >= current_epoch.max(epoch.saturating_add(1))
                    && !self.node.is_cut_off_from_quorum()
            };
            let leader_partition = self
                .topic(TopicRef::Id(topic))
                .and_then(|topic| topic.leader_partition(partition));
            end_offsets.push(match leader_partition.ok().filter(is_current) {
                Some(leader_partition) => self
                    .end_offset_for_epoch(&leader_partition, LeaderEpoch(epoch))
                    .await
                    .ok()
                    .map(|end| end.0),
                None => None,
            });
        }
        end_offsets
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
        let validate =
            |position: LogPosition| position.validate_against(Offset(10), LeaderEpoch(3));

        assert_eq!(validate(at(1, 10)), PositionValidation::Valid(at(3, 10)));
        assert_eq!(
            validate(at(1, 11)),
            PositionValidation::Truncated(at(3, 10))
        );
        assert_eq!(
            validate(at(4, 2)),
            PositionValidation::Valid(at(4, 2)),
            "an epoch never goes back"
        );
    }
}
