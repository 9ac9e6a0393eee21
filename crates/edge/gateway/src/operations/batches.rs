//! Reads whole batches, for front ends that look through many records.

use crate::request::AwaitRecords;
use std::time::Duration;

use broker::access::{Action, Resource};
use broker::{LogPosition, NodeId, TopicId, TopicImage};
use bytes::Bytes;
use client::Isolation;
use wire::ErrorCode;
use wire::messages::fetch::{
    AbortedTransaction, FetchPartition, FetchRequest, FetchTopic, PartitionData,
};

use crate::agent::Agent;
use crate::error::{Kind, Result, check_error_code, incomplete_response, unavailable};
use crate::limits::NODE_TIMEOUT;
use crate::peers::{Offsets, retry_while_unavailable};

/// How long a fetch waits if it finds nothing although the leader has reported records.
const EMPTY_FETCH_WAIT_MS: i32 = 10;

/// Batches of one partition.
pub struct FetchedBatches {
    /// The partition.
    pub partition: i32,
    /// The offset that was asked for, or the start of the log if that is later.
    pub next_offset: i64,
    /// The end of what readers could see at the time of the fetch.
    end_offset: i64,
    /// The batches. The last one may be cut off.
    pub bytes: Bytes,
    /// The transactions among them that were aborted.
    pub aborted: Vec<AbortedTransaction>,
}

impl Agent {
    /// Looks up the offsets of partitions at `timestamp`, which may be
    /// [`crate::EARLIEST_TIMESTAMP`] or [`crate::LATEST_TIMESTAMP`]. A time after the last record
    /// gives the end.
    #[env::boxed]
    pub async fn list_offsets(
        &self,
        topic: &TopicImage,
        partitions: &[i32],
        timestamp: i64,
        isolation: Isolation,
    ) -> Result<Offsets> {
        self.require_visible(Resource::topic(&topic.name))?;
        self.gateway
            .kafka_clients
            .list_offsets(topic, partitions, timestamp, isolation)
            .await
    }

    /// The last leader epoch in which a partition may have been truncated; 0 if there was none.
    #[must_use]
    pub fn last_truncation_epoch(&self, topic: TopicId, partition: i32) -> i32 {
        self.gateway
            .broker
            .drivers()
            .last_truncation_epoch(topic, partition)
            .0
    }

    /// Checks a consumer's position in `topic` for log truncation, and returns the position at
    /// which to resume.
    pub async fn validate_position(
        &self,
        topic: &TopicImage,
        position: LogPosition,
    ) -> Result<LogPosition> {
        self.gateway
            .internal_client()
            .validate_position(LogPosition {
                topic: topic.id,
                ..position
            })
            .await
    }

    /// The offset at which an earlier leader epoch ended. A position from that epoch is valid only
    /// up to this offset.
    #[env::boxed]
    pub async fn end_offset_for_epoch(
        &self,
        topic: &TopicImage,
        partition: i32,
        epoch: i32,
    ) -> Result<i64> {
        self.require_topic_visible(&topic.name)?;
        let (epoch, offset) = (records::LeaderEpoch(epoch), records::Offset::MAX);
        let position = LogPosition {
            topic: topic.id,
            partition,
            epoch,
            offset,
        };
        Ok(self
            .gateway
            .internal_client()
            .validate_position(position)
            .await?
            .offset
            .0)
    }

