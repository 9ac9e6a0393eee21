//! Requests about queues that brokers send each other.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use records::delivery::{
    QueueId, QueueState, StateError, StateOperation, StateOutcome, StateRange,
};
use records::{LeaderEpoch, Offset};
use uuid::Uuid;
use wire::ErrorCode;
use wire::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use wire::messages::{
    delete_share_group_state as delete, initialize_share_group_state as initialize,
    read_share_group_state as read, read_share_group_state_summary as summary,
    write_share_group_state as write,
};

use crate::connection::Connection;
use crate::error::ClientError;

impl Connection {
    /// Runs `operation` on a group's queues at the share coordinator behind this connection. Returns an outcome for each queue,
    /// in order.
    #[env::boxed]
    pub async fn queue_state(
        &self,
        group: &str,
        operation: StateOperation,
        queues: &[QueueState],
        within: Duration,
    ) -> Result<Vec<StateOutcome>, ClientError> {
        // The five APIs have the same shape, each with types of its own.
        macro_rules! exchange {
            ($api:ident::{$request:ident, $topic:ident}, $ask:expr, $answer:expr) => {{
                let topics = queues.iter().map(|queue| $api::$topic {
                    topic_id: Uuid::from_bytes(queue.id.topic),
                    partitions: vec![$ask(queue)],
                });
                let request = $api::$request { group_id: group.into(), topics: topics.collect() };
                let response = self.send_within(&request, within).await?;
                let mut results = response.results.iter().flat_map(|topic| {
                    topic.partitions.iter().map(|result| (topic.topic_id.into_bytes(), result))
                });
                let outcome = |queue: &QueueState| match results.next() {
                    Some((topic, it))
                        if (QueueId { topic, partition: it.partition }) == queue.id =>
                    {
                        check(it.error_code).and_then(|()| $answer(QueueState::of(queue.id), it))
                    }
                    _ => Err(StateError::Unavailable),
                };
                queues.iter().map(outcome).collect()
            }};
        }
        Ok(match operation {
            StateOperation::Reset => exchange!(
                initialize::{InitializeShareGroupStateRequest, InitializeStateData},
                to_reset,
                plain
            ),
            StateOperation::Open => {
                exchange!(read::{ReadShareGroupStateRequest, ReadStateData}, to_open, opened)
            }
            StateOperation::Write => {
                exchange!(write::{WriteShareGroupStateRequest, WriteStateData}, to_write, plain)
            }
            StateOperation::Delete => {
                exchange!(delete::{DeleteShareGroupStateRequest, DeleteStateData}, to_delete, plain)
            }
            StateOperation::Summarize => exchange!(
                summary::{ReadShareGroupStateSummaryRequest, ReadStateSummaryData},
                to_summarize,
                summarized
            ),
        })
    }

    /// Asks a leader for the range from log start to high watermark of each partition, in order. `None` for a partition that it
    /// has refused.
    #[env::boxed]
    pub async fn held_offsets(
        &self,
        partitions: &[(Arc<str>, i32)],
        within: Duration,
    ) -> Result<Vec<Option<Range<Offset>>>, ClientError> {
        const EARLIEST: i64 = -2;
        const LATEST: i64 = -1;
        let starts = self.offsets_at(partitions, EARLIEST, within).await?;
        let ends = self.offsets_at(partitions, LATEST, within).await?;
        Ok(starts.into_iter().zip(ends).map(|(start, end)| Some(start?..end?)).collect())
    }

    /// Sends one ListOffsets request for `timestamp`. Returns the offset of each partition in order, or `None` if it has an
    /// error.
    async fn offsets_at(
        &self,
        partitions: &[(Arc<str>, i32)],
        timestamp: i64,
        within: Duration,
    ) -> Result<Vec<Option<Offset>>, ClientError> {
        let topics = partitions.iter().map(|&(ref name, partition_index)| ListOffsetsTopic {
            name: (&**name).into(),
            partitions: vec![ListOffsetsPartition {
                partition_index,
                current_leader_epoch: -1,
                timestamp,
            }],
        });

        let request =
            ListOffsetsRequest { replica_id: -1, topics: topics.collect(), ..Default::default() };
        let response = self.send_within(&request, within).await?;
        let mut offsets = HashMap::new();
        for topic in &response.topics {
            let found = topic.partitions.iter().filter(|it| it.error_code == 0);
            offsets.extend(found.map(|it| ((&*topic.name, it.partition_index), Offset(it.offset))));
        }
        Ok(partitions
            .iter()
            .map(|(name, number)| offsets.get(&(&**name, *number)).copied())
            .collect())
    }

