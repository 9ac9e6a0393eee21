//! DeleteRecords (21), versions 0 to 2: raises the log start offset of partitions.
//!
//! The offset -1 means the high watermark, and an offset above that gets OffsetOutOfRange. A topic
//! whose cleanup.policy is only `compact` gets PolicyViolation, and an internal topic
//! InvalidTopicException. The new log start offset is on stable storage before the response is
//! sent.
//!
//! Gap: the low watermark is the log start offset of this replica alone, and the timeout is
//! ignored.

use std::sync::Arc;

use broker::error::PartitionError;
use broker::{Broker, OffsetError, Partition, TopicRef};
use records::Offset;
use wire::ErrorCode;
use wire::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsPartitionResult, DeleteRecordsRequest,
    DeleteRecordsResponse, DeleteRecordsTopicResult,
};

use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// The offset in a request that means the high watermark.
const HIGH_WATERMARK: i64 = -1;

/// Deletes the requested records on a thread that may block, and responds with the new log start
/// offsets.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    mut request: DeleteRecordsRequest,
) -> Reply {
    for topic in &mut request.topics {
        topic.name = topic.name.deep_copy();
    }
    let broker = server.broker.clone();
    Reply::later(async move {
        // Each partition costs a write to the disk and perhaps a sync.
        let deleted = env::blocking(move || delete_all_partitions(&broker, request)).await;
        match deleted {
            Ok(response) => context.encode_response(&response),
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    })
}

/// Deletes the records of every requested partition, and builds the response. Blocks on the disk.
fn delete_all_partitions(broker: &Broker, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    let topics = request.topics.into_iter().map(|requested_topic| {
        let topic = broker.topic(TopicRef::Name(&requested_topic.name));
        let partitions = requested_topic
            .partitions
            .iter()
            .map(|partition| match &topic {
                Ok(topic) if topic.internal => {
                    partition_result(partition, Err(ErrorCode::InvalidTopicException))
                }
                Ok(topic) => {
                    let cleanup = topic.config().log.cleanup;
                    let policy_allows_delete = cleanup.delete || !cleanup.compact;
                    let replica = topic.leader_partition(partition.partition_index);
                    partition_result(
                        partition,
                        delete_partition_records(
                            broker,
                            replica,
                            policy_allows_delete,
                            partition.offset,
                        ),
                    )
                }
                Err(error) => partition_result(partition, Err(error.error_code())),
            });
        let partitions = partitions.collect();
        DeleteRecordsTopicResult {
            name: requested_topic.name,
            partitions,
        }
    });
    DeleteRecordsResponse {
        topics: topics.collect(),
        ..DeleteRecordsResponse::default()
    }
}

/// Deletes a partition's records below `offset`, and returns the new log start offset. Fails unless
/// `policy_allows_delete`, which comes from the topic's `cleanup.policy`.
fn delete_partition_records(
    broker: &Broker,
    partition: Result<Arc<Partition>, PartitionError>,
    policy_allows_delete: bool,
    offset: i64,
) -> Result<Offset, ErrorCode> {
    let partition = partition.map_err(|error| error.error_code())?;
    if !policy_allows_delete {
        return Err(OffsetError::NotDeletable.error_code());
    }

    let before_offset = (offset != HIGH_WATERMARK).then_some(Offset(offset));
    // The service for delayed delivery goes first, as it may object to deleting records that it has
    // not delivered yet.
    broker
        .drivers()
        .delays
        .delete_records(&partition, before_offset)
        .map_err(|error| error.error_code())
}

fn partition_result(
    requested: &DeleteRecordsPartition,
    outcome: Result<Offset, ErrorCode>,
) -> DeleteRecordsPartitionResult {
    DeleteRecordsPartitionResult {
        partition_index: requested.partition_index,
        low_watermark: outcome.map_or(-1, |start| start.0),
        error_code: outcome.err().unwrap_or(ErrorCode::None).number(),
    }
}