    /// Sends one Fetch request for partitions that `leader` leads. `fetch_offsets` has each
    /// partition with its offset. Each partition succeeds or fails by itself.
    ///
    /// This charges no quota. A search reads more than it returns, so the caller charges what it
    /// uses with [`Agent::charge_quota_and_wait`].
    #[env::boxed]
    pub async fn fetch(
        &self,
        source: (&TopicImage, Isolation),
        leader: NodeId,
        fetch_offsets: &[(i32, i64)],
        max_bytes: i32,
        mut max_wait_ms: i32,
    ) -> Result<Vec<Result<FetchedBatches>>> {
        let (topic, isolation) = source;
        self.require(Action::Read, Resource::topic(&topic.name))?;

        // Long polls would all get their batches at once. So a separate request waits for records,
        // and then the fetch takes a permit.
        let mut permit = None;
        if max_wait_ms > 0 {
            let wait = Duration::from_millis(max_wait_ms.unsigned_abs().into());
            let is_committed = isolation == Isolation::ReadCommitted;
            let await_request = AwaitRecords {
                topic: topic.id,
                from: fetch_offsets.to_vec(),
                is_committed,
                wait,
            };
            let has_records = self
                .gateway
                .router
                .call_node(leader, &await_request, wait + NODE_TIMEOUT)
                .await
                .map_err(|error| unavailable(error.message))?;

            // If the fetch finds nothing although records were reported, the caller must not spin.
            max_wait_ms = if has_records { EMPTY_FETCH_WAIT_MS } else { 0 };
            permit = self
                .gateway
                .kafka_clients
                .acquire_fetch_permit(leader)
                .await;
        }

        let to_fetch_partition = |&(partition, fetch_offset): &(i32, i64)| FetchPartition {
            partition,
            fetch_offset,
            partition_max_bytes: max_bytes,
            ..Default::default()
        };

        let partitions = fetch_offsets.iter().map(to_fetch_partition).collect();
        let request = FetchRequest {
            max_wait_ms,
            min_bytes: 1,
            max_bytes,
            isolation_level: (isolation == Isolation::ReadCommitted).into(),
            topics: vec![FetchTopic {
                topic: (&*topic.name).into(),
                topic_id: topic.id.0,
                partitions,
            }],
            ..Default::default()
        };

        let response = self
            .gateway
            .kafka_clients
            .send_request(leader, &request)
            .await?;
        drop(permit);
        check_error_code(response.error_code, None)?;
        let fetch_offsets = fetch_offsets.iter().copied().collect();
        let topic_responses = response.responses.into_iter();
        Ok(topic_responses
            .flat_map(|topic_response| topic_response.partitions)
            .map(|data| to_fetched_batches(data, &fetch_offsets, isolation))
            .collect())
    }

    /// Fetches one partition from an offset below its end, with retries. The result has batches, or
    /// its `next_offset` has skipped a range without any.
    #[env::boxed]
    pub async fn fetch_partition(
        &self,
        source: (&TopicImage, Isolation),
        partition: i32,
        offset: i64,
        max_bytes: i32,
    ) -> Result<FetchedBatches> {
        let (topic, _) = source;
        let attempt = || async move {
            let leader = self.gateway.kafka_clients.leader(topic.id, partition)?;
            let mut results = self
                .fetch(source, leader, &[(partition, offset)], max_bytes, 0)
                .await?;
            let mut fetched = results.pop().ok_or_else(incomplete_response)??;
            if fetched.bytes.is_empty() && fetched.next_offset == offset {
                // The caller knows that the offset is below the end. So a leader that reports an
                // earlier end is new, and its high watermark is behind.
                if fetched.end_offset <= offset {
                    return Err(unavailable(format_args!(
                        "The new leader of partition {partition} is not ready."
                    )));
                }
                fetched.next_offset = fetched.end_offset;
            }
            Ok(fetched)
        };
        retry_while_unavailable(attempt).await
    }
}

/// Converts one partition of a Fetch response. `fetch_offsets` has the requested offsets. An offset
/// below the log start moves up to it.
fn to_fetched_batches(
    data: PartitionData,
    fetch_offsets: &Offsets,
    isolation: Isolation,
) -> Result<FetchedBatches> {
    let partition = data.partition_index;
    let mut next_offset = *fetch_offsets
        .get(&partition)
        .ok_or_else(incomplete_response)?;
    match ErrorCode::from_wire(data.error_code) {
        // Retention has deleted the records.
        ErrorCode::OffsetOutOfRange if next_offset < data.log_start_offset => {
            next_offset = data.log_start_offset;
        }
        ErrorCode::OffsetOutOfRange => {
            return Err(Kind::OutOfRange.error(format!(
                "Partition {partition} ends before offset {next_offset}."
            )));
        }
        _ => check_error_code(data.error_code, None)?,
    }

    let end_offset = match isolation {
        Isolation::ReadCommitted => data.last_stable_offset,
        Isolation::ReadUncommitted => data.high_watermark,
    };
    let bytes = data
        .records
        .as_ref()
        .and_then(wire::Records::to_bytes)
        .unwrap_or_default();
    Ok(FetchedBatches {
        partition,
        next_offset,
        end_offset,
        bytes,
        aborted: data.aborted_transactions.unwrap_or_default(),
    })
}