    /// Appends a batch to a partition, and waits for all in-sync replicas. The inner error is the leader's
    /// refusal.
    #[env::boxed]
    pub async fn append(
        &self,
        (name, topic_id): (&str, Uuid),
        index: i32,
        batch: Bytes,
        within: Duration,
    ) -> Result<Result<(), String>, ClientError> {
        let partition_data = vec![PartitionProduceData { index, records: Some(batch) }];
        let request = ProduceRequest {
            transactional_id: None,
            acks: -1,
            timeout_ms: i32::try_from(within.as_millis()).unwrap_or(i32::MAX),
            topic_data: vec![TopicProduceData { name: name.into(), topic_id, partition_data }],
        };

        let response = self.send_within(&request, within).await?;
        let answer = response.responses.first().and_then(|it| it.partition_responses.first());
        Ok(
            match answer
                .map_or(ErrorCode::UnknownServerError, |it| ErrorCode::from_wire(it.error_code))
            {
                ErrorCode::None => Ok(()),
                code => Err(code.to_string()),
            },
        )
    }
}

fn to_reset(queue: &QueueState) -> initialize::PartitionData {
    let partition = queue.id.partition;
    let state_epoch = queue.state_epoch;
    initialize::PartitionData { partition, state_epoch, start_offset: queue.start_field() }
}

fn to_open(queue: &QueueState) -> read::PartitionData {
    read::PartitionData { partition: queue.id.partition, leader_epoch: queue.leader_epoch.0 }
}

/// Converts a queue's state into one partition of a WriteShareGroupState request.
fn to_write(queue: &QueueState) -> write::PartitionData {
    write::PartitionData {
        partition: queue.id.partition,
        state_epoch: queue.state_epoch,
        leader_epoch: queue.leader_epoch.0,
        start_offset: queue.start_field(),
        delivery_complete_count: -1,
        state_batches: queue
            .ranges
            .iter()
            .map(|it| write::StateBatch::from_fields(it.fields()))
            .collect(),
    }
}

fn to_delete(queue: &QueueState) -> delete::PartitionData {
    delete::PartitionData { partition: queue.id.partition }
}

fn to_summarize(queue: &QueueState) -> summary::PartitionData {
    summary::PartitionData { partition: queue.id.partition, leader_epoch: queue.leader_epoch.0 }
}

fn plain<T>(queue: QueueState, _: &T) -> StateOutcome {
    Ok(queue)
}

fn opened(queue: QueueState, result: &read::PartitionResult) -> StateOutcome {
    let ranges = result.state_batches.iter().map(|it| StateRange::from_fields(it.fields()));
    let ranges = ranges.collect::<Option<_>>().ok_or(StateError::Invalid)?;
    Ok(QueueState {
        state_epoch: result.state_epoch,
        ranges,
        ..queue.starting_at(result.start_offset)
    })
}

fn summarized(queue: QueueState, result: &summary::PartitionResult) -> StateOutcome {
    Ok(QueueState {
        state_epoch: result.state_epoch,
        leader_epoch: LeaderEpoch(result.leader_epoch),
        done: result.delivery_complete_count.max(0),
        ..queue.starting_at(result.start_offset)
    })
}

/// Converts the error code of a share-state response. Any unexpected code counts as `Unavailable`.
fn check(code: i16) -> Result<(), StateError> {
    match ErrorCode::from_wire(code) {
        ErrorCode::None => Ok(()),
        ErrorCode::FencedLeaderEpoch => Err(StateError::FencedLeader),
        ErrorCode::FencedStateEpoch => Err(StateError::FencedState),
        ErrorCode::UnknownTopicOrPartition => Err(StateError::UnknownPartition),
        ErrorCode::InvalidRequest => Err(StateError::Invalid),
        _ => Err(StateError::Unavailable),
    }
}
